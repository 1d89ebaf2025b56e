"""A process without a quorum fails waiting requests and makes its clients reconnect, but not during an election."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as etcd
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, WatchStub
from cluster.raft.core.types import Configuration
from cluster.replica.interface import Leadership
from cluster.service.quorum import ConditionDetector, RaftQuorumDetector
from lab.sim.cluster import SimCluster
from net.http.address import split_address
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

PUT = etcd.PutRequest(key=b"a", value=b"1")


class ObservedCluster(SimCluster):
    def __init__(self, world: World, services: dict[str, int]) -> None:
        nodes = [f"{service}-{number}" for service, count in services.items() for number in range(1, count + 1)]
        gossip = {
            node: {
                "membership.listen": "0.0.0.0:7946",
                "membership.advertise": f"{world.host(node).address}:7946",
                "membership.seeds": ("kv-1:7946",),
            }
            for node in nodes
        }
        super().__init__(world, services, ["client"], gossip if "gateway" in services else {})

    def with_role(self, role: str) -> str:
        return next(name for name, service in self.services.items() if service.role()[0] == role)

    async def lose_quorum_within(self, duration_s: int) -> set[str]:
        """Returns the nodes that report a lost quorum at any time in the next `duration_s` seconds."""
        found = set()
        for _ in range(10 * duration_s):
            await asyncio.sleep(0.1)
            found |= {name for name, service in self.services.items() if service.process.quorum.lost_reason}
        return found


def simulate(
    client: Callable[[World, ObservedCluster, Runtime], Awaitable[None]], seed: int = 1, **services: int
) -> None:
    async def scenario(world: World) -> None:
        cluster = ObservedCluster(world, {"kv": 3, **services})
        cluster.boot_all()
        await asyncio.sleep(10)
        await world.host("client").boot(lambda runtime: client(world, cluster, runtime))

    run(seed, scenario, options=SwarmOptions())


def isolate(world: World, cluster: ObservedCluster, *nodes: str) -> None:
    for node in nodes:
        for other in sorted(cluster.services.keys() - nodes):
            world.net.cut(node, other)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_partitioned_member_fails_writes_and_ends_watches(role: str) -> None:
    async def client(world: World, cluster: ObservedCluster, runtime: Runtime) -> None:
        node = cluster.with_role(role)
        kv = KVStub(cluster.channel(runtime, node))
        await kv.Put(PUT)
        watch = WatchStub(cluster.channel(runtime, node)).Watch(timeout=8)
        await watch.write(etcd.WatchRequest(create_request=etcd.WatchCreateRequest(key=b"a")))
        await watch.read()
        isolate(world, cluster, node)
        # The first write has been proposed, so its outcome is unknown. The second has not.
        for timeout_s, message in ((5, "etcdserver: request timed out"), (0.5, "etcdserver: no leader")):
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                await kv.Put(PUT, timeout=timeout_s)
            assert (failed.value.code(), failed.value.details()) == (grpc.StatusCode.UNAVAILABLE, message)
        assert (await kv.Range(etcd.RangeRequest(key=b"a", serializable=True))).count == 1
        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await watch.read()
        assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
        assert await cluster.lose_quorum_within(3) == {node}
        world.net.heal()
        await asyncio.sleep(10)
        assert not await cluster.lose_quorum_within(1)
        await kv.Put(PUT)

    simulate(client)


def test_partitioned_member_closes_http_connections() -> None:
    async def client(world: World, cluster: ObservedCluster, runtime: Runtime) -> None:
        async def connect() -> tuple[asyncio.StreamReader, asyncio.Transport]:
            reader = asyncio.StreamReader()
            address = split_address(cluster.address("kv-1"))
            transport, _ = await runtime.net.connect(lambda: asyncio.StreamReaderProtocol(reader), *address)
            return reader, transport

        request = b'POST /v3/kv/put HTTP/1.1\r\nhost: kv\r\ncontent-length: 14\r\n\r\n{"key":"YQ=="}'
        busy, busy_transport = await connect()
        idle, idle_transport = await connect()
        idle_transport.write(request)
        assert b"connection: close" not in (await idle.readuntil(b"}}")).lower()
        isolate(world, cluster, "kv-1")
        busy_transport.write(request)
        response = await asyncio.wait_for(busy.read(), 5)
        assert response.startswith(b"HTTP/1.1 503")
        assert b"connection: close" in response.lower()
        assert not (await asyncio.wait_for(idle.read(), 3)).strip()
        busy_transport.close()
        idle_transport.close()

    simulate(client)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_election_keeps_clients(fault: str, seed: int) -> None:
    async def client(world: World, cluster: ObservedCluster, runtime: Runtime) -> None:
        leader = world.host(cluster.with_role("leader"))
        getattr(leader, fault)()
        assert not await cluster.lose_quorum_within(8)
        if fault == "pause":
            leader.resume()
            assert not await cluster.lose_quorum_within(4)

    simulate(client, seed)


@pytest.mark.slow
def test_services_without_raft_groups_detect_the_minority_side() -> None:
    async def client(world: World, cluster: ObservedCluster, runtime: Runtime) -> None:
        minority = {"kv-1", "lock-1", "registry-1", "gateway-1"}
        isolate(world, cluster, *sorted(minority))
        await asyncio.sleep(12)
        assert await cluster.lose_quorum_within(3) == minority
        world.net.heal()
        await asyncio.sleep(10)
        assert not await cluster.lose_quorum_within(1)

    simulate(client, lock=3, registry=3, gateway=3)


@pytest.mark.parametrize(("responsive", "lost_after_s"), [((), 2.0), ((2,), 5.0)])
async def test_election_among_responsive_members_gets_more_time(responsive: tuple[int], lost_after_s: float) -> None:
    failed: list[int] = []

    def replica(group: int, leader: int) -> Any:
        return SimpleNamespace(
            member_id=1,
            leadership=Leadership(1, leader, False),
            configuration=Configuration(frozenset({1, 2, 3})),
            fail_waiting_requests=lambda _: failed.append(group),
        )

    async def responsive_members() -> tuple[int]:
        return responsive

    replicas = {1: replica(1, leader=2), 2: replica(2, leader=0), 3: replica(3, leader=0)}
    detector = RaftQuorumDetector(replicas, 1.0, responsive_members, new_groups=lambda: {3})
    leaderless_s = 0.0
    while not await detector.poll(0.25):
        leaderless_s += 0.25
    detector.fail_waiting_requests("no quorum")
    assert (leaderless_s, failed) == (lost_after_s, [2])
    replicas[2] = replica(2, leader=3)
    assert (await detector.poll(0.25), detector.is_suspect) == ("", False)


async def test_condition_must_last() -> None:
    samples = [True, True, False, True, True, True, False]
    detector = ConditionDetector(iter(samples).__next__, "lost", after_s=2.0)
    assert [await detector.poll(1.0) for _ in samples] == ["", "", "", "", "", "lost", ""]
