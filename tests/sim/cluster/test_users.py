"""Revocations in a simulated cluster with users: a confirmed one is never undone, and open streams lose access."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import grpc
import pytest
from grpc import StatusCode

from cluster.clients.kv import KvClient
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, WatchStub
from cluster.pb.orrery.lock.v1 import lock_pb2
from cluster.pb.orrery.lock.v1.lock_pb2_grpc import LocksStub
from cluster.pipeline.grpc_admission import GrpcAdmission
from cluster.users.changes import Change
from cluster.users.records import Grant
from cluster.users.replica import UserReplica
from cluster.users.store import UserStore
from lab.sim.cluster import MEMBERSHIP, SimCluster
from net.bearer import with_token
from net.rpc.factories import create_channel
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from runtime.sim.errors import SimulationFailed
from services.kv.watch.stream import WatchStream

KV = ("kv-1", "kv-2", "kv-3")
NODES = (*KV, "lock-1")
PEERS = tuple(f"{name}:2380" for name in KV)
SETTINGS = {
    "kv": {"users.kv_peers": PEERS, "kv.snapshot_trailing_entries": 0},
    "lock": {"users.kv_peers": PEERS},
}
GRANTS = tuple(Grant("*", ("read", "write")).for_prefix(prefix) for prefix in (b"a", b"b"))


class Scenario:
    """A cluster, an operator, and a checker that probes every node with the tokens whose revocation is confirmed."""

    def __init__(self, cluster: SimCluster, runtime: Runtime, stack: AsyncExitStack) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.runtime = runtime
        self.stack = stack
        net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random)
        kv = KvClient(PEERS, net=net, random=runtime.random, clock=runtime.clock, within_s=60)
        stack.push_async_callback(kv.close)
        self.store = UserStore(kv, runtime.clock, runtime.random)
        self.revoked: list[str] = []

    async def change(self, edit: Callable[[Change], Any]) -> Any:
        result, version = await self.store.commit(edit, actor="root")
        assert await self.store.confirm(version, NODES, 60) == []
        return result

    async def add_user(self, name: str) -> str:
        def edit(change: Change) -> str:
            change.add_user(name)
            change.update_user(name, grants=GRANTS)
            return change.add_token(name)[1]

        return await self.change(edit)

    def channel(self, node: str, token: str) -> grpc.aio.Channel:
        net = with_token(self.runtime.net, token)
        return create_channel(self.cluster.address(node), net=net, random=self.runtime.random)

    async def status(self, node: str, token: str) -> StatusCode:
        async with self.channel(node, token) as channel:
            try:
                if node in KV:
                    await KVStub(channel).Range(pb.RangeRequest(key=b"a", serializable=True), timeout=1)
                else:
                    # The name is invalid, so an admitted request fails without a call to kv.
                    await LocksStub(channel).Inspect(lock_pb2.InspectRequest(name="a" * 5000), timeout=1)
            except grpc.aio.AioRpcError as error:
                return StatusCode.OK if error.code() is StatusCode.INVALID_ARGUMENT else error.code()
        return StatusCode.OK

    async def check_until_admitted(self, token: str, *nodes: str) -> None:
        """Probes with the revoked tokens until each node admits the valid `token`, and once more after that."""
        for node in nodes:
            is_admitted = False
            while not is_admitted:
                await asyncio.sleep(0.2)
                is_admitted = await self.status(node, token) is StatusCode.OK
                for revoked in self.revoked:
                    assert await self.status(node, revoked) is not StatusCode.OK, f"{node} undid a revocation"

    def restart(self, *nodes: str) -> None:
        for node in nodes:
            self.world.host(node).crash()
            self.cluster.boot(self.world.host(node))


def simulate(seed: int, script: Callable[[Scenario], Awaitable[None]]) -> None:
    async def main(world: World) -> None:
        cluster = SimCluster(world, {"kv": 3, "lock": 1}, ["client"], SETTINGS)
        cluster.boot_all()

        async def client(runtime: Runtime) -> None:
            async with AsyncExitStack() as stack:
                await script(Scenario(cluster, runtime, stack))

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(seed, main, options=SwarmOptions())


async def revoke_and_inject_faults(scenario: Scenario) -> None:
    cluster = scenario.cluster
    world = scenario.world
    valid, first, second = [await scenario.add_user(name) for name in ("ann", "bob", "eve")]
    await scenario.check_until_admitted(first, *NODES)
    await scenario.change(lambda change: change.remove_user("bob"))
    scenario.revoked.append(first)

    # All processes crash directly after the confirmation, and two restart while kv has no quorum.
    for member in cluster.members:
        member.crash()
    for node in ("kv-1", "lock-1"):
        cluster.boot(world.host(node))
    await scenario.check_until_admitted(valid, "lock-1", "kv-1")
    cluster.boot_all()
    await scenario.check_until_admitted(valid, *NODES)

    # An isolated member cannot confirm a revocation. It catches up after the others have compacted their logs.
    world.net.isolate("kv-3")
    _, version = await scenario.store.commit(lambda change: change.update_user("eve", tokens=()), actor="root")
    assert await scenario.store.confirm(version, ["kv-1", "kv-2", "lock-1"], 60) == []
    assert await scenario.store.confirm(version, NODES) == ["kv-3"]
    for node in ("kv-1", "kv-2"):
        cluster.services[node].host.raft.take_snapshots()
    await scenario.check_until_admitted(valid, *NODES[:2])
    world.net.heal()
    assert await scenario.store.confirm(version, NODES, 120) == []
    scenario.revoked.append(second)

    # The members restart from their snapshots, one of them without a connection to the others.
    world.net.partition(["kv-3"], ["kv-1", "kv-2", "lock-1"])
    scenario.restart(*NODES)
    await scenario.check_until_admitted(valid, *NODES)


async def revoke_with_open_streams(scenario: Scenario) -> None:
    token = await scenario.add_user("ann")
    await scenario.check_until_admitted(token, *NODES)
    kv, lock = [await scenario.stack.enter_async_context(scenario.channel(node, token)) for node in ("kv-2", "lock-1")]
    watch = WatchStub(kv).Watch()
    session = LocksStub(lock).Session()
    for key in (b"a", b"b"):
        await watch.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
        assert not (await watch.read()).canceled
    await session.write(lock_pb2.SessionRequest(open=lock_pb2.Open(ttl_s=300)))
    session_id = (await session.read()).opened.session_id

    await scenario.change(lambda change: change.update_user("ann", grants=GRANTS[1:]))
    await KVStub(kv).Put(pb.PutRequest(key=b"b"), timeout=30)
    assert (await watch.read()).cancel_reason.endswith("permission denied"), "a watcher kept its access"
    assert (await watch.read()).events[0].kv.key == b"b"
    await session.write(lock_pb2.SessionRequest(id=1, acquire=lock_pb2.Acquire(name="a", hold_id=1)))
    assert (await session.read()).refused.code == StatusCode.PERMISSION_DENIED.value[0]

    other = await scenario.stack.enter_async_context(scenario.channel("lock-1", await scenario.add_user("bob")))
    with pytest.raises(grpc.aio.AioRpcError, match="belongs to another user"):
        await LocksStub(other).End(lock_pb2.SessionReference(session_id=session_id), timeout=30)

    await scenario.change(lambda change: change.remove_user("ann"))
    for stream in (session, watch):
        code = None
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                code = await stream.code()
        assert code is StatusCode.UNAUTHENTICATED, "a stream kept its access"


@pytest.mark.parametrize("seed", [1, 2])
def test_confirmed_revocation_is_never_undone(seed: int) -> None:
    simulate(seed, revoke_and_inject_faults)


def test_open_streams_lose_access() -> None:
    simulate(1, revoke_with_open_streams)


def test_detects_confirmation_before_save(monkeypatch: pytest.MonkeyPatch) -> None:
    save = UserReplica._save

    async def skip_revocations(replica: UserReplica, directory: Any) -> None:
        if "bob" in directory.users:
            await save(replica, directory)

    monkeypatch.setattr(UserReplica, "_save", skip_revocations)
    with pytest.raises(SimulationFailed, match="undid a revocation"):
        simulate(1, revoke_and_inject_faults)


@pytest.mark.parametrize(
    ("owner", "safeguard", "message"),
    [
        (WatchStream, "cancel_denied_watchers", "a watcher kept"),
        (GrpcAdmission, "_end_when_revoked", "a stream kept"),
    ],
)
def test_detects_missing_recheck(monkeypatch: pytest.MonkeyPatch, owner: type, safeguard: str, message: str) -> None:
    monkeypatch.setattr(owner, safeguard, lambda *_: None)
    with pytest.raises(SimulationFailed, match=message):
        simulate(1, revoke_with_open_streams)


def test_a_restarted_node_never_rejects_a_valid_token() -> None:
    async def script(scenario: Scenario) -> None:
        token = await scenario.add_user("ann")
        for node in "lock-1", "kv-2":
            await scenario.check_until_admitted(token, *NODES)
            scenario.restart(node)
            while (status := await scenario.status(node, token)) is not StatusCode.OK:
                assert status in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED), node
                await asyncio.sleep(0.001)

    simulate(1, script)


def test_a_copy_is_current_only_if_kv_confirms_its_version() -> None:
    async def script(scenario: Scenario) -> None:
        await scenario.add_user("ann")
        users = scenario.cluster.services["lock-1"].process.users
        copy = UserReplica(scenario.store, users.access, scenario.runtime.clock, None, "client", 0)
        outdated = users.access.directory
        await scenario.add_user("bob")
        assert await copy.is_current()
        users.access.install(outdated)
        assert not await copy.is_current()
        await scenario.add_user("cat")
        for node in KV:
            scenario.world.host(node).crash()
        assert not await copy.is_current()

    simulate(1, script)
