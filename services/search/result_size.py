"""The memory budget of a node.

Each request counts the bytes that it decodes and produces in a `ResultSize`. `NodeMemory` adds up the running requests,
the open scrolls and the responses that clients have not read. Exceeding either limit fails the request with status 429.
"""

from collections.abc import Callable
from typing import Self

from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from services.search.errors import SearchError

NODE_BYTES_MAX = 1 << 30
"""The budget of a node."""
REQUEST_BYTES_MAX = 768 << 20
"""The part of the budget that the input of one request, its results, or all open scrolls together can take."""
EXHAUSTED_BYTES_MAX = 128 << 20
"""The budget while the process exceeds `search.memory_bytes_max`. It is not zero, because freed memory can stay
resident."""
EXHAUSTED_CONTEXTS_MAX = 4
"""The scrolls, points in time or operations by query that can be open in that state. The budget does not count their
snapshots and mappings."""
NODE_CHECK_BYTES = 1 << 20
"""The growth of a result between two checks of the node's budget."""
ITEM_BYTES = 100
"""The size that is counted for a bucket, a metric or a distinct value, in addition to its text."""
_VALUE_BYTES = 72
"""The memory of a decoded JSON value, in addition to its text."""
_CIRCUIT_BREAKING = "circuit_breaking_exception"
_NODE_FULL = "the requests and unread responses of the node use too much memory; retry later"


def is_node_full(error: SearchError) -> bool:
    """Returns whether a request failed only because of a node's other requests, so that it can be repeated."""
    return error.reason == _NODE_FULL


def decoded_size(data: bytes) -> int:
    """Estimates the memory of decoded JSON, in which a short value takes far more than its text."""
    values = data.count(b",") + data.count(b"[") + data.count(b"{")
    return len(data) + _VALUE_BYTES * values


def too_large(subject: str, bytes_max: int, status: int = 429) -> SearchError:
    """Returns the error for a result that exceeds its own limit."""
    return SearchError(_CIRCUIT_BREAKING, f"the {subject} exceed {bytes_max} bytes; request less at once", status)


class ResultSize:
    """Counts the bytes of a result while it is built. `parent` counts them too, and has its own limit."""

    __slots__ = ("_bytes_max", "_checked_bytes", "_node", "_parent", "_status", "_subject", "used_bytes")

    def __init__(self, subject: str, bytes_max: int, parent: "ResultSize | None" = None, *, status: int = 429) -> None:
        self.used_bytes = 0
        self._subject = subject
        self._status = status
        self._bytes_max = bytes_max
        self._checked_bytes = bytes_max
        """The size up to which `add` needs no check. Invariant: it is at most `_bytes_max`."""
        self._parent = parent
        self._node: NodeMemory | None = None

    def counted_in(self, node: "NodeMemory") -> Self:
        """Returns a context manager, within which these bytes count toward the node's budget."""
        self._checked_bytes = min(self._bytes_max, self.used_bytes + NODE_CHECK_BYTES)
        self._node = node
        return self

    def __enter__(self) -> Self:
        assert self._node is not None
        self._node.counters.add(self)
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        assert self._node is not None
        self._node.counters.discard(self)

    def require_room(self, size: int) -> None:
        """Raises SearchError unless `size` more bytes are within this limit."""
        if self.used_bytes + size > self._bytes_max:
            raise too_large(self._subject, self._bytes_max, self._status)

    def add(self, size: int) -> None:
        """Counts `size` bytes. If they exceed a limit, it counts nothing and raises SearchError."""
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

    def __init__(self, *budgets: ResponseBudget, is_exhausted: Callable[[], bool] | None = None) -> None:
        """The servers charge finished responses to `budgets`. `is_exhausted` measures the resident memory."""
        self._budgets = budgets
        self._is_exhausted = is_exhausted
        self.scrolls = ResultSize("open scrolls of the node", REQUEST_BYTES_MAX).counted_in(self)
        """The requests that scrolls keep between their pages."""
        self.counters = {self.scrolls}
        self.ranking_bytes = 0
        """The ranked matches that scrolls keep. They are a cache, so they never cause the rejection of a request."""

    def is_exhausted(self) -> bool:
        """Returns whether the process exceeds `search.memory_bytes_max`."""
        return self._is_exhausted is not None and self._is_exhausted()

    def has_room(self, size: int) -> bool:
        """Returns whether `size` more bytes are within the budget. It is thread-safe."""
        if size <= SMALL_RESPONSE_BYTES:
            return True
        response_bytes = sum(budget.held for budget in self._budgets)
        request_bytes = sum(counter.used_bytes for counter in self.counters.copy())
        total_bytes = response_bytes + request_bytes + size
        if total_bytes > NODE_BYTES_MAX:
            return False
        return total_bytes <= EXHAUSTED_BYTES_MAX or not self.is_exhausted()

    def require_room(self, size: int) -> None:
        """Raises SearchError unless `size` more bytes are within the budget."""
        if not self.has_room(size):
            raise SearchError(_CIRCUIT_BREAKING, _NODE_FULL, 429)

    def require_room_for_context(self, open_count: int) -> None:
        """Raises SearchError unless another scroll, point in time or operation can join `open_count` of its kind."""
        self.require_room(NODE_CHECK_BYTES)
        if open_count >= EXHAUSTED_CONTEXTS_MAX and self.is_exhausted():
            raise SearchError(_CIRCUIT_BREAKING, "the node exceeds [search.memory_bytes_max]; retry later", 429)


def new_shard_results_size() -> ResultSize:
    """Returns the counter that all shards of one request share."""
    return ResultSize("results of the shards", REQUEST_BYTES_MAX)
