"""Plans the interruptions of a test's calls from its run without faults."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from cluster.pipeline.faults.rule import DELAY, DELAY_S_MAX, KILL_CLIENT, OUTAGE, escape_resource
from cluster.pipeline.log_entry import LogEntry, Role
from cluster.pipeline.request_pattern import RequestPattern
from orrery.explore.interruptions.experiment import Record, Reference
from orrery.explore.interruptions.points import (
    Cause,
    Point,
    count_writes,
    find_points,
    find_positions,
    is_lasting_write,
    is_write,
    saves_loaded_object,
)
from orrery.explore.names import without_generated_parts, without_numbers
from orrery.explore.observation import Caller, CallRecord, Observation
from orrery.explore.planning import action_of, find_matches, find_requests_in_test_transactions, hints_of
from orrery.explore.results import Interruption
from orrery.explore.settings import Settings
from orrery.explore.trial import Trial

CRASH = "crash"
INTERRUPT = "interrupt"
"""The name of the method `error` in `--faults`, where `error` is the request fault."""
RACE = "race"
FAULT_NAMES: dict[Cause, str] = {"crash": CRASH, "error": INTERRUPT, "race": RACE, "expiry": RACE}
POINTS_PER_CALL_MAX = 32

ROLLED_BACK = "it runs in a transaction that is rolled back, so its crashes and races cannot be explored"
BACKGROUND = "it writes from threads or tasks that run beside the test, whose crashes and races cannot be explored"

_HOLD = f"{DELAY}={DELAY_S_MAX:g}s"
_FAULTS: dict[Cause, str] = {"crash": KILL_CLIENT, "error": OUTAGE, "race": _HOLD, "expiry": _HOLD}
_Shape: TypeAlias = tuple[str, ...]


@dataclass(slots=True)
class PlannedCall:
    """A call of a test, with the knowledge that its trials share. The jobs' threads only append or assign."""

    record: CallRecord
    writes: frozenset[tuple[str, str]]
    """The actions of its applied writes. A twin that has others does not behave like the original."""
    references: defaultdict[Reference, list[Record]] = field(default_factory=lambda: defaultdict(list))
    problem: str = ""
    """The reason that the call cannot be explored, or empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CallTrial(Trial):
    """A trial of the method `crash`, `error`, `race` or `expiry`."""

    call: PlannedCall = field(compare=False)
    fault_rule: str
    """The rule that interrupts the call. Its `#NTH` counts from the call's start."""
    interruption: Interruption
    caller: Caller
    follows_write: bool
    loses_memory: bool
    """Whether the repeat can restore data that a real crash loses. See `saves_loaded_object`."""


def plan_interruptions(test: str, run: Observation, settings: Settings) -> list[Trial]:
    """Returns a trial for each selected cause and each distinct point of the test's distinct calls."""
    trials: dict[tuple[str, ...], Trial] = {}
    calls = list(_select_calls(run))
    all_calls = {(record.function, record.number) for record in run.calls}
    calls_without_writes = all_calls - {(record.function, record.number) for record, _ in calls}
    for record, positions in calls:
        # A race for a limit shows only in the last call that is accepted.
        reaches_limit = (record.function, record.number + 1) in calls_without_writes
        requests = run.requests[positions.start : positions.stop]
        writes = frozenset(count_writes(requests))
        repeated_call = PlannedCall(record, writes)
        for cause in _select_causes(settings):
            # A race needs no clock, so it does not share the problems of the other causes.
            call = repeated_call if cause in ("crash", "error") else PlannedCall(record, writes)
            for point in _find_distinct_points(run, positions, cause)[:POINTS_PER_CALL_MAX]:
                variant = "at a limit" if reaches_limit and cause == "race" else ""
                key = (cause, record.function, variant, *_shape_of_point(run, point))
                if key not in trials:
                    trials[key] = _make_trial(test, run, call, cause, point, variant)
    return list(trials.values())


def list_unexplored_calls(run: Observation, settings: Settings) -> list[str]:
    """Returns the reasons that the trials omit some of the selected interruptions of a pytest test."""
    causes = _select_causes(settings)
    if not causes:
        return []
    reasons = []
    rolled_back = find_requests_in_test_transactions(run.requests)
    writes_min = 1 if "race" in causes else 2
    for record, positions in _select_calls(run):
        pending = [position for position in positions if position in rolled_back and is_write(run.requests[position])]
        if len(pending) >= writes_min:
            reasons.append(ROLLED_BACK)
        if any(len(_find_distinct_points(run, positions, cause)) > POINTS_PER_CALL_MAX for cause in causes):
            reasons.append(f"only the first {POINTS_PER_CALL_MAX} distinct writes of {record.function} are interrupted")
    in_calls = {position for record in run.calls for position in find_positions(run, record)}
    background = [entry for position, entry in _list_application_requests(run) if position not in in_calls]
    if sum(map(is_lasting_write, background)) > 1:
        reasons.append(BACKGROUND)
    return list(dict.fromkeys(reasons))


def _select_causes(settings: Settings) -> list[Cause]:
    names = settings.kinds | {RACE} if settings.explores_races else settings.kinds
    return [cause for cause, name in FAULT_NAMES.items() if name in names]


def _list_application_requests(run: Observation) -> list[tuple[int, LogEntry]]:
    """Returns the requests that are known to come from the application, with their positions."""
    return [(position, run.requests[position]) for position in run.callers]


def _select_calls(run: Observation) -> Iterator[tuple[CallRecord, range]]:
    """Yields the calls that write. Those of a client library count only if the test has no others."""
    writes = {position for position, entry in enumerate(run.requests) if is_write(entry)}
    if run.callers:
        writes -= run.own_requests
    for record in run.calls:
        positions = find_positions(run, record)
        if not writes.isdisjoint(positions):
            yield record, positions


def _find_distinct_points(run: Observation, positions: range, cause: Cause) -> list[Point]:
    """Returns the first of the points that a loop repeats. The test's own transaction has none."""
    rolled_back = find_requests_in_test_transactions(run.requests)
    if not rolled_back.isdisjoint(positions):
        return []
    points: dict[_Shape, Point] = {}
    for point in find_points(run, positions, cause):
        points.setdefault(_shape_of_point(run, point), point)
    return list(points.values())


def _shape_of_point(run: Observation, point: Point) -> _Shape:
    """Returns a value that is equal for the repetitions of a loop."""
    shape = list(_locate_point(run, point))
    for position in point:
        if position is not None:
            resources = run.requests[position].resources[:1]
            shape += [without_numbers(without_generated_parts(name)) for name in resources]
    return tuple(shape)


def _locate_point(run: Observation, point: Point) -> _Shape:
    """Returns a value that is equal for the same two lines of the application, also in other tests."""
    shape: list[str] = []
    for position in point:
        if position is None:
            continue
        shape += action_of(run.requests[position])
        if caller := run.callers.get(position):
            shape.append(caller.location)
    return tuple(shape)


def _make_trial(test: str, run: Observation, call: PlannedCall, cause: Cause, point: Point, variant: str) -> CallTrial:
    record = call.record
    entry = run.requests[point.position]
    start = find_positions(run, record).start
    target = _format_target(run.requests[start : point.position + 1], _FAULTS[cause])
    call_name = record.function if record.number == 1 else f"{record.function}#{record.number}"
    previous = "" if point.previous is None else _name_request(run.requests[point.previous])
    place = " ".join((record.function, variant, *_locate_point(run, point)))
    return CallTrial(
        test=test,
        rule=f"{cause} in {call_name} at {target}",
        combination=(entry.protocol, entry.operation, place, cause),
        is_write=True,
        delay_s=0.0,
        method=cause,
        call=call,
        fault_rule=f"{target} {_FAULTS[cause]}",
        interruption=Interruption(cause, previous, _name_request(entry)),
        caller=run.callers.get(point.position, Caller(record.function, record.location)),
        follows_write=point.previous is not None,
        loses_memory=cause == "crash" and saves_loaded_object(run, record),
    )


def _format_target(requests: Sequence[LogEntry], fault: str) -> str:
    """Returns a rule's target for the last request. It names no resource, so generated names do not affect it."""
    entry = requests[-1]
    operation = escape_resource(entry.operation).replace(":", "?")
    pattern = f"{entry.protocol}:{operation}"
    kind, _, _ = fault.partition("=")
    matches = find_matches(RequestPattern.parse(pattern), kind, requests)
    return f"{pattern}#{max(1, len(matches))}"


def _name_request(entry: LogEntry) -> str:
    name = f"{entry.protocol}:{entry.operation}"
    if not entry.resources or hints_of(entry).role == Role.COMMIT:
        return name
    return f"{name} {without_generated_parts(entry.resources[0])}"
