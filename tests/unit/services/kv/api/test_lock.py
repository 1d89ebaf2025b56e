import asyncio
from typing import TYPE_CHECKING

import pytest
from grpc import StatusCode, aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
)
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockStub
from tests.local_kv import LocalNode
from tests.waiting import until

if TYPE_CHECKING:
    from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockAsyncStub


def locks(node: LocalNode) -> "LockAsyncStub":
    stub: LockAsyncStub = LockStub(node.channel)
    return stub


async def grant_leases(node: LocalNode, *ids: int) -> None:
    for id_ in ids:
        await node.lease.LeaseGrant(LeaseGrantRequest(ID=id_, TTL=600))


async def keys(node: LocalNode, prefix: bytes = b"a/") -> list[bytes]:
    found = await node.kv.Range(RangeRequest(key=prefix, range_end=prefix[:-1] + b"0"))
    return [pair.key for pair in sorted(found.kvs, key=lambda pair: pair.create_revision)]


def start_lock(node: LocalNode, lease_id: int, name: bytes = b"a") -> "asyncio.Task[LockResponse]":
    async def call() -> LockResponse:
        return await locks(node).Lock(LockRequest(name=name, lease=lease_id))

    return asyncio.create_task(call())


async def enqueue_waiter(node: LocalNode, lease_id: int) -> "asyncio.Task[LockResponse]":
    """Starts a Lock call and returns its task once its key is in the queue."""
    task = start_lock(node, lease_id)

    async def is_queued() -> bool:
        return b"a/%x" % lease_id in await keys(node)

    await until(is_queued)
    return task


async def test_lock_is_granted_in_fifo_order(node: LocalNode) -> None:
    await grant_leases(node, 1, 2, 3)
    first = await start_lock(node, 1)
    assert (first.key, first.header.revision) == (b"a/1", 2)
    assert await start_lock(node, 1) == first, "the holder acquires it again"
    second = await enqueue_waiter(node, 2)
    third = await enqueue_waiter(node, 3)
    await locks(node).Unlock(UnlockRequest(key=first.key))
    async with asyncio.timeout(5):
        assert (await second).key == b"a/2"
        assert not third.done()
        await node.lease.LeaseRevoke(LeaseRevokeRequest(ID=2))
        assert (await third).key == b"a/3"


async def test_unrelated_keys_under_prefix_do_not_block_lock(node: LocalNode) -> None:
    await grant_leases(node, 1, 2, 3)
    await node.kv.Put(PutRequest(key=b"a/colour"))
    await node.kv.Put(PutRequest(key=b"a/2"))
    await node.kv.Put(PutRequest(key=b"a/b/3", lease=3))
    async with asyncio.timeout(5):
        assert (await start_lock(node, 1)).key == b"a/1"


async def test_lock_without_lease_gets_60_second_lease(node: LocalNode) -> None:
    held = await start_lock(node, 0)
    pair = (await node.kv.Range(RangeRequest(key=held.key))).kvs[0]
    assert held.key == b"a/%x" % pair.lease
    lease_ = node.machine.store.leases.get(pair.lease)
    assert lease_ is not None
    assert lease_.ttl_s == 60


async def test_cancelled_caller_leaves_no_key_or_lease(node: LocalNode) -> None:
    await grant_leases(node, 1, 2, 3)
    held = await start_lock(node, 1)
    second = await enqueue_waiter(node, 2)
    third = await enqueue_waiter(node, 3)
    nameless = start_lock(node, 0)

    async def stand(count: int) -> bool:
        return len(await keys(node)) == count

    await until(lambda: stand(4))
    second.cancel()
    nameless.cancel()
    await until(lambda: stand(2))
    assert await keys(node) == [b"a/1", b"a/3"]

    async def is_own_lease_revoked() -> bool:
        return [each.ID for each in (await node.lease.LeaseLeases(LeaseLeasesRequest())).leases] == [1, 2, 3]

    await until(is_own_lease_revoked)
    await locks(node).Unlock(UnlockRequest(key=held.key))
    async with asyncio.timeout(5):
        assert (await third).key == b"a/3"


async def test_retried_call_stays_queued_when_first_is_cancelled(node: LocalNode) -> None:
    await grant_leases(node, 1, 2)
    held = await start_lock(node, 1)
    first = await enqueue_waiter(node, 2)
    second = start_lock(node, 2)
    first.cancel()
    await locks(node).Unlock(UnlockRequest(key=held.key))
    async with asyncio.timeout(5):
        assert (await second).key == b"a/2"


async def test_deleted_waiter_key_is_recreated(node: LocalNode) -> None:
    await grant_leases(node, 1, 2, 3)
    await start_lock(node, 1)
    second = await enqueue_waiter(node, 2)
    third = await enqueue_waiter(node, 3)
    await node.kv.DeleteRange(DeleteRangeRequest(key=b"a/2"))

    async def are_in_order() -> bool:
        return await keys(node) == [b"a/1", b"a/3", b"a/2"]

    await until(are_in_order)
    assert not second.done()
    await node.kv.DeleteRange(DeleteRangeRequest(key=b"a/1"))
    async with asyncio.timeout(5):
        await third
    second.cancel()


async def test_waiter_fails_when_its_lease_is_revoked(node: LocalNode) -> None:
    await grant_leases(node, 1, 2)
    await start_lock(node, 1)
    second = await enqueue_waiter(node, 2)
    await node.lease.LeaseRevoke(LeaseRevokeRequest(ID=2))
    async with asyncio.timeout(5):
        with pytest.raises(aio.AioRpcError) as refused:
            await second
    assert (refused.value.code(), refused.value.details()) == (
        StatusCode.UNKNOWN,
        "etcdserver: requested lease not found",
    )


async def test_waiter_gets_unavailable_when_member_stops(node: LocalNode) -> None:
    await grant_leases(node, 1, 2)
    await start_lock(node, 1)
    second = await enqueue_waiter(node, 2)

    async def follows() -> bool:
        return node.node.hub.watcher_count == 1

    await until(follows)
    node.node.stop_streams()
    async with asyncio.timeout(5):
        with pytest.raises(aio.AioRpcError) as refused:
            await second
    assert refused.value.code() is StatusCode.UNAVAILABLE
