"""The storage engine interface: an ordered map from bytes to bytes.

Keys are ordered bytewise. Calls are synchronous and atomic: an engine keeps recently used data in memory, and writes
and syncs in the background. A read may block on the device, for one block at a time.

An engine needs no write-ahead log, because its caller replays the writes lost in a crash. After a crash, a durable
engine holds the state as of the last `flush` or some later write: never a partial batch, and never a write without all
earlier ones. A sequence number written in each batch therefore identifies the recovered state.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Protocol, TypeAlias


class DeleteRange:
    """Removes every key with low <= key < high. `WriteBatch.operations` pairs it with the key `low`."""

    __slots__ = ("high",)

    def __init__(self, high: bytes) -> None:
        self.high = high


class Merge:
    """An operand for the engine's merge operator. `WriteBatch.operations` pairs it with its key."""

    __slots__ = ("operand",)

    def __init__(self, operand: bytes) -> None:
        self.operand = operand


Operation: TypeAlias = bytes | DeleteRange | Merge | None
"""An operation on a key: bytes to put, a range deletion, a merge, or None to delete."""


class WriteBatch:
    """Changes that are applied atomically, in the order in which they were added."""

    __slots__ = ("operations", "plain")

    def __init__(self) -> None:
        self.operations: list[tuple[bytes, Operation]] = []
        self.plain = True
        """True if the batch has only puts and point deletions, for which engines have a fast path."""

    def put(self, key: bytes, value: bytes) -> None:
        self.operations.append((key, value))

    def delete(self, key: bytes) -> None:
        """Adds the deletion of `key` to the batch. The key need not exist."""
        self.operations.append((key, None))

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Adds a deletion of every key with low <= key < high. The range may be empty."""
        self.plain = False
        self.operations.append((low, DeleteRange(high)))

    def merge(self, key: bytes, operand: bytes) -> None:
        self.plain = False
        self.operations.append((key, Merge(operand)))

    def __len__(self) -> int:
        return len(self.operations)


class MergeOperator(Protocol):
    """An operator that updates a value from operands without a read. It must be associative and never fail."""

    @property
    def name(self) -> str:
        """The name stored with the data. An engine fails to open with an operator of a different name."""

    def combine(self, operands: list[bytes]) -> bytes:
        """Combines one or more operands, oldest first, into a single equivalent operand or value."""


class EngineReader(Protocol):
    """The read operations of an engine or snapshot."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None. Raises Corruption."""

    def scan(
        self, low: bytes | None = None, high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterates over the pairs with low <= key < high, descending if `reverse`. None means unbounded.

        An engine's iterator is valid until the next write, and a snapshot's until it is closed. Raises Corruption.
        """


SCAN_PAGE_PAIRS = 128
"""The number of key-value pairs in a full page of `Engine.scan_page`. Tombstones can shorten a page."""


class Snapshot(EngineReader, Protocol):
    """A point-in-time view. Close it promptly, because its data cannot be reclaimed while it is open."""

    def close(self) -> None:
        """Releases the snapshot. Idempotent."""


class PinnedSnapshot:
    """A `Snapshot` built from an engine's `get`, `scan` and `release` functions."""

    __slots__ = ("_release", "get", "scan")

    def __init__(
        self,
        get: Callable[[bytes], bytes | None],
        scan: Callable[..., Iterator[tuple[bytes, bytes]]],
        release: Callable[[], object],
    ) -> None:
        self.get = get
        self.scan = scan
        self._release: Callable[[], object] | None = release

    def close(self) -> None:
        release, self._release = self._release, None
        if release is not None:
            # These functions hold references to the snapshot's data.
            del self.get, self.scan
            release()


class Engine(EngineReader, Protocol):
    """A storage engine: a writable, ordered key-value map."""

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of `key`."""

    def delete(self, key: bytes) -> None:
        """Removes `key` if it exists."""

    def write(self, batch: WriteBatch) -> None:
        """Applies a batch atomically. Raises NoMergeOperator."""

    def snapshot(self) -> Snapshot:
        """Returns a snapshot of the current contents, which later writes do not affect."""

    def scan_page(self, low: bytes, high: bytes) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Returns the first pairs with low <= key < high, and the key to resume from (None at the end).

        Takes at most a few milliseconds regardless of tombstones, so it may return a resume key but no pairs.
        """

    @property
    def size_bytes(self) -> int:
        """The approximate size of the keys and values."""

    def used_bytes(self, pairs: int) -> int:
        """Estimates the live part of `size_bytes`, given that `pairs` key-value pairs currently exist.

        The rest is deleted or overwritten data that `compact` reclaims; an engine that frees space immediately has
        none.
        """

    async def compact(self) -> None:
        """Reclaims the space of deleted and overwritten pairs. May rewrite all data. Raises OSError."""


@dataclass(frozen=True, slots=True)
class EngineMetric:
    """One storage engine metric."""

    name: str
    """The Prometheus-style name: snake case, engine name first, unit last, without `_total`."""
    text: str
    value: float
    is_counter: bool = False
    """True if the value never decreases while the engine is open."""


class DurableEngine(Engine, Protocol):
    """An engine that stores its data on disk."""

    async def throttle(self) -> None:
        """Applies backpressure: waits while too much written data has not reached the disk.

        Writers call it between writes. If background work has failed, this call and every later write raise that error.
        """

    async def flush(self) -> None:
        """Waits until all earlier writes are durable. Raises OSError, after which the engine is unusable."""

    async def estimate_garbage_bytes(self) -> int:
        """Returns the approximate disk space that `compact` would free. Raises OSError."""

    def metrics(self) -> Iterable[EngineMetric]:
        """Returns the engine's metrics. May take time proportional to the number of files."""

    async def close(self) -> None:
        """Stops background work and closes the files without flushing. Idempotent."""


class NoMergeOperator(ValueError):
    """A merge was requested, but the engine has no merge operator."""

    def __init__(self) -> None:
        super().__init__("the engine was opened without a merge operator")


def combine_operands(operator: MergeOperator | None, operands: list[bytes]) -> bytes:
    """Combines the operands, oldest first. Raises NoMergeOperator."""
    if operator is None:
        raise NoMergeOperator
    return operator.combine(operands)


class Corruption(OSError):
    """Data on disk differs from what was written. Identifies the file, offset and block; the data is never used."""

    def __init__(self, path: str, offset: int, what: str) -> None:
        super().__init__(f"{path}: corrupt at offset {offset}: {what}")
        self.path = path
        self.offset = offset
        self.what = what

    def __reduce__(self) -> tuple[type["Corruption"], tuple[str, int, str]]:
        # Worker processes pickle this error, and OSError's default would rebuild it from the message alone.
        return Corruption, (self.path, self.offset, self.what)
