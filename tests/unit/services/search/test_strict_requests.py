"""The queries, JSON and exclusions that a write rejects because it cannot apply all of them."""

import json
import random
from base64 import b64encode
from types import SimpleNamespace

import pytest

from cluster.pipeline import Caller
from services.search.api.rest import decode_object
from services.search.catalog.model import Catalog, Expansion, Index
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search

ANALYSIS = {
    "filter": {"cities": {"type": "synonym_graph", "synonyms": ["ny, new york"]}},
    "analyzer": {"cities": {"tokenizer": "standard", "filter": ["cities"]}},
}
FIELDS = {
    "t": {"type": "text"},
    "n": {"type": "long"},
    "city": {"type": "text", "analyzer": "cities"},
    "note": {"type": "text", "index": False},
    "raw": {"properties": {"code": {"type": "keyword", "index": False, "doc_values": False}}},
    "link": {"type": "join", "relations": {"question": "answer"}},
}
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
        {"match": {"t": {"query": "a", "fuzziness": 1, "fuzzy_rewrite": "top_terms_1"}}},
        {"prefix": {"t": {"value": "a", "rewrite": "top_terms_1"}}},
        {"match": {"t": {"query": "a b", "operator": None}}},
        {"range": {"n": {"gte": 5, "gt": None}}},
        {"range": {"n": {"lte": 2, "to": 100}}},
        {"query_string": {"query": "a", "default_field": "t", "fields": ["city"]}},
        {"query_string": {"query": "a", "default_field": ""}},
        {"query_string": {"query": "NOT _exists_:note"}},
        {"query_string": {"query": "-note:a", "lenient": True}},
        {"query_string": {"query": "NOT /a[/"}},
        *(
            {"bool": {"must_not": each}}
            for each in (
                {"exists": {"field": ""}},
                {"exists": {"field": "raw"}},
                {"exists": {"field": "raw.code"}},
                {"term": {"link#question": "1"}},
            )
        ),
    ],
    ids=json.dumps,
)
def test_a_deletion_rejects_a_query_that_a_search_widens(query):
    plan(query, is_strict=False)
    with pytest.raises(SearchError, match=r"a deletion|invalid regular expression"):
        plan(query, is_strict=True)


@pytest.mark.parametrize(
    "query",
    [
        {"match": {"t": {"query": "a", "lenient": False, **CLIENT_DEFAULTS}}},
        {"multi_match": {"query": "a", "fields": ["t"], "type": "best_fields", "slop": 0, **CLIENT_DEFAULTS}},
        {"match": {"city": "ny"}},
        {"match": {"t": "fox 😀"}},
        {"match_phrase": {"t": {"query": "a b c", "slop": 2, "operator": "and"}}},
        {"query_string": {"query": "n:-5 OR t:a", "time_zone": "+01:00"}},
        {"function_score": {"query": {"term": {"n": 1}}}},
        {"terms": {"fields": []}},
        {"exists": {"field": "raw.code"}},
        {"bool": {"must_not": {"term": {"raw.code": "a"}}}},
        {"bool": {"must_not": {"multi_match": {"query": "a"}}}},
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
    rng = random.Random(1)
    texts = ["a", "\\u0061", ":", "\\u003a", "\\u003A", "\\\\u003a", "\\\\\\u003a", '\\":']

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


@pytest.mark.parametrize(("last", "is_joined"), [("*", False), ("*:*", False), ("*x", True), ("x*", True)])
def test_a_word_before_a_lone_asterisk_is_not_joined_to_the_previous_word(last, is_joined):
    mapping = Mapping({}, {"properties": {"k": {"type": "keyword"}}})
    compiled = compile_search("a", mapping, {"query": {"query_string": {"query": f"foo bar {last}"}}}, 0)
    assert ("'foo bar'" in repr(compiled.query)) == is_joined


def test_a_null_among_terms_does_not_match_every_date():
    mapping = Mapping({}, {"properties": {"d": {"type": "date"}}})
    with pytest.raises(SearchError, match="No value specified"):
        compile_search("a", mapping, {"query": {"terms": {"d": ["2024-01-01", None]}}}, 0)


def on_keyword(text):
    mapping = Mapping({}, {"properties": {"v": {"type": "keyword"}}})
    return compile_search("a", mapping, {"query": {"query_string": {"query": text}}}, 0).query


@pytest.mark.parametrize("text", ["v:()", "v:a AND v:( )", "NOT ()", "v:a OR (())"])
def test_an_empty_group_is_a_syntax_error(text):
    with pytest.raises(SearchError, match="expected a term"):
        on_keyword(text)


def test_a_comparison_includes_escaped_characters():
    assert on_keyword(r"v:<New\ York\(NY\)") == on_keyword('v:{* TO "New York(NY)"}')


def test_exists_is_rejected_for_a_stored_field_whose_path_is_too_long_for_a_mark():
    name = "\U0001d41a" * 16_383
    mapping = Mapping({}, {"properties": {name: {"type": "text"}}})
    with pytest.raises(SearchError, match="65000 bytes"):
        compile_search("a", mapping, {"query": {"bool": {"must_not": {"exists": {"field": name}}}}}, 0)


def test_a_search_rejects_slop_outside_a_phrase():
    with pytest.raises(SearchError, match=r"\[match\] query does not support \[slop\]"):
        plan({"match": {"t": {"query": "a b", "slop": 1}}}, is_strict=False)
