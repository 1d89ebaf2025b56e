"""The queries, JSON and exclusions that a write rejects because it cannot apply all of them."""

import json
import random
from base64 import b64encode
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from cluster.pipeline import Caller
from services.search.api.rest import decode_object
from services.search.catalog import Catalog, Expansion, Index
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search

ANALYSIS = {
    "filter": {"cities": {"type": "synonym_graph", "synonyms": ["ny, new york"]}},
    "analyzer": {"cities": {"tokenizer": "standard", "filter": ["cities"]}},
}
FIELDS = {"t": {"type": "text"}, "n": {"type": "long"}, "city": {"type": "text", "analyzer": "cities"}}
MAPPING = Mapping({"analysis": ANALYSIS}, {"properties": FIELDS})
CLIENT_DEFAULTS = {
    "operator": "OR",
    "prefix_length": 0,
    "max_expansions": 50,
    "zero_terms_query": "NONE",
    "auto_generate_synonyms_phrase_query": True,
    "fuzzy_transpositions": True,
    "boost": 1.0,
}
STRING_DEFAULTS = {
    "default_operator": "or",
    "fuzzy_prefix_length": 0,
    "fuzzy_max_expansions": 50,
    "fuzzy_transpositions": True,
    "auto_generate_synonyms_phrase_query": True,
}


def plan(query, *, is_strict):
    return compile_search("a", MAPPING, {"query": query}, 0, is_strict=is_strict)


@pytest.mark.parametrize(
    "query",
    [
        {"match": {"t": {"query": "a", "fuzziness": 1, "max_expansions": 0}}},
        {"match": {"t": {"query": "a", "fuzziness": 1, "fuzzy_rewrite": "top_terms_1"}}},
        {"match": {"t": {"query": "a b", "slop": 1}}},
        {"match": {"city": "ny"}},
        {"match_phrase": {"t": {"query": "a b c", "slop": 1}}},
        {"match_phrase": {"t": {"query": "a a", "slop": 1}}},
        {"match_phrase_prefix": {"t": {"query": "a b c", "slop": 1}}},
        {"query_string": {"query": 't:"a b c"~2'}},
        {"simple_query_string": {"query": '"a b"~1'}},
        {"match_phrase_prefix": {"t": {"query": "ab a", "slop": 1}}},
        {"fuzzy": {"t": "a" * 65}},
        {"range": {"n": {"gte": 5, "gt": None}}},
        {"range": {"n": {"lte": 2, "to": 100}}},
        {"wildcard": {"t": ""}},
        {"query_string": {"query": "a", "time_zone": "+01:00"}},
        {"match": {"city": {"query": "ny", "operator": "and"}}},
        {"match_phrase": {"t": {"query": "a b", "minimum_should_match": 3}}},
        {"match_bool_prefix": {"t": {"query": "a b", "operator": "and", "minimum_should_match": 1}}},
        {"multi_match": {"query": "a b", "operator": "AND", "minimum_should_match": 1}},
        {"multi_match": {"query": "a b", "type": "cross_fields", "fuzziness": 1}},
        {"multi_match": {"query": "a", "lenient": False}},
        {"query_string": {"query": "a", "lenient": False}},
        {"query_string": {"query": "a", "default_field": "t", "fields": ["city"]}},
        {"query_string": {"query": "t:a~1", "prefix_length": 1}},
        {"query_string": {"query": "t:a*", "rewrite": "top_terms_boost_1"}},
        {"fuzzy": {"t": {"value": "a", "fuzzy_transpositions": False}}},
        {"prefix": {"t": {"value": "a", "rewrite": "top_terms_1"}}},
        {"wildcard": {"t": {"value": "a*", "rewrite": "top_terms_1"}}},
        {"range": {"unmapped": {"typo": 1}}},
        {"term": {"unmapped": None}},
        {"terms": {"unmapped": [None]}},
        {"term": {"": 1}},
        {"exists": {"field": ""}},
        {"dis_max": {}},
        {"function_score": {"query": {"match_all": {}}}},
        {"boosting": {"positive": {"match_all": {}}, "negative": {"match_all": {}}, "negative_boost": 0}},
        {"regexp": {"t": {"value": "a", "flags": "NONE"}}},
        {"simple_query_string": {"query": "a", "flags": "OR"}},
        {"nested": {"path": "unmapped", "ignore_unmapped": True, "query": {"match_all": {}}, "inner_hits": {}}},
        *(
            {"query_string": {"query": "t:a", **option}}
            for option in ({"escape": True}, {"quote_field_suffix": ".a"}, {"time_zone": "Z"}, {"type": "most_fields"})
        ),
        {"wrapper": {"query": b64encode(b'{"function_score":{}}').decode()}},
        {"nested": {"path": "unmapped", "ignore_unmapped": True, "query": {"typo": {}}}},
    ],
    ids=json.dumps,
)
def test_a_write_rejects_an_option_that_a_search_ignores(query):
    query = {"bool": {"must_not": query}}
    plan(query, is_strict=False)
    with pytest.raises(SearchError) as raised:
        plan(query, is_strict=True)
    assert raised.value.status == 400


@pytest.mark.parametrize(
    "query",
    [
        {"match": {"t": {"query": "a", "lenient": False, **CLIENT_DEFAULTS}}},
        {"multi_match": {"query": "a", "fields": ["t"], "type": "best_fields", "slop": 0, **CLIENT_DEFAULTS}},
        {"match": {"city": "oslo"}},
        {"match": {"city": {"query": "ny", "operator": "and", "auto_generate_synonyms_phrase_query": False}}},
        {"match_phrase": {"city": {"query": "ny", "slop": 0, "zero_terms_query": "NONE"}}},
        {"query_string": {"query": "a", "default_field": "t", "fields": []}},
        {"prefix": {"t": {"value": "a", "rewrite": "constant_score"}}},
        {"range": {"unmapped": {"gte": "now-1d", "lt": 5, "format": "yyyy", "time_zone": "Z"}}},
        {"terms": {"max_expansions": [1]}},
        {"terms": {"n": [1], "boost": 1.0, "_name": "a"}},
        {"match": {"t": {"query": "a", "max_expansions": 10}}},
        {"multi_match": {"query": "a b", "operator": "and", "minimum_should_match": "75%"}},
        {"range": {"n": {"gt": 1, "gte": 0}}},
        {"regexp": {"t": {"value": "a.", "flags_value": 255, "max_determinized_states": 10000}}},
        {"query_string": {"query": "a", "type": "best_fields", "escape": False, **STRING_DEFAULTS}},
        {"simple_query_string": {"query": "a", "flags": -1, **STRING_DEFAULTS}},
        {"wrapper": {"query": b64encode(b'{"term":{"n":1}}').decode()}},
        {"match_phrase": {"t": "a b a"}},
        {"query_string": {"query": "a", "analyze_wildcard": True, "time_zone": "UTC"}},
        {"range": {"n": {"gt": None, "from": 2, "to": None, "include_lower": True, "include_upper": True}}},
    ],
    ids=json.dumps,
)
def test_a_write_selects_the_hits_of_a_search(query):
    assert plan(query, is_strict=True).query == plan(query, is_strict=False).query


def test_duplicate_keys_are_found_exactly():
    rng, texts = random.Random(1), ["a", "\\u0061", ":", "\\u003a", "\\u003A", "\\\\u003a", "\\\\\\u003a", '\\":']

    def generate(depth):
        """Returns the text of an object, and whether it repeats a key."""
        keys = [f'"{rng.choice(texts)}"' for _ in range(rng.randrange(4))]
        values = [generate(depth - 1) if rng.random() < depth / 4 else (f'"{rng.choice(texts)}"', False) for _ in keys]
        text = ",".join(f"{key}:[{value}]" for key, (value, _) in zip(keys, values, strict=True))
        return f"{{{text}}}", len({*map(json.loads, keys)}) < len(keys) or any(repeats for _, repeats in values)

    for text, repeats in (generate(2) for _ in range(2000)):
        if repeats:
            with pytest.raises(SearchError, match=r"duplicate key \["):
                decode_object(text.encode())
        else:
            assert decode_object(text.encode()) == json.loads(text)
    with pytest.raises(SearchError, match="duplicate key in"):
        decode_object(b'{"a":"%s","a":1}' % (b"x" * 100_000))


def caller_allowing(is_allowed):
    return Caller(
        SimpleNamespace(name="ann", allows=lambda _action, index, _kind: is_allowed(index), denies=lambda *_: False)
    )


def test_an_exclusion_does_not_reveal_the_names_of_other_users():
    indexes = {name: Index(name, 1, 0, {}, {}, {f"{name}-alias": {}}) for name in ("own", "other")}
    caller = caller_allowing(lambda index: index.startswith("own"))
    for name in ("other", "other-alias", "other-missing"):
        targets = Catalog(0, indexes).resolve(f"*,-{name}", caller, "admin", Expansion(is_strict=True))
        assert [each.entry.name for each in targets] == ["own"]


def test_exclusions_authorize_each_index_once():
    indexes = {name: Index(name, 1, 0, {}, {}) for name in (*(f"other-{at}" for at in range(50)), "own-1", "own-2")}
    checked = []
    caller = caller_allowing(lambda index: checked.append(index) or index.startswith("own"))
    expansion = Expansion(allow_none=False, is_strict=True)
    targets = Catalog(0, indexes).resolve("*" + ",-own-2*" * 20, caller, "admin", expansion)
    assert ([each.entry.name for each in targets], checked) == (["own-1"], [*indexes])


def test_a_write_ignores_the_paths_within_an_unmapped_nested_path():
    inner = {"nested": {"path": "unmapped.inner", "query": {"match_all": {}}}}
    query = {"nested": {"path": "unmapped", "ignore_unmapped": True, "query": inner}}
    assert plan(query, is_strict=True) == plan(query, is_strict=False)


NEITHER = {"index": False, "doc_values": False}


@pytest.mark.parametrize(
    ("definition", "is_skipped"),
    [
        *(({"type": kind} | NEITHER, True) for kind in ("keyword", "long", "date", "boolean", "ip")),
        ({"type": "text", "index": False}, True),
        ({"type": "wildcard"} | NEITHER, False),
        ({"type": "integer_range", "index": False}, False),
        ({"type": "token_count", "analyzer": "standard", "doc_values": False}, False),
    ],
)
def test_a_deletion_rejects_a_field_without_an_index(definition, is_skipped):
    mapping = Mapping({}, {"properties": {"f": definition, "t": {"type": "text"}}})
    rejected = [
        {"term": {"f": 5}},
        {"exists": {"field": "f"}},
        {"match": {"f": {"query": "5", "lenient": True}}},
        {"query_string": {"query": "f:5"}},
        {"multi_match": {"query": "5", "fields": ["f*", "t"]}},
        {"multi_match": {"query": "5", "lenient": False}},
        {"query_string": {"query": "5", "lenient": False}},
        {"simple_query_string": {"query": "5", "lenient": False}},
    ]
    accepted = [{"query_string": {"query": "t:5"}}, {"multi_match": {"query": "5", "fields": ["t"], "lenient": False}}]
    (accepted if is_skipped else rejected).extend([{"query_string": {"query": "5"}}, {"multi_match": {"query": "5"}}])
    for query in accepted:
        compile_search("a", mapping, {"query": query}, 0, is_strict=True)
    for query in rejected:
        with pytest.raises(SearchError, match=r"the field \[f\] .*: false\]"):
            compile_search("a", mapping, {"query": {"bool": {"must_not": query}}}, 0, is_strict=True)


@pytest.mark.parametrize(
    ("definition", "query", "is_accepted"),
    [
        ({"type": "keyword"} | NEITHER, {"exists": {"field": "o"}}, True),
        ({"type": "keyword", "store": True} | NEITHER, {"exists": {"field": "o"}}, False),
        ({"type": "keyword"} | NEITHER, {"query_string": {"query": "fox AND &"}}, False),
        ({"type": "keyword"} | NEITHER, {"simple_query_string": {"query": "fox + &"}}, False),
        ({"type": "text"}, {"query_string": {"query": "fox AND &"}}, True),
        ({"type": "geo_point"}, {"query_string": {"query": "*", "default_field": "o.*"}}, False),
        ({"type": "long"}, {"query_string": {"query": "*", "default_field": "o.*"}}, True),
        ({"type": "search_as_you_type", "index": False}, {"match": {"o.f._2gram": "a b"}}, False),
        ({"type": "binary"}, {"query_string": {"query": "a", "default_field": "o.*"}}, False),
        ({"type": "rank_features"}, {"multi_match": {"query": "a", "fields": ["o.*"]}}, False),
        ({"type": "text"}, {"query_string": {"query": "*", "fields": ["*"]}}, False),
        ({"type": "text"}, {"query_string": {"query": "*", "default_field": "*"}}, True),
        ({"type": "flat_object"}, {"query_string": {"query": "*oo"}}, False),
        ({"type": "keyword", "index": False}, {"query_string": {"query": "o.f:f?o"}}, False),
        ({"type": "keyword", "index": False}, {"query_string": {"query": "o.f:fo*"}}, True),
        ({"type": "match_only_text"}, {"match_phrase": {"o.f": "a b"}}, False),
        ({"type": "match_only_text"}, {"match": {"o.f": "a b"}}, True),
        ({"type": "wildcard", "doc_values": False}, {"wildcard": {"o.f": "a*"}}, False),
        ({"type": "text", "fields": {"m": {"type": "match_only_text"}}}, {"match_phrase": {"o.f.m": "a b"}}, False),
        ({"type": "wildcard", "doc_values": False, "null_value": "a"}, {"term": {"o.f": "a"}}, False),
        ({"type": "alias", "path": "o.t"}, {"simple_query_string": {"query": "a*", "analyze_wildcard": True}}, False),
        ({"type": "wildcard"}, {"query_string": {"query": "o.f:*.log"}}, False),
        ({"type": "wildcard"}, {"wildcard": {"o.f": "*.log"}}, True),
        ({"type": "integer_range"}, {"query_string": {"query": "o.f:[* TO *]"}}, False),
        ({"type": "date"}, {"query_string": {"query": "o.f:[* TO *]"}}, True),
        *(
            ({"type": "long"}, {"query_string": {"query": f"o.f:({each})"}}, False)
            for each in (">1 <5", "5 >9", ">9 5")
        ),
        *(({"type": "long"}, {"query_string": {"query": f"o.f:({each})"}}, True) for each in (">1 AND <5", "+>1 +<5")),
        ({"type": "long"}, {"query_string": {"query": "o.f:>1 o.f:<5"}}, True),
        ({"type": "text"}, {"query_string": {"query": "o.t:& o.t:a", "minimum_should_match": 2}}, False),
        ({"type": "text"}, {"query_string": {"query": "\u3000"}}, False),
        ({"type": "text"}, {"simple_query_string": {"query": '""~2'}}, False),
        *(({"type": "text"}, {"query_string": {"query": each}}, False) for each in ("NOT +o.t:a", "o.t:[a TO b\\]")),
        (
            {"type": "keyword", "index": False},
            {"simple_query_string": {"query": "a*", "analyze_wildcard": True}},
            False,
        ),
        ({"type": "text", "index": False}, {"multi_match": {"query": "a", "zero_terms_query": "all"}}, False),
        ({"type": "completion"}, {"match": {"o.f": {"query": "a", "lenient": True}}}, False),
    ],
)
def test_a_deletion_does_not_ignore_a_field_that_opensearch_evaluates(definition, query, is_accepted):
    mapping = Mapping({}, {"properties": {"o": {"properties": {"f": definition, "t": {"type": "text"}}}}})
    compile_search("a", mapping, {"query": query}, 0)
    with nullcontext() if is_accepted else pytest.raises(SearchError, match="delet"):
        compile_search("a", mapping, {"query": query}, 0, is_strict=True)


@pytest.mark.parametrize(("last", "is_joined"), [("*", False), ("*:*", False), ("*x", True), ("x*", True)])
def test_a_word_before_a_lone_asterisk_is_not_joined_to_the_previous_word(last, is_joined):
    mapping = Mapping({}, {"properties": {"k": {"type": "keyword"}}})
    compiled = compile_search("a", mapping, {"query": {"query_string": {"query": f"foo bar {last}"}}}, 0)
    assert ("'foo bar'" in repr(compiled.query)) == is_joined


@pytest.mark.parametrize(
    "query",
    [
        {"ids": {"values": None}},
        {"ids": {"values": ["1", ""]}},
        {"term": {"_id": ""}},
        {"match": {"t": {"query": "a b", "operator": None}}},
        {"match": {"t": {"query": "a b", "minimum_should_match": "-0%"}}},
        {"query_string": {"query": "a", "default_field": []}},
        {"query_string": {"query": "t:a^2."}},
        {"simple_query_string": {"query": '"a"~0+b', "fields": ["t"]}},
    ],
)
def test_a_deletion_rejects_empty_and_ambiguous_values(query):
    plan(query, is_strict=False)
    with pytest.raises(SearchError, match="delet"):
        plan(query, is_strict=True)


def test_a_null_among_terms_does_not_match_every_date():
    mapping = Mapping({}, {"properties": {"d": {"type": "date"}}})
    with pytest.raises(SearchError, match="No value specified"):
        compile_search("a", mapping, {"query": {"terms": {"d": ["2024-01-01", None]}}}, 0)


def test_a_phrase_whose_stop_words_could_span_two_values_is_rejected():
    mapping = Mapping({}, {"properties": {"t": {"type": "text", "analyzer": "stop"}}})
    compile_search("", mapping, {"query": {"match_phrase": {"t": f"p {'the ' * 50} q"}}}, 0, is_strict=True)
    with pytest.raises(SearchError, match="stop words"):
        compile_search("", mapping, {"query": {"match_phrase": {"t": f"p {'the ' * 51} q"}}}, 0, is_strict=True)
