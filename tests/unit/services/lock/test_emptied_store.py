"""Tests that when a user deletes all kv keys, holders are notified of the loss and waiters do not hang."""

import asyncio
from contextlib import suppress

import pytest

from cluster.clients.lock import LockRefused
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest
from tests.unit.cluster.clients.lock.test_client import until_waiting
from tests.unit.services.lock.local_service import LocalLockService


async def test_emptied_store_notifies_holders_and_fails_waiters(two: LocalLockService) -> None:
    first = await two.locks(two.endpoints[0])
    second = await two.locks(two.endpoints[1])
    held = await first.acquire("a")
    waiting = asyncio.create_task(second.acquire("a"))
    await until_waiting(first, "a", 2)
    await two.kv.kv.DeleteRange(DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    async with asyncio.timeout(10):
        assert await held.wait_lost() == "another client removed the key"
        with pytest.raises(LockRefused, match="the session is over"):
            await waiting
        for locks, name in ((first, "b"), (second, "c")):
            # A session without holds may not detect its end until this call.
            with suppress(LockRefused):
                await locks.release(await locks.acquire(name))
            assert (await locks.acquire(name)).is_held
