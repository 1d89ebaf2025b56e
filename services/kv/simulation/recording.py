"""Records a client's calls in a history: an invocation before each call, and a completion after it.

`fail` is recorded only if the call definitely had no effect: it never reached a member, or the member's error implies
that. Every other error is `info`. The checkers detect a member that wrongly reports a definite failure, because a
`fail` that took effect is an anomaly.
"""

import collections
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio

from lab.checkers.history import HistoryRecorder, Json, Key, Outcome

DEFINITE_CODES = frozenset(
    {
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.NOT_FOUND,
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        grpc.StatusCode.UNIMPLEMENTED,
    }
)
"""Status codes with which kv definitely rejects a request."""
NO_LEADER = "etcdserver: no leader"
"""The message of the only UNAVAILABLE error that guarantees that the command was never proposed."""


class DefiniteFailure(Exception):
    """The call had no effect: a comparison failed, or a lock was not granted."""


class NoResponse(Exception):
    """A stream ended without a response, so the outcome is unknown."""


def is_definite_failure(error: grpc.aio.AioRpcError) -> bool:
    """Returns whether the call definitely had no effect and never will."""
    never_sent: bool = getattr(error, "definite", False)
    return never_sent or error.code() in DEFINITE_CODES or error.details() == NO_LEADER


@dataclass(frozen=True, slots=True)
class CallResult:
    """The outcome and result of a client call, as recorded in the history."""

    outcome: Outcome
    value: Any = None
    """The result, as JSON."""


class RecordedClient:
    """A logical client in a recorded operation history. It has at most one call in progress."""

    def __init__(self, name: str, recorder: HistoryRecorder, refusals: collections.Counter[str]) -> None:
        self.name = name
        self._recorder = recorder
        self._refusals = refusals

    async def record_call(self, f: str, key: Key, value: Json, call: Awaitable[Json]) -> CallResult:
        """Awaits and records a call. An unexpected exception propagates and leaves the invocation open."""
        invocation = self._recorder.invoke(self.name, f, key, value)
        try:
            answer = await call
        except (DefiniteFailure, NoResponse, grpc.aio.AioRpcError) as error:
            if isinstance(error, grpc.aio.AioRpcError):
                self._refusals[error.code().name] += 1
                is_definite = is_definite_failure(error)
                message = f"{error.code().name}: {error.details()}"
            else:
                is_definite = isinstance(error, DefiniteFailure)
                message = str(error)
            if is_definite:
                self._recorder.fail(invocation, error=message)
                return CallResult("fail")
            self._recorder.info(invocation, error=message)
            return CallResult("info")
        self._recorder.ok(invocation, answer)
        return CallResult("ok", answer)
