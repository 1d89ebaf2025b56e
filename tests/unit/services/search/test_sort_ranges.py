"""Numeric sorts that first search a sampled range of values."""

import random
from contextlib import closing
from itertools import product

import pytest

from services.search.engine import query as q
from services.search.engine.interface import COUNT_NONE
from services.search.engine.real import sort_ranges
from services.search.engine.real.index import TantivyIndexes
from tests.unit.services.search.local_index import LocalIndex

TYPES = {"id": "long", "price": "double", "flag": "long", "sizes": "long", "tag": "keyword"}
COMMON = q.Term("k:tag", "common")


def document(generator, number):
    return {
        "id": number,
        "price": generator.randrange(-50, 50) / 2 if number % 10 else None,
        "flag": number % 2,
        "sizes": [number, 1000 - number],
        "tag": "common" if number % 50 else "rare",
    }


@pytest.fixture
def load(tmp_path, monkeypatch):
    async def load():
        generator = random.Random(1)
        sources = [document(generator, number) for number in range(400)]
        definition = {"mappings": {"properties": {name: {"type": kind} for name, kind in TYPES.items()}}}
        index = await LocalIndex(indexes, "a", definition).load(sources)
        await index.delete([str(number) for number in range(0, 400, 7)])
        return index, [each for each in sources if each["id"] % 7]

    monkeypatch.setattr(sort_ranges, "SAMPLED_ROWS", 100)
    monkeypatch.setattr(sort_ranges, "ROWS_PER_HIT", 6)
    monkeypatch.setattr(sort_ranges, "SCAN_RATIO_MIN", 4)
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield load


async def test_sorts_equal_those_of_python_whether_or_not_the_range_has_matches(load):
    index, sources = await load()
    for field, sign, missing, lowest in product(("id", "price", "flag"), (1, -1), (-25, 3), (0, 30, 200)):
        sort = {field: {"order": "asc" if sign > 0 else "desc", "missing": missing}}
        response = await index.search({"query": {"range": {"id": {"gte": lowest}}}, "sort": [sort], "size": 5})
        expected = [each for each in sources if each["id"] >= lowest]
        expected.sort(key=lambda each: sign * (missing if each[field] is None else each[field]))
        assert [hit["_source"] for hit in response["hits"]["hits"]] == expected[:5], (sort, lowest)
        assert response["hits"]["total"]["value"] == len(expected)


async def test_an_array_is_not_ranked_by_a_later_value_in_the_range(load, monkeypatch):
    snapshot = (await load())[0].shards[0].snapshot
    monkeypatch.setattr(snapshot._sort_ranges, "choose", lambda *_: q.Range("i:sizes", lower=990))
    assert [value for value, _ in snapshot.top_by(COMMON, "i:sizes", True, 2, COUNT_NONE)[1]] == [398, 397]


async def test_a_broad_query_needs_no_search_of_all_matches(load, monkeypatch):
    snapshot = (await load())[0].shards[0].snapshot
    search = snapshot._sorted_search

    def search_in_range(query, *arguments, **options):
        assert "RangeQuery" in repr(query)
        return search(query, *arguments, **options)

    monkeypatch.setattr(snapshot, "_sorted_search", search_in_range)
    assert [value for value, _ in snapshot.top_by(COMMON, "i:id", False, 3, COUNT_NONE)[1]] == [1, 2, 3]
    assert [value for value, _ in snapshot.top_by(COMMON, "i:id", True, 3, COUNT_NONE)[1]] == [398, 397, 396]


async def test_a_rare_clause_or_a_frequent_value_gets_no_range(load):
    snapshot = (await load())[0].shards[0].snapshot
    for query, field in ((q.filtered(q.All(), q.Term("k:tag", "rare")), "i:id"), (COMMON, "i:flag")):
        assert snapshot._sort_ranges.choose(query, field, False, 3, snapshot.cost) is None
