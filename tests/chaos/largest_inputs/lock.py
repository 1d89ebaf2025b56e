"""The lock service: campaigns, proclamations, unary locks, forced releases and the end of a session."""

from queue import SimpleQueue

from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.pb.orrery.lock.v1.lock_pb2_grpc import ElectionsStub, LocksStub
from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients, Retryable, Verify, eventually, retry
from tests.chaos.largest_inputs.content import KIB, Content, assert_same

ENDPOINTS = "ORRERY_LOCK_ENDPOINTS"


def _lead(clients: Clients, content: Content, prefix: str, count: int) -> tuple[int, dict[str, bytes]]:
    """Wins elections in a new session, and leaves it open. Returns its ID and the proclaimed values."""
    requests = SimpleQueue()
    values = {}
    stub = LocksStub(clients.channel(ENDPOINTS))
    responses = stub.Session(iter(requests.get, None), metadata=clients.metadata, timeout=WAIT_S_MAX)

    def call(expected: str, **action):
        requests.put(pb.SessionRequest(id=content.getrandbits(63), **action))
        response = next(responses)
        if response.refused.code in (4, 14):  # DEADLINE_EXCEEDED and UNAVAILABLE
            raise Retryable(response.refused.message)
        assert response.HasField(expected), response
        return getattr(response, expected)

    try:
        session = call("opened", open={"ttl_s": 3600, "lock_delay_s": 60, "owner": content.text(256)}).session_id
        for hold in range(1, count + 1):
            name = content.name(512, prefix)
            values[name] = content.randbytes(64 * KIB)
            granted = call("granted", acquire={"name": name, "hold_id": hold, "campaign": {"value": values[name]}})
        values[name] = content.randbytes(64 * KIB)
        call("proclaimed", proclaim={"name": name, "token": granted.token, "value": values[name]})
        return session, values
    finally:
        responses.cancel()
        requests.put(None)


def write(clients: Clients, content: Content) -> Verify:
    locks = clients.grpc(ENDPOINTS, LocksStub)
    elections = clients.grpc(ENDPOINTS, ElectionsStub)

    def acquire(ttl_s: int, **mode) -> str:
        name = content.name(512)
        locks.Acquire(pb.AcquireRequest(name=name, ttl_s=ttl_s, owner=content.text(256), **mode))
        return name

    def is_held(name: str) -> bool:
        return bool(locks.Inspect(pb.InspectRequest(name=name)).queue)

    _, values = retry(_lead, clients, content, "leaders-", 4)
    session, ended = retry(_lead, clients, content, "ended-", 260)
    locks.End(pb.SessionReference(session_id=session))
    held = acquire(3600, semaphore={"limit": 1_000_000, "permits": 1})
    expiring = acquire(5, shared={})
    forced = acquire(3600, exclusive={})
    reason = content.text(KIB)
    locks.ForceRelease(pb.ForceReleaseRequest(name=forced, who=content.text(256), why=reason))
    eventually("the session expires", lambda: not is_held(expiring))

    def verify() -> None:
        assert_same("leaders", {name: elections.Leader(pb.LeaderRequest(name=name)).value for name in values}, values)
        assert [is_held(name) for name in (held, expiring, forced)] == [True, False, False]
        assert not any(each.name in ended for each in locks.List(pb.ListRequest(prefix="ended-", limit=10_000)).locks)
        records = locks.ListForcedReleases(pb.ListForcedReleasesRequest(name=forced)).records
        assert_same("forced releases", {each.why for each in records}, {reason})

    return verify
