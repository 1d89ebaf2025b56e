"""A request waits for one timeout of kv, not for several in sequence."""

import asyncio
from types import SimpleNamespace

import pytest
from grpc import StatusCode

from cluster.clients.kv import KvUnavailable
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from runtime.real import SystemClock
from services.lock import unary
from services.lock.holds import LockServiceContext, SessionLocks
from services.lock.limits import LockRequestError
from services.lock.metrics import LockCounters
from services.lock.store import EntryStore, SessionVersion


class UnreachableKv:
    transactions = 0

    async def txn(self, _):
        self.transactions += 1
        await asyncio.sleep(0)
        raise KvUnavailable(StatusCode.DEADLINE_EXCEEDED, "no response", definite=False)

    range = txn

    async def revoke(self, _):
        await asyncio.Event().wait()


def session_locks(kv, removed):
    context = LockServiceContext(
        EntryStore(kv), None, LockCounters(), SystemClock(), 10, lambda *a: removed.append(a[2])
    )
    return SessionLocks(context, SessionVersion(7, b"key", 1), "owner", None, None, None)


async def test_queued_requests_fail_with_the_one_ahead():
    kv = UnreachableKv()
    removed = []
    locks = session_locks(kv, removed)
    requests = [pb.Acquire(name="a", hold_id=number, shared={}) for number in range(1, 5)]
    release = pb.Release(name="a", hold_id=9)
    errors = await asyncio.gather(*map(locks.acquire, requests), locks.release(release), return_exceptions=True)
    assert [(error.code, error.definite) for error in errors] == [
        (StatusCode.UNAVAILABLE, definite) for definite in (False, True, True, True, False)
    ]
    assert removed == [1, 9]
    with pytest.raises(LockRequestError):
        await locks.acquire(requests[0])
    assert kv.transactions == 2


async def test_a_failed_reattachment_does_not_remove_the_hold():
    removed = []
    with pytest.raises(LockRequestError) as caught:
        await session_locks(UnreachableKv(), removed).acquire(
            pb.Acquire(name="a", hold_id=1, exclusive={}, held_token=5)
        )
    assert (caught.value.code, removed) == (StatusCode.UNAVAILABLE, [])


async def test_a_failed_release_with_a_stale_token_does_not_remove_the_hold():
    removed = []
    locks = session_locks(UnreachableKv(), removed)
    ahead = asyncio.create_task(locks.acquire(pb.Acquire(name="a", hold_id=1, exclusive={})))
    await asyncio.sleep(0)
    (entry,) = locks._entries.values()
    entry.create_revision = 6
    with pytest.raises(LockRequestError) as caught:
        await locks.release(pb.Release(name="a", hold_id=2, token=5))
    await asyncio.gather(ahead, return_exceptions=True)
    assert (caught.value.code, removed) == (StatusCode.UNAVAILABLE, [1])


async def test_a_unary_acquisition_revokes_its_session_after_a_failed_renewal(monkeypatch):
    async def serve(_):
        yield pb.SessionResponse(opened=pb.Opened(session_id=7))
        yield pb.SessionResponse(id=unary.ACQUIRE_ID + 1, refused=pb.Refused(code=StatusCode.UNAVAILABLE.value[0]))

    async def revoke(lease):
        await asyncio.sleep(0.01)
        revoked.append(lease)

    revoked = []
    monkeypatch.setattr(unary, "UNAVAILABLE_REVOKE_S_MAX", 0)
    with pytest.raises(LockRequestError):
        await unary.acquire(SimpleNamespace(revoke=revoke), serve, pb.AcquireRequest(name="a"))
    assert revoked == [7]


async def test_a_failed_unary_acquisition_does_not_wait_for_the_revocation(monkeypatch):
    async def serve(_):
        yield pb.SessionResponse(opened=pb.Opened(session_id=7))
        yield pb.SessionResponse(id=unary.ACQUIRE_ID, refused=pb.Refused(code=StatusCode.UNAVAILABLE.value[0]))

    monkeypatch.setattr(unary, "UNAVAILABLE_REVOKE_S_MAX", 0.01)
    with pytest.raises(LockRequestError):
        await unary.acquire(UnreachableKv(), serve, pb.AcquireRequest(name="a"))
