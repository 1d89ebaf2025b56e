"""Tests lock names with unrelated keys under their prefix, large queues, and the removal of leftover entries.

An entry that a timed-out kv request may have written is removed, unless another stream has resumed the session.
"""

import asyncio
from collections.abc import Callable, Sequence

import pytest

from cluster.clients.kv import KvClient
from cluster.clients.lock import LockRefused, Locks, NotGranted
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from cluster.pb.orrery.lock.v1.lock_pb2 import LeaderRequest, Leadership
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.tasks import TaskScope
from services.lock import store
from services.lock.records import EntryRecord, encode_entry, session_key
from services.lock.store import EntryStore, OrphanedHoldRemover, SessionVersion
from tests.unit.services.lock.local_service import LocalLockService
from tests.waiting import until

MEGABYTE = 1024 * 1024

Hold = Callable[[Locks, str], object]
HOLDS: dict[str, Hold] = {
    "exclusive": lambda locks, name: locks.hold(name, wait_s=5),
    "shared": lambda locks, name: locks.hold(name, wait_s=5, shared=True),
    "semaphore": lambda locks, name: locks.permit(name, 2, wait_s=5),
    "election": lambda locks, name: locks.lead(name, b"me", wait_s=5),
    "exclusive try": lambda locks, name: locks.hold(name, wait_s=0),
    "shared try": lambda locks, name: locks.hold(name, wait_s=0, shared=True),
    "semaphore try": lambda locks, name: locks.permit(name, 2, wait_s=0),
    "election try": lambda locks, name: locks.lead(name, b"me", wait_s=0),
}


async def put(service: LocalLockService, key: bytes, value: bytes = b"", lease: int = 0) -> None:
    await service.kv.kv.Put(PutRequest(key=key, value=value, lease=lease))


async def value_of(service: LocalLockService, key: bytes) -> bytes:
    return (await service.kv.kv.Range(RangeRequest(key=key))).kvs[0].value


@pytest.mark.slow
@pytest.mark.parametrize("kind", HOLDS)
async def test_unrelated_keys_under_prefix_do_not_block_lock(service: LocalLockService, kind: str) -> None:
    """The prefix holds user keys, some resembling queue entries, and locks with longer names."""
    owner = await service.locks()
    locks = await service.locks()
    await service.kv.lease.LeaseGrant(LeaseGrantRequest(ID=0x1F, TTL=60))
    for key in (b"w/colour", b"w/1f", b"w//", b"w/\xff\x00"):
        await put(service, key)
    await put(service, b"w/2e", lease=0x1F)
    async with owner.hold("w/dock"), owner.hold("w/1f"), owner.hold("w/"):
        async with HOLDS[kind](locks, "w") as grant:  # type: ignore[attr-defined]
            places = await locks.inspect("w")
            assert [(place.key, place.granted) for place in places] == [(grant.key, True)]
            with pytest.raises(NotGranted):
                async with owner.hold("w", wait_s=0):
                    pass


async def test_force_release_affects_only_named_lock(service: LocalLockService) -> None:
    alice = await service.locks()
    bob = await service.locks()
    await put(service, b"settings/colour", b"green")
    dock = await alice.acquire("settings/dock")
    settings = await bob.acquire("settings")
    released = await alice.force_release("settings", who="operator", why="stuck")
    assert [each.token for each in released] == [settings.token]
    async with asyncio.timeout(5):
        assert "stuck" in await settings.wait_lost()
    assert dock.is_held
    assert await value_of(service, b"settings/colour") == b"green"
    with pytest.raises(LockRefused, match="has no holder"):
        await alice.force_release("settings", who="operator", why="stuck")
    assert await value_of(service, b"settings/colour") == b"green"


async def test_user_keys_under_prefix_do_not_count_as_waiters(bare: LocalLockService) -> None:
    await bare.start(waiters_max=2)
    for number in range(5):
        await put(bare, b"w/user/%d" % number)
    one, two, three = [await bare.locks() for _ in range(3)]
    async with one.hold("w", wait_s=5):
        waiting = asyncio.create_task(two.acquire("w"))

        async def both_stand_there() -> bool:
            return len(await one.inspect("w")) == 2

        await until(both_stand_there)
        with pytest.raises(LockRefused, match="is full: the limit is 2"):
            await three.acquire("w")
    async with asyncio.timeout(5):
        await two.release(await waiting)


async def add_candidates(service: LocalLockService, leases: Sequence[int], value: bytes) -> None:
    """Writes candidates for the election `e` as etcd's recipe does, each with its own lease."""
    for lease in leases:
        await service.kv.lease.LeaseGrant(LeaseGrantRequest(ID=lease, TTL=600))
    at_once = max(1, min(100, MEGABYTE // len(value)))
    for first in range(0, len(leases), at_once):
        puts = [PutRequest(key=b"e/%x" % lease, value=value, lease=lease) for lease in leases[first : first + at_once]]
        await service.kv.kv.Txn(TxnRequest(success=[RequestOp(request_put=put) for put in puts]))


async def remove_candidates(service: LocalLockService, leases: Sequence[int]) -> None:
    for first in range(0, len(leases), 100):
        deletions = [DeleteRangeRequest(key=b"e/%x" % lease) for lease in leases[first : first + 100]]
        await service.kv.kv.Txn(TxnRequest(success=[RequestOp(request_delete_range=each) for each in deletions]))


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(12, MEGABYTE), (1200, 1000)])
async def test_election_works_with_queue_larger_than_one_response(
    service: LocalLockService, count: int, size: int
) -> None:
    """Leader, Observe, Inspect and acquisition all work when the queue exceeds one kv response."""
    leases = range(1, count + 1)
    await add_candidates(service, leases, b"x" * size)
    locks = await service.locks()
    elections = service.elections()
    call = elections.Observe(LeaderRequest(name="e"))

    async def observed() -> Leadership:
        async with asyncio.timeout(20):
            leadership = await call.read()
        assert isinstance(leadership, Leadership)
        return leadership

    async with asyncio.timeout(20):
        assert len((await elections.Leader(LeaderRequest(name="e"))).value) == size
        assert (await observed()).key == b"e/1"
        standing = asyncio.create_task(locks.acquire("e"))
        while len(places := await locks.inspect("e")) != count + 1:
            await asyncio.sleep(0.01)
        await remove_candidates(service, leases[:1])
        assert (await observed()).key == places[1].key
        assert not standing.done()
        await remove_candidates(service, leases[1:])
        grant = await standing
    await locks.release(grant)
    call.cancel()


async def write_entry(service: LocalLockService, *holds: int) -> SessionVersion:
    await service.kv.lease.LeaseGrant(LeaseGrantRequest(ID=7, TTL=60))
    written = await service.kv.kv.Put(PutRequest(key=session_key(7), value=b"{}", lease=7))
    value = encode_entry(EntryRecord("exclusive", holds))
    await service.kv.kv.Put(PutRequest(key=b"a/7", value=value, lease=7))
    return SessionVersion(7, session_key(7), written.header.revision)


async def entry_exists(service: LocalLockService) -> bool:
    return bool((await service.kv.kv.Range(RangeRequest(key=b"a/7"))).kvs)


async def test_leftover_entries_are_removed_until_session_resumes(bare: LocalLockService) -> None:
    kv = KvClient([bare.kv.address], net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock())
    remover = OrphanedHoldRemover(EntryStore(kv))
    before, store.PAUSE_S = store.PAUSE_S, 0.02

    async def is_gone() -> bool:
        return not await entry_exists(bare)

    try:
        async with TaskScope("test") as scope:
            remover.set_task_scope(scope)
            version = await write_entry(bare, 1, 2)
            remover.remove_later(b"a/7", version, 1)
            remover.remove_later(b"a/7", version, 1)
            assert len(remover) == 1
            await asyncio.sleep(0.2)
            assert await entry_exists(bare)  # the other hold is still in use
            remover.remove_later(b"a/7", version, 2)
            await until(is_gone)
            # The remover keeps polling, because a delayed write may still be applied.
            await bare.kv.kv.Put(PutRequest(key=b"a/7", value=encode_entry(EntryRecord("exclusive", (2,))), lease=7))
            await until(is_gone)
            # Another stream has resumed the session and now owns its holds.
            await bare.kv.kv.Put(PutRequest(key=session_key(7), value=b"{}", lease=7))
            await until(lambda: not len(remover))
            scope.cancel()
    finally:
        store.PAUSE_S = before
        await kv.close()
