"""Limits the memory of one request, whose result can repeat a large value, and of all requests of a node."""

from collections.abc import Callable
from typing import Self

from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from services.search.errors import SearchError

SHARD_RESULTS_BYTES_MAX = 512 << 20
"""The maximum size of the results of all shards that one node searches for one request."""
NODE_BYTES_MAX = 1 << 30
"""The maximum size of a node's running requests, their results, and the responses that have not been read."""
EXHAUSTED_BYTES_MAX = 128 << 20
EXHAUSTED_CONTEXTS_MAX = 4
"""The limits above the limit on resident memory. They are not zero, because freed memory can stay resident."""
INPUT_BYTES_MAX = 768 << 20
"""The maximum estimated memory of one request's body, its decoded values, and the documents that it has fetched."""
NODE_CHECK_BYTES = 1 << 20
"""The growth of a result between two checks of the node's limit."""
ITEM_BYTES = 100
"""The size that is counted for a bucket, a metric or a distinct value, in addition to its text."""
_CIRCUIT_BREAKING = "circuit_breaking_exception"
_NODE_FULL = "the requests and unread responses of the node use too much memory; retry later"
_VALUE_BYTES = 72
_COUNTED_JSON_BYTES_MIN = 256


def is_node_full(error: SearchError) -> bool:
    """Returns whether a request failed only because of a node's other requests, so that it can be repeated."""
    return error.reason == _NODE_FULL


def decoded_size(data: bytes) -> int:
    """Estimates the memory of decoded JSON, in which a short value takes far more than its text."""
    if len(data) < _COUNTED_JSON_BYTES_MIN:
        return 8 * len(data)
    return len(data) + _VALUE_BYTES * sum(map(data.count, b",[{"))


def too_large(subject: str, bytes_max: int, status: int = 429) -> SearchError:
    """Returns the error for a result that exceeds its own limit."""
    return SearchError(_CIRCUIT_BREAKING, f"the {subject} exceed {bytes_max} bytes; request less at once", status)


class ResultSize:
    """Counts the bytes of a result while it is built. `parent` counts them too, and has its own limit."""

    __slots__ = ("_bytes_max", "_checked_bytes", "_node", "_parent", "_status", "_subject", "used_bytes")

    def __init__(self, subject: str, bytes_max: int, parent: "ResultSize | None" = None, *, status: int = 429) -> None:
        self._status = status
        self._subject = subject
        self._bytes_max = self._checked_bytes = bytes_max
        self._parent = parent
        self._node: NodeMemory | None = None
        self.used_bytes = 0

    def counted_in(self, node: "NodeMemory") -> Self:
        """Returns a context manager, within which these bytes count toward the node's limit."""
        self._checked_bytes = min(self._bytes_max, self.used_bytes + NODE_CHECK_BYTES)
        self._node = node
        return self

    def __enter__(self) -> Self:
        assert self._node is not None
        self._node.counters.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        assert self._node is not None
        self._node.counters.discard(self)

    def require_room(self, size: int) -> None:
        """Raises SearchError unless `size` more bytes are within this limit."""
        if self.used_bytes + size > self._bytes_max:
            raise too_large(self._subject, self._bytes_max, self._status)

    def add(self, size: int) -> None:
        """Counts `size` bytes. Raises SearchError if they exceed a limit."""
        if self.used_bytes + size > self._checked_bytes:
            self.require_room(size)
            if self._node is not None:
                self._node.require_room(size + NODE_CHECK_BYTES)
                self._checked_bytes = min(self._bytes_max, self.used_bytes + size + NODE_CHECK_BYTES)
        if self._parent is not None:
            self._parent.add(size)
        self.used_bytes += size

    def remove(self, size: int) -> None:
        """Stops counting `size` bytes that `add` has counted."""
        if self._parent is not None:
            self._parent.remove(size)
        self.used_bytes -= size
        if self._node is not None:
            self._checked_bytes = min(self._checked_bytes, self.used_bytes + NODE_CHECK_BYTES)


class NodeMemory:
    """Rejects a large request or result while the node's other requests and unread responses take too much memory.

    A request cannot wait for the response budget, because its size is unknown until it has been built.
    """

    def __init__(self, *budgets: ResponseBudget, is_exhausted: Callable[[], bool] = bool) -> None:
        """The servers charge finished responses to `budgets`. `is_exhausted` measures what the estimates miss."""
        self.is_exhausted = is_exhausted
        self._budgets = budgets
        self.counters: set[ResultSize] = set()

    def has_room(self, size: int) -> bool:
        """Returns whether `size` more bytes are within the limit. It is thread-safe."""
        if size <= SMALL_RESPONSE_BYTES:
            return True
        used_bytes = sum(each.held for each in self._budgets) + sum(each.used_bytes for each in self.counters.copy())
        used_bytes += size
        return used_bytes <= NODE_BYTES_MAX and (used_bytes <= EXHAUSTED_BYTES_MAX or not self.is_exhausted())

    def require_room(self, size: int) -> None:
        """Raises SearchError unless `size` more bytes are within the limit."""
        if not self.has_room(size):
            raise SearchError(_CIRCUIT_BREAKING, _NODE_FULL, 429)

    def require_room_for_context(self, open_count: int) -> None:
        """Raises SearchError unless another scroll, point in time or operation can join `open_count` of its kind."""
        self.require_room(NODE_CHECK_BYTES)
        if open_count >= EXHAUSTED_CONTEXTS_MAX and self.is_exhausted():
            raise SearchError(_CIRCUIT_BREAKING, "the node exceeds [search.memory_bytes_max]; retry later", 429)


def new_shard_results_size() -> ResultSize:
    """Returns the counter that all shards of one request share."""
    return ResultSize("results of the shards", SHARD_RESULTS_BYTES_MAX)
