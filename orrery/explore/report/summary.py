"""Groups an exploration's findings by their cause, for all reports."""

import re
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple

from cluster.pipeline.faults.rule import ERROR_KINDS, NETWORK_KINDS, Rule
from orrery.explore.names import without_generated_parts, without_numbers
from orrery.explore.report.explanation import COMMITTED_TWICE, EXPIRED, Cause, find_cause
from orrery.explore.results import Exploration, Rerun
from runtime.terminal import format_elapsed

CLEAN = 0
HAS_FINDINGS = 1
NOT_EXPLORED = 2

_BARE_ASSERTION = re.compile(r"assert (?:not )?\w+|AssertionError(?:: \w+ is not (?:true|false))?")
"""A message without values, which different bugs share."""


@dataclass(slots=True)
class Group:
    """The reruns that probably have one cause."""

    cause: Cause
    reruns: list[Rerun]


class _Traits(NamedTuple):
    """The properties by which findings are grouped."""

    cause: Cause
    test: str
    location: str
    message: str
    operation: tuple[str, str, str]
    """The protocol, the operation, and the fault, or the outcome if the request has only failed or been delayed."""
    resource: str

    @staticmethod
    def of(rerun: Rerun) -> "_Traits":
        rule = Rule.parse(rerun.rule)
        is_failure = rule.kind in NETWORK_KINDS or rule.kind in ERROR_KINDS
        kind = rerun.outcome if is_failure else rule.kind
        operation = rule.pattern.protocol, rule.pattern.operation, kind
        resource = _without_last_segment(without_numbers(rule.pattern.resource))
        message = without_generated_parts(rerun.message)
        return _Traits(find_cause(rerun), rerun.test, rerun.location, message, operation, resource)

    def has_same_request(self, other: "_Traits") -> bool:
        if EXPIRED in (self.cause, other.cause):  # A lock can expire during any request of the test that holds it.
            return (self.cause, self.test) == (other.cause, other.test)
        if (self.cause == COMMITTED_TWICE) != (other.cause == COMMITTED_TWICE):  # Unrelated transactions share a table.
            return False
        if self.operation != other.operation:
            return False
        is_same_line = bool(self.location) and self.location == other.location
        return is_same_line or _resources_overlap(self.resource, other.resource)

    def has_same_failure(self, other: "_Traits") -> bool:
        is_same = (self.test, self.location, self.message) == (other.test, other.location, other.message)
        return is_same and bool(self.location) and not _BARE_ASSERTION.fullmatch(self.message)


def _resources_overlap(one: str, other: str) -> bool:
    """Returns whether two resource patterns are equal, or one matches the other. A bare `*` matches only itself."""
    if one == other:
        return True
    if "*" in (one, other):
        return False
    return fnmatchcase(one, other) or fnmatchcase(other, one)


class Summary:
    """An exploration as the reports show it."""

    def __init__(self, exploration: Exploration, accepted_reason: Callable[[Rerun], str | None]) -> None:
        self.exploration = exploration
        self.accepted: list[tuple[Rerun, str]] = []
        """The accepted findings and warnings, each with its reason."""
        self.findings: list[Rerun] = []
        self.warnings: list[Rerun] = []
        for rerun in sorted(exploration.reruns, key=lambda rerun: (rerun.test, rerun.rule)):
            is_warning = rerun.was_applied_twice and rerun.outcome == "tolerated"
            if not rerun.is_finding and not is_warning:
                continue
            reason = accepted_reason(rerun)
            if reason is not None:
                self.accepted.append((rerun, reason))
            elif rerun.is_finding:
                self.findings.append(rerun)
            else:
                self.warnings.append(rerun)
        self.finding_groups = _group(self.findings)
        self.warning_groups = _group(self.warnings)

    @property
    def problem(self) -> str:
        """The reason that the absence of findings would prove nothing, or an empty string."""
        exploration = self.exploration
        if exploration.failing_tests:
            count = len(exploration.failing_tests)
            return f"{format_count(count, 'test')} {'fails' if count == 1 else 'fail'} without faults"
        if exploration.command_problem:
            return exploration.command_problem
        if all(rerun.outcome in ("not-reached", "flaky") for rerun in exploration.reruns):
            return exploration.stop_reason or "nothing was explored"
        return ""

    @property
    def exit_code(self) -> int:
        if self.findings:
            return HAS_FINDINGS
        if self.problem:
            return NOT_EXPLORED
        return CLEAN

    def conclusion(self) -> list[str]:
        """Returns the sentences that end a report."""
        exploration = self.exploration
        outcomes = Counter(rerun.outcome for rerun in exploration.reruns)
        counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
        runs = f"{format_count(len(exploration.reruns), 'rerun')} of {format_count(len(exploration.tests), 'test')}"
        totals = f"{runs} in {format_elapsed(exploration.duration_s)}"
        lines = [f"{totals}: {counts}." if counts else f"{totals}."]
        if exploration.stop_reason and exploration.stop_reason != self.problem:
            lines.append(f"The exploration stopped early: {exploration.stop_reason}.")
        if exploration.unexplored:
            lines.append(f"{format_count(exploration.unexplored, 'planned rerun')} did not run.")
        if self.accepted:
            lines.append(f"{format_count(len(self.accepted), 'accepted result')} not shown.")
        if self.findings:
            causes = format_count(len(self.finding_groups), "cause")
            lines.append(f"{format_count(len(self.findings), 'finding')} with {causes}.")
        elif not self.problem:
            lines.append("No findings in the reruns so far." if exploration.unexplored else "No findings.")
        if self.problem:
            lines.append(f"The result is incomplete: {self.problem}.")
        return lines


def _without_last_segment(name: str) -> str:
    """Writes `*` for the last of three or more segments, which usually identifies one of many equal objects."""
    separator_count = name.count(":") + name.count("/")
    if separator_count < 2:
        return name
    last_separator = max(name.rfind(":"), name.rfind("/"))
    return name[: last_separator + 1] + "*"


def _group(reruns: Iterable[Rerun]) -> list[Group]:
    """Compares each rerun only with the first of each group, so that a chain of similarities merges nothing."""
    groups: list[tuple[_Traits, Group]] = []
    # Delays sort last, because the first rerun of a group is shown and should replay quickly.
    for rerun in sorted(reruns, key=lambda rerun: " delay" in rerun.rule):
        traits = _Traits.of(rerun)
        group = next((group for first, group in groups if first.has_same_request(traits)), None)
        if group is None:
            group = next((group for first, group in groups if first.has_same_failure(traits)), None)
        if group is None:
            groups.append((traits, Group(traits.cause, [rerun])))
        else:
            group.reruns.append(rerun)
    return sorted((group for _, group in groups), key=lambda group: group.reruns[0].test)


def format_count(count: int, noun: str) -> str:
    """Returns a number with its noun, whose plural ends in `s`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
