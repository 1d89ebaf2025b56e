"""Large definitions end in a result or a clear error, within bounded memory."""

import random
from fnmatch import fnmatchcase

import pytest

from services.search.aggregations.kinds import may_grow_in_merge
from services.search.errors import SearchError
from services.search.mapping import limits
from services.search.mapping.analyze_api import analyze
from services.search.mapping.documents import validate_document
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import flatten_settings, merge_settings
from services.search.options import glob_matches
from services.search.plan import Aggregation

GROWING_SYNONYMS = {
    "char_filter": {"long": {"type": "mapping", "mappings": ["a => " + "b" * 4000]}},
    "filter": {"rules": {"type": "synonym", "synonyms": [f"a{number}, c{number}" for number in range(100)]}},
    "analyzer": {"own": {"char_filter": ["long"], "tokenizer": "keyword", "filter": ["rules"]}},
}


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(limits, "EXPANDED_BYTES_MAX", 100_000)


def test_patterns_with_runs_of_stars_match_as_in_fnmatch():
    generator = random.Random(1)
    for _ in range(5000):
        pattern = "".join(generator.choices("ab***", k=generator.randrange(12)))
        name = "".join(generator.choices("ab", k=generator.randrange(5)))
        assert glob_matches(pattern, name) == fnmatchcase(name, pattern)


def test_the_names_of_settings_are_limited():
    with pytest.raises(SearchError, match="names of the settings"):
        flatten_settings({"a" * 1_000_000: dict.fromkeys(map(str, range(100)), 1)})


@pytest.mark.usefixtures("small_limit")
def test_only_the_stored_synonyms_of_the_first_format_are_exempt_from_the_limit():
    first_format = {"number_of_shards": "1"}
    stored = first_format | {"analysis": GROWING_SYNONYMS}
    for current in ({}, first_format):
        with pytest.raises(SearchError, match="analyzed synonyms"):
            merge_settings(current, {"analysis": GROWING_SYNONYMS})
    with pytest.raises(SearchError, match="analyzed synonyms"):
        analyze(Mapping(stored, {}), {"text": "a", **GROWING_SYNONYMS["analyzer"]["own"]})
    assert merge_settings(stored, {"refresh_interval": "2s"})["refresh_interval"] == "2s"


@pytest.mark.usefixtures("small_limit")
def test_the_synonyms_of_all_analyzers_share_the_limit():
    def settings(analyzer_count):
        rules = {"type": "synonym", "synonyms": [",".join(map(str, range(50)))]}
        analyzers = {str(number): {"tokenizer": "keyword", "filter": ["rules"]} for number in range(analyzer_count)}
        return {"analysis": {"filter": {"rules": rules}, "analyzer": analyzers}}

    merge_settings({}, settings(2))
    with pytest.raises(SearchError, match="analyzed synonyms"):
        merge_settings({}, settings(10))


def test_analyzers_share_the_memory_of_a_defined_filter():
    analyzers = {name: {"tokenizer": "keyword", "filter": ["words"]} for name in "ab"}
    section = {"filter": {"words": {"type": "keep", "keep_words": ["x"]}}, "analyzer": analyzers}
    analysis = Mapping({"analysis": section}, {}).analysis
    assert analysis.analyzer("a").filters[0] is analysis.analyzer("b").filters[0]


def test_the_regular_expressions_of_dynamic_templates_are_limited():
    template = {"all": {"match_pattern": "regex", "match": ["a"] * 300, "mapping": {}}}
    with pytest.raises(SearchError, match="more than 512 regular expressions"):
        Mapping({}, {"dynamic_templates": [template, template]})


def test_the_paths_of_all_fields_are_limited():
    children = {f"f{number}": {"type": "long"} for number in range(900)}
    with pytest.raises(SearchError, match="paths of all fields"):
        Mapping({}, {"properties": {"a" * 60_000: {"properties": children}}})


@pytest.mark.usefixtures("small_limit")
def test_the_definitions_that_a_template_produces_are_limited():
    template = {"all": {"mapping": {"type": "long", "meta": {"note": "{name}" * 1000}}}}
    with pytest.raises(SearchError, match="new fields"):
        validate_document(Mapping({}, {"dynamic_templates": [template]}), b'{"%b": 1}' % (b"a" * 200))


@pytest.mark.usefixtures("small_limit")
def test_the_response_of_analyze_is_limited_whatever_the_setting_allows():
    mapping = Mapping(merge_settings({}, {"analyze.max_token_count": 1_000_000}), {})
    with pytest.raises(SearchError, match="tokens exceed"):
        analyze(mapping, {"text": "a " * 1000})


@pytest.mark.parametrize(
    ("outer", "inner", "may_grow"),
    [("range", None, False), ("terms", "avg", False), ("range", "avg", True), ("terms", "filters", True)],
)
def test_nested_ranges_and_filters_are_merged_in_a_thread(outer, inner, may_grow):
    children = [Aggregation("b", inner)] if inner else []
    assert may_grow_in_merge([Aggregation("a", outer, children=children)]) is may_grow
