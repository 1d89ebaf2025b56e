"""Moves clients off a listener that keeps running, for example because its node has lost the quorum.

A client returns to its open connection for every retry. Draining ends each connection at a point where no response is
lost, so that the client connects again and can reach another node. New connections are still served.
"""

from typing import Protocol, runtime_checkable

STREAM_IDLE_S_MAX = 2.0
"""Seconds after which a drained listener ends a response stream that sends nothing, such as a watch."""
CALL_IDLE_S_MAX = 30.0
"""Seconds after which a drained listener ends any other request that has no response, such as a wait for a lock. It
exceeds the longest SQS long poll, and leaves time for reads that need no quorum.
"""


@runtime_checkable
class Drainable(Protocol):
    """A listener that can make its clients reconnect."""

    def drain_connections(self, reason: str) -> None:
        """Makes the current clients reconnect. It is called repeatedly for as long as `reason` applies."""


class IdleTimer:
    """Measures for how long a connection has sent nothing, from periodic samples of its byte count."""

    def __init__(self, now_s: float) -> None:
        self._since_s = now_s
        self._sent_bytes = -1

    def idle_s(self, now_s: float, sent_bytes: int, *, has_unsent: bool) -> float:
        """Records a sample and returns the idle time. A connection whose client reads slowly is not idle."""
        if has_unsent or sent_bytes != self._sent_bytes:
            self._since_s = now_s
            self._sent_bytes = sent_bytes
        return now_s - self._since_s
