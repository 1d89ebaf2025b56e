"""A kv with one member rolls its user group back while it runs."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import grpc
import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockStub
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.kv.system_records import is_own_record

ENGINES = ("auto", "lsm", "btree")
HOUR_S = 3600


class Member:
    """The clients and the savepoints of kv-1."""

    def __init__(self, cluster: SimCluster, runtime: Runtime) -> None:
        self.cluster = cluster
        self.host = cluster.members[0]
        channel = cluster.channel(runtime, "kv-1")
        self.kv: Any = KVStub(channel)
        self.lease: Any = LeaseStub(channel)
        self.watch: Any = WatchStub(channel)
        self.lock: Any = LockStub(channel)
        self.system: Any = KVStub(cluster.channel(runtime, "kv-1", "peer"))

    async def wait_until_ready(self) -> None:
        while True:
            with suppress(grpc.RpcError):
                await self.kv.Range(pb.RangeRequest(key=b"a"), timeout=1)
                await self.system.Range(pb.RangeRequest(key=b"a"), timeout=1)
                return
            await asyncio.sleep(0.1)

    async def set(self, name: str) -> None:
        await self.host.spawn(self.cluster.services["kv-1"].savepoints.set(name), name="set")

    def start_roll_back(self, name: str) -> "asyncio.Future[bool]":
        return self.host.spawn(self.cluster.services["kv-1"].savepoints.roll_back(name), name="roll back")

    async def roll_back(self, name: str) -> bool:
        return await self.start_roll_back(name)

    async def lose_power(self) -> None:
        self.host.crash()
        self.cluster.boot(self.host)
        await self.wait_until_ready()

    async def put(self, key: bytes, lease: int = 0) -> int:
        response = await self.kv.Put(pb.PutRequest(key=key, value=b"value", lease=lease))
        return int(response.header.revision)

    async def keys(self) -> list[bytes]:
        response = await self.kv.Range(pb.RangeRequest(key=b"\0", range_end=b"\0"))
        return [pair.key for pair in response.kvs]

    async def read_everything(self) -> list[object]:
        """Returns the keys at each revision, and the leases."""
        latest = await self.kv.Range(pb.RangeRequest(key=b"a"))
        state: list[object] = []
        for revision in range(1, latest.header.revision + 1):
            try:
                response = await self.kv.Range(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision))
                state.append(list(response.kvs))
            except grpc.aio.AioRpcError as error:
                state.append(error.details())
        listed = await self.lease.LeaseLeases(pb.LeaseLeasesRequest())
        for lease in listed.leases:
            response = await self.lease.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=lease.ID, keys=True))
            state.append((lease.ID, response.grantedTTL, list(response.keys)))
        return state

    async def change_randomly(self, source: random.Random) -> None:
        for _ in range(source.randint(1, 8)):
            key = source.choice((b"a", b"b", b"c"))
            lease = source.randint(1, 2)
            calls = (
                (self.kv.Put, pb.PutRequest(key=key, value=source.randbytes(4))),
                (self.kv.Put, pb.PutRequest(key=key, lease=lease)),
                (self.kv.DeleteRange, pb.DeleteRangeRequest(key=key, range_end=b"\0")),
                (self.kv.Compact, pb.CompactionRequest(revision=source.randint(1, 10))),
                (self.lease.LeaseGrant, pb.LeaseGrantRequest(ID=lease, TTL=HOUR_S + source.randrange(100))),
                (self.lease.LeaseRevoke, pb.LeaseRevokeRequest(ID=lease)),
            )
            (method, request), *_ = source.choices(calls, weights=(4, 2, 1, 1, 2, 1))
            with suppress(grpc.RpcError):  # The lease or the revision may be invalid.
                await method(request)


def simulate(test: Callable[[Member], Awaitable[None]], seed: int = 1, members: int = 1, **settings: object) -> None:
    async def scenario(world: World) -> None:
        overrides = {f"kv.{key}": value for key, value in settings.items()}
        cluster = SimCluster(world, {"kv": members}, settings={"kv": overrides})
        cluster.boot_all()

        async def main(runtime: Runtime) -> None:
            member = Member(cluster, runtime)
            async with asyncio.timeout(HOUR_S):
                await member.wait_until_ready()
                await test(member)
            finished.append(True)

        await world.host("client").boot(main)
        cluster.verify_invariants()

    finished: list[bool] = []
    run(seed, scenario, options=SwarmOptions())
    assert finished


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("seed", range(2))
def test_rollbacks_restore_history_and_leases_durably(engine: str, seed: int) -> None:
    async def test(member: Member) -> None:
        source = random.Random(seed)
        for _ in range(2):
            saved = {}
            for name in ("first", "second", "third"):
                await member.change_randomly(source)
                await member.set(name)
                saved[name] = await member.read_everything()
            for name in source.choices(list(saved), k=4):
                await member.change_randomly(source)
                assert await member.roll_back(name)
                assert await member.read_everything() == saved[name]
            if source.random() < 0.5:
                await member.change_randomly(source)
            before_crash = await member.read_everything()
            await member.lose_power()
            assert await member.read_everything() == before_crash
            assert not await member.roll_back("first")

    simulate(test, seed, engine=engine, snapshot_log_bytes=4096, snapshot_trailing_entries=0)


@pytest.mark.parametrize("engine", ENGINES)
def test_power_loss_during_a_rollback_leaves_one_of_the_two_states(engine: str) -> None:
    async def test(member: Member) -> None:
        delay_s = 0.0001
        is_finished = False
        while not is_finished:
            await member.put(b"kept")
            await member.set("saved")
            saved = await member.read_everything()
            await member.put(b"undone")
            changed = await member.read_everything()
            rollback = member.start_roll_back("saved")
            await asyncio.sleep(delay_s)
            is_finished = rollback.done()
            await member.lose_power()
            state = await member.read_everything()
            assert state == saved or (state == changed and not is_finished)
            delay_s *= 2

    simulate(test, engine=engine)


def test_only_a_rollback_of_changes_cancels_watchers() -> None:
    async def test(member: Member) -> None:
        revision = await member.put(b"a")
        await member.set("saved")
        stream = member.watch.Watch()
        await stream.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
        assert (await stream.read()).created
        assert await member.roll_back("saved")
        await member.put(b"a")
        assert (await stream.read()).events
        assert await member.roll_back("saved")
        response = await stream.read()
        assert (response.canceled, response.compact_revision) == (True, revision)
        await stream.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
        assert (await stream.read()).created
        assert await member.roll_back("saved")
        await member.put(b"a")
        assert (await stream.read()).events[0].kv.mod_revision == revision + 1

    simulate(test)


def test_rollback_fails_lock_waiters() -> None:
    async def test(member: Member) -> None:
        for lease in (1, 2):
            await member.lease.LeaseGrant(pb.LeaseGrantRequest(ID=lease, TTL=HOUR_S))
        await member.set("saved")
        await member.lock.Lock(LockRequest(name=b"lock", lease=1))
        waiting = member.lock.Lock(LockRequest(name=b"lock", lease=2))
        await asyncio.sleep(1)
        assert await member.roll_back("saved")
        with pytest.raises(grpc.RpcError, match="restored from a snapshot"):
            await waiting
        # The failed waiter's cleanup must not remove a new entry with the same key and revision.
        await member.lock.Lock(LockRequest(name=b"lock", lease=1))
        waiting = member.lock.Lock(LockRequest(name=b"lock", lease=2))
        await asyncio.sleep(1)
        assert await member.keys() == [b"lock/1", b"lock/2"]
        await member.lease.LeaseRevoke(pb.LeaseRevokeRequest(ID=1))
        assert (await waiting).key == b"lock/2"

    simulate(test)


@pytest.mark.parametrize("idle_s", [8, 20], ids=["unchanged", "expired"])
def test_rollback_restarts_the_ttl_of_leases(idle_s: int) -> None:
    async def test(member: Member) -> None:
        await member.lease.LeaseGrant(pb.LeaseGrantRequest(ID=1, TTL=10))
        await member.put(b"a", lease=1)
        await member.set("saved")
        await asyncio.sleep(idle_s)
        assert await member.roll_back("saved")
        await asyncio.sleep(9)
        assert await member.keys() == [b"a"]
        await asyncio.sleep(4)
        assert await member.keys() == []

    simulate(test)


def test_history_after_a_rollback_is_retained_for_the_whole_period() -> None:
    async def test(member: Member) -> None:
        await member.set("empty")
        for _ in range(3):
            await member.put(b"a")
        await asyncio.sleep(9)
        assert await member.roll_back("empty")
        revisions = [await member.put(b"a") for _ in range(4)]
        await asyncio.sleep(8)
        assert (await member.kv.Range(pb.RangeRequest(key=b"a", revision=revisions[0]))).kvs

    simulate(test, auto_compaction_retention="10s")


def test_only_writes_of_applications_to_the_system_group_prevent_a_rollback() -> None:
    async def test(member: Member) -> None:
        await member.set("saved")
        await member.system.Put(pb.PutRequest(key=b"/orrery/registry/v1/processes/registry-1"))
        assert await member.roll_back("saved")
        await member.system.Put(pb.PutRequest(key=b"/orrery/registry/consul/keys/a"))
        assert not await member.roll_back("saved")

    simulate(test)


def test_several_members_cannot_roll_back() -> None:
    async def test(member: Member) -> None:
        await member.set("saved")
        assert not await member.roll_back("saved")

    simulate(test, members=3)


def test_own_records_are_those_of_a_nodes_own_registration() -> None:
    is_own = partial(is_own_record, own_nodes={"kv-1"})
    for path in (b"nodes/kv-1", b"instances/kv-1/kv-1", b"checks/kv-1/serfhealth", b"beats/kv-1/service:kv-1"):
        assert is_own(b"/orrery/registry/v1/" + path)
    for path in (b"nodes/web-1", b"instances/kv-1/web", b"checks/kv-1/_node_maintenance", b"beats/web-1/service:web-1"):
        assert not is_own(b"/orrery/registry/v1/" + path)
