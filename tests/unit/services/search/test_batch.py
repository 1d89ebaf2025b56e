"""A batch ends early if its mapping makes small documents costly to index."""

import json
from itertools import count

import pytest

from services.search.indexing.batch import ChangeBatch, ShortBatch, count_entries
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
def test_a_batch_ends_after_the_document_that_reaches_its_cost(definition, value, expected):
    mapping = Mapping(NGRAMS, {"properties": {"a": definition}})
    if "copy_to" in definition:
        mapping = mapping.merged({"properties": COPIES})
    changes = [Change(FORMAT, str(at), 1, at + 1, None, json.dumps({"a": value}).encode()) for at in range(10)]
    batch = ChangeBatch(mapping, changes, 30_000)
    written = dict(batch.convert())  # As the index does, before it reads any entries.
    assert all(list(entries) for entries in written.values())
    assert len(written) == batch.count == expected


def test_a_short_batch_abandons_a_document_when_its_time_has_passed():
    mapping = Mapping(NGRAMS, {"properties": {"a": {"type": "text", "analyzer": "ngrams"}}})
    sources = [json.dumps({"a": ["word"] * values}).encode() for values in (1, 1000, 1)]
    changes = [Change(FORMAT, str(at), 1, at + 1, None, each) for at, each in enumerate(sources)]
    checks = count()
    batch = ShortBatch(mapping, changes, 1 << 30, lambda: next(checks) > 100)
    assert ([*dict(batch.convert())], batch.count) == (["0"], 1)
    assert next(checks) < 110


@pytest.mark.parametrize(("kind", "expected"), [("object", [0, 1, 1]), ("nested", [0, 11, 11])])
def test_nested_documents_count_as_entries_and_deletions_do_not(kind, expected):
    sources = [b"", *[json.dumps({"a": [{"b": 1.5, "c": 'if (a) { b("{", "\\"); {{{ }'}] * 10}).encode()] * 2]
    changes = [Change(FORMAT, str(at), 1, at + 1, None, each) for at, each in enumerate(sources)]
    assert count_entries(Mapping({}, {"properties": {"a": {"type": kind}}}), changes) == expected


@pytest.mark.parametrize(("targets", "expected"), [(["n.x"], 11), (["n.x", "n.inner.x"], 31), (["b"], 1)])
def test_the_nested_documents_of_copied_values_count_as_entries(targets, expected):
    nested = {"type": "nested", "dynamic": False, "properties": {"inner": {"type": "nested"}}}
    fields = {"a": {"type": "keyword", "copy_to": targets}, "b": {"type": "keyword"}, "n": nested}
    mapping = Mapping({}, {"properties": fields})
    changes = [Change(FORMAT, "1", 1, 1, None, json.dumps({"a": [*"0123456789"]}).encode())]
    ((_, entries),) = ChangeBatch(mapping, changes, 1 << 30).convert()
    assert count_entries(mapping, changes) == [len([*entries])] == [expected]
