"""The cached columns of snapshots that share segments, compared with a model while writes and merges continue."""

import asyncio
import gc
import random
import weakref
from contextlib import closing
from functools import partial

import msgspec
import pytest

from services.search.engine import columns
from services.search.engine import query as q
from services.search.engine.columns import Column
from services.search.engine.interface import RebuildRequired
from services.search.engine.real import array_cache, column_reader
from services.search.engine.real.column_reader import ColumnReader
from services.search.engine.real.index import TantivyIndexes
from services.search.mapping.documents import Document, decode_stored, index_entries
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, ROOT
from services.search.query.dsl import in_scope
from tests.unit.services.search.local_index import LocalIndex
from tests.unit.services.search.test_columns import as_lists

PARTS = {"type": "nested", "properties": {"size": {"type": "long"}}}
TYPES = {"tag": "keyword", "name": "keyword", "count": "long", "text": "text", "vector": "knn_vector"}
PROPERTIES = {name: {"type": kind} for name, kind in TYPES.items()} | {"parts": PARTS}
PROPERTIES["vector"] |= {"dimension": 1}
EXTRA_FIELDS = {f"extra{number}": {"type": "double"} for number in range(17)}
"""More fields than a new index has slots for."""
DEFINITION = {"mappings": {"properties": PROPERTIES | EXTRA_FIELDS}}


@pytest.fixture
def indexes(tmp_path):
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield indexes


def random_source(r):
    return {
        "tag": r.sample("abcd", r.randrange(3)),
        "name": [f"n{r.randrange(500)}"],
        "count": r.choices(range(10), k=r.randrange(3)),
        "text": " ".join(r.sample(["red", "blue", f"w{r.randrange(20)}"], 2)),
        "vector": [r.randrange(100)],
        "parts": [{"size": r.randrange(10)} for _ in range(r.randrange(3))],
    }


def random_filter(r, depth=2):
    """Returns a query and its predicate for a source."""
    tag = r.choice("abcd")
    number = r.randrange(10)
    if depth and r.random() < 0.7:
        first, a = random_filter(r, depth - 1)
        second, b = random_filter(r, depth - 1)
        return r.choice([
            (q.filtered(first, second), lambda source: a(source) and b(source)),
            (q.any_of([first, second]), lambda source: a(source) or b(source)),
            (q.filtered(first, q.negated(second)), lambda source: a(source) and not b(source)),
            (q.negated(first), lambda source: not a(source)),
        ])  # fmt: skip
    parts = q.filtered(q.Range("i:parts.size", number), q.Terms(MARKS, [NESTED_MARK]))
    return r.choice([
        (q.Terms("k:tag", [tag]), lambda source: tag in source["tag"]),
        (q.Term("t:text", "red"), lambda source: "red" in source["text"]),
        (q.Range("i:count", number), lambda source: max(source["count"], default=-1) >= number),
        (q.Join(parts, ROOT, NODE), lambda source: any(each["size"] >= number for each in source["parts"])),
    ])  # fmt: skip


def check(snapshot, model, r):
    query, predicate = random_filter(r)
    query = q.filtered(query, in_scope(""))
    expected = sorted(key for key in model if predicate(model[key]))
    rows = snapshot.matches(query, r.random() < 0.3).rows
    keys = [decode_stored(each).document.id for each in snapshot.stored(snapshot.addresses(rows))]
    assert (sorted(keys), snapshot.count(query)) == (expected, len(expected)), query
    sources = [model[key] | {"_id": [key], "text": model[key]["text"].split()} for key in keys]
    for field in r.sample(["k:tag", "k:name", "k:_id", "i:count", "t:text"], 2):
        assert as_lists(snapshot.column(field, rows)) == [sorted(each[field[2:]]) for each in sources], field
    blocks = snapshot.vectors("v:vector", rows)
    vectors = {row: vector for each in blocks for row, vector in zip(each.rows, each.matrix.tolist(), strict=True)}
    assert [vectors[row] for row in rows] == [each["vector"] for each in sources]


async def run_history(indexes, seed, commits, keys):
    """Searches new and old snapshots on two threads during each commit. Returns the number of rebuilds."""
    r = random.Random(seed)
    mapping = LocalIndex(indexes, "a", DEFINITION).mapping
    shard = await indexes.open(f"a{seed}")
    model = {}
    documents = {}
    views = []
    sequence = 0
    rebuilds = 0

    async def write(keys):
        changes = [(key, index_entries(mapping, documents[key]) if key in model else []) for key in keys]
        await shard.write(changes.copy)
        await shard.commit(sequence)

    for number in range(commits):
        chosen = [*views[-1:], *views[-1:], *r.choices(views[-6:], k=3 if views else 0)]
        searches = [indexes.run(partial(check, *each, random.Random(r.random()))) for each in chosen]
        searching = asyncio.gather(*searches)
        changed = [str(each) for each in r.sample(range(keys), r.choice((1, 3, keys // 3)))]
        for at, key in enumerate(changed):
            sequence += 1
            model.pop(key, None)
            if not at or r.random() < 0.7:
                model[key] = random_source(r) | (dict.fromkeys(EXTRA_FIELDS, 1) if number == commits // 4 else {})
                documents[key] = Document(key, msgspec.json.encode(model[key]), sequence)
        try:
            await write(changed)
        except RebuildRequired:
            rebuilds += 1
            await write([*model])
        views = [*views[-6:], (shard.snapshot, dict(model))]
        if r.random() < 0.1:
            await shard.close()
            shard.suspend()
            await shard.resume()
            views.append((shard.snapshot, dict(model)))
        await searching
    await shard.close()
    return rebuilds


@pytest.mark.slow
async def test_snapshots_equal_a_model_during_writes_and_merges(indexes, monkeypatch):
    monkeypatch.setattr(array_cache, "CACHE_BYTES_MAX", 100_000)
    monkeypatch.setattr(array_cache, "ENTRY_BYTES", 1)
    monkeypatch.setattr(column_reader, "CACHED_ITEMS_MIN", 1)
    assert await run_history(indexes, 1, 14, 60) == 1


def test_keywords_are_merged_in_steps(monkeypatch):
    monkeypatch.setattr(columns, "MERGE_STEP_TERMS", 8)
    r = random.Random(1)
    words = ["", *map(str, range(60))]
    for _ in range(30):
        parts = [[[each] for each in r.sample(words, r.choice((0, 2, 40)))] for _ in range(r.randint(2, 5))]
        merged = Column.concatenate("k:a", [Column.of("k:a", each) for each in parts])
        rows = [row for each in parts for row in each]
        assert (as_lists(merged), merged.terms) == (rows, sorted({each for (each,) in rows}))


async def test_a_deletion_repeats_no_work_for_the_other_documents(indexes, monkeypatch):
    monkeypatch.setattr(column_reader, "CACHED_ITEMS_MIN", 1)
    index = await LocalIndex(indexes, "a", {}).load([{}] * 10)
    index.shards[0].snapshot.column("k:_id")
    await index.delete(["3"])
    monkeypatch.setattr(ColumnReader, "search", None)
    monkeypatch.setattr(columns, "_merge_terms", None)
    snapshot = index.shards[0].snapshot
    assert sorted(as_lists(snapshot.column("k:_id", snapshot.matches(q.All()).rows))) == [
        [each] for each in "012456789"
    ]


async def test_a_damaged_deletions_file_is_not_used(indexes, tmp_path):
    index = await LocalIndex(indexes, "a", {}).load([{}] * 10)
    await index.delete(["0"])
    (path,) = tmp_path.glob("a-0/*.del")
    content = path.read_bytes()
    path.unlink()  # The searcher keeps the original.
    path.write_bytes(content[:4] + bytes([content[4] ^ 3]) + content[5:])
    snapshot = index.shards[0].snapshot
    assert sorted(as_lists(snapshot.column("k:_id", snapshot.matches(q.All()).rows))) == [
        [each] for each in "123456789"
    ]


async def test_suspension_frees_the_snapshots_arrays_without_a_garbage_collection(indexes):
    r = random.Random(1)
    index = await LocalIndex(indexes, "a", DEFINITION).load([random_source(r) for _ in range(20)])
    shard = index.shards[0]
    scored = {"function_score": {"query": {"range": {"count": {"gte": 3}}}, "weight": 2}}
    levels = {"tags": {"terms": {"field": "tag"}, "aggs": {"counts": {"terms": {"field": "count"}}}}}
    gc.disable()
    try:
        body = {"query": scored, "sort": ["count"], "aggs": levels}
        assert (await index.search(body))["hits"]["hits"]
        references = [weakref.ref(shard.snapshot._reader._cache)]
        shard.suspend()
        async with asyncio.timeout(10):
            while any(each() for each in references):  # The search thread drops its function after it has returned.
                await asyncio.sleep(0.001)
    finally:
        gc.enable()


async def test_the_sorted_terms_of_a_snapshot_count_toward_the_cache(indexes):
    index = await LocalIndex(indexes, "a", {}).load([{"k": f"{at:0200}"} for at in range(50)])
    snapshot = index.shards[0].snapshot
    assert snapshot.count(q.Range(index.mapping.fields["k.keyword"].key, "0", "1")) == 50
    assert snapshot._dictionaries.size_bytes > 50 * 200
