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
SAMPLE_GAP_S_MAX = 1.0
"""The most idle time that counts between two samples. In a longer gap, the listener was not draining or the process
was paused, and a request may have just arrived.
"""


@runtime_checkable
class Drainable(Protocol):
    """A listener that can make its clients reconnect."""

    def drain_connections(self, reason: str) -> None:
        """Makes the current clients reconnect. It is called repeatedly for as long as `reason` applies."""


class IdleTimer:
    """Measures for how long a connection has sent nothing, from periodic samples of its byte count."""

    def __init__(self, now_s: float) -> None:
        self._sampled_s = now_s
        self._idle_s = 0.0
        self._sent_bytes = -1

    def idle_s(self, now_s: float, sent_bytes: int, *, has_unsent: bool) -> float:
        """Records a sample and returns the idle time. A connection whose client reads slowly is not idle."""
        if has_unsent or sent_bytes != self._sent_bytes:
            self._idle_s = 0.0
            self._sent_bytes = sent_bytes
        else:
            self._idle_s += min(now_s - self._sampled_s, SAMPLE_GAP_S_MAX)
        self._sampled_s = now_s
        return self._idle_s
