"""Pending bucket events. Each target of a bucket has its own backlog, ordered by the log index of the change."""

from hashlib import sha256
from itertools import islice

from msgspec import Struct, msgpack
from msgspec.structs import replace

from cluster.delivery.targets import SnsTarget, Target
from services.objects.metadata import keys
from services.objects.metadata.interface import Command, Query, ShardState, encode
from services.objects.notifications.configuration import FORMAT, SETTING, decode_rules
from services.objects.records import Bucket, Version

BACKLOG_EVENTS_MAX = 1_000_000
"""The limit of one backlog. Further events are dropped and counted. All members must use the same value."""


class EventOrigin(Struct, frozen=True, array_like=True):
    """The request or background task that causes an event."""

    time_ms: int = 0
    principal: str = ""
    source_address: str = ""
    request_id: str = ""
    operation: str = ""
    """The operation, if its command is shared with others: `Copy`, `Post`, `Delete` (of tags) or LIFECYCLE."""


LIFECYCLE = "LifecycleExpiration"
UNKNOWN_ORIGIN = EventOrigin()


class Event(Struct, frozen=True, array_like=True):
    """A change of an object that has not been delivered yet."""

    sequence: int
    name: str
    rule_id: str
    origin: EventOrigin
    bucket_owner: str
    key: str
    version_id: int | None
    size: int
    etag: str


class Backlog(Struct, frozen=True, array_like=True):
    """The summary of one target's pending events. It exists only while there are any, and outlives its bucket."""

    id: bytes
    bucket: str
    target: Target
    first_sequence: int
    """A lower bound of the pending sequence numbers, so that scans skip the tombstones of delivered events."""
    pending: int = 0
    dropped: int = 0


def record_event(
    state: ShardState, bucket: Bucket, name: str, key: str, version: Version, origin: EventOrigin, time_ms: int
) -> None:
    """Adds an event to the current command's writes if a rule selects it. A command records at most one event.

    `time_ms` is used if the origin has no time.
    """
    if SETTING not in bucket.settings:
        return
    rule = next((rule for rule in decode_rules(bucket.settings[SETTING]) if rule.matches(name, key)), None)
    if rule is None:
        return
    # An ARN that now names an SNS topic may still have a backlog for the broker's topic, and the reverse.
    kind = ("sns",) if isinstance(rule.target, SnsTarget) else ()
    backlog_id = sha256(encode((bucket.name, rule.destination, *kind))).digest()[:16]
    backlog = _find_backlog(state, backlog_id) or Backlog(backlog_id, bucket.name, rule.target, state.sequence)
    if backlog.pending >= BACKLOG_EVENTS_MAX:
        _store_backlog(state, replace(backlog, dropped=backlog.dropped + 1))
        return
    origin = replace(origin, time_ms=origin.time_ms or time_ms)
    version_id = version.id if bucket.versioning else None
    event = Event(state.sequence, name, rule.id, origin, bucket.owner, key, version_id, version.size, version.etag)
    state.put(keys.event(backlog_id, event.sequence), FORMAT + encode(event))
    _store_backlog(state, replace(backlog, pending=backlog.pending + 1))
    state.on_event()


def _find_backlog(state: ShardState, backlog_id: bytes) -> Backlog | None:
    data = state.get(keys.backlog(backlog_id))
    return None if data is None else msgpack.decode(data[len(FORMAT) :], type=Backlog)


def _store_backlog(state: ShardState, backlog: Backlog) -> None:
    if backlog.pending:
        state.put(keys.backlog(backlog.id), FORMAT + encode(backlog))
    else:
        state.delete(keys.backlog(backlog.id))


class RemoveEvents(Command[None], kw_only=True, tag="RemoveEvents"):
    """Removes delivered or abandoned events. It is idempotent, so a deposed leader may repeat it."""

    backlog_id: bytes
    sequences: list[int]
    first_sequence: int
    """A lower bound of the sequence numbers that remain."""

    def apply(self, state: ShardState) -> None:
        backlog = _find_backlog(state, self.backlog_id)
        if backlog is None:
            return
        event_keys = [keys.event(backlog.id, sequence) for sequence in self.sequences]
        found = {key for key in event_keys if state.get(key) is not None}
        for key in sorted(found):
            state.delete(key)
        first = max(backlog.first_sequence, self.first_sequence)
        _store_backlog(state, replace(backlog, pending=backlog.pending - len(found), first_sequence=first))


class ListBacklogs(Query[list[Backlog]], tag="ListBacklogs"):
    """Lists the backlogs of one shard."""

    def answer(self, state: ShardState) -> list[Backlog]:
        rows = state.scan(keys.backlog(b""), keys.backlog(keys.ABOVE_UTF8_BYTE * 17))
        return [msgpack.decode(data[len(FORMAT) :], type=Backlog) for _, data in rows]


class ReadEvents(Query[tuple[Backlog | None, list[Event]]], kw_only=True, tag="ReadEvents"):
    """Reads a backlog and its oldest events from the sequence number `start` on."""

    backlog_id: bytes
    limit: int
    start: int = 0

    def answer(self, state: ShardState) -> tuple[Backlog | None, list[Event]]:
        backlog = _find_backlog(state, self.backlog_id)
        if backlog is None:
            return None, []
        first = max(backlog.first_sequence, self.start)
        rows = state.scan(keys.event(backlog.id, first), keys.event(backlog.id, keys.SEQUENCE_MAX))
        return backlog, [msgpack.decode(data[len(FORMAT) :], type=Event) for _, data in islice(rows, self.limit)]
