"""Judges an interrupted call by the runs in which the call is made once, and twice in a row."""

import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from orrery.explore.interruptions.experiment import Record, Result
from orrery.explore.interruptions.points import is_lasting_write
from orrery.explore.job_cluster import TIMEOUTS_S
from orrery.explore.planning import action_of
from orrery.explore.results import Difference, RunOutcome
from orrery.explore.state.comparison import Expectation
from orrery.explore.state.fields import split_fields

HANDLED_ERROR = "the call has handled the error with further writes, which may record the failure on purpose"
NOTICED_RACE = "one call has noticed the other, and may record that on purpose"
PENDING_DEADLINE = "the data has a deadline in the future, after which the application may recover it"
ORPHANED_OBJECTS = "the only difference is an unused object"

_UNIX_TIME = re.compile(r"([0-9]{10})(?:[0-9]{3}){0,3}(?:\.[0-9]{1,12})?")


@dataclass(frozen=True, slots=True)
class Verdict:
    """The fields of a `Rerun` that describe its outcome."""

    outcome: RunOutcome
    differences: Sequence[Difference] = ()
    message: str = ""
    doubt: str = ""


def judge_recovery(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> Verdict:
    """Judges a call that was repeated after a crash or an error. The repeat may do the work, or find it done."""
    differences = min(_compare(record, once), _compare(record, twice), key=len)
    if not differences:
        return _accept(record, once)
    has_lost_data = any(not difference.actual for difference in differences)
    doubt = ""
    if has_handled_error(record) and not has_lost_data:
        doubt = HANDLED_ERROR
    elif _count_deadlines(record) > max(map(_count_deadlines, (*once, *twice))):
        doubt = PENDING_DEADLINE
    elif all(each.place.startswith("s3:") and not each.expected for each in differences):
        doubt = ORPHANED_OBJECTS
    return Verdict("suspicion" if doubt else "wrong-state", differences, doubt=doubt)


def judge_race(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> Verdict:
    """Judges two overlapping calls. One of them may be turned away, but they cannot both win."""
    serial = twice[0]
    differences = _compare(record, twice)
    if _have_both_won(record, serial):
        assert record.first is not None
        assert serial.second is not None
        message = f"each call {record.first.kind}, but the second of two calls in a row {serial.second.kind}"
        if record.first.kind == serial.second.kind:
            message = "both calls return the same value, but two calls in a row return different ones"
        return Verdict("wrong-state" if differences else "wrong-result", differences, message)
    if not differences:
        return _accept(record, twice)
    if not _has_noticed_race(record, serial, once[0]):
        return Verdict("wrong-state", differences)
    if not _compare(record, once):
        return _accept(record, once)
    return Verdict("suspicion", differences, doubt=NOTICED_RACE)


def has_handled_error(record: Record) -> bool:
    """Returns whether the first call has changed data after its first failed request."""
    failures = [entry.time for entry in record.first_requests if entry.fault]
    return bool(failures) and any(is_lasting_write(each) for each in record.first_requests if each.time > failures[0])


def _compare(record: Record, references: Sequence[Record]) -> list[Difference]:
    assert record.state is not None
    return _expect(references).differences(record.state)


def _expect(references: Sequence[Record]) -> Expectation:
    return Expectation.from_runs([each.state for each in references if each.state is not None])


def _accept(record: Record, references: Sequence[Record]) -> Verdict:
    """Returns the verdict on a state without differences, which is clean only if all of it was compared."""
    assert record.state is not None
    gaps = _expect(references).gaps(record.state)
    return Verdict("not-reached", message=gaps[0]) if gaps else Verdict("tolerated")


def _have_both_won(record: Record, serial: Record) -> bool:
    """Returns whether both calls have the result that only the first of two calls in a row has."""
    winner = record.first
    if winner is None or serial.first is None or not winner.has_returned:
        return False
    has_one_winner = serial.first != serial.second
    return has_one_winner and record.second == winner != serial.second and winner.kind == serial.first.kind


def _has_noticed_race(record: Record, serial: Record, alone: Record) -> bool:
    """Returns whether a call has a result or a set of writes that it has neither alone nor after the other."""
    has_stable_values = serial.first == alone.second
    usual_results = [
        _sort_results(serial.first, serial.second, with_values=has_stable_values),
        _sort_results(alone.second, alone.second, with_values=has_stable_values),
    ]
    results = _sort_results(record.first, record.second, with_values=has_stable_values)
    usual_writes = [_count_writes(serial), _count_writes(alone) + _count_writes(alone)]
    return results not in usual_results or _count_writes(record) not in usual_writes


def _sort_results(*results: Result | None, with_values: bool) -> list[Result]:
    return sorted(each if with_values else Result(each.kind) for each in results if each is not None)


def _count_writes(record: Record) -> Counter[tuple[str, str]]:
    writes = filter(is_lasting_write, (*record.first_requests, *record.second_requests))
    return Counter(map(action_of, writes))


def _count_deadlines(record: Record) -> int:
    """Counts the times that would be past if the clocks of the application and of PostgreSQL had advanced too."""
    assert record.state is not None
    count = 0
    for service in record.state.services.values():
        for _, entry in service.entries:
            times = [_parse_time(value) for _, value in split_fields(entry)]
            count += sum(record.ended < time_s < record.ended + TIMEOUTS_S for time_s in times)
    return count


def _parse_time(text: str) -> float:
    """Returns the Unix time of a timestamp in ISO 8601, or in seconds or a finer unit. It is 0 for any other text."""
    if match := _UNIX_TIME.fullmatch(text):
        return int(match[1])
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(text)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    return 0.0
