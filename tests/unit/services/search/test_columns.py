"""Columns and the sorts on them, compared with plain Python."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.columns import Column
from services.search.engine.real import array_cache, column_reader
from services.search.engine.real.array_cache import ArrayCache
from services.search.engine.real.column_reader import ColumnReader
from services.search.engine.real.index import TantivyIndexes
from services.search.execution import field_ranking, ranking
from services.search.execution.column_ranking import rank_matches
from services.search.execution.ranking import rank, rank_collapsed
from services.search.mapping.documents import Document, decode_stored, index_entries
from services.search.mapping.fields import NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.query.dsl import in_scope
from tests.unit.services.search.local_index import LocalIndex
from tests.unit.services.search.scoring_generator import DEFINITION, ScoringGenerator

QUERY = q.filtered(q.any_of([q.Term("t:text", "red"), q.Term("t:text", "blue")]), in_scope(""))
MISSING = {"k:tag": ("c", "blue"), "i:count": (5,), "f:price": (20.0,), SCORE: ()}


@pytest.fixture
def load(tmp_path):
    def load(counts=(0, 1, 1, 2, 3)):
        generator = ScoringGenerator(1)
        return LocalIndex(indexes, "a", DEFINITION).load([generator.document(n, counts) for n in range(120)])

    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield load


def stored_values(snapshot, field, rows):
    stored = map(decode_stored, snapshot.stored(snapshot.addresses(rows)))
    return [[each.document.id] if field == "k:_id" else each.values.get(field, []) for each in stored]


def as_lists(column):
    values = [column.terms[each] for each in column.values] if column.terms else column.values.tolist()
    return [values[column.offsets[at] : column.offsets[at + 1]] for at in range(len(column))]


@pytest.mark.parametrize(
    ("mode", "expected"),
    [("min", [-3, 0, 1]), ("max", [-2, 0, 9]), ("sum", [-5, 0, 12]), ("avg", [-2, 0, 4]), ("median", [-2, 0, 2])],
)
def test_modes_reduce_the_values_of_each_row(mode, expected):
    values, present = Column.of("i:a", [[-3, -2], [], [1, 2, 9]]).reduce(mode)
    assert (values.tolist(), present.tolist()) == (expected, [True, False, True])


async def test_snapshots_share_segments_and_keep_their_own_documents(load):
    index = await load()
    old = index.shards[0].snapshot
    await index.delete([str(number) for number in range(0, 120, 3)])
    for snapshot, count in ((index.shards[0].snapshot, 80), (old, 120)):  # The later one fills the cache.
        rows = snapshot.matches(in_scope("")).rows
        assert len(rows) == count
        assert snapshot.matches(QUERY).rows.tolist() == snapshot.matches(QUERY, True).rows.tolist()
        for field in ("k:tag", "k:_id", "i:count", "f:price", "i:absent"):
            for own in (rows[:1], rows):
                assert as_lists(snapshot.column(field, own)) == stored_values(snapshot, field, own)


async def test_a_new_snapshot_reads_only_its_new_segment(load, monkeypatch):
    index = await load()
    shard = index.shards[0]
    sizes = []
    read = ColumnReader._read
    shard.snapshot.column("i:id")
    await shard.write(lambda: [("new", index_entries(index.mapping, Document("new", b'{"id": 777}', 500)))])
    await shard.commit(501)
    await shard.close()
    monkeypatch.setattr(ColumnReader, "_read", lambda *own: sizes.append(len(own[2])) or read(*own))
    assert sorted(shard.snapshot.column("i:id").values) == [*range(120), 777]
    assert sizes == [1]


def test_the_cache_evicts_the_least_recently_used_array_of_the_process(monkeypatch):
    monkeypatch.setattr(array_cache, "CACHE_BYTES_MAX", 100)
    monkeypatch.setattr(array_cache, "ENTRY_BYTES", 1)
    first = ArrayCache()
    second = ArrayCache()
    first.put("a", 1, 40)
    first.put("b", 2, 40)
    assert first.get("a") == 1
    second.put("c", 3, 40)
    second.put("d", 4, 101)
    assert [first.get("a"), first.get("b"), second.get("c"), second.get("d")] == [1, None, 3, None]


def random_key(r):
    name = r.choice([*MISSING])
    key = SortKey(
        name,
        {"k": "keyword", "f": "double"}.get(name[0], "long"),
        r.random() < 0.7,
        r.choice(("min", "max")),
        name != SCORE and r.random() < 0.3,
    )
    return key if key.missing_first else replace(key, missing=r.choice((None, *MISSING[name])))


def sorted_in_python(snapshot, keys):
    """Returns the sort values and the node of every match, in order."""
    rows, scores = snapshot.matches(QUERY, True)
    columns = [
        scores.tolist()
        if key.key == SCORE
        else [own[-(key.mode == "max")] if own else key.missing for own in stored_values(snapshot, key.key, rows)]
        for key in keys
    ]
    found = sorted(zip(*columns, snapshot.column(NODE, rows).values.tolist(), strict=True), key=lambda row: row[-1])
    for at, key in reversed([*enumerate(keys)]):
        absent = [row for row in found if row[at] is None]
        found = sorted((row for row in found if row[at] is not None), key=lambda row: row[at], reverse=key.descending)
        found = absent + found if key.missing_first else found + absent
    return found


def with_nodes(snapshot, ranked):
    nodes = snapshot.numbers(NODE, [each.address for each in ranked])
    return [(*each.values, node) for each, node in zip(ranked, nodes, strict=True)]


@pytest.mark.slow
@pytest.mark.parametrize("counts", [(0, 1, 1), (0, 1, 2)], ids=["single values", "arrays"])
async def test_sorts_equal_those_of_python(load, monkeypatch, counts):
    monkeypatch.setattr(field_ranking, "PROBES_MIN", 1)
    monkeypatch.setattr(ranking, "EARLY_PAGE_MATCHES", (10, 40))
    monkeypatch.setattr(column_reader, "CACHED_ITEMS_MIN", 1)
    snapshot = (await load(counts)).shards[0].snapshot
    r = ScoringGenerator(2).random
    matches = snapshot.matches(QUERY, True)
    score_of = dict(zip(snapshot.column(NODE, matches.rows).values.tolist(), matches.scores.tolist(), strict=True))
    for _ in range(60):
        keys = [random_key(r) for _ in range(r.randint(1, 3))]
        limit = r.choice((1, 4, 200))
        expected = sorted_in_python(snapshot, keys)
        page = Page(sort=keys)
        if r.random() < 0.5:
            after = r.choice(expected)[:-1]
            page = replace(page, after=[*after])
            expected = expected[1 + max(at for at, row in enumerate(expected) if row[:-1] == after) :]
        total, ranked = rank(snapshot, QUERY, page, limit)
        assert (total, with_nodes(snapshot, ranked)) == (len(score_of), expected[:limit]), page
        assert [each.score for each in ranked] == [score_of[row[-1]] for row in expected[:limit]]
        assert with_nodes(snapshot, rank_matches(snapshot, matches, page, limit)) == expected[:limit], page


async def test_sorts_by_single_numbers_read_neither_all_matches_nor_stored_documents(load, monkeypatch):
    snapshot = (await load((0, 1, 1))).shards[0].snapshot
    monkeypatch.setattr(snapshot, "matches", None)
    monkeypatch.setattr(snapshot, "stored", None)
    day = SortKey("i:day", "date", True)
    count = SortKey("i:count", "long", False, missing=5)
    for keys in ([ranking.BY_SCORE, day], [count, day], [day, ranking.BY_SCORE]):
        assert len(rank(snapshot, QUERY, Page(sort=keys), 10)[1]) == 10


@pytest.mark.parametrize("limit", [1, 3, 9])
async def test_collapsing_keeps_the_first_match_of_each_value(load, limit):
    snapshot = (await load((0, 1, 1))).shards[0].snapshot
    keys = [SortKey("k:tag", "keyword", False)]
    keys.append(SortKey("f:price", "double", True))
    leaders = {}
    for row in sorted_in_python(snapshot, keys):
        leaders.setdefault(row[0], row)
    _, ranked, values = rank_collapsed(snapshot, QUERY, Page(sort=keys), "k:tag", limit)
    assert (values, with_nodes(snapshot, ranked)) == ([*leaders][:limit], [*leaders.values()][:limit])
