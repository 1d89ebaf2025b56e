"""A stored document that a later mapping makes too large is indexed in part, so that a rebuild can finish."""

import json
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from services.search.engine.deadline import run_with_deadline
from services.search.errors import SearchError
from services.search.mapping import analysis_work, documents
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from services.search.mapping.pattern_work import pattern_work
from services.search.mapping.patterns import Pattern


@pytest.mark.parametrize(
    ("analyzer", "limit", "value", "indexed"),
    [("standard", "INDEXED_SIZE_MAX", 1040, 10), ("whitespace", "ANALYZED_SIZE_MAX", 4000, 9)],
)
def test_values_beyond_twice_the_limit_are_skipped(monkeypatch, analyzer, limit, value, indexed):
    copies = {f"copy{at}": {"type": "text", "analyzer": analyzer} for at in range(50)}
    mapping = Mapping({}, {"properties": {"text": {"type": "text", "analyzer": analyzer, "fields": copies}}})
    document = Document("1", json.dumps({"text": "a " * 100}).encode(), 1)

    def count_fields():
        (entry,) = index_entries(mapping, document)
        return sum(field.key in entry.fields for field in mapping.fields.values())

    assert count_fields() == 51
    monkeypatch.setattr(documents, limit, value)
    assert count_fields() == indexed


@pytest.mark.parametrize("is_array", [False, True])
@pytest.mark.parametrize(
    "analyzer",
    [
        {"tokenizer": "keyword", "filter": [{"type": "ngram", "min_gram": 1, "max_gram": 255}]},
        {"tokenizer": {"type": "path_hierarchy", "delimiter": " "}},
        {"filter": [{"type": "stemmer_override", "rules": ["a => " + "b" * 200]}]},
        {"filter": [{"type": "synonym", "synonyms": ["a => " + "b" * 200]}]},
        {"filter": [{"type": "pattern_replace", "pattern": "a", "replacement": "b" * 200}]},
        {"filter": [{"type": "shingle", "max_shingle_size": 16}]},
        {"filter": ["keyword_repeat"] * 4},
        {"char_filter": [{"type": "mapping", "mappings": ["a => " + "b" * 100]}]},
    ],
)
def test_a_short_document_is_rejected_or_indexed_whole(monkeypatch, analyzer, is_array):
    def source(count):
        texts = {f"text{at}": "a " * 20 for at in range(count)}
        return json.dumps({"text0": [*texts.values()]} if is_array else texts).encode()

    monkeypatch.setattr(documents, "ANALYZED_SIZE_MAX", 50_000)
    fields = {f"text{at}": {"type": "text"} for at in range(100)}
    mapping = Mapping(
        {"analysis": {"analyzer": {"default": {"tokenizer": "whitespace"} | analyzer}}}, {"properties": fields}
    )
    validate_document(mapping, source(2))
    (entry,) = index_entries(mapping, Document("1", source(2), 1))
    assert sum(len(entry.fields.get(each.key, ())) for each in mapping.fields.values()) == 2
    with pytest.raises(SearchError, match="terms of the document"):
        validate_document(mapping, source(100))


REMOVING = {"tokenizer": {"type": "ngram"}, "filter": ["lowercase", {"type": "length", "min": 50}]}


@pytest.mark.parametrize(
    "field",
    [
        {"type": "text", "analyzer": "own"},
        {"type": "token_count", "analyzer": "own"},
        {"type": "keyword", "normalizer": "own"},
    ],
)
@pytest.mark.parametrize("value", ["a" * 100, 10**99])
def test_the_work_of_an_analyzer_is_limited_even_if_it_returns_few_terms(monkeypatch, field, value):
    def source(count, **others):
        return json.dumps({"a": [value] * count, **others}).encode()

    monkeypatch.setattr(analysis_work, "ANALYSIS_WORK_MAX", 50_000)
    analysis = {"analyzer": {"own": REMOVING}, "normalizer": {"own": {"filter": ["lowercase"] * 10}}}
    mapping = Mapping({"analysis": analysis}, {"properties": {"a": field}})
    validate_document(mapping, source(5, new={"b": {"c": 1}}))
    with pytest.raises(SearchError, match="tokenizers and filters together"):
        validate_document(mapping, source(100))
    costs = []
    index_entries(mapping, Document("1", source(200), 1), costs.append)
    assert 50_000 < costs[0] < 200_000  # It stops at twice the limit.


def test_an_analyzer_checks_the_deadline():
    def check():
        raise SearchError("timeout_exception", "the deadline has passed")

    analyzer = Mapping({}, {}).analysis.build(REMOVING)
    with pytest.raises(SearchError, match="deadline"):
        run_with_deadline(check, lambda: analyzer.terms("a" * 1000))


@pytest.mark.parametrize(
    ("pattern", "work"),
    [
        (r"[^\p{L}(\]]+", 0.25),
        ("[[:alpha:]]{2,8}", 2),
        (r"(\d[ab]{3}){10}|abcd", 10.25),
        ("[]a]{4,}", 1),
        (r"\Q[\E[a](?i){4}", 1.3125),
    ],
)
def test_the_work_of_a_pattern_grows_with_its_repetitions(pattern, work):
    assert pattern_work(pattern).per_character == work


@pytest.mark.parametrize(
    ("pattern", "is_costly"),
    [("[ab]*a[ab]{1000}[ab]{1000}c", True), ("[ab]*a[ab]{200}c|a", True), (r"[^\p{L}\d]+", False)],
)
def test_a_costly_pattern_limits_the_size_of_a_document(pattern, is_costly):
    analyzer = {"tokenizer": "keyword", "char_filter": [{"type": "pattern_replace", "pattern": pattern}]}
    mapping = Mapping({"analysis": {"analyzer": {"default": analyzer}}}, {"properties": {"a": {"type": "text"}}})
    source = json.dumps({"a": "ab" * 150_000}).encode()
    costs = []
    with pytest.raises(SearchError, match="their patterns") if is_costly else nullcontext():
        validate_document(mapping, source)
    index_entries(mapping, Document("1", json.dumps({"a": "ab" * 1000}).encode(), 1), costs.append)
    assert (costs[0] > 100_000) == is_costly


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ({"fields": {f"m{at}": {"type": "keyword"} for at in range(500)}}, None),
        ({"ignore_above": 1, "fields": {f"m{at}": {"type": "keyword", "ignore_above": 1} for at in range(500)}}, "aa"),
        ({"copy_to": [f"u{at}" for at in range(500)]}, 1),
    ],
)
def test_skipped_values_count_toward_the_size(field, value):
    mapping = Mapping({}, {"dynamic": False, "properties": {"a": {"type": "keyword", **field}}})
    with pytest.raises(SearchError, match="counted for each field"):
        validate_document(mapping, json.dumps({"a": [value] * 100}).encode())


@pytest.mark.parametrize(
    "char_filter",
    [
        {"type": "mapping", "mappings": ["a" * length + "b=>x" for length in range(1, 256)]},
        {"type": "pattern_replace", "pattern": "(x?)", "replacement": "$1" * 200},
        {"type": "pattern_replace", "pattern": "a", "replacement": "b"},
    ],
)
def test_each_step_of_a_character_filter_counts(monkeypatch, char_filter):
    monkeypatch.setattr(analysis_work, "ANALYSIS_WORK_MAX", 50_000)
    analysis = {"analyzer": {"default": {"tokenizer": "keyword", "char_filter": [char_filter]}}}
    with pytest.raises(SearchError, match="tokenizers and filters together"):
        validate_document(Mapping({"analysis": analysis}, {}), json.dumps({"a": "a" * 500}).encode())


@pytest.mark.parametrize(
    ("pattern", "is_charged"),
    [
        (r"a(?:[ab]{200}c)(?i)*", True),
        (r"a(?:[ab]{200}c)\Q\E*", True),
        (r"(?:\d){40}", False),
        (r"\d{4}-\d\d-\d\d \d\d:\d\d|\s+", False),
        (r"(\s+|\d{4}-\d\d-\d\d \d\d:\d\d)", False),
        ("[ab]*a[ab]{20}c|a", True),
        ("[ab]*(?:a|x)[ab]{20}c|a", True),
        ("(?:[ab]*|x)a[ab]{20}c|a", True),
    ],
)
def test_only_a_large_pattern_with_a_choice_is_charged_for_reading_again(pattern, is_charged):
    assert bool(pattern_work(pattern).per_match) == is_charged


def test_a_large_pattern_prefers_its_first_alternative_in_a_long_match():
    text = f"<script>{'a' * 2000}</script>"
    assert [*Pattern("<script[^>]*>.*?</script>|<[a-z]{1,100}>").find(text)] == [[(0, len(text))]]


def test_counting_tokens_can_cost_more_than_the_size_of_a_document():
    assert documents.may_expand(Mapping({}, {"properties": {"a": {"type": "token_count", "analyzer": "english"}}}))


def test_a_document_beyond_the_field_limit_is_rejected_without_building_a_mapping():
    mapping = Mapping({"mapping": {"total_fields": {"limit": "2"}}}, {"properties": {"a": {"type": "long"}}})
    assert "b" in validate_document(mapping, b'{"b": 1}').fields
    with patch.object(Mapping, "merged") as merged, pytest.raises(SearchError, match="Limit of total fields"):
        validate_document(mapping, b'{"b": "a text with its keyword"}')
    merged.assert_not_called()
