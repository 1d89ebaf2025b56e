"""A stored document that a later mapping makes too large is indexed in part, so that a rebuild can finish."""

import json
from unittest.mock import patch

import pytest

from services.search.engine.deadline import run_with_deadline
from services.search.errors import SearchError
from services.search.mapping import analyzer_output, documents
from services.search.mapping.analysis import PREFIXED_LENGTH_MAX, Analyzer
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from services.search.mapping.patterns import Pattern


@pytest.mark.parametrize(("analyzer", "limit", "indexed"), [("standard", 1040, 10), ("whitespace", 8000, 9)])
def test_values_and_terms_beyond_the_limit_are_skipped(monkeypatch, analyzer, limit, indexed):
    copies = {f"copy{at}": {"type": "text", "analyzer": analyzer} for at in range(50)}
    mapping = Mapping({}, {"properties": {"text": {"type": "text", "analyzer": analyzer, "fields": copies}}})
    document = Document("1", json.dumps({"text": "a " * 100}).encode(), 1)

    def count_fields():
        (entry,) = index_entries(mapping, document)
        return sum(field.key in entry.fields for field in mapping.fields.values())

    assert count_fields() == 51
    monkeypatch.setattr(documents, "INDEXED_SIZE_MAX", limit)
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

    monkeypatch.setattr(documents, "INDEXED_SIZE_MAX", 50_000)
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
def test_the_output_of_an_analyzer_is_limited_even_if_it_returns_few_terms(monkeypatch, field, value):
    def source(count, **others):
        return json.dumps({"a": [value] * count, **others}).encode()

    monkeypatch.setattr(analyzer_output, "EXPANDED_BYTES_MAX", 50_000)
    analysis = {
        "analyzer": {"own": REMOVING},
        "normalizer": {"own": {"filter": [{"type": "ngram"}, {"type": "length", "min": 50}]}},
    }
    mapping = Mapping({"analysis": analysis}, {"properties": {"a": field}})
    validate_document(mapping, source(5, new={"b": {"c": 1}}))
    with pytest.raises(SearchError, match="tokenizers and filters together"):
        validate_document(mapping, source(100))
    (entry,) = index_entries(mapping, Document("1", source(200), 1))
    assert len(entry.fields.get(mapping.fields["a"].key, ())) < 100


def test_a_long_text_is_checked_even_if_its_analyzer_is_simple(monkeypatch):
    monkeypatch.setattr(documents, "INDEXED_SIZE_MAX", 1_000_000)
    mapping = Mapping({}, {"properties": {"a": {"type": "text", "analyzer": "whitespace"}}})
    with pytest.raises(SearchError, match="terms of the document"):
        validate_document(mapping, json.dumps({"a": ["a " * 1000] * 300}).encode())


PREFIXES = {"type": "edge_ngram", "max_gram": 255}


def _mapping_with(analyzer, field_type):
    settings = {"analysis": {"analyzer": {"default": {"tokenizer": "whitespace"} | analyzer}}}
    return Mapping(settings, {"properties": {"a": {"type": field_type}}})


@pytest.mark.parametrize(
    ("analyzer", "field_type", "word"),
    [
        ({"filter": ["asciifolding", PREFIXES]}, "text", "\N{PARENTHESIZED NUMBER TWENTY}" * 64),
        ({"tokenizer": PREFIXES | {"token_chars": ["letter"]}}, "text", "a" * 255),
        ({}, "search_as_you_type", "abcd"),
    ],
    ids=["filter", "tokenizer", "search_as_you_type"],
)
def test_a_short_text_for_autocompletion_is_analyzed_once_and_indexed_whole(analyzer, field_type, word):
    mapping = _mapping_with(analyzer, field_type)
    length = PREFIXED_LENGTH_MAX // len(mapping.fields) - 1
    source = json.dumps({"a": f"{word} " * (length // (len(word) + 1))}).encode()
    with patch.object(Analyzer, "terms_size") as terms_size:
        validate_document(mapping, source)
    terms_size.assert_not_called()
    (entry,) = index_entries(mapping, Document("1", source, 1))
    assert all(field.key in entry.fields for field in mapping.fields.values())


@pytest.mark.parametrize(
    ("filters", "field_type", "text"),
    [
        ([PREFIXES], "text", ("a" * 255 + " ") * 500),
        ([PREFIXES, PREFIXES], "text", ("a" * 255 + " ") * 6),
        ([PREFIXES | {"max_gram": 10_000}], "text", "a" * 10_000),
        ([PREFIXES] + ["keyword_repeat"] * 8, "search_as_you_type", ("a" * 255 + " ") * 2),
    ],
    ids=["long text", "two filters", "long prefixes", "expanding analyzer"],
)
def test_too_many_prefixes_are_rejected(filters, field_type, text):
    mapping = _mapping_with({"filter": filters}, field_type)
    with pytest.raises(SearchError, match="too many tokens"):
        validate_document(mapping, json.dumps({"a": text}).encode())


def test_a_stored_document_gets_the_same_entries_each_time(monkeypatch):
    monkeypatch.setattr(analyzer_output, "EXPANDED_BYTES_MAX", 50_000)
    fields = {f"text{number}": {"type": "text"} for number in range(50)}
    mapping = Mapping({"analysis": {"analyzer": {"default": {"tokenizer": "ngram"}}}}, {"properties": fields})
    document = Document("1", json.dumps(dict.fromkeys(fields, "a" * 100)).encode(), 1)
    (entry,) = index_entries(mapping, document)
    assert "t:text0" in entry.fields
    assert "t:text49" not in entry.fields
    assert index_entries(mapping, document) == [entry]


def test_a_document_has_at_most_the_nested_documents_that_can_be_numbered():
    settings = {"mapping": {"nested_objects": {"limit": "100000"}}}
    mapping = Mapping(settings, {"properties": {"a": {"type": "nested"}}})
    source = json.dumps({"a": [{}] * 16_384}).encode()
    with pytest.raises(SearchError, match="more than 16383 nested documents"):
        validate_document(mapping, source)
    assert len(index_entries(mapping, Document("1", source, 1))) == 16_384


def test_an_analyzer_checks_the_deadline():
    def check():
        raise SearchError("timeout_exception", "the deadline has passed")

    analyzer = Mapping({}, {}).analysis.build(REMOVING)
    with pytest.raises(SearchError, match="deadline"):
        run_with_deadline(check, lambda: analyzer.terms("a" * 1000))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ({"fields": {f"m{at}": {"type": "keyword"} for at in range(500)}}, None),
        ({"ignore_above": 1, "fields": {f"m{at}": {"type": "keyword", "ignore_above": 1} for at in range(500)}}, "aa"),
        ({"copy_to": [f"u{at}" for at in range(500)]}, 1),
    ],
)
def test_skipped_values_count_toward_the_size(monkeypatch, field, value):
    monkeypatch.setattr(documents, "INDEXED_SIZE_MAX", 100_000)
    mapping = Mapping({}, {"dynamic": False, "properties": {"a": {"type": "keyword", **field}}})
    with pytest.raises(SearchError, match="counted for each field"):
        validate_document(mapping, json.dumps({"a": [value] * 100}).encode())


def test_the_output_of_a_character_filter_counts(monkeypatch):
    monkeypatch.setattr(analyzer_output, "EXPANDED_BYTES_MAX", 50_000)
    char_filter = {"type": "pattern_replace", "pattern": "a", "replacement": "-" * 1000}
    analysis = {"analyzer": {"default": {"tokenizer": "letter", "char_filter": [char_filter]}}}
    with pytest.raises(SearchError, match="tokenizers and filters together"):
        validate_document(Mapping({"analysis": analysis}, {}), json.dumps({"a": ["a"] * 100}).encode())


def test_the_candidates_of_a_character_mapping_count(monkeypatch):
    monkeypatch.setattr(analyzer_output, "EXPANDED_BYTES_MAX", 50_000)
    char_filter = {"type": "mapping", "mappings": ["a" * length + "b=>x" for length in range(1, 256)]}
    analysis = {"analyzer": {"default": {"tokenizer": "keyword", "char_filter": [char_filter]}}}
    with pytest.raises(SearchError, match="tokenizers and filters together"):
        validate_document(Mapping({"analysis": analysis}, {}), json.dumps({"a": "a" * 500}).encode())


def test_a_pattern_with_many_repetitions_does_not_receive_a_long_text():
    char_filter = {"type": "pattern_replace", "pattern": "[ab]*a[ab]{1000}[ab]{1000}c"}
    analyzer = {"tokenizer": "keyword", "char_filter": [char_filter]}
    mapping = Mapping({"analysis": {"analyzer": {"default": analyzer}}}, {"properties": {"a": {"type": "text"}}})
    source = json.dumps({"a": "ab" * 2_000_000}).encode()
    with pytest.raises(SearchError, match="their patterns"):
        validate_document(mapping, source)
    assert "t:a" not in index_entries(mapping, Document("1", source, 1))[0].fields


def test_a_large_pattern_matches_a_long_text_only_in_a_thread():
    pattern = Pattern("[ab]*a[ab]{1000}c")
    with patch("services.search.mapping.patterns.require_thread") as require_thread:
        pattern.matches("ab" * 10)
        require_thread.assert_not_called()
        pattern.matches("ab" * 1000)
        require_thread.assert_called()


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
