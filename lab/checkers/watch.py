"""Checks watches against revisions: events are ordered, unique and complete, also across resumptions.

The history contains writes in the `kv` format (`put`, `delete`, `cas`, `txn`; see kv_calls.py), and watches:

- `f` "watch" is invoked with `{"key": k}`, `{"prefix": p}` or neither (all keys). `"from"` is the first revision
  (if absent, only changes after the watch was created). Watches of one process with the same `"id"` are one watch
  that was interrupted and resumed.
- It completes, as `ok` or `info`, with `{"events": [...], "revision": r, "compacted": c, "since": s}`. An event is
  `{"type": "put" or "delete", "key", "value", "revision"}`. `revision` is the confirmed progress, by default the last
  event's. `compacted` means that the watch was cancelled because history up to `c` is compacted. `since` is the
  revision at which a watch without `from` was created; it must deliver every later change.
"""

from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from lab.checkers.history import NEVER, History, Json, Key, Operation, canonical_json
from lab.checkers.kv_calls import KvCall, KvStep, as_json_object, get_integer_field, parse_call_with_keys
from lab.checkers.model_interface import ModelMismatch
from lab.checkers.verdict import Anomaly, CheckLimits, Verdict, build_anomaly, verdict_from_anomalies

EVENTS_MAX = 1_000_000
_ABSENT = "null"
Change: TypeAlias = tuple[str, str]
"""A key and its new value as canonical JSON, or null for a deletion."""


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One event that a watch delivered."""

    key: str
    value: str
    """The event's value as canonical JSON, which is `null` for a deletion."""
    revision: int


@dataclass(frozen=True, slots=True)
class Watch:
    """The recorded history of one watch, from its creation to its end."""

    operation: Operation
    identity: str
    key: str | None
    prefix: str | None
    start: int | None
    """The first revision that the watch must deliver. None or 0 means that it is unknown."""
    events: tuple[WatchEvent, ...]
    until: int
    """The revision up to which the watch delivered all events, or -1 if unknown."""
    compacted: int
    """The revision up to which the history was compacted when the watch was cancelled, or -1."""

    def covers_key(self, key: str) -> bool:
        """Returns whether the watch covers a key, given as canonical JSON."""
        if self.key is not None:
            return key == self.key
        # Canonical JSON of a string begins with a quote, and a prefix is the same text without the closing one.
        return self.prefix is None or key.startswith(self.prefix)

    @property
    def name(self) -> str:
        return f"the watch of process {self.operation.process} ({self.operation.line_range})"


@dataclass(slots=True)
class _HistoryWrites:
    by_revision: dict[int, dict[str, tuple[str, Operation]]] = field(default_factory=dict)
    """The value written and the operation that wrote it, by revision and then by key."""
    open: dict[Change, list[Operation]] = field(default_factory=lambda: defaultdict(list))
    """The write operations whose revision is unknown, grouped by the change that they make."""
    failed: dict[Change, list[Operation]] = field(default_factory=lambda: defaultdict(list))
    revisions: list[int] = field(default_factory=list)
    """The revisions of the history's writes, in ascending order."""


def check_watches(history: History, limits: CheckLimits) -> Verdict:
    """Checks all watches in the history. Raises ModelMismatch."""
    changes = _collect_changes([operation for operation in history.operations if operation.f != "watch"])
    watches = [_parse_watch(operation) for operation in history.operations if operation.f == "watch"]
    anomalies: list[Anomaly] = []
    for watch in watches:
        anomalies += _check_event_order(watch)
        anomalies += _check_events_match_writes(watch, changes)
    for sessions in _group_resumed_watches(watches):
        anomalies += _check_no_missed_events(sessions, changes)
        anomalies += _check_no_redelivery(sessions)
    anomalies += _check_watches_agree(watches)
    anomalies += _check_applied_once(watches, changes)
    event_count = sum(len(watch.events) for watch in watches)
    checked = len([watch for watch in watches if watch.events or watch.until >= 0])
    success_summary = f"{event_count} events of {len(watches)} watches: in order, each once, none missing"
    return verdict_from_anomalies("watch", anomalies, checked, success_summary, limits)


def _collect_changes(operations: list[Operation]) -> _HistoryWrites:
    changes = _HistoryWrites()
    for operation in operations:
        call, keys = parse_call_with_keys(operation)
        if call is None:
            if operation.outcome == "fail":
                _record_failed_changes(changes, operation, keys)
            continue
        for change, is_definite in _changes_of_call(call, keys):
            if call.revision is not None and is_definite:
                key, value = change
                writes = changes.by_revision.setdefault(call.revision, {})
                writes[key] = (value, operation)
            else:
                changes.open[change].append(operation)
    changes.revisions = sorted(changes.by_revision)
    return changes


def _record_failed_changes(changes: _HistoryWrites, operation: Operation, keys: list[str]) -> None:
    """Records the changes that a failed operation would have made."""
    call, _ = parse_call_with_keys(replace(operation, output=None, outcome="info", completed=NEVER))
    if call is None:
        return
    for change, _ in _changes_of_call(call, keys):
        changes.failed[change].append(operation)


def _changes_of_call(call: KvCall, keys: list[str]) -> list[tuple[Change, bool]]:
    """Returns a call's last change to each key, and whether it definitely happened. A delete may find no key."""
    changes: list[tuple[Change, bool]] = []
    for steps in call.branches:
        last_writes: dict[int, KvStep] = {step.key: step for step in steps if step.kind != "get" and step.deleted != 0}
        for index, step in last_writes.items():
            has_effect = step.kind == "put" or bool(step.deleted)
            is_definite = has_effect and call.succeeded is not None
            changes.append(((keys[index], step.value), is_definite))
    return changes


def _parse_watch(operation: Operation) -> Watch:
    request = as_json_object(operation, operation.input)
    response = as_json_object(operation, operation.output) if operation.outcome != "fail" else {}
    events = _parse_events(operation, response.get("events"))
    progress = get_integer_field(operation, response, "revision")
    compacted = get_integer_field(operation, response, "compacted")
    since = get_integer_field(operation, response, "since")
    start = get_integer_field(operation, request, "from")
    if not start and since is not None:
        start = since + 1
    key = request.get("key")
    prefix = request.get("prefix")
    if prefix is not None and not isinstance(prefix, str):
        raise ModelMismatch(operation, "a prefix must be a string")
    last_revision = max((event.revision for event in events), default=-1)
    return Watch(
        operation,
        identity=canonical_json([operation.process, request.get("id", operation.number)]),
        key=None if key is None else canonical_json(key),
        prefix=None if prefix is None else canonical_json(prefix).removesuffix('"'),
        start=start,
        events=events,
        until=max(last_revision, -1 if progress is None else progress),
        compacted=-1 if compacted is None else compacted,
    )


def _parse_events(operation: Operation, value: Json) -> tuple[WatchEvent, ...]:
    if value is None:
        return ()
    if not isinstance(value, list) or len(value) > EVENTS_MAX:
        raise ModelMismatch(operation, f"events must be a list of at most {EVENTS_MAX} items")
    events = []
    for entry in value:
        fields = as_json_object(operation, entry)
        revision = get_integer_field(operation, fields, "revision")
        key = fields.get("key")
        if fields.get("type") not in ("put", "delete") or revision is None or not isinstance(key, str | int):
            raise ModelMismatch(operation, 'an event must be {"type": "put" or "delete", "key", "value", "revision"}')
        new_value = fields.get("value") if fields["type"] == "put" else None
        events.append(WatchEvent(canonical_json(key), canonical_json(new_value), revision))
    return tuple(events)


def _check_event_order(watch: Watch) -> list[Anomaly]:
    """Checks that events are in revision order, unique per key and revision, and within the watched range."""
    anomalies = []
    last = -1
    seen: set[tuple[int, str]] = set()
    for event in watch.events:
        where = f"{event.key} at revision {event.revision}"
        if (event.revision, event.key) in seen:
            anomalies.append(_build_watch_anomaly("duplicated", f"{watch.name} sent {where} twice", watch))
        elif event.revision < last:
            anomalies.append(
                _build_watch_anomaly("reordered", f"{watch.name} sent {where} after revision {last}", watch)
            )
        if watch.start and event.revision < watch.start:
            text = f"{watch.name} sent {where}, though it began at {watch.start}"
            anomalies.append(_build_watch_anomaly("before-start", text, watch))
        if not watch.covers_key(event.key):
            anomalies.append(
                _build_watch_anomaly("not-asked-for", f"{watch.name} sent {where}, which it does not watch", watch)
            )
        seen.add((event.revision, event.key))
        last = max(last, event.revision)
    return anomalies


def _check_events_match_writes(watch: Watch, changes: _HistoryWrites) -> list[Anomaly]:
    anomalies = []
    for event in watch.events:
        where = f"{_format_value(event.value)} for {event.key} at revision {event.revision}"
        change = (event.key, event.value)
        writes = changes.by_revision.get(event.revision)
        if writes is not None:
            # A revision has one writer, which may have written only other keys.
            _, revision_writer = next(iter(writes.values()))
            value, writer = writes.get(event.key, (None, revision_writer))
            if value != event.value:
                text = f"{watch.name} sent {where}, but the {writer.f} of {writer.line_range} made that revision"
                if value is not None:
                    text += f" with {_format_value(value)}"
                anomalies.append(_build_watch_anomaly("wrong-event", text, watch, writer))
            elif watch.operation.precedes(writer):
                text = f"{watch.name} sent {where} and ended before the {writer.f} of {writer.line_range} began"
                anomalies.append(_build_watch_anomaly("event-before-change", text, watch, writer))
        elif change not in changes.open:
            failed = changes.failed.get(change)
            if failed:
                text = f"{watch.name} sent {where}, whose {failed[0].f} ({failed[0].line_range}) failed"
                anomalies.append(_build_watch_anomaly("failed-change", text, watch, failed[0]))
            else:
                anomalies.append(
                    _build_watch_anomaly("phantom", f"{watch.name} sent {where}, which no client wrote", watch)
                )
    return anomalies


def _group_resumed_watches(watches: list[Watch]) -> list[list[Watch]]:
    """Groups each watch with its resumptions (the watches with the same `identity`), in order."""
    by_identity: dict[str, list[Watch]] = defaultdict(list)
    for watch in watches:
        by_identity[watch.identity].append(watch)
    return list(by_identity.values())


def _check_no_missed_events(sessions: list[Watch], changes: _HistoryWrites) -> list[Anomaly]:
    """Checks that a watch delivered every known change between its start and its confirmed progress."""
    anomalies = []
    delivered = {(event.revision, event.key) for watch in sessions for event in watch.events}
    reached = 0
    reported: set[tuple[int, str]] = set()
    for watch in sessions:
        # A resumed watch must also cover any gap after its predecessor, because the client did not skip it.
        start = watch.start or 0
        first_required = start
        if start and reached:
            first_required = min(start, reached + 1)
        for index in range(bisect_left(changes.revisions, first_required), len(changes.revisions)):
            revision = changes.revisions[index]
            if revision > watch.until:
                break
            if revision <= watch.compacted:
                continue
            # Without a start revision, only changes after the watch was established are required. The history does
            # not record that moment, but changes after the first event certainly qualify.
            follows_first_event = watch.events and revision > watch.events[0].revision
            if not start and not follows_first_event:
                continue
            for key, (value, writer) in changes.by_revision[revision].items():
                if not watch.covers_key(key) or (revision, key) in delivered or (revision, key) in reported:
                    continue
                reported.add((revision, key))
                change = f"{_format_value(value)} for {key} at revision {revision} ({writer.f} of {writer.line_range})"
                text = f"{watch.name} reached revision {watch.until} without sending {change}"
                anomalies.append(_build_watch_anomaly("missed", text, watch, writer))
        # Later resumptions need not deliver compacted revisions.
        reached = max(reached, watch.until, watch.compacted)
    return anomalies


def _check_no_redelivery(sessions: list[Watch]) -> list[Anomaly]:
    anomalies = []
    first_delivery: dict[tuple[int, str], Watch] = {}
    for watch in sessions:
        for event in watch.events:
            before = first_delivery.get((event.revision, event.key))
            if before is not None and (watch.start or 0) > event.revision:
                where = f"{event.key} at revision {event.revision}"
                text = f"{watch.name}, resumed from {watch.start}, sent {where} again"
                anomalies.append(_build_watch_anomaly("duplicated", text, watch, before.operation))
        for event in watch.events:
            first_delivery.setdefault((event.revision, event.key), watch)
    return anomalies


def _check_watches_agree(watches: list[Watch]) -> list[Anomaly]:
    anomalies = []
    first: dict[tuple[int, str], tuple[str, Watch]] = {}
    for watch in watches:
        for event in watch.events:
            value, other = first.setdefault((event.revision, event.key), (event.value, watch))
            if value != event.value:
                text = (
                    f"for {event.key} at revision {event.revision} {watch.name} sent {_format_value(event.value)} and "
                    f"{other.name} {_format_value(value)}"
                )
                anomalies.append(_build_watch_anomaly("disagreement", text, watch, other.operation))
    return anomalies


def _check_applied_once(watches: list[Watch], changes: _HistoryWrites) -> list[Anomaly]:
    """Checks that a write requested once appears at only one revision: a retried command must not be applied twice."""
    anomalies = []
    revisions_by_change: dict[Change, dict[int, Watch]] = defaultdict(dict)
    for watch in watches:
        for event in watch.events:
            if event.value != _ABSENT:
                revisions_by_change[event.key, event.value].setdefault(event.revision, watch)
    for change, revisions in revisions_by_change.items():
        requests = changes.open.get(change, [])
        # A write with a known revision is reported as `wrong-event` or `phantom` at any other revision.
        has_known_revision = not revisions.keys().isdisjoint(changes.by_revision.keys())
        if requests and len(revisions) > len(requests) and not has_known_revision:
            key, value = change
            where = " and ".join(map(str, sorted(revisions)))
            watch = revisions[max(revisions)]
            text = (
                f"{watch.name} sent {value} for {key} at revisions {where}, requested only in {requests[0].line_range}"
            )
            anomalies.append(_build_watch_anomaly("applied-twice", text, watch, requests[0]))
    return anomalies


def _format_value(value: str) -> str:
    return "a deletion" if value == _ABSENT else value


def _build_watch_anomaly(name: str, text: str, watch: Watch, *others: Operation) -> Anomaly:
    def label(operation: Operation) -> str:
        if operation is watch.operation:
            return f"watch from {watch.start or 'now'}"
        return f"{operation.f} {_format_key(operation.key)}"

    return build_anomaly(label, name, text, watch.operation, *others)


def _format_key(key: Key) -> str:
    return "" if key is None else str(key)
