"""A gate remembers the release of a member that goes down."""

import asyncio

from cluster.service import features
from cluster.service.features import FeatureGate, Features
from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from tests.unit.free_ports import free_port


async def test_features_are_reported():
    release = Features("test.Features", "List", ("first", "second", "new"))
    server = create_server(net=EventLoopNet())
    release.register_rpc(server)
    port = await listen(server, f"127.0.0.1:{free_port()}")
    async with create_channel(f"127.0.0.1:{port}", net=EventLoopNet(), random=SystemRandomness()) as channel:
        reported = await release.query(channel)
    await server.stop(0)
    assert reported == {"first", "second", "new"}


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
