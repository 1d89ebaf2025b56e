"""Builds watch events from the store's records."""

from collections.abc import Iterable
from io import BytesIO
from typing import NamedTuple, TypeVar

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.kv.mvcc.responses import UNIT_BYTES, Steps, WorkBudget
from services.kv.mvcc.revision import is_tombstone, main_revision
from services.kv.mvcc.store import MvccStore
from services.kv.mvcc.views import ReadView
from services.kv.mvcc.wire import EVENT_IS_DELETE, EVENT_KV, EVENT_PREV_KV, WATCH_RESPONSE_EVENTS, varint

LARGE_BYTES = 1024 * 1024
"""The size in bytes above which a batch of events is not buffered, but reread from the store when sent."""

EventT = TypeVar("EventT")


class EventBatch(NamedTuple):
    """A batch of events for one watcher. The events of a revision are never split across batches."""

    events: "list[bytes] | LargeEvents"
    """Serialized Event messages, or a lazy reference to them."""
    revision: int
    """The revision through which the watcher has all matching events once it receives this batch."""


class StoredEvent(NamedTuple):
    """A reference to an event's records in the store."""

    name: bytes
    """The storage engine key of the event's record."""
    previous: bytes | None
    """The engine key of the previous record, if it was requested and exists."""
    size: int


class LargeEvents:
    """The `events` field of a WatchResponse, loaded from the store when it is serialized. `len` is in bytes."""

    __slots__ = ("_events", "_size", "_view")

    def __init__(self, view: ReadView, events: list[StoredEvent], size: int) -> None:
        """Creates the batch. `view` protects its records from compaction; `size` is its encoded size in bytes."""
        self._view = view
        self._events = events
        self._size = size

    def __len__(self) -> int:
        return self._size

    def write(self, target: BytesIO, effort: WorkBudget) -> Steps[None]:
        store = self._view.store
        for name, previous, size in self._events:
            event = encode_event(store, name, store.get_record(name), previous)
            target.writelines((WATCH_RESPONSE_EVENTS, varint(size), *event))
            if effort.should_yield(3 + size // UNIT_BYTES):
                yield

    def split(self, size_max: int) -> "Steps[list[LargeEvents]]":
        """Splits the events into fragments below `size_max` bytes, each with at least one event."""
        runs = yield from split_events(self._events, (event.size for event in self._events), size_max)
        return [LargeEvents(self._view, run, size) for run, size in runs]


def previous_record_key(store: MvccStore, key: bytes, record: bytes, revision: int, is_delete: bool) -> bytes | None:
    """Returns the engine key of the record that a write replaced, or None.

    It is what a read at the previous revision would return, so there is none if that revision is compacted. A put that
    created the key has none, even if the same transaction had deleted the key before.
    """
    if revision - 1 < store.compact_revision:
        return None
    if not is_delete and _is_creation(record):
        return None
    history = store.key_history(key)
    return None if history is None else history.record_at(revision - 1)


def encode_event(store: MvccStore, name: bytes, record: bytes, previous: bytes | None) -> list[bytes]:
    """Returns the byte strings that, concatenated, form the serialized watch event for a stored record."""
    event = [EVENT_KV, varint(len(record)), record]
    if is_tombstone(name):
        # A tombstone holds only the key, but the event also needs the revision.
        modified = _KEY_VALUE_MOD_REVISION + varint(main_revision(name))
        event = [EVENT_IS_DELETE, EVENT_KV, varint(len(record) + len(modified)), record, modified]
    if previous is not None:
        pair = store.get_record(previous)
        event += (EVENT_PREV_KV, varint(len(pair)), pair)
    return event


def encoded_event_bytes(size: int) -> int:
    """Returns the bytes that an event of `size` bytes takes in a WatchResponse, including its tag and length."""
    return len(WATCH_RESPONSE_EVENTS) + len(varint(size)) + size


def split_events(events: list[EventT], sizes: Iterable[int], size_max: int) -> Steps[list[tuple[list[EventT], int]]]:
    """Splits events into non-empty batches of less than `size_max` bytes. Returns each batch with its size."""
    effort = WorkBudget()
    runs: list[tuple[list[EventT], int]] = []
    run: list[EventT] = []
    total = 0
    for event, size in zip(events, sizes, strict=True):
        cost = encoded_event_bytes(size)
        if run and total + cost >= size_max:
            runs.append((run, total))
            run = []
            total = 0
        run.append(event)
        total += cost
        if effort.should_yield(1):
            yield
    return [*runs, (run, total)]


_KEY_VALUE_MOD_REVISION = b"\x18"


def _is_creation(record: bytes) -> bool:
    pair = KeyValue.FromString(record)
    return pair.create_revision == pair.mod_revision
