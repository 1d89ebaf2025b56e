"""Limits the memory of a search's results, in which buckets, fields and shards can repeat the same large value."""

from services.search.errors import SearchError

SHARD_RESULTS_BYTES_MAX = 512 << 20
"""The maximum size of the results of all shards that one node searches for one request."""
ITEM_BYTES = 100
"""The size that is counted for a bucket, a metric or a distinct value, in addition to its text."""


class ResultSize:
    """Counts the bytes of a result while it is built. `parent` counts them too, and has its own limit."""

    __slots__ = ("_bytes_max", "_parent", "_status", "_subject", "used_bytes")

    def __init__(self, subject: str, bytes_max: int, parent: "ResultSize | None" = None, *, status: int = 429) -> None:
        self._status = status
        self._subject = subject
        self._bytes_max = bytes_max
        self._parent = parent
        self.used_bytes = 0

    def require_room(self, size: int) -> None:
        """Raises SearchError unless `size` more bytes are within this limit."""
        if self.used_bytes + size > self._bytes_max:
            reason = f"the {self._subject} exceed {self._bytes_max} bytes; request less at once"
            raise SearchError("circuit_breaking_exception", reason, self._status)

    def add(self, size: int) -> None:
        """Counts `size` bytes. Raises SearchError if they exceed a limit."""
        if self.used_bytes + size > self._bytes_max:
            self.require_room(size)
        if self._parent is not None:
            self._parent.add(size)
        self.used_bytes += size


def new_shard_results_size() -> ResultSize:
    """Returns the counter that all shards of one request share."""
    return ResultSize("results of the shards", SHARD_RESULTS_BYTES_MAX)
