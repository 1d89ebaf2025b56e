"""A stored document that a later mapping makes too large is indexed in part, so that a rebuild can finish."""

import json

import pytest

from services.search.mapping import document_parser, documents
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
    monkeypatch.setattr(document_parser, "UNCHECKED_TEXT_LENGTH_MAX", 0)
    assert count_fields() == indexed


def test_a_valid_document_is_indexed_whole(monkeypatch):
    monkeypatch.setattr(documents, "ANALYZED_SIZE_MAX", 100)
    mapping = Mapping({}, {"properties": {"text": {"type": "text", "analyzer": "whitespace"}}})
    source = json.dumps({"text": ["a " * 100] * 10}).encode()
    validate_document(mapping, source)
    (entry,) = index_entries(mapping, Document("1", source, 1))
    assert len(entry.fields[mapping.fields["text"].key]) == 10
