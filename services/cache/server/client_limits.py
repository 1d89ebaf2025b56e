"""Enforces the CONFIG parameters that limit a client's memory and idle time."""

import logging

from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.reply_size import reply_bytes_max
from services.cache.server.output import OutputBuffer
from services.cache.settings import OutputLimit, parse_output_limits

UNREAD_BYTES_MAX = 16 << 20
"""Unread reply bytes above which a client's commands pause, if `client-output-buffer-limit` is not set."""

_log = logging.getLogger(__name__)


class ClientLimits:
    """Enforces `client-output-buffer-limit`, `client-query-buffer-limit` and `timeout` on one connection."""

    __slots__ = ("_active_s", "_output", "_over_soft_since_s", "_session", "_traffic_bytes")

    def __init__(self, session: Session, output: OutputBuffer) -> None:
        self._session = session
        self._output = output
        self._over_soft_since_s: float | None = None
        """The time since which unread output has been at or above the soft limit, or None if it is below."""
        self._active_s = session.since_s
        self._traffic_bytes = 0
        """The total bytes that the client had sent and received at its last observed activity (`_active_s`)."""

    @property
    def _output_limit(self) -> OutputLimit:
        limits = parse_output_limits(self._session.node.settings.get_text("client-output-buffer-limit"))
        return limits[b"pubsub" if self._session.modes.is_subscriber else b"normal"]

    def is_output_full(self) -> bool:
        """Returns whether the client's commands must wait until it has read some replies.

        With a configured limit they run until that limit is reached, so that it closes the connection as in Redis.
        """
        limit = self._output_limit
        return self._output.unread_bytes >= (limit.hard_bytes or limit.soft_bytes or UNREAD_BYTES_MAX)

    def check_buffer_overflow(self, input_bytes: int) -> bool:
        """Returns whether the connection must be closed for the size of a buffer. If so, logs and counts it."""
        node = self._session.node
        if input_bytes > node.settings.get_int("client-query-buffer-limit"):
            node.keyspace.statistics.input_limit_disconnections += 1
            _log_client_closed(self._session, "client-query-buffer-limit", input_bytes)
            return True
        if not self._output.is_blocked:
            self._over_soft_since_s = None
            return False
        limit = self._output_limit
        unread_bytes = self._output.unread_bytes
        now_s = node.clock.monotonic_s()
        if not 0 < limit.soft_bytes <= unread_bytes:
            self._over_soft_since_s = None
        elif self._over_soft_since_s is None:
            self._over_soft_since_s = now_s
        is_late = self._over_soft_since_s is not None and now_s - self._over_soft_since_s > limit.soft_s
        if is_late or 0 < limit.hard_bytes <= unread_bytes:
            node.keyspace.statistics.output_limit_disconnections += 1
            _log_client_closed(self._session, "client-output-buffer-limit", unread_bytes)
            return True
        return False

    def check_unsent_messages(self, size_bytes: int) -> bool:
        """Returns whether the connection must be closed for output that awaits replication or the end of a command.

        The client cannot read such output yet, and one PUBLISH adds a copy of its message for each matching pattern.
        """
        if size_bytes <= reply_bytes_max(self._session):
            return False
        self._session.keyspace.statistics.output_limit_disconnections += 1
        _log_client_closed(self._session, "proto-max-bulk-len", size_bytes)
        return True

    def is_idle(self, now_s: float, received_bytes: int, *, is_blocked: bool) -> bool:
        """Returns whether nothing was transferred for `timeout` seconds.

        Subscribers, monitors and blocked clients are never idle. Comparing byte counts between calls keeps the cost out
        of the request path.
        """
        session = self._session
        output = self._output
        timeout_s = session.node.settings.get_int("timeout")
        if not timeout_s:
            return False
        traffic_bytes = received_bytes + output.total_bytes - output.unread_bytes
        is_exempt = (
            is_blocked or output.held_bytes or session.modes.is_subscriber or session in session.node.guard.monitors
        )
        if is_exempt or traffic_bytes != self._traffic_bytes:
            self._active_s = now_s
            self._traffic_bytes = traffic_bytes
        return now_s - self._active_s >= timeout_s


def evict_clients(node: NodeBase) -> None:
    """Closes the largest clients until the buffers of the rest fit into `maxmemory-clients`."""
    text = node.settings.get_text("maxmemory-clients")
    if text.endswith(b"%"):
        percent = int(text[:-1])
        limit_bytes = node.settings.get_int("maxmemory") * percent // 100
    else:
        limit_bytes = int(text)
    if limit_bytes <= 0:
        return
    sizes = {session: session.memory_bytes for session in node.sessions.values() if not session.is_no_evict}
    total_bytes = sum(sizes.values())
    for session in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if total_bytes <= limit_bytes:
            return
        total_bytes -= sizes[session]
        node.keyspace.statistics.evicted_clients += 1
        _log_client_closed(session, "maxmemory-clients", sizes[session])
        session.close()


def _log_client_closed(session: Session, parameter: str, size_bytes: int) -> None:
    _log.warning(
        "closing a client connection that exceeds a limit",
        extra={"limit": parameter, "client": session.address, "bytes": size_bytes},
    )
