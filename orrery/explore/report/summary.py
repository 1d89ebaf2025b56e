"""An exploration's findings, suspicions and warnings, and its conclusion, for all reports."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

from orrery.explore.report.grouping import group_reruns
from orrery.explore.results import Difference, Exploration, Rerun
from runtime.terminal import format_elapsed

CLEAN = 0
HAS_FINDINGS = 1
NOT_EXPLORED = 2
INCOMPLETE = 3

DATA_NOTICE = "This report contains data of the tests; --no-values omits it."


class Summary:
    """An exploration as the reports show it."""

    def __init__(
        self,
        exploration: Exploration,
        accepted_reason: Callable[[Rerun], str | None],
        *,
        shows_values: bool = True,
        allows_incomplete: bool = False,
    ) -> None:
        self.exploration = exploration
        self.shows_values = shows_values
        self._allows_incomplete = allows_incomplete
        self.reruns = sorted(map(replace, exploration.reruns), key=lambda rerun: (rerun.test, rerun.rule))
        """Copies of all reruns. The following lists refer to them."""
        self.accepted: list[tuple[Rerun, str]] = []
        """The accepted findings, suspicions and warnings, each with its reason."""
        self.findings: list[Rerun] = []
        self.suspicions: list[Rerun] = []
        self.warnings: list[Rerun] = []
        for rerun in self.reruns:
            if rerun.is_finding:
                category = self.findings
            elif rerun.outcome == "suspicion":
                category = self.suspicions
            elif rerun.is_warning:
                category = self.warnings
            else:
                continue
            reason = accepted_reason(rerun)
            if reason is None:
                category.append(rerun)
            else:
                self.accepted.append((rerun, reason))
        self.finding_groups = group_reruns(self.findings)
        self.warning_groups = group_reruns(self.warnings)
        if not shows_values:  # Grouping compares the values, so it comes first.
            for rerun in self.reruns:
                _omit_values(rerun)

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
    def gap(self) -> str:
        """The part of the plan that did not run, or an empty string. Unlike `problem`, a user can accept it."""
        exploration = self.exploration
        gaps = []
        if exploration.unexplored:
            gaps.append(f"{format_count(exploration.unexplored, 'planned rerun')} did not run")
        if exploration.incomplete_tests:
            gaps.append(f"{format_count(len(exploration.incomplete_tests), 'test')} could not be fully explored")
        return ", and ".join(gaps) or exploration.stop_reason

    @property
    def exit_code(self) -> int:
        if self.findings:
            return HAS_FINDINGS
        if self.problem:
            return NOT_EXPLORED
        if self.gap and not self._allows_incomplete:
            return INCOMPLETE
        return CLEAN

    def partly_explored_tests(self) -> Iterator[tuple[str, str]]:
        """Yields each incomplete test that was not skipped, once with each reason."""
        for test, reasons in self.exploration.incomplete_tests.items():
            if test not in self.exploration.skipped_tests:
                for reason in reasons:
                    yield test, reason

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
        if self.gap and not self.problem:
            advice = " --allow-incomplete accepts that." if self.exit_code == INCOMPLETE else ""
            lines.append(f"The result is incomplete: {self.gap}.{advice}")
        if self.accepted:
            lines.append(f"{format_count(len(self.accepted), 'accepted result')} not shown.")
        if self.findings:
            causes = format_count(len(self.finding_groups), "cause")
            lines.append(f"{format_count(len(self.findings), 'finding')} with {causes}.")
        elif not self.problem:
            lines.append("No findings in the reruns so far." if self.gap else "No findings.")
        if self.problem:
            reasons = dict.fromkeys(filter(None, (self.problem, self.gap)))
            lines.append(f"The result is incomplete: {'; '.join(reasons)}.")
        return lines


def _omit_values(rerun: Rerun) -> None:
    """Removes the texts that can quote the data of a test. The type of an exception and the names of places remain."""
    error_type, _, _ = rerun.message.partition(": ")
    is_error_type = error_type.isidentifier() and error_type.endswith(("Error", "Exception"))
    rerun.message = error_type if is_error_type else ""
    rerun.output = ""
    places = dict.fromkeys(difference.place for difference in rerun.differences)
    rerun.differences = [Difference(place, "", "") for place in places]


def format_count(count: int, noun: str) -> str:
    """Returns a number with its noun, whose plural ends in `s`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
