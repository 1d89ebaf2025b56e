"""Builds responses from stored records in two incremental passes: measuring, then writing.

A request may match a million pairs, or gigabytes. The work is therefore a generator that yields periodically so that
other tasks can run (`services.kv.step_scheduler` runs it), and the response size is known before any byte is copied.
Records are stored as serialized KeyValue messages and concatenated unchanged; they are parsed only if the request
requires it.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from io import BytesIO
from itertools import islice
from operator import itemgetter
from typing import NamedTuple, Protocol, TypeAlias, TypeVar

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.kv.errors import ANSWER_TOO_LARGE, RequestRejected
from services.kv.mvcc.views import ReadView
from services.kv.mvcc.wire import varint
from storage.memory import MemoryEngine

ResultT = TypeVar("ResultT")

Steps: TypeAlias = Generator[None, None, ResultT]
"""A generator that yields periodically so that other tasks can run, and then returns its result."""

STEP_UNITS = 1000
"""Units of work between yields. A unit takes about a microsecond: one record, or copying 1 KiB into memory that the
process has not touched before.
"""
UNIT_BYTES = 1024
ITEMS_AT_ONCE = 500
CHUNK_PARTS = 1024
_PARTS_PER_RECORD = 3
"""The byte strings that encode one record: the field's tag, the length and the record."""
CHUNK_BYTES = 256 * 1024
"""Approximate size of the chunks in which records are read from the store, also limited by CHUNK_PARTS."""
CACHED_RECORD_BYTES_MAX = 64 * 1024
"""The maximum bytes of records cached between sizing and writing a response. The rest are reread."""
UNLIMITED = 1 << 62


class WorkBudget:
    """Tracks the work done since the last yield, and the remaining size allowance of the response."""

    __slots__ = ("_spent", "bytes_left")

    def __init__(self, bytes_max: int = UNLIMITED) -> None:
        self.bytes_left = bytes_max
        self._spent = 0

    def should_yield(self, units: int) -> bool:
        """Adds `units` of completed work, and returns whether the caller should yield to the event loop."""
        self._spent += units
        if self._spent < STEP_UNITS:
            return False
        self._spent = 0
        return True

    def charge_response_bytes(self, size: int) -> None:
        """Accounts for response bytes. Raises RequestRejected if the response becomes too large."""
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise RequestRejected(ANSWER_TOO_LARGE)


class LazyRecordsField:
    """A repeated protobuf field of stored kv records. `len` is its size in bytes, once that is computed."""

    __slots__ = ("_cached_chunks", "_keys_only", "_names", "_size", "_tag", "_view")

    def __init__(self, view: ReadView, tag: bytes, names: list[bytes], *, keys_only: bool) -> None:
        """Initializes the protobuf field `tag` with the records whose storage engine keys are `names`."""
        self._view = view
        self._tag = tag
        self._names = names
        self._keys_only = keys_only
        self._cached_chunks: list[list[bytes]] | None = None
        """The chunks that `measure` has read, or None if `write` must read them from the store."""
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def measure(self, effort: WorkBudget) -> Steps[None]:
        """Computes the encoded size of the response field, in steps. Raises RequestRejected."""
        # The memory engine returns references to its own records, so keeping them is free.
        is_shared = isinstance(self._view.store.engine, MemoryEngine) and not self._keys_only
        cached_chunks: list[list[bytes]] | None = []
        for parts, size in self._chunks():
            self._size += size
            effort.charge_response_bytes(size)
            if cached_chunks is not None:
                cached_chunks.append(parts)
                if self._size > CACHED_RECORD_BYTES_MAX and not is_shared:
                    cached_chunks = None
            record_count = len(parts) // _PARTS_PER_RECORD
            copy_units = 0 if is_shared else size // UNIT_BYTES
            if effort.should_yield(record_count + copy_units):
                yield
        self._cached_chunks = cached_chunks

    def write(self, target: BytesIO, effort: WorkBudget) -> Steps[None]:
        chunks: Iterable[list[bytes]] | None = self._cached_chunks
        if chunks is None:
            chunks = (parts for parts, _ in self._chunks())
        for parts in chunks:
            start = target.tell()
            target.writelines(parts)
            record_count = len(parts) // _PARTS_PER_RECORD
            copy_units = (target.tell() - start) // UNIT_BYTES
            if effort.should_yield(record_count + copy_units):
                yield

    def _chunks(self) -> Iterator[tuple[list[bytes], int]]:
        """Yields the field's bytes in chunks, each as (parts, size)."""
        tag = self._tag
        record_of = self._view.store.get_record
        parts: list[bytes] = []
        size = 0
        for name in self._names:
            record = record_of(name)
            if self._keys_only:
                record = _strip_value(record)
            length = varint(len(record))
            parts += (tag, length, record)
            size += len(tag) + len(length) + len(record)
            if size >= CHUNK_BYTES or len(parts) >= CHUNK_PARTS:
                yield parts, size
                parts = []
                size = 0
        if parts:
            yield parts, size


class LazyResponsePart(Protocol):
    """Bytes of a known length that are read from the store only when they are written."""

    def __len__(self) -> int: ...

    def write(self, target: BytesIO, effort: WorkBudget) -> Steps[None]:
        """Appends this part's serialized bytes to `target`."""


Part: TypeAlias = bytes | LazyResponsePart
Body: TypeAlias = list[Part] | Callable[[WorkBudget], Steps[list[Part]]]
"""A response body: a list of encoded parts, or a function that computes it. May raise RequestRejected."""


class KvResponse(NamedTuple):
    """The result of a key-value request: the store revision and the response body."""

    revision: int
    body: Body


def measure_body_parts(body: Body, effort: WorkBudget) -> Steps[list[Part]]:
    """Returns a response body as serialized parts of known size, and computes them if the body is lazy.

    Raises RequestRejected if the response becomes too large.
    """
    if isinstance(body, list):
        effort.charge_response_bytes(sum(map(len, body)))
        return body
    return (yield from body(effort))


def encode_embedded_message(tag: bytes, parts: list[Part]) -> list[Part]:
    """Encodes a protobuf field that embeds a message. `parts` and the result are lists of serialized pieces."""
    return [tag + varint(sum(map(len, parts))), *parts]


def serialize_parts(parts: list[Part]) -> Steps[bytes]:
    """Concatenates the pieces of a protobuf message, reading stored records as needed."""
    effort = WorkBudget()
    # BytesIO adopts the buffer without copying and releases it the same way. Its pages are allocated on first write.
    target = BytesIO(bytes(sum(map(len, parts))))
    for part in parts:
        if isinstance(part, bytes):
            target.write(part)
            if effort.should_yield(len(part) // UNIT_BYTES):
                yield
        else:
            yield from part.write(target, effort)
    return target.getvalue()


def run_to_completion(steps: Steps[ResultT]) -> ResultT:
    """Runs a step generator to its end without yielding to the event loop, and returns its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: ResultT = end.value
            return result


def sort_incrementally(
    items: list[tuple[object, ResultT]], effort: WorkBudget, *, reverse: bool = False, limit: int = UNLIMITED
) -> Steps[list[ResultT]]:
    """Stably sorts pairs by their first element and returns the second elements. Stops soon after `limit` results."""
    runs = []
    for start in range(0, len(items), ITEMS_AT_ONCE):
        runs.append(sorted(items[start : start + ITEMS_AT_ONCE], key=itemgetter(0), reverse=reverse))
        if effort.should_yield(len(runs[-1])):
            yield
    ordered = merge(*runs, key=itemgetter(0), reverse=reverse)
    results: list[ResultT] = []
    while len(results) < limit:
        batch = [item for _, item in islice(ordered, ITEMS_AT_ONCE)]
        if not batch:
            break
        results += batch
        if effort.should_yield(2 * len(batch)):
            yield
    return results


def _strip_value(record: bytes) -> bytes:
    pair = KeyValue.FromString(record)
    pair.ClearField("value")
    return pair.SerializeToString()
