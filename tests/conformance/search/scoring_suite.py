"""Sends seeded random scoring queries and sorts to OpenSearch and to the engine, and compares scores and order.

The suite starts OpenSearch, unless `OPENSEARCH_PEER_URL` names a disposable server.
"""

import os
from contextlib import ExitStack, closing

import pytest

from bench.search.servers import opensearch
from services.search.engine.real.index import TantivyIndexes
from tests.conformance.search.peer import search_engine, search_server
from tests.unit.services.search.local_index import LocalIndex
from tests.unit.services.search.scoring_generator import DEFINITION, ScoringGenerator

DOCUMENTS = 80
REQUESTS = 300


@pytest.fixture(scope="module")
def peer():
    with ExitStack() as stack:
        yield os.environ.get("OPENSEARCH_PEER_URL") or f"http://{stack.enter_context(opensearch()).address}"


def approximate(value):
    return pytest.approx(value, rel=1e-5) if type(value) is float else value


def is_equal(request, ours, theirs):
    if "error" in ours or "error" in theirs:
        return "error" in ours and "error" in theirs
    hits = ours["hits"]["hits"], theirs["hits"]["hits"]
    if "sort" in request:  # The last sort value is the ID.
        return [hit["sort"] for hit in hits[0]] == [[*map(approximate, hit["sort"])] for hit in hits[1]]
    own, other = ({hit["_id"]: hit["_score"] for hit in each} for each in hits)
    return own == pytest.approx(other, rel=1e-4, abs=1e-6)


@pytest.mark.parametrize("kind", ["scored_request", "rescored_request", "sorted_request"])
async def test_responses_equal_those_of_opensearch(peer, tmp_path, kind):
    generator = ScoringGenerator(1)
    documents = [generator.document(number) for number in range(DOCUMENTS)]
    requests = [getattr(generator, kind)() | {"_source": False} for _ in range(REQUESTS)]
    expected = search_server("orrery-scoring", DEFINITION, documents, [], requests, peer)
    assert sum("error" in each for each in expected) < REQUESTS / 5
    differences = []
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", DEFINITION).load(documents)
        for request, theirs in zip(requests, expected, strict=True):
            if not is_equal(request, ours := await search_engine(index, request), theirs):
                differences.append(f"{request}\n  here: {str(ours)[:600]}\n  OpenSearch: {str(theirs)[:700]}")
    assert not differences, f"{len(differences)} differ:\n" + "\n".join(sorted(differences, key=len)[:4])
