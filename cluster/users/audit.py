"""Writes failed logins and denied requests to the process's log, where `orrery users audit` reads them."""

import logging
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar

from net.resilience.rate_limits import TokenBucketLimiter
from runtime import Clock

LOGIN_FAILED = "login failed"
DENIED = "request denied"
ENTRIES_PER_S = 10
ENTRIES_BURST = 200
"""The rate limit for each type of event. The next entry states how many were omitted."""
DETAIL_CHARACTERS_MAX = 200

CURRENT_DENIAL_HANDLER: ContextVar[Callable[[object, str], bool] | None] = ContextVar("denials", default=None)
"""Gets the principal and the detail of each denial in a task's gRPC call. Returns whether it recorded them."""

_log = logging.getLogger(__name__)


class AuditLog:
    """The audit log of one process. Callers never pass secrets, or names that are not those of stored users."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._limiter: TokenBucketLimiter[str] = TokenBucketLimiter(ENTRIES_PER_S, 1.0, ENTRIES_BURST)
        self._omitted: Counter[str] = Counter()

    def record(self, event: str, user: str, peer: str, detail: str, protocol: str = "", operation: str = "") -> None:
        """Logs an event, unless the rate limit is exceeded."""
        if not self._limiter.try_acquire(event, self._clock.monotonic_s()):
            self._omitted[event] += 1
            return
        fields = {"user": user, "peer": peer, "detail": detail[:DETAIL_CHARACTERS_MAX]}
        if protocol:
            fields |= {"protocol": protocol, "operation": operation}
        _log.warning(event, extra={"audit": event, **fields, "omitted": self._omitted.pop(event, 0)})
