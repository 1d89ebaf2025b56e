"""A stored document that a later mapping makes too large is indexed in part, so that a rebuild can finish."""

import json

import pytest

from services.search.errors import SearchError
from services.search.mapping import documents
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping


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
