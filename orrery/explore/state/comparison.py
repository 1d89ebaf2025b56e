"""Compares a state with those of equal runs without faults.

The entries of each place are a multiset. Whatever differs between the runs is masked, in the smallest unit that makes
them equal: a part of a name, the values of a field, the presence of a field, or a whole place.

Two quick runs can agree on a value that depends on the time. Before a caller reports a difference, it should therefore
add a run that is later than the compared one.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from orrery.explore.results import Difference
from orrery.explore.state.differences import Entry, describe_differences
from orrery.explore.state.fields import MASK, Field, split_fields
from orrery.explore.state.masks import NameMasks, is_log, mask_fields, mask_text, split_database
from orrery.explore.state.reading import State
from plugin.state import ServiceState

DIFFERENCES_MAX = 10
LONGER_LOG = "the additional entries are in a log, which may record each attempt on purpose"

_Places: TypeAlias = Mapping[str, Sequence[Sequence[Field]]]
"""The entries of each place."""


class Expectation:
    """The data that a correct run leaves."""

    def __init__(self, runs: Sequence[State]) -> None:
        self._runs = runs

    @staticmethod
    def from_runs(states: Sequence[State]) -> "Expectation":
        """Returns the expectation of equal runs. With only one, it masks only what looks generated."""
        return Expectation(tuple(states))

    def differences(self, state: State, *, allows_longer_logs: bool = True) -> list[Difference]:
        """Returns the first differences, in which masked parts are `*`.

        If there are none, the caller must also check `gaps` and `find_log_additions`.
        """
        states = [*self._runs, state]
        # An ID that one service has skipped can be stored in any other.
        masks_ids = any(_sequence_values(each) != _sequence_values(state) for each in self._runs)
        differences = []
        for name in sorted(state.services):
            if all(name in each.services for each in states):
                runs = [run.services[name] for run in self._runs]
                actual = state.services[name]
                differences += _compare_service(
                    runs, actual, masks_ids=masks_ids, allows_longer_logs=allows_longer_logs
                )
        differences.sort(key=is_leftover)
        return differences[:DIFFERENCES_MAX]

    def gaps(self, state: State) -> list[str]:
        """Returns a sentence for each service or place that `differences` omits, because it could not be read."""
        return sorted({gap for each in (*self._runs, state) for gap in each.gaps})


def find_log_additions(expectations: Sequence[Expectation], state: State) -> list[Difference]:
    """Returns the additional entries in the logs of a state that otherwise meets one of the expectations."""
    met = [expectation for expectation in expectations if not expectation.differences(state)]
    additions = [expectation.differences(state, allows_longer_logs=False) for expectation in met]
    return min(additions, key=len)


def is_leftover(difference: Difference) -> bool:
    """Returns whether a difference is an entry that no correct run has. Unlike wrong data, it can be harmless."""
    return not difference.expected


def _sequence_values(state: State) -> list[int]:
    """Returns the values without the names, which can be generated."""
    return sorted(value for service in state.services.values() for value in service.sequences.values())


def _compare_service(
    runs: Sequence[ServiceState], state: ServiceState, *, masks_ids: bool, allows_longer_logs: bool
) -> list[Difference]:
    services = [*runs, state]
    if _use_different_databases(services):
        services = [_merge_databases(service) for service in services]
    masked = [_mask_entries(service, masks_ids=masks_ids) for service in services]
    names = NameMasks([places.keys() for places in masked[:-1]])
    *expected, actual = [_merge_places(places, names) for places in masked]
    gaps = {names.mask(mask_text(place, masks_ids=masks_ids)) for service in services for place in service.gaps}
    differences: list[Difference] = []
    for place in sorted({*actual, *expected[0]} - gaps):
        masks = _FieldMasks([places.get(place, ()) for places in expected])
        correct, *others = [masks.apply(places.get(place, ())) for places in expected]
        if any(other != correct for other in others):
            continue
        entries = masks.apply(actual.get(place, ()))
        has_new_entries = any(entry not in correct for entry in entries)
        is_longer_log = entries >= correct and is_log(place, has_new_entries=has_new_entries)
        if is_longer_log and allows_longer_logs:
            continue
        differences += describe_differences(place, entries, correct, DIFFERENCES_MAX)
    return differences


def _use_different_databases(services: Sequence[ServiceState]) -> bool:
    """Returns whether the test picks a database in each run. Two runs can pick the same one by chance."""
    databases = [{split_database(place)[1] for place, _ in service.entries} for service in services if service.entries]
    return any(databases[0].isdisjoint(other) for other in databases)


def _merge_databases(service: ServiceState) -> ServiceState:
    entries = [(split_database(place)[0], entry) for place, entry in service.entries]
    gaps = {split_database(place)[0]: reason for place, reason in service.gaps.items()}
    return ServiceState(entries, gaps)


def _mask_entries(service: ServiceState, *, masks_ids: bool) -> _Places:
    places: dict[str, list[list[Field]]] = {mask_text(place, masks_ids=masks_ids): [] for place in service.gaps}
    for place, entry in service.entries:
        masked_place = mask_text(place, masks_ids=masks_ids)
        fields = mask_fields(split_fields(entry), masks_ids=masks_ids)
        places.setdefault(masked_place, []).append(fields)
    return places


def _merge_places(places: _Places, names: NameMasks) -> _Places:
    merged = defaultdict[str, list[Sequence[Field]]](list)
    for place, entries in places.items():
        merged[names.mask(place)] += entries
    return merged


class _FieldMasks:
    """The fields of one place that differ between runs."""

    def __init__(self, runs: Sequence[Sequence[Sequence[Field]]]) -> None:
        """`runs` has the place's entries in each run."""
        fields_by_run = [[field for entry in entries for field in entry] for entries in runs]
        self._paths = NameMasks([{path for path, _ in fields} for fields in fields_by_run])
        values_by_run = [self._count_values(fields) for fields in fields_by_run]
        self._masked: set[str] = set()
        """The paths whose values differ. It is still compared whether an entry has them."""
        self._omitted: set[str] = set()
        """The paths that some runs have more often than others."""
        for path in set().union(*values_by_run):
            first, *others = [values[path] for values in values_by_run]
            if any(other.total() != first.total() for other in others):
                self._omitted.add(path)
            elif any(other != first for other in others):
                self._masked.add(path)

    def apply(self, entries: Sequence[Sequence[Field]]) -> Counter[Entry]:
        return Counter(map(self._mask_entry, entries))

    def _mask_entry(self, entry: Sequence[Field]) -> Entry:
        fields = []
        for original_path, value in entry:
            path = self._paths.mask(original_path)
            if path not in self._omitted:
                fields.append((path, MASK if path in self._masked else value))
        return tuple(sorted(fields))

    def _count_values(self, fields: Sequence[Field]) -> defaultdict[str, Counter[str]]:
        values = defaultdict[str, Counter[str]](Counter)
        for path, value in fields:
            values[self._paths.mask(path)][value] += 1
        return values
