"""Ranking by score, with its shortcuts, returns the hits and the total that a scan of all matches returns."""

import json

import pytest

from services.search.engine.real.files import STORED_BLOCK_BYTES
from services.search.engine.real.index import TantivyIndexes
from services.search.execution import field_ranking
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from tests.unit.services.search.generator import Generator
from tests.unit.services.search.local_index import LocalIndex

pytestmark = pytest.mark.slow

DOCUMENTS = 120
FUZZY = [{"fuzzy": {"body": {"value": value, "fuzziness": 2}}} for value in ("quick", "quicx", "dox", "fxxes", "zzzz")]


@pytest.fixture
async def index(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    generator = Generator(1, nested=False)
    yield await LocalIndex(indexes, "x", generator.index()).load([generator.document(n) for n in range(DOCUMENTS)])
    indexes.close()


@pytest.mark.parametrize("deleted", [0, 30])
async def test_hits_and_totals_equal_those_of_a_scan(index, deleted):
    await index.delete([str(number) for number in range(deleted)])
    generator = Generator(5, nested=False)
    for query in [*FUZZY * 5, *(generator.query(1) for _ in range(200))]:
        size = generator.random.choice([0, 1, 7, 60, 200])
        total_max = generator.random.choice([0, 5, 50, 90, 200])
        scan = await index.search({"query": query, "size": DOCUMENTS, "sort": ["_score", "_doc"], "_source": False})
        every = scan["hits"]["hits"]
        found = (await index.search({"query": query, "size": size, "track_total_hits": total_max}))["hits"]
        relation = "eq" if len(every) <= total_max else "gte"
        assert found["total"] == {"value": min(len(every), total_max), "relation": relation}, query
        assert [hit["_id"] for hit in found["hits"]] == [hit["_id"] for hit in every[:size]], query
        assert [hit["_score"] for hit in found["hits"]] == pytest.approx([hit["_score"] for hit in every[:size]])
        untracked = (await index.search({"query": query, "size": size, "track_total_hits": False}))["hits"]
        assert untracked["hits"] == found["hits"], query


def test_an_index_keeps_its_block_size_after_a_commit(index, tmp_path):
    settings = json.loads((tmp_path / "x-0" / "meta.json").read_text())["index_settings"]
    assert settings["docstore_blocksize"] == STORED_BLOCK_BYTES
    assert settings["docstore_compress_dedicated_thread"] is False


def test_the_filter_of_search_after_grows_linearly_with_the_sort_keys():
    names = [f"f{number}" for number in range(12)]
    mapping = Mapping({}, {"properties": {name: {"type": "long"} for name in names}})
    page = compile_search("a", mapping, {"sort": [{name: {"missing": 0}} for name in names]}, 0).page
    assert repr(field_ranking._following(page.sort, [0] * len(names))).count("Terms(") <= 2 * len(names)
