"""Compares an interrupted call with the runs in which the call is made once, and twice in a row."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.log_entry import LogEntry, Role
from orrery.explore.evidence import accumulates
from orrery.explore.interruptions.experiment import Record, Result
from orrery.explore.interruptions.points import count_writes, is_lasting_write
from orrery.explore.names import without_generated_parts, without_numbers
from orrery.explore.planning import hints_of, is_significant, outlasts_expiry
from orrery.explore.results import FINDING_OUTCOMES, Difference, RunOutcome
from orrery.explore.state.comparison import LONGER_LOG, Expectation, find_log_additions, is_leftover
from orrery.explore.state.deadlines import PENDING_DEADLINE, count_deadlines
from orrery.explore.state.differences import describe_differences
from orrery.explore.state.fields import Field, split_fields
from orrery.explore.state.masks import NameMasks, mask_text, split_database
from orrery.explore.state.reading import State

HANDLED_ERROR = "the call has handled the error with further writes, which may record the failure on purpose"
NOTICED_INTERRUPTION = "the repeat has noticed the interruption, and may record it or complete the recovery later"
NOTICED_RACE = "one call has noticed the other, and may record that on purpose"
TIMED_OUT_IN_HOLD = "a lock or visibility timeout of the first call has expired while that call was held"
OVERWRITTEN_VALUE = "the call only overwrites the differing keys, as it would a status or statistics"
REPEATED_CHANGE = "both calls have made the same change, and neither has obtained anything"
ABANDONED_ENTRIES = "the repeat has done all of the work, and only entries of the first attempt remain"
RESTORED_FROM_MEMORY = "the call has deleted the data, and its only copy is in the memory of the process that dies"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The fields of a `Rerun` that describe its outcome."""

    outcome: RunOutcome
    differences: Sequence[Difference] = ()
    message: str = ""
    doubt: str = ""


def judge_recovery(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> Verdict:
    """Classifies a call that was repeated after a crash or an error. The repeat may do the work, or find it done."""
    differences = min(_compare(record, once), _compare(record, twice), key=len)
    if not differences:
        if losses := _find_losses(record, once):
            return Verdict("wrong-state", losses, RESTORED_FROM_MEMORY)
        if repeats := _find_repeated_http_writes(record, twice):
            return Verdict("wrong-state", repeats)
        return _accept(record, once, twice)
    has_lost_data = any(not difference.actual for difference in differences)
    doubt = ""
    if has_handled_error(record) and not has_lost_data:
        doubt = HANDLED_ERROR
    elif _count_deadlines(record) > max(map(_count_deadlines, (*once, *twice))):
        doubt = PENDING_DEADLINE
    elif _has_noticed_interruption(record, once, twice):
        doubt = NOTICED_INTERRUPTION
    elif _has_only_abandoned_entries(record, differences, once, twice) or _has_only_temporary_keys(record, once):
        doubt = ABANDONED_ENTRIES
    return Verdict("suspicion" if doubt else "wrong-state", differences, doubt=doubt)


def judge_race(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> Verdict:
    """Classifies two overlapping calls. One of them may be rejected, but they cannot both win."""
    verdict = _judge_overlap(record, once, twice)
    if verdict.outcome in FINDING_OUTCOMES and _has_timed_out_in_hold(record):
        return replace(verdict, outcome="suspicion", doubt=TIMED_OUT_IN_HOLD)
    return verdict


def _judge_overlap(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> Verdict:
    serial = twice[0]
    differences = _compare(record, twice)
    if _have_both_won(record, serial):
        assert record.first is not None
        assert serial.second is not None
        message = f"each call {record.first.kind}, but the second of two calls in a row {serial.second.kind}"
        if record.first.kind == serial.second.kind:
            message = "both calls return the same value, but two calls in a row return different ones"
        if differences:
            return Verdict("wrong-state", differences, message)
        if _obtains_something(record.first, once[0]):
            return Verdict("wrong-result", message=message)
        return Verdict("suspicion", message=message, doubt=REPEATED_CHANGE)
    if not differences:
        return _accept(record, twice)
    has_noticed = _has_noticed_race(record, serial, once[0])
    if has_noticed and not _compare(record, once):
        return _accept(record, once)
    if has_noticed:
        return Verdict("suspicion", differences, doubt=NOTICED_RACE)
    if _are_overwritten_values(differences, once[0]):
        return Verdict("suspicion", differences, doubt=OVERWRITTEN_VALUE)
    return Verdict("wrong-state", differences)


def judge_expiry(record: Record, after_expiry: Sequence[Record], before_expiry: Sequence[Record]) -> Verdict:
    """Classifies a call during which its key has expired. The key may lose its TTL only if a correct run loses it."""
    references = [*after_expiry, *before_expiry]
    assert record.state is not None
    if gaps := _expect(references).gaps(record.state):
        return Verdict("not-reached", message=gaps[0])
    permanent = _list_permanent_keys(record)
    usual = [_list_permanent_keys(reference) for reference in references]
    if len(permanent) <= max(map(len, usual)):  # Unlike the names, their number is equal across runs.
        return Verdict("tolerated")
    held = _name_keys(entry for entry in record.first_requests if entry.fault)
    differences = []
    for place in sorted(permanent.difference(*usual)):
        name, _ = split_database(place)
        if name in held:
            differences.append(Difference(_mask_place(place, before_expiry), "an entry without a TTL", ""))
    return Verdict("wrong-state" if differences else "tolerated", differences)


def has_handled_error(record: Record) -> bool:
    """Returns whether the first call has changed data after its first failed request."""
    failures = [entry.time for entry in record.first_requests if entry.fault]
    return bool(failures) and any(is_lasting_write(each) for each in record.first_requests if each.time > failures[0])


def _compare(record: Record, references: Sequence[Record]) -> list[Difference]:
    assert record.state is not None
    return _expect(references).differences(record.state)


def _expect(references: Sequence[Record]) -> Expectation:
    return Expectation.from_runs([each.state for each in references if each.state is not None])


def _list_entries(state: State | None) -> list[tuple[str, Mapping[str, object]]]:
    assert state is not None
    return [entry for service in state.services.values() for entry in service.entries]


def _list_permanent_keys(record: Record) -> set[str]:
    entries = _list_entries(record.state)
    expiring = {place for place, fields in entries if fields.get("has_ttl")}
    return {place for place, _ in entries if place.partition(":")[0] in protocols_with("keys")} - expiring


def _find_losses(record: Record, once: Sequence[Record]) -> list[Difference]:
    """Returns the values that the first call has only deleted, and that the repeat has written again."""
    states = record.first_states
    if not states or any(state.gaps for state in states):
        return []
    before, interrupted, repeated = map(_list_lasting_fields, (*states, record.state))
    if not interrupted <= before:  # The new data can be a backup.
        return []
    lost = defaultdict[str, list[Field]](list)
    for place, field in sorted((before & repeated) - interrupted):
        lost[_mask_place(place, once)].append(field)
    differences = []
    for place, fields in lost.items():
        differences += describe_differences(place, Counter(), Counter([tuple(fields)]), limit=1)
    return differences


def _find_repeated_http_writes(record: Record, twice: Sequence[Record]) -> list[Difference]:
    """Compares the numbers of POST and PATCH requests without an idempotency key, since a server's data is unknown."""
    actual = _count_http_writes(record)
    expected = Counter[str]()
    for reference in twice:
        expected |= _count_http_writes(reference)
    return [
        Difference(place, f"requests={count}", f"requests={expected[place]}")
        for place, count in actual.items()
        if count > expected[place] > 0
    ]


def _count_http_writes(record: Record) -> Counter[str]:
    counts = Counter[str]()
    for entry in (*record.first_requests, *record.second_requests):
        if entry.protocol == "http" and accumulates(entry):
            path = without_generated_parts(" ".join(entry.resources))
            counts[f"http:{entry.operation} {path}"] += 1
    return counts


def _list_lasting_fields(state: State | None) -> set[tuple[str, Field]]:
    """Returns each field with its place. An entry with a TTL is taken for a cache."""
    fields = set()
    for place, entry in _list_entries(state):
        if not entry.get("has_ttl"):
            fields |= {(place, field) for field in split_fields(entry)}
    return fields


def _mask_place(place: str, references: Sequence[Record]) -> str:
    """Returns a name that is equal across runs."""
    runs = [{mask_text(name, masks_ids=False) for name, _ in _list_entries(each.state)} for each in references]
    return NameMasks(runs).mask(mask_text(place, masks_ids=False))


def _accept(record: Record, *correct_runs: Sequence[Record]) -> Verdict:
    """Returns the verdict on a state without differences, which is clean only if all of it was compared."""
    assert record.state is not None
    expectations = [_expect(references) for references in correct_runs]
    gaps = [gap for expectation in expectations for gap in expectation.gaps(record.state)]
    if gaps:
        return Verdict("not-reached", message=gaps[0])
    if additions := find_log_additions(expectations, record.state):
        return Verdict("suspicion", additions, doubt=LONGER_LOG)
    return Verdict("tolerated")


def _has_timed_out_in_hold(record: Record) -> bool:
    """Returns whether a timeout from before the hold has elapsed, which depends on the speed of the machine."""
    held = next((entry for entry in record.first_requests if entry.fault), None)
    if held is None:
        return False
    released = held.time + held.duration_s
    earlier = [entry for entry in record.first_requests if entry.time < held.time]
    return any(outlasts_expiry([entry], released - entry.time) for entry in earlier)


def _have_both_won(record: Record, serial: Record) -> bool:
    """Returns whether both calls have the result that only the first of two calls in a row has."""
    winner = record.first
    if winner is None or serial.first is None or not winner.has_returned:
        return False
    has_one_winner = serial.first != serial.second
    return has_one_winner and record.second == winner != serial.second and winner.kind == serial.first.kind


def _obtains_something(result: Result, alone: Record) -> bool:
    """Returns whether the winner gets a lock, a claim or a value. Two calls may delete or cancel the same thing."""
    if result.kind == "returns None":
        return alone.added_entries > 0
    if result.kind in ("returns True", "returns int"):
        return alone.added_entries >= 0
    return True


def _are_overwritten_values(differences: Sequence[Difference], alone: Record) -> bool:
    """Returns whether the differences are values of keys that the call only overwrites.

    Any other command, such as INCRBY, RPUSH or a script, can depend on the earlier value, as a read does.
    """
    overwritten = set()
    used = set()
    for entry in filter(is_significant, alone.second_requests):
        places = {f"{entry.protocol}:{mask_text(key, masks_ids=False)}" for key in entry.resources}
        if hints_of(entry).role == Role.OVERWRITE:
            overwritten |= places
        else:
            used |= places
    for difference in differences:
        place, _ = split_database(difference.place)
        is_changed = bool(difference.actual and difference.expected)
        if not is_changed or place not in overwritten or place in used:
            return False
    return True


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
    return count_writes([*record.first_requests, *record.second_requests])


def _count_deadlines(record: Record) -> int:
    assert record.state is not None
    return count_deadlines(record.state, record.ended)


def _has_noticed_interruption(record: Record, once: Sequence[Record], twice: Sequence[Record]) -> bool:
    """Returns whether the repeat has written where no run without faults does. Random names make that unknown."""
    first, *others = [_name_writes(reference.second_requests) for reference in once]
    if any(other != first for other in others):
        return False
    usual = first.union(*(_name_writes(reference.second_requests) for reference in twice))
    return not _name_writes(record.second_requests) <= usual


def _has_only_abandoned_entries(
    record: Record, differences: Sequence[Difference], once: Sequence[Record], twice: Sequence[Record]
) -> bool:
    """Returns whether a call that creates something each time has only left a partial copy, or an unused object."""
    if all(difference.place.partition(":")[0] in protocols_with("blobs") for difference in differences):
        return record.entry_count > once[0].entry_count
    creates_entries = twice[0].entry_count > once[0].entry_count
    if not creates_entries:
        return False
    # A name is generated if it looks so, or if a run without faults has another one.
    usual_keys = _name_keys(once[0].second_requests)
    fixed_keys = {place for place in usual_keys if without_generated_parts(place) == place}
    generated = _name_abandoned_keys(record) - fixed_keys
    return all(map(is_leftover, differences)) or _is_correct_without(generated, record, once)


def _has_only_temporary_keys(record: Record, once: Sequence[Record]) -> bool:
    """Returns whether a call that renames a key has only left keys whose names its repeat does not use."""
    if not any(hints_of(entry).role == Role.RENAME for entry in record.second_requests):
        return False
    return _is_correct_without(_name_abandoned_keys(record), record, once)


def _name_abandoned_keys(record: Record) -> set[str]:
    return _name_keys(record.first_requests) - _name_keys(record.second_requests)


def _is_correct_without(keys: set[str], record: Record, once: Sequence[Record]) -> bool:
    """Returns whether the state is that of one call, apart from some keys."""
    assert record.state is not None
    services = {}
    for name, service in record.state.services.items():
        entries = [(place, fields) for place, fields in service.entries if split_database(place)[0] not in keys]
        services[name] = replace(service, entries=entries)
    return not _expect(once).differences(State(services))


def _name_keys(requests: Iterable[LogEntry]) -> set[str]:
    """Returns the places of the requests' keys, without their databases."""
    protocols = protocols_with("keys")
    return {f"{entry.protocol}:{key}" for entry in requests if entry.protocol in protocols for key in entry.resources}


def _name_writes(requests: Sequence[LogEntry]) -> set[tuple[str, ...]]:
    names: set[tuple[str, ...]] = set()
    for entry in filter(is_lasting_write, requests):
        for resource in entry.resources:
            names.add((entry.protocol, without_numbers(without_generated_parts(resource))))
    return names
