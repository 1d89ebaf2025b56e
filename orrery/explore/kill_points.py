"""Finds the points between a test's writes at which a process can be killed."""

from collections.abc import Collection
from dataclasses import dataclass
from itertools import pairwise

from cluster.pipeline.faults.rule import KILL_CLIENT, KILL_CLIENT_AFTER
from orrery.explore.names import NamePatterns, without_numbers
from orrery.explore.observation import Caller, Observation
from orrery.explore.planning import format_rule, hints_of, is_applied_write, resource_pattern
from orrery.explore.results import Interruption


@dataclass(frozen=True, slots=True)
class KillPoint:
    """A point between two writes, before the first one, or after the last one."""

    rule: str
    interruption: Interruption
    combination: tuple[str, str, str, str]
    caller: Caller | None


@dataclass(frozen=True, slots=True)
class _Write:
    """A request that has changed data. A transaction counts only at its commit."""

    position: int
    resource: str
    label: str
    """A text such as `postgres:UPDATE tasks`."""
    shape: str
    """A text that is equal for the iterations of a loop."""
    kinds: Collection[str]
    """The kills that the request may get."""


def find_kill_points(run: Observation, other: Observation | None, kinds: Collection[str]) -> list[KillPoint]:
    """Returns the points in the order of the run. Of those between equal pairs of writes, it returns the first."""
    writes = _list_writes(run, other, kinds)
    points: dict[tuple[str, str], KillPoint] = {}
    for before, after in pairwise([None, *writes, None]):
        # Both kills leave the same data. The later one also follows the effects that are outside the cluster.
        if after is not None and KILL_CLIENT in after.kinds:
            victim = after
            kind = KILL_CLIENT
        elif before is not None and KILL_CLIENT_AFTER in before.kinds:
            victim = before
            kind = KILL_CLIENT_AFTER
        else:
            continue
        before_shape = before.shape if before else ""
        after_shape = after.shape if after else ""
        if (before_shape, after_shape) not in points:
            points[before_shape, after_shape] = KillPoint(
                rule=format_rule(run, victim.position, victim.resource, kind, 0.0),
                interruption=Interruption("crash", before.label if before else "", after.label if after else ""),
                combination=(run.requests[victim.position].protocol, before_shape, after_shape, kind),
                caller=run.callers.get(victim.position),
            )
    return list(points.values())


def _list_writes(run: Observation, other: Observation | None, kinds: Collection[str]) -> list[_Write]:
    other_names = None
    if other is not None:
        other_names = (name for entry in other.requests for name in entry.resources)
    names = NamePatterns(other_names)
    writes = []
    for position, entry in enumerate(run.requests):
        if not is_applied_write(entry):
            continue
        resource = resource_pattern(entry, names)
        label = f"{entry.protocol}:{entry.operation}"
        if resource != "*":
            label += f" {resource}"
        shape = f"{without_numbers(label)} {hints_of(entry).identity}"
        possible_kinds = set() if position in run.own_requests else set(hints_of(entry).worthwhile_kinds)
        writes.append(_Write(position, resource, label, shape, possible_kinds.intersection(kinds)))
    return writes
