"""An event store: append-only streams with a global order.

| key | holds |
|---|---|
| `NAME/last` | the number of events; every append writes it, which serializes appends |
| `NAME/order/POSITION` | the events of one append, keyed by the position of the last one |
| `NAME/streams/STREAM/VERSION` | an append's events of one stream, keyed by the version of the last one |
| `NAME/heads/STREAM` | the version of a stream |
| `NAME/snapshots/STREAM` | a snapshot of the state, which avoids replaying all events |
"""

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple, TypeVar

import msgspec

from orrery_client import Kv, Transaction

T = TypeVar("T")
DIGITS = 16
SNAPSHOT_EVERY = 100


class NewEvent(NamedTuple):
    """An event to append."""

    stream: str
    kind: str
    data: Any = None


class Event(msgspec.Struct, frozen=True, array_like=True):
    """A stored event."""

    stream: str
    version: int
    """Its number in the stream, starting at 1."""
    position: int
    """Its number among all events, starting at 1."""
    kind: str
    data: Any


class WrongVersion(Exception):
    """The stream was appended to after it was read."""


EVENTS = msgspec.json.Decoder(list[Event])


class EventStore:
    """Named event streams in kv."""

    def __init__(self, kv: Kv, name: str = "events") -> None:
        self.kv = kv
        self.name = name
        self.appending = threading.Lock()
        """Serializes this process's appends, which is cheaper than retrying conflicting transactions."""

    def append(
        self, events: Sequence[NewEvent], expected: Mapping[str, int] | None = None, *, command: str = ""
    ) -> list[Event]:
        """Atomically appends to one or more streams. Raises WrongVersion if a stream is not at its `expected` version.

        A repeated `command` appends nothing and returns the events of its first run.
        """

        def write(transaction: Transaction) -> bytes:
            for stream, version in (expected or {}).items():
                if self.read_counter(transaction, f"heads/{stream}") != version:
                    raise WrongVersion(stream)
            return msgspec.json.encode(self._number_and_write(transaction, events))

        with self.appending:
            if command:
                return EVENTS.decode(self.kv.once(f"{self.name}/commands/{command}", write))
            return EVENTS.decode(self.kv.change(write))

    def _number_and_write(self, transaction: Transaction, events: Sequence[NewEvent]) -> list[Event]:
        last = self.read_counter(transaction, "last")
        versions = {
            stream: self.read_counter(transaction, f"heads/{stream}") for stream in {event.stream for event in events}
        }
        written = []
        for position, new in enumerate(events, last + 1):
            versions[new.stream] += 1
            written.append(Event(new.stream, versions[new.stream], position, new.kind, new.data))
        self.write_events(transaction, written)
        return written

    def write_events(self, transaction: Transaction, events: Sequence[Event]) -> None:
        """Writes events that already have their versions and positions."""
        last = events[-1].position
        transaction.put(f"{self.name}/last", str(last))
        transaction.put(f"{self.name}/order/{last:0{DIGITS}}", msgspec.json.encode(events))
        for stream, own in groupby(sorted(events, key=lambda event: event.stream), lambda event: event.stream):
            batch = list(own)
            transaction.put(f"{self.name}/heads/{stream}", str(batch[-1].version))
            transaction.put(f"{self.name}/streams/{stream}/{batch[-1].version:0{DIGITS}}", msgspec.json.encode(batch))

    def read_counter(self, transaction: Transaction, key: str) -> int:
        """Returns a stored counter, or 0 if it does not exist."""
        record = transaction.get(f"{self.name}/{key}")
        return int(record.text) if record else 0

    @property
    def last_position(self) -> int:
        """The position of the last event."""
        record = self.kv.get(f"{self.name}/last")
        return int(record.text) if record else 0

    def read(self, stream: str, after: int = 0) -> list[Event]:
        """Returns the events of a stream after a version."""
        prefix = f"{self.name}/streams/{stream}/"
        # Keys are named after an append's last event, so the first key after `after` holds the next event.
        records = self.kv.scan(prefix, after=f"{prefix}{after:0{DIGITS}}")
        return [event for record in records for event in EVENTS.decode(record.value) if event.version > after]

    def read_all(self, after: int = 0, limit: int = 1000) -> list[Event]:
        """Returns the events of all streams after a position, from at most `limit` appends."""
        prefix = f"{self.name}/order/"
        records = self.kv.scan(prefix, after=f"{prefix}{after:0{DIGITS}}", limit=limit)
        return [event for record in records for event in EVENTS.decode(record.value) if event.position > after]

    def subscribe(self, after: int = 0) -> Iterator[list[Event]]:
        """Yields the events of all streams in order, and then new ones indefinitely."""
        for _ in self.kv.watch(f"{self.name}/last"):
            while events := self.read_all(after):
                after = events[-1].position
                yield events

    def load_state(self, stream: str, first: T, apply: Callable[[T, Event], T]) -> tuple[T, int]:
        """Returns a stream's state and version, by applying its events to `first` or to a snapshot."""
        key = f"{self.name}/snapshots/{stream}"
        record = self.kv.get(key)
        state = first
        begun = 0
        if record is not None:
            kept, begun = msgspec.json.decode(record.value)
            state = msgspec.convert(kept, type(first))
        version = begun
        for event in self.read(stream, begun):
            state = apply(state, event)
            version = event.version
        if version >= begun + SNAPSHOT_EVERY:
            self.kv.put(key, msgspec.json.encode((state, version)), repeat=True)
        return state, version


def run_projection(store: EventStore, name: str, count: Callable[[Transaction, Event], None]) -> None:
    """Applies `count` to each event exactly once, indefinitely. Its writes commit atomically with the projection's
    position, so several workers can run it and any of them may crash.
    """
    position_key = f"{store.name}/projections/{name}"
    record = store.kv.get(position_key)
    for events in store.subscribe(int(record.text) if record else 0):

        def apply_new_events(transaction: Transaction, events: list[Event] = events) -> None:
            record = transaction.get(position_key)
            done = int(record.text) if record else 0
            for event in events:
                if event.position > done:
                    count(transaction, event)
            transaction.put(position_key, str(max(done, events[-1].position)))

        store.kv.change(apply_new_events)
