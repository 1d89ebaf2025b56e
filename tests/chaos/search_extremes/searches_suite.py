"""Short searches and reads that multiply their work or their result end with a result or a clear error."""

import pytest

SPLITTER = {"type": "word_delimiter_graph", "catenate_words": True}
INDEX = {
    "settings": {
        "analysis": {
            "filter": {"split": SPLITTER},
            "analyzer": {"split": {"tokenizer": "keyword", "filter": ["split"]}},
        }
    },
    "mappings": {
        "dynamic": False,
        "properties": {
            "n": {"type": "long"},
            "tags": {"type": "keyword"},
            "long": {"type": "keyword"},
            "place": {"type": "geo_point"},
            "parts": {"type": "text", "analyzer": "split"},
            "repeated": {"type": "text"},
            "text": {"type": "text", "fields": {f"copy{number}": {"type": "text"} for number in range(50)}},
            **{f"k{number}": {"type": "keyword"} for number in range(900)},
        },
    },
}
DOCUMENT = {
    "n": [*range(50_000)],
    "tags": [*map(str, range(60_000))],
    "long": "x" * 30_000,
    "place": ["0,1"] * 20_000,
    "repeated": "a b " * 500_000,
    "text": "a " * 50_000,
    "y" * 500_000: dict.fromkeys(map(str, range(50_000)), 0),
}
ALL_TAGS = {"terms": {"field": "tags", "size": 60_000}}
EMPTY_BUCKETS = {"histogram": {"field": "k", "interval": 1, "missing": 0, "extended_bounds": {"min": 0, "max": 60_000}}}
MANY_PERCENTS = [number / 10_000 for number in range(1_000_000)]
WORD_OR_PAIR = {"any_of": {"intervals": [{"match": {"query": "a"}}, {"match": {"query": "a b"}}]}}
PHRASE = {"match_phrase": {"repeated": {"query": "a b a b", "slop": 3}}}


def any_of(clause, count=1000):
    return {"query": {"bool": {"should": [clause] * count}}}


def under(parent, child, name="child"):
    return {"size": 0, "aggs": {"parent": parent | {"aggs": {name: child}}}}


def shared_clause():
    query = {"terms": {"tags": [f"{number:01000}" for number in range(8000)]}}
    for number in range(15):
        query = {"bool": {"filter": query, "_name": str(number)}}
    inner_hits = [{"name": str(number)} for number in range(32)]
    return {"query": query, "collapse": {"field": "long", "inner_hits": inner_hits}}


SEARCHES = {
    "readings of a word": {"query": {"match_phrase": {"parts": "a-b-1-" * 16_000}}},
    "routing values": any_of({"term": {"_routing": "a"}}),
    "regular expressions": any_of({"regexp": {"tags": "1.*(2|3)"}}),
    "large regular expression": {"query": {"regexp": {"long": "(" + ("x" + "?" * 25) * 6 + "){1000}"}}},
    "wildcards": any_of({"wildcard": {"long": "*x" + "?*" * 400}}),
    "fuzzy terms": any_of({"fuzzy": {"tags": {"value": "東京大阪" * 16, "fuzziness": 2}}}),
    "ranges of strings": any_of({"range": {"tags": {"gte": "0"}}}),
    "sloppy phrases": any_of(PHRASE, 250),
    "phrase prefixes": any_of({"match_phrase_prefix": {"repeated": {"query": "a a a b", "slop": 1}}}, 200),
    "intervals": any_of({"intervals": {"repeated": {"match": {"query": "a b a b a b"}}}}, 10),
    "interval choices": {"query": {"intervals": {"repeated": {"all_of": {"intervals": [WORD_OR_PAIR] * 8}}}}},
    "spans": {"query": {"span_near": {"clauses": [{"span_term": {"repeated": "a"}}] * 10, "slop": 100}}},
    "field patterns": {"query": {"multi_match": {"query": "a", "fields": [f"*x{n}*" for n in range(1000)]}}},
    "long text on all fields": {"query": {"multi_match": {"query": "x" * 100_000, "fields": ["*"]}}},
    "shared clause": shared_clause(),
    "median distance": {"sort": {"_geo_distance": {"place": ["0,0"] * 16, "mode": "median"}}},
    "highlighted phrase": {"query": {"match_phrase": {"text": "a " * 500}}, "highlight": {"fields": {"text*": {}}}},
    "long highlight tags": {
        "query": {"match": {"text": "a"}},
        "highlight": {"pre_tags": ["<" * 1_000_000], "number_of_fragments": 0, "fields": {"text": {}}},
    },
    "highlighted wildcard": {"highlight": {"fields": {"long": {"highlight_query": {"wildcard": {"long": "*x?y*"}}}}}},
    "long number format": {"_source": False, "docvalue_fields": [{"field": "n", "format": "0" + "x" * 99}] * 100},
    "source patterns": {"_source": {"excludes": [f"*y*y*z{number}" for number in range(1000)]}},
    "top hits": under(ALL_TAGS, {"top_hits": {"size": 1}}),
    "long keys": under(ALL_TAGS, {"terms": {"field": "long"}}),
    "pairs of values": under(ALL_TAGS, {"terms": {"field": "n", "size": 50_000}}),
    "cardinalities": under(ALL_TAGS, {"cardinality": {"field": "tags"}}),
    "long aggregation name": under(EMPTY_BUCKETS, {"max": {"field": "n"}}, name="x" * 1_000_000),
    "long meta": under(EMPTY_BUCKETS, {"max": {"field": "n"}, "meta": {"note": "x" * 1_000_000}}),
    "percentiles": under(EMPTY_BUCKETS, {"percentiles": {"field": "n", "percents": [n / 10 for n in range(1000)]}}),
    "many percents": under(EMPTY_BUCKETS, {"percentiles": {"field": "n", "percents": MANY_PERCENTS}}),
    "moving window": under(
        EMPTY_BUCKETS, {"moving_avg": {"buckets_path": "_count", "model": "ewma", "window": 60_000}}
    ),
    "composite keys": {
        "size": 0,
        "aggs": {
            "pages": {
                "composite": {
                    "size": 60_000,
                    "sources": [{name * 100_000: {"terms": {"field": name}}} for name in ("long", "tags", "n")],
                }
            }
        },
    },
    "pipelines": {
        "size": 0,
        "aggs": {"t": ALL_TAGS, **{f"p{n}": {"max_bucket": {"buckets_path": "t>_count"}} for n in range(1000)}},
    },
    "suggesters": {"suggest": {f"s{n}": {"text": "12 " * 80, "phrase": {"field": "tags"}} for n in range(64)}},
}


@pytest.fixture
def books(node):
    node.succeed("PUT", "/books", INDEX)
    node.succeed("PUT", "/books/_doc/1", DOCUMENT)
    node.wait_for_count("books", 1)


@pytest.mark.parametrize("name", SEARCHES)
def test_search(node, books, name):
    node.survive("POST", "/books/_search", SEARCHES[name])


def test_repeated_document(node, books):
    node.survive("POST", "/books/_mget", {"ids": ["1"] * 5000})
    node.survive("POST", "/books/_msearch", *[{}, {}] * 1000)


def test_filtered_document(node, books):
    node.survive("GET", "/books/_doc/1?_source_excludes=" + ",".join(["*y" * 10 + "z"] * 100))
    node.survive("GET", "/books/_doc/1?pretty&filter_path=" + ",".join(["**.*y*z"] * 400))


def test_patterns_of_fields(node, books):
    node.survive("GET", "/books/_field_caps?include_unmapped&fields=" + ",".join(["*k*x*"] * 1000))


def test_many_scrolls(node, books):
    query = {"bool": {"must_not": {"terms": {"tags": [f"{number:0100}" for number in range(60_000)]}}}}
    for _ in range(500):
        if not node.survive("POST", "/books/_search?scroll=10m", {"query": query, "_source": False}):
            break


def test_small_decoded_values(node):
    node.survive("POST", "/books/_bulk", *[{"update": {"_id": 1}}, {"doc": {"a": [{}] * 2_500_000}}] * 12)
