"""Bounds the memory of the request bodies that a listener buffers before it can authenticate their senders."""

from net.http.message import HttpError

EXEMPT_BYTES = 64 * 1024
"""The size up to which a body is always accepted, so that large requests cannot block small ones."""


class BodyBudget:
    """The bytes of the incomplete request bodies of one listener."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.used_bytes = 0

    def reserve(self, held_bytes: int, more_bytes: int) -> None:
        """Adds `more_bytes` to a body that already holds `held_bytes`, or raises HttpError (503)."""
        if self.used_bytes + more_bytes > self._bytes_max and held_bytes + more_bytes > EXEMPT_BYTES:
            raise HttpError(503, "the server is receiving too many large requests", (("retry-after", "1"),))
        self.used_bytes += more_bytes

    def release(self, held_bytes: int) -> None:
        self.used_bytes -= held_bytes
