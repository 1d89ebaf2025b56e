"""A gate remembers the release of a member that goes down."""

import asyncio

from cluster.service import features
from cluster.service.features import FeatureGate, Features


async def test_older_member_blocks_a_feature_while_it_is_down(monkeypatch):
    responses = {"a": frozenset({"new"}), "b": frozenset()}
    queried = asyncio.Event()

    async def query(member):
        queried.set()
        return responses[member]

    monkeypatch.setattr(features, "POLL_S", 0)
    monkeypatch.setattr(release := Features("test.Features", "List", ("new",)), "query", query)
    gate = FeatureGate(release, lambda: responses)
    polling = asyncio.create_task(gate.run())
    await queried.wait()
    responses["b"] = None
    assert not await gate.is_supported("new")
    assert await FeatureGate(release, lambda: responses).is_supported("new")
    responses["b"] = responses["a"]
    await polling
    responses["b"] = None
    assert await gate.is_supported("new")
