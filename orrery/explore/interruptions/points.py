"""Finds the requests of a call before which an interruption can matter."""

import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Literal, NamedTuple, TypeAlias

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.log_entry import LogEntry, Role
from orrery.explore.job_cluster import TIMEOUTS_S
from orrery.explore.observation import CallRecord, Observation
from orrery.explore.planning import action_of, hints_of, is_applied_write, is_significant

Cause: TypeAlias = Literal["crash", "error", "race", "expiry"]

_ID_COUNTER = re.compile(r"(?i)(?:^|[^a-z])(?:ids?|seq|sequence)(?:$|[^a-z])")


class Point(NamedTuple):
    """The positions of two requests in a run, between which a call is interrupted."""

    previous: int | None
    """The call's last write, or the request on which the write can depend. It is None before the call's first write."""
    position: int


def find_positions(run: Observation, call: CallRecord) -> range:
    """Returns the positions of the requests that arrived during a call."""
    start = bisect_left(run.requests, call.start_s, key=attrgetter("time"))
    end = bisect_left(run.requests, call.end_s, key=attrgetter("time"))
    return range(start, end)


def is_lasting_write(entry: LogEntry) -> bool:
    """Returns whether a request has changed the data. A counter of IDs is no data, because a gap in it is harmless."""
    is_new_id = hints_of(entry).role == Role.INCREMENT and any(map(_ID_COUNTER.search, entry.resources))
    return is_significant(entry) and is_applied_write(entry) and not is_new_id


def is_write(entry: LogEntry) -> bool:
    """Returns whether a request has changed the data, or will change it with the commit of its transaction."""
    is_pending = hints_of(entry).is_in_transaction and entry.access == "write" and is_significant(entry)
    return is_pending or is_lasting_write(entry)


def count_writes(requests: Iterable[LogEntry]) -> Counter[tuple[str, str]]:
    """Counts the applied writes, in a form that is equal across runs. A statement can have a generated table name."""
    counts = Counter[tuple[str, str]]()
    for entry in filter(is_lasting_write, requests):
        action = (entry.protocol, entry.operation) if entry.protocol in protocols_with("sql") else action_of(entry)
        counts[action] += 1
    return counts


def saves_loaded_object(run: Observation, call: CallRecord) -> bool:
    """Returns whether a call has no source of data except an object whose constructor has loaded that data.

    After a real crash, the constructor runs again, and the object has only what is still stored.
    """
    if not call.object_id:
        return False
    loaded: set[tuple[str, str]] = set()
    for earlier in run.calls[: run.calls.index(call)]:
        if earlier.object_id == call.object_id and earlier.function.endswith(".__init__"):
            requests = _list_significant_requests(run, earlier)
            loaded = _name_resources(entry for entry in requests if hints_of(entry).role != Role.PROBE)
            loaded -= _name_resources(filter(is_write, requests))
    return bool(loaded) and _name_resources(_list_significant_requests(run, call)) <= loaded


def _list_significant_requests(run: Observation, call: CallRecord) -> list[LogEntry]:
    requests = [run.requests[position] for position in find_positions(run, call)]
    return list(filter(is_significant, requests))


def _name_resources(requests: Iterable[LogEntry]) -> set[tuple[str, str]]:
    return {(entry.protocol, resource) for entry in requests for resource in entry.resources}


def find_points(run: Observation, positions: range, cause: Cause) -> list[Point]:
    """Returns the points of the call that has sent the requests at `positions`."""
    if cause == "race":
        return list(_find_race_points(run, positions))
    if cause == "expiry":
        return list(_find_expiry_points(run, positions))
    steps = list(_find_atomic_steps(run, positions))
    if cause == "crash":
        return steps[1:]
    return steps if len(steps) > 1 else []  # The handler of the first write's error can perform a later step.


def _find_atomic_steps(run: Observation, positions: range) -> Iterator[Point]:
    """Yields the start of each write, committed transaction or pipeline. A crash cannot divide any of them."""
    previous = None
    transaction_starts: dict[str, int] = {}  # The first write of each connection's open transaction.
    for position in positions:
        entry = run.requests[position]
        if hints_of(entry).is_in_transaction:
            if is_write(entry):
                transaction_starts.setdefault(entry.connection, position)
            continue
        start = transaction_starts.pop(entry.connection, position)
        if not is_lasting_write(entry):
            continue
        if previous is None:
            yield Point(None, start)
        elif not _is_same_pipeline(run, previous, position):
            encloses_previous = start < previous
            yield Point(previous, position if encloses_previous else start)
        previous = position


def _find_race_points(run: Observation, positions: range) -> Iterator[Point]:
    """Yields each write that can depend on an earlier request of the call."""
    previous = None
    for position in positions:
        entry = run.requests[position]
        if not is_significant(entry):
            continue
        if previous is not None and is_write(entry) and not _is_same_pipeline(run, previous, position):
            yield Point(previous, position)
        previous = position


def _find_expiry_points(run: Observation, positions: range) -> Iterator[Point]:
    """Yields the first write to each key that the call has read, and that had a TTL before the call.

    Such a TTL can end at any moment. One that the call has set itself ends only in a long pause, which is another bug.
    """
    expiring = set()
    for entry in run.requests[: positions.start]:
        if entry.protocol in protocols_with("keys") and 0 < hints_of(entry).expiry_s < TIMEOUTS_S:
            expiring |= _name_resources([entry])
    reads: dict[tuple[str, str], int] = {}
    for position in positions:
        entry = run.requests[position]
        if not is_significant(entry):
            continue
        for key in sorted(expiring & _name_resources([entry])):
            if not is_write(entry):
                reads[key] = position
                continue
            expiring.remove(key)
            if key in reads and not _is_same_pipeline(run, reads[key], position):
                yield Point(reads[key], position)


def _is_same_pipeline(run: Observation, earlier: int, later: int) -> bool:
    """Returns whether two requests were sent by one write to the socket, which no crash can divide."""
    first = run.requests[earlier]
    second = run.requests[later]
    if first.protocol not in protocols_with("pipelined") or first.connection != second.connection:
        return False
    _, _, port = first.connection.rpartition(":")
    send_times = run.send_times.get(int(port), [])
    earlier_sends = bisect_left(send_times, first.time)
    return earlier_sends > 0 and bisect_left(send_times, second.time) == earlier_sends
