"""The search engine's responses to seeded random requests equal those that OpenSearch gave to them.

After a change of the request generators, `python -m tests.conformance.search.peer --record` records them again.
"""

from contextlib import closing
from pathlib import Path

import pytest

from services.search.engine.real.index import TantivyIndexes
from tests.conformance.search.peer import MODES, RECORDED_REQUESTS, compare, load_recording


@pytest.mark.parametrize("seed", range(len(MODES)), ids=MODES)
async def test_responses_equal_those_of_opensearch(seed: int, tmp_path: Path) -> None:
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        assert await compare(indexes, seed, RECORDED_REQUESTS, load_recording(), url="") == 0
