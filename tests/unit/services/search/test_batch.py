"""A batch ends early if its mapping makes small documents costly to index."""

import json

import pytest

from services.search.indexing.batch import ChangeBatch
from services.search.mapping.mapping import Mapping
from services.search.store.records import FORMAT, Change

NGRAMS = {"analysis": {"analyzer": {"ngrams": {"tokenizer": "ngram"}}}}
COPIES = {f"copy{at}": {"type": "text"} for at in range(50)}


@pytest.mark.parametrize(
    ("definition", "value", "expected"),
    [
        ({"type": "text"}, "word " * 400, 10),
        ({"type": "text", "analyzer": "ngrams"}, "word " * 400, 1),
        ({"type": "text", "fields": COPIES}, "word " * 400, 1),
        ({"type": "text", "copy_to": [*COPIES]}, "word " * 400, 1),
        ({"type": "keyword", "null_value": "x" * 200}, [None] * 400, 1),
        ({"type": "nested"}, [{}] * 500, 1),
    ],
    ids=["plain", "analyzer", "fields", "copy_to", "null_value", "nested"],
)
def test_a_batch_ends_after_the_document_that_reaches_its_size(definition, value, expected):
    mapping = Mapping(NGRAMS, {"properties": {"a": definition}})
    if "copy_to" in definition:
        mapping = mapping.merged({"properties": COPIES})
    changes = [Change(FORMAT, str(at), 1, at + 1, None, json.dumps({"a": value}).encode()) for at in range(10)]
    batch = ChangeBatch(mapping, changes, 30_000, entry_bytes=1)
    written = dict(batch.convert())  # As the index does, before it reads any entries.
    assert all(list(entries) for entries in written.values())
    assert len(written) == batch.count == expected


@pytest.mark.parametrize(("kind", "expected"), [("object", 2), ("nested", 22)])
def test_nested_documents_count_as_entries_and_deletions_do_not(kind, expected):
    document = json.dumps({"a": [{}] * 10}).encode()
    changes = [Change(FORMAT, str(at), 1, at + 1, None, source) for at, source in enumerate([b"", document, document])]
    batch = ChangeBatch(Mapping({}, {"properties": {"a": {"type": kind}}}), changes, 1 << 30, entry_bytes=100)
    assert sum(len(list(entries)) for _, entries in batch.convert()) == expected
    assert batch.size_bytes == 100 * expected
