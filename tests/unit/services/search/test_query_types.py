"""Queries with their own syntax, on points, ranges, positions and metadata. The matches are those of OpenSearch 3.5."""

import random
import time
from contextlib import closing, suppress

import pytest

from services.search.engine import intervals
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.query.dsl import QueryCompiler
from services.search.query.regexp import compile_regexp
from tests.unit.services.search.local_index import LocalIndex

pytestmark = pytest.mark.slow

TYPES = {"text": "text", "code": "keyword", "count": "long", "place": "geo_point", "span": "integer_range"}
TYPES |= {"time": "date_nanos"}
INDEX = {"mappings": {"properties": {name: {"type": kind} for name, kind in TYPES.items()}}}
JOIN = {"type": "join", "relations": {"question": "answer"}}
DOCUMENTS = [
    {"text": "cold milk outside", "code": "ab-7", "place": "10,179.9", "span": {"gte": 1, "lte": 5}},
    {"text": "outside it is cold", "code": "AB-19", "place": "10,-179.9", "span": {"gt": 4}},
    {
        "text": ["warm milk is cold", "outside"],
        "code": "a~b",
        "place": "89.9,0",
        "time": "2024-01-01T00:00:00.000000001Z",
    },
    {
        "text": "cold cold silk",
        "code": "x" * 70,
        "place": ["89.9,180", "0,0"],
        "span": [{"lt": 0}, {"gte": 9, "lte": 9}],
    },
    {"text": "mild salsa", "count": 3, "time": "2024-01-01T00:00:00.000000002Z"},
]


def simple(text, **options):
    return {"simple_query_string": {"query": text, "fields": ["text"], **options}}


def regexp(pattern, **options):
    return {"regexp": {"code": {"value": pattern, **options}}}


def words(text, **options):
    return {"match": {"query": text, **options}}


def rule(body):
    return {"intervals": {"text": body}}


def near(*terms, **options):
    return {"span_near": {"clauses": [{"span_term": {"text": term}} for term in terms], **options}}


def like(example, **options):
    return {"more_like_this": {"fields": ["text"], "like": example, "min_term_freq": 1, "min_doc_freq": 1, **options}}


CASES = [
    (simple("milk + cold -warm", default_operator="and"), "0"),
    (simple("salsa | warm + milk"), "2"),
    (simple("salsa | (warm + milk)"), "24"),
    (simple("salsa -cold"), "4"),
    (simple('"outside is"~1'), "1"),
    (simple('sal* ("silk'), "34"),
    (simple("sal\\*"), ""),
    (simple("mil~1"), "024"),
    (simple("-salsa", flags="PREFIX|AND"), "4"),
    (simple("-salsa", flags="NOT|NONE|ALL"), "4"),
    (simple("warm silk milk", minimum_should_match=2), "2"),
    (simple("salsa", fields=["text", "count"], lenient=True), "4"),
    (regexp("ab-\\d"), "0"),
    (regexp("ab-<7-19>", case_insensitive=True), "01"),
    (regexp("a~b"), "2"),
    (regexp("a.*&@7"), "0"),
    (regexp("a@", flags="NONE"), ""),
    (regexp("#|.{70}"), "3"),
    ({"query_string": {"query": "text:/[MS]IL./"}}, "0234"),
    ({"geo_distance": {"place": "10,180", "distance": "12km"}}, "01"),
    ({"geo_distance": {"place": "10,179.9", "distance": "1mm"}}, "0"),
    ({"geo_distance": {"place": [90, 90], "distance": "7mi"}}, "23"),
    ({"geo_bounding_box": {"place": {"top_left": "11,179", "bottom_right": "9,-179"}}}, "01"),
    ({"geo_bounding_box": {"place": {"wkt": "BBOX (-1, 1, 90, 80)"}}}, "2"),
    ({"geo_polygon": {"place": {"points": ["-1,-1", "-1,1", "5,0"]}}}, "3"),
    ({"geo_distance": {"other": "0,0", "distance": 1, "ignore_unmapped": True}}, ""),
    ({"term": {"span": 5}}, "01"),
    ({"range": {"span": {"gte": 0, "lt": 10, "relation": "within"}}}, "03"),
    ({"range": {"span": {"gt": 4, "lte": 9, "relation": "contains"}}}, "1"),
    ({"range": {"time": {"gt": "2024-01-01T00:00:00.000000001Z"}}}, "4"),
    ({"term": {"time": "2024-01-01"}}, "24"),
    ({"term": {"_index": "things"}}, "01234"),
    ({"query_string": {"query": "_index:other* OR text:salsa"}}, "4"),
    ({"range": {"_seq_no": {"gt": 1, "lte": 3}}}, "23"),
    ({"term": {"_routing": "a"}}, ""),
    ({"match": {"text": {"query": "milk", "fuzziness": 1, "max_expansions": 2}}}, "024"),
    (like("salsa and silk"), "34"),
    (like({"_id": "0", "doc": DOCUMENTS[0]}, max_query_terms=1), "2"),
    (like({"doc": DOCUMENTS[0]}, unlike="cold milk"), "012"),
    (rule(words("cold outside", ordered=True, max_gaps=50)), "0"),
    (rule(words("cold outside", max_gaps=2)), "01"),
    (rule(words("cold cold")), "3"),
    (rule(words("cold outside", filter={"containing": words("is")})), "1"),
    (rule(words("milk", filter={"after": {"prefix": {"prefix": "wa"}}})), "2"),
    (rule(words("cold", filter={"not_overlapping": words("milk outside")})), "013"),
    (
        rule(
            {
                "all_of": {
                    "intervals": [{"any_of": {"intervals": [words("outside"), words("outside it")]}}, words("is")],
                    "ordered": True,
                    "max_gaps": 0,
                }
            }
        ),
        "1",
    ),
    (near("cold", "outside", slop=1), "0"),
    (near("cold", "outside", slop=2, in_order=False), "01"),
]


@pytest.fixture
async def index(tmp_path):
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield await LocalIndex(indexes, "things", INDEX).load(DOCUMENTS)


async def matches(index, query):
    return "".join(sorted(hit["_id"] for hit in (await index.search({"query": query}))["hits"]["hits"]))


def compiler(**settings):
    return QueryCompiler(Mapping(settings, INDEX["mappings"]), 0)


async def test_matches(index):
    for query, expected in CASES:
        assert await matches(index, query) == expected, query


async def test_the_completions_of_a_word_are_ranked(index):
    hits = (await index.search({"query": {"match_phrase_prefix": {"text": "co"}}}))["hits"]["hits"]
    assert [hit["_id"] for hit in hits] == ["3", "0", "1", "2"]


def test_invalid_queries_name_their_cause():
    for query, reason in [
        ({"script": {"script": "true"}}, "Painless"),
        ({"wrapper": {"query": "?"}}, "Base64"),
        (regexp("a" * 1001), "max_regex_length"),
        (regexp("(" * 100), "levels of nesting"),
        (regexp("(.{1000}){1000}"), "too complex"),
        (regexp("(a&b)"), r"operator \[&\]"),
        ({"query_string": {"query": "/(a&b)/", "lenient": True}}, r"operator \[&\]"),
        ({"query_string": {"query": "/(.{1000}){1000}/"}}, "too complex"),
        ({"geo_distance": {"place": "0,0", "distance": "1_0km"}}, "invalid distance"),
        (regexp("~a", flags="COMPLEMENT"), r"operator \[~\]"),
        (simple("(" * 50 + "a" + ")" * 50), "levels of operators"),
        (simple("(" * 16 + "a" + (")" + "+b|c" * 11) * 16), "levels of operators"),
        (simple("a + b | " * 50), "levels of operators"),
        (simple("a", flags=False), "Unknown simple_query_string flag"),
        (simple("a", fields=["count"]), "failed to create query"),
        ({"geo_distance": {"place": "91,0", "distance": "1km"}}, "latitude"),
        ({"geo_distance": {"text": "0,0", "distance": "1km"}}, "geo_point field"),
        ({"geo_bounding_box": {"place": {"top": 6, "bottom": 1, "left": None, "right": -1}}}, "requires the top"),
        ({"term": {"_version": 1}}, "metadata field"),
        ({"intervals": {"code": words("a")}}, "not text"),
        (rule({"all_of": {"intervals": [words("a b")] * 400}}), "maxClause"),
    ]:
        with pytest.raises(SearchError, match=reason):
            compiler().compile(query)


def test_a_vector_search_and_a_query_on_positions_have_no_extra_weight():
    own = QueryCompiler(Mapping({}, {"properties": {"v": {"type": "knn_vector", "dimension": 1}}}), 0)
    own.compile({"bool": {"should": [{"knn": {"v": {"vector": [1], "k": 1}}}] * 500}})
    compiler().compile({"bool": {"should": [rule(words("a"))] * 300}})


def test_exists_is_rejected_for_a_binary_field_of_the_first_format():
    mapping = Mapping({"number_of_shards": "1"}, {"properties": {"image": {"type": "binary", "store": True}}})
    with pytest.raises(SearchError, match="binary"):
        QueryCompiler(mapping, 0).compile({"exists": {"field": "image"}})


def test_names_and_inner_hits_are_recorded():
    own = QueryCompiler(Mapping({}, {"properties": {"parts": {"type": "nested"}}}), 0)
    nested = {"nested": {"path": "parts", "query": {"match_all": {"_name": "inner"}}, "inner_hits": {"size": 1}}}
    own.compile({"bool": {"must": nested, "must_not": nested, "_name": "outer"}})
    assert own.named.keys() == {"inner", "outer"}
    assert [(each.path, each.body, [*each.named]) for each in own.inner_hits] == [("parts", {"size": 1}, ["inner"])]


def test_numeric_intervals_of_a_regular_expression():
    generator = random.Random(1)
    for _ in range(30):
        low, high = sorted(generator.randrange(10 ** generator.randint(1, 3)) for _ in range(2))
        pattern = compile_regexp("", f"<{low}-{high}>")
        assert [n for n in range(1100) if pattern.matches(str(n))] == [*range(low, high + 1)]


def test_random_syntax():
    generator = random.Random(2)
    pieces = [*'ab1 +|-*~"()\\.?[]^{},<>&#@é\n', "{2}", "<1-20>", "\\d"]
    for _ in range(300):
        text = "".join(generator.choices(pieces, k=generator.randint(0, 10)))
        compiler().compile(simple(text, flags=generator.randrange(-1, 1024)))
        with suppress(SearchError):
            compile_regexp("", text).matches("ab1")


def test_a_repeated_word_does_not_multiply_the_work():
    def cpu_s(count):
        own = compiler().compile(rule(words("a " * count))).rule
        start_s = time.thread_time()
        found = intervals.IntervalFinder({"a": [*range(10_000)]}, minimizes=True).find(own)
        assert found == [(at, at + count - 1, count) for at in range(10_001 - count)]
        return time.thread_time() - start_s

    assert any(cpu_s(900) < 3 * cpu_s(2) for _ in range(3))


async def test_the_name_of_the_index_is_a_sort_value_and_a_term(index):
    found = await index.search({"sort": "_index", "aggs": {"a": {"terms": {"field": "_index"}}}})
    assert {hit["sort"][0] for hit in found["hits"]["hits"]} == {"things"}
    assert found["aggregations"]["a"]["buckets"] == [{"key": "things", "doc_count": len(DOCUMENTS)}]
    found = await index.search({"aggs": {"a": {"missing": {"field": "_index"}}}})
    assert found["aggregations"]["a"]["doc_count"] == 0
