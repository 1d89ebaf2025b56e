"""The unary lock API: each lock gets its own session, which the client renews and ends with separate calls."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

from grpc import StatusCode

from cluster.clients.kv import KvClient, KvError
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from net.rpc.grpc.status import CODES
from services.lock.limits import LockRequestError, invalid_argument
from services.lock.session import open_session

if TYPE_CHECKING:
    from cluster.users.access import Principal

TTL_S = 30
ACQUIRE_ID = 1
UNAVAILABLE_REVOKE_S_MAX = 1.0
"""The timeout for revoking the session after kv was unavailable. The acquisition's entry is removed regardless."""


async def acquire(
    kv: KvClient,
    serve: Callable[[AsyncIterator[pb.SessionRequest]], AsyncGenerator[pb.SessionResponse, None]],
    request: pb.AcquireRequest,
) -> pb.AcquireResponse:
    """Acquires a lock through an internal session stream that ends with the grant. Raises LockRequestError or
    KvError.
    """
    opened = pb.Opened()
    granted = False
    revoke_s_max = None
    try:
        async with aclosing(serve(_acquire_to_session_requests(request))) as answers:
            async for answer in answers:
                if answer.HasField("opened"):
                    opened = answer.opened
                elif answer.HasField("granted"):
                    granted = True
                    grant = answer.granted
                    return pb.AcquireResponse(
                        session_id=opened.session_id,
                        ttl_s=opened.ttl_s,
                        token=grant.token,
                        oldest_token=grant.oldest_token,
                        key=grant.key,
                    )
                elif answer.HasField("refused"):
                    error = _error_from_proto(answer.refused)
                    if error.code is StatusCode.UNAVAILABLE and answer.id == ACQUIRE_ID:
                        revoke_s_max = UNAVAILABLE_REVOKE_S_MAX
                    raise error
        raise LockRequestError(StatusCode.UNAVAILABLE, "this process is about to stop")
    finally:
        if opened.session_id and not granted:
            with suppress(KvError, TimeoutError):  # The lease expires anyway.
                async with asyncio.timeout(revoke_s_max):
                    await kv.revoke(opened.session_id)


async def renew(
    kv: KvClient, request: pb.SessionReference, client: "Principal | None", *, is_ending: bool = False
) -> pb.Opened:
    """Renews a session. Raises LockRequestError or KvError."""
    if not request.session_id:
        raise invalid_argument("session_id is missing")
    terms = await open_session(kv, pb.Open(session_id=request.session_id), client, is_ending=is_ending)
    record = terms.record
    return pb.Opened(
        session_id=request.session_id, ttl_s=record.ttl_s, lock_delay_s=record.lock_delay_s, resumed=terms.is_resumed
    )


async def end_session(kv: KvClient, request: pb.SessionReference, client: "Principal | None") -> pb.Released:
    """Ends a session. Raises LockRequestError or KvError."""
    await renew(kv, request, client, is_ending=True)  # Verifies that the lease is a lock session of this client.
    await kv.revoke(request.session_id)
    return pb.Released()


async def _acquire_to_session_requests(request: pb.AcquireRequest) -> AsyncIterator[pb.SessionRequest]:
    ttl_s = request.ttl_s or TTL_S
    yield pb.SessionRequest(open=pb.Open(ttl_s=ttl_s, owner=request.owner))
    wanted = pb.Acquire(name=request.name, hold_id=1, wait_ms_max=request.wait_ms_max)
    mode = request.WhichOneof("mode") or "exclusive"
    getattr(wanted, mode).CopyFrom(getattr(request, mode))  # Sets the oneof even if the message is empty.
    yield pb.SessionRequest(id=ACQUIRE_ID, acquire=wanted)
    number = ACQUIRE_ID
    while True:
        await asyncio.sleep(ttl_s / 3)
        number += 1
        yield pb.SessionRequest(id=number, keep_alive=pb.KeepAlive())


def _error_from_proto(refused: pb.Refused) -> LockRequestError:
    return LockRequestError(CODES[refused.code], refused.message, definite=refused.definite)
