import pytest

from orrery_client import AsyncKv
from runtime.real import SystemClock, SystemRandomness
from tests.local_kv import LocalNode


@pytest.fixture
async def node():
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness()) as started:
        yield started


@pytest.fixture
async def kv(node):
    async with AsyncKv(node.address) as opened:
        yield opened


@pytest.fixture
def graph(kv):
    return kv.graph("g")
