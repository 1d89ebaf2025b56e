"""Groups the findings or warnings that share a cause.

A report shows only the first rerun of a group in full, so reruns that may have different causes stay separate.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple

from cluster.pipeline.faults.rule import ERROR_KINDS, NETWORK_KINDS, OUTAGE, Rule
from orrery.explore.names import without_generated_parts, without_numbers
from orrery.explore.planning import hints_of
from orrery.explore.report.explanation import EXPIRED, REPETITIONS, Cause, faulted_request, find_cause
from orrery.explore.results import Interruption, Rerun

_BARE_ASSERTION = re.compile(r"assert (?:not )?\w+|AssertionError(?:: \w+ is not (?:true|false))?")
"""A message without values, which different bugs share."""
_FAILURE_KINDS = NETWORK_KINDS | ERROR_KINDS | {OUTAGE}
"""The faults with which a request only fails or is late."""


@dataclass(slots=True)
class Group:
    """The reruns that probably have one cause."""

    cause: Cause
    reruns: list[Rerun]


def group_reruns(reruns: Iterable[Rerun]) -> list[Group]:
    """Compares each rerun only with the first of each group, so that a chain of similarities merges nothing."""
    groups: list[tuple[_FaultTraits | _InterruptionTraits, Group]] = []
    # Delays sort last, because the first rerun of a group is shown and should replay quickly.
    for rerun in sorted(reruns, key=lambda rerun: " delay" in rerun.rule):
        traits: _FaultTraits | _InterruptionTraits
        if rerun.interruption is None:
            traits = _FaultTraits.of(rerun)
        else:
            traits = _InterruptionTraits.of(rerun, rerun.interruption)
        group = next((group for first, group in groups if first.has_same_request(traits)), None)
        if group is None:
            group = next((group for first, group in groups if first.has_same_failure(traits)), None)
        if group is None:
            groups.append((traits, Group(traits.cause, [rerun])))
        else:
            group.reruns.append(rerun)
    return sorted((group for _, group in groups), key=lambda group: group.reruns[0].test)


class _FaultTraits(NamedTuple):
    """The properties of a rerun in which a request got a fault."""

    cause: Cause
    test: str
    location: str
    message: str
    protocol: str
    action: str
    """The identity of the statement or script, or else the operation."""
    effect: str
    """The fault, or the outcome if the request has only failed or been delayed."""
    resource: str
    function: str
    """The function that sent the request, or empty if it is unknown."""
    is_wait_warning: bool

    @staticmethod
    def of(rerun: Rerun) -> "_FaultTraits":
        rule = Rule.parse(rerun.rule)
        faulted = faulted_request(rerun)
        identity = "" if faulted is None else hints_of(faulted).identity
        return _FaultTraits(
            cause=find_cause(rerun),
            test=rerun.test,
            location=rerun.location,
            message=without_generated_parts(rerun.message),
            protocol=rule.pattern.protocol,
            action=identity or rule.pattern.operation,
            effect=rerun.outcome if rule.kind in _FAILURE_KINDS else rule.kind,
            resource=_without_last_segment(without_numbers(rule.pattern.resource)),
            function=rerun.function,
            is_wait_warning=rerun.is_warning and rerun.waits_without_limit,
        )

    def has_same_request(self, other: object) -> bool:
        if not isinstance(other, _FaultTraits) or self.is_wait_warning != other.is_wait_warning:
            return False
        if self.is_wait_warning:  # One option of the client limits all of its requests.
            return self.protocol == other.protocol
        if EXPIRED in (self.cause, other.cause):  # A lock can expire during any request of the test that holds it.
            return (self.cause, self.test) == (other.cause, other.test)
        if self._has_another_cause(other):
            return False
        if (self.protocol, self.action, self.effect) != (other.protocol, other.action, other.effect):
            return False
        is_same_line = bool(self.location) and self.location == other.location
        return is_same_line or _resources_overlap(self.resource, other.resource)

    def has_same_failure(self, other: object) -> bool:
        if not isinstance(other, _FaultTraits) or self.is_wait_warning or self._has_another_cause(other):
            return False
        is_same = (self.test, self.location, self.message) == (other.test, other.location, other.message)
        return is_same and bool(self.location) and not _BARE_ASSERTION.fullmatch(self.message)

    def _has_another_cause(self, other: "_FaultTraits") -> bool:
        """Returns whether the requests come from different functions, or only one of them was applied again."""
        if self.function and other.function and self.function != other.function:
            return True
        return (self.cause in REPETITIONS) != (other.cause in REPETITIONS)


class _InterruptionTraits(NamedTuple):
    """The properties of a rerun in which the application was interrupted."""

    cause: Cause
    test: str
    point: tuple[str, str, str]
    """The line of the application, and the requests before and after the interruption."""
    places: frozenset[str]
    """The tables, keys and other places that differ."""

    @staticmethod
    def of(rerun: Rerun, interruption: Interruption) -> "_InterruptionTraits":
        point = rerun.function_location, without_numbers(interruption.before), without_numbers(interruption.after)
        places = frozenset(without_numbers(difference.place) for difference in rerun.differences)
        return _InterruptionTraits(find_cause(rerun), rerun.test, point, places)

    def has_same_request(self, other: object) -> bool:
        return isinstance(other, _InterruptionTraits) and (self.cause, self.point) == (other.cause, other.point)

    def has_same_failure(self, other: object) -> bool:
        if not isinstance(other, _InterruptionTraits) or not self.places:
            return False
        return (self.cause, self.test, self.places) == (other.cause, other.test, other.places)


def _resources_overlap(one: str, other: str) -> bool:
    """Returns whether two resource patterns are equal, or one matches the other. A bare `*` matches only itself."""
    if one == other:
        return True
    if "*" in (one, other):
        return False
    return fnmatchcase(one, other) or fnmatchcase(other, one)


def _without_last_segment(name: str) -> str:
    """Writes `*` for the last of three or more segments, which usually identifies one of many equal objects."""
    separator_count = name.count(":") + name.count("/")
    if separator_count < 2:
        return name
    last_separator = max(name.rfind(":"), name.rfind("/"))
    return name[: last_separator + 1] + "*"
