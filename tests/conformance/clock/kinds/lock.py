"""The kinds of expiry in the lock service."""

from contextlib import ExitStack
from queue import SimpleQueue

import grpc
import pytest

from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.pb.orrery.lock.v1.lock_pb2_grpc import LocksStub
from orrery_client import LockLost, Locks
from tests.conformance.clock.apis import TIMEOUT_S, Apis, call, request
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, INTERRUPTION, MARGIN, MINUTE, Ages
from tests.conformance.clusters import wait_for


def _url(apis: Apis, path: str) -> str:
    return f"{apis.env['ORRERY_LOCK_ENDPOINTS']}/v1/lock/{path}"


def _is_held(apis: Apis, name: str) -> bool:
    return bool(call("GET", _url(apis, f"locks/{name}")).get("queue"))


def _hold_until_lost(apis: Apis, name: str, held_at: int, lost_at: int, hold_s_max: int = 0) -> Ages:
    """Holds a lock in a session of an hour, with a client that stays alive and reconnects after the interruption."""
    with Locks(apis.env["ORRERY_LOCK_ENDPOINTS"], ttl_s=HOUR, lock_delay_s=0) as locks, ExitStack() as holding:
        grant = holding.enter_context(locks.hold(name, hold_s_max=hold_s_max))
        yield INTERRUPTION
        with locks.hold(f"{name}-probe"):
            pass  # Waits until the client has resumed its session, which also renews it.
        yield held_at
        assert _is_held(apis, name)
        assert grant.is_held
        yield lost_at
        assert not _is_held(apis, name)
        wait_for("the client learns of the loss", lambda: not grant.is_held, TIMEOUT_S)
        with pytest.raises(LockLost):
            holding.close()


def _abandon(apis: Apis, acquire: pb.Acquire, lock_delay_s: int = 0) -> int:
    """Acquires a lock in a session of an hour, and disconnects as a crashed client does. Returns the session's ID."""
    requests: SimpleQueue[pb.SessionRequest | None] = SimpleQueue()
    requests.put(pb.SessionRequest(open=pb.Open(ttl_s=HOUR, lock_delay_s=lock_delay_s)))
    requests.put(pb.SessionRequest(id=1, acquire=acquire))
    with grpc.insecure_channel(apis.env["ORRERY_LOCK_ENDPOINTS"]) as channel:
        responses = LocksStub(channel).Session(iter(requests.get, None), timeout=TIMEOUT_S)
        opened = next(responses).opened
        assert next(responses).HasField("granted")
    requests.put(None)
    return opened.session_id


def lock(apis: Apis, name: str) -> Ages:
    url = _url(apis, f"locks/{name}/acquire")
    attempt = {"ttl_s": HOUR, "wait_ms_max": 0}
    call("POST", url, attempt)
    yield BEFORE_AN_HOUR
    assert request("POST", url, attempt).status != 200
    yield AFTER_AN_HOUR
    call("POST", url, attempt)


def election(apis: Apis, name: str) -> Ages:
    _abandon(apis, pb.Acquire(name=name, hold_id=1, campaign=pb.Campaign(value=b"first")))
    yield BEFORE_AN_HOUR
    call("GET", _url(apis, f"elections/{name}"))
    yield AFTER_AN_HOUR
    assert request("GET", _url(apis, f"elections/{name}")).status == 404


def session(apis: Apis, name: str) -> Ages:
    yield from _hold_until_lost(apis, name, held_at=BEFORE_AN_HOUR, lost_at=INTERRUPTION + AFTER_AN_HOUR)


def maximum_hold_time(apis: Apis, name: str) -> Ages:
    yield from _hold_until_lost(apis, name, held_at=20 * MINUTE, lost_at=30 * MINUTE + MARGIN, hold_s_max=30 * MINUTE)


def delay(apis: Apis, name: str) -> Ages:
    session_id = _abandon(apis, pb.Acquire(name=name, hold_id=1, exclusive=pb.Exclusive()), lock_delay_s=MINUTE)
    renew_url = _url(apis, f"sessions/{session_id}/renew")
    # A lock-delay is at most a minute. The renewals move it to an age at which no other kind uses up real time.
    for age in (BEFORE_AN_HOUR, 100 * MINUTE, 150 * MINUTE):
        yield age
        call("POST", renew_url)
    yield 150 * MINUTE + HOUR + 1
    assert _is_held(apis, name)
    assert request("POST", renew_url).status == 404
    yield 150 * MINUTE + HOUR + MINUTE + MARGIN
    assert not _is_held(apis, name)
