"""A persistence module that stores events of the `eventsourcing` library in kv: `pip install eventsourcing`

PERSISTENCE_MODULE=examples.events.recorder python application.py
"""

import threading
from base64 import b64decode
from collections.abc import Sequence
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    InfrastructureFactory,
    IntegrityError,
    ListenNotifySubscription,
    Notification,
    ProcessRecorder,
    StoredEvent,
    Subscription,
    Tracking,
    TrackingRecorder,
)

from examples.events.store import Event, EventStore
from orrery_client import Kv, Transaction


class KvProcessRecorder(ProcessRecorder):
    """Stores events, their global order and tracking positions in one transaction."""

    def __init__(self, kv: Kv, name: str) -> None:
        self._kv = kv
        self._store = EventStore(kv, name)
        self._listeners: set[threading.Event] = set()

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        """Inserts all events atomically. Raises IntegrityError if the same or a later version exists."""
        tracking: Tracking | None = kwargs.get("tracking")

        def write(transaction: Transaction) -> list[int]:
            if tracking is not None:
                self._write_tracking(transaction, tracking)
            return self._write_events(transaction, stored_events) if stored_events else []

        with self._store.appending:
            return self._kv.change(write)

    def _write_events(self, transaction: Transaction, stored_events: Sequence[StoredEvent]) -> list[int]:
        last = self._store.read_counter(transaction, "last")
        versions: dict[str, int] = {}
        events = []
        for position, new in enumerate(stored_events, last + 1):
            stream = _stream_name(new.originator_id)
            version = new.originator_version + 1
            if version <= versions.get(stream, self._store.read_counter(transaction, f"heads/{stream}")):
                raise IntegrityError(f"{new.originator_id} already has version {new.originator_version} or later")
            versions[stream] = version
            events.append(Event(stream, version, position, new.topic, new.state))
        self._store.write_events(transaction, events)
        return [event.position for event in events]

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        """Returns the events of one aggregate."""
        found = [
            StoredEvent(originator_id, event.version - 1, event.kind, b64decode(event.data))
            for event in self._store.read(_stream_name(originator_id), 0 if gt is None else gt + 1)
            if lte is None or event.version - 1 <= lte
        ]
        return (found[::-1] if desc else found)[:limit]

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        """Returns the events of all aggregates in global order."""
        found: list[Notification] = []
        after = start - inclusive_of_start if start else 0
        while len(found) < limit and (events := self._store.read_all(after, limit)):
            after = events[-1].position
            found += [
                Notification(
                    _originator_id(event.stream), event.version - 1, event.kind, b64decode(event.data), event.position
                )
                for event in events
                if (not topics or event.kind in topics) and (stop is None or event.position <= stop)
            ]
            if stop is not None and after >= stop:
                break
        return found[:limit]

    def max_notification_id(self) -> int | None:
        """Returns the position of the last event."""
        return self._store.last_position or None

    def insert_tracking(self, tracking: Tracking) -> None:
        """Records the position up to which another application's events have been processed."""
        self._kv.change(lambda transaction: self._write_tracking(transaction, tracking))

    def _write_tracking(self, transaction: Transaction, tracking: Tracking) -> None:
        if tracking.notification_id <= self._store.read_counter(transaction, f"tracking/{tracking.application_name}"):
            raise IntegrityError(f"{tracking.application_name} was already processed up to {tracking.notification_id}")
        transaction.put(f"{self._store.name}/tracking/{tracking.application_name}", str(tracking.notification_id))

    def max_tracking_id(self, application_name: str) -> int | None:
        """Returns the position up to which another application's events have been processed."""
        record = self._kv.get(f"{self._store.name}/tracking/{application_name}")
        return int(record.text) if record else None

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> Subscription[ApplicationRecorder]:
        """Subscribes to the past and future events of all aggregates."""
        return _Subscription(self, gt, topics)

    def add_listener(self, heard: threading.Event) -> None:
        """Sets `heard` whenever events are appended."""
        if not self._listeners:
            threading.Thread(target=self._watch_appends, daemon=True).start()
        self._listeners.add(heard)

    def _watch_appends(self) -> None:
        for _ in self._kv.watch(f"{self._store.name}/last"):
            for listener in tuple(self._listeners):
                listener.set()


class _Subscription(ListenNotifySubscription[KvProcessRecorder]):
    def __init__(self, recorder: KvProcessRecorder, gt: int | None, topics: Sequence[str]) -> None:
        super().__init__(recorder, gt, topics)
        recorder.add_listener(self._has_been_notified)


class KvAggregateRecorder(KvProcessRecorder):
    """Stores events that need no global order, such as snapshots."""

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> None:
        """Inserts all events atomically, or raises IntegrityError."""
        super().insert_events(stored_events, **kwargs)


def _stream_name(originator: UUID | str) -> str:
    return f"uuid-{originator}" if isinstance(originator, UUID) else f"name-{originator}"


def _originator_id(stream: str) -> UUID | str:
    kind, _, name = stream.partition("-")
    return UUID(name) if kind == "uuid" else name


class Factory(InfrastructureFactory[TrackingRecorder]):
    """Creates recorders for the library. Each application's name is its key prefix."""

    def __init__(self, env: Any) -> None:
        super().__init__(env)
        self._kv = Kv()

    def aggregate_recorder(self, purpose: str = "events") -> AggregateRecorder:
        """Returns a recorder for aggregate events or snapshots."""
        return KvAggregateRecorder(self._kv, f"{self.env.name}/{purpose}")

    def application_recorder(self) -> ApplicationRecorder:
        """Returns a recorder for an application."""
        return self.process_recorder()

    def tracking_recorder(self, tracking_recorder_class: type[TrackingRecorder] | None = None) -> TrackingRecorder:
        """Returns a recorder for a projection."""
        return self.process_recorder()

    def process_recorder(self) -> ProcessRecorder:
        """Returns a recorder for an application that follows others."""
        return KvProcessRecorder(self._kv, f"{self.env.name}/events")

    def close(self) -> None:
        """Closes the connections."""
        self._kv.close()
