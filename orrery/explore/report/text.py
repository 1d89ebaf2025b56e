"""The report for the terminal."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import TextIO

from cluster.pipeline.log_entry import FaultHints, LogEntry
from orrery.explore.report.explanation import describe, faulted_request, replay_command
from orrery.explore.report.grouping import Group
from orrery.explore.report.interruptions import describe_differences, describe_point, name_caller
from orrery.explore.report.summary import DATA_NOTICE, Summary, format_count
from orrery.explore.results import Rerun
from runtime.terminal import colourize, escape_unprintable

REQUESTS_BEFORE = REQUESTS_AFTER = 3
NAMES_MAX = 5
"""The number of items that a list shows, such as the differences of a finding or the tests with one reason."""
TEST_CHARACTERS_MAX = 160


def print_report(summary: Summary, stream: TextIO) -> None:
    """Prints the warnings, the findings, the suspicions, the unexplored tests and the conclusion."""
    for prefix, colour, groups in (
        ("warning: ", "yellow", summary.warning_groups),
        ("", "red", summary.finding_groups),
    ):
        for group in groups:
            headline, *details = map(_printable, format_group(group))
            print(colourize(prefix + headline, colour, stream), *details, "", sep="\n", file=stream)
    lines = [*_format_suspicions(summary.suspicions), *_format_unexplored_tests(summary)]
    if summary.shows_values and any(rerun.differences for rerun in summary.findings):
        lines.append(DATA_NOTICE)
    for line in (*lines, *summary.conclusion()):
        print(_printable(line), file=stream)
    stream.flush()


def _printable(line: str) -> str:
    return escape_unprintable(line).encode(errors="backslashreplace").decode()  # A file name need not be Unicode.


def _shorten(test: str) -> str:
    """Cuts the long parameters of a test's name. The replay command has all of it."""
    return test if len(test) <= TEST_CHARACTERS_MAX else test[: TEST_CHARACTERS_MAX - 1] + "…"


def format_group(group: Group) -> Iterator[str]:
    """Yields the lines of a group's first rerun, and then names the others."""
    rerun, *others = group.reruns
    yield f"{_shorten(rerun.test)}: {describe(rerun)}"
    if rerun.interruption is None:
        yield f"  {group.cause.summary}"
    elif point := describe_point(rerun.interruption):
        yield f"  {point}"
    differences = [f"  {sentence}" for sentence in describe_differences(rerun)]
    yield from _limit(differences, "  ")
    if failure := _format_failure(rerun):
        yield f"  {failure}"
    if rerun.interruption is None:
        if caller := name_caller(rerun):
            yield f"  The request is sent in {caller}."
        if not rerun.waits_without_limit:  # Later requests would only show that the rule has ended.
            yield from _format_requests(rerun)
    yield f"  Remedy: {group.cause.remedy}"
    yield f"  Replay: {replay_command(rerun)}"
    if others and rerun.is_warning and rerun.waits_without_limit:
        yield f"  Also:   {format_count(len(others), 'other rerun')} with this protocol"
        return
    names = []
    for other in others:
        suffix = "" if other.test == rerun.test else f" in {_shorten(other.test)}"
        names.append(f"  Also:   {other.rule}{suffix}")
    yield from _limit(names, "          ")


def _limit(items: Sequence[str], indent: str) -> Iterator[str]:
    """Yields the first items of a list, and the number of the others."""
    yield from items[:NAMES_MAX]
    if len(items) > NAMES_MAX:
        yield f"{indent}and {len(items) - NAMES_MAX} more, which --html lists"


def _format_failure(rerun: Rerun) -> str:
    return "    ".join(filter(None, (rerun.message, rerun.location)))


def _format_suspicions(suspicions: Sequence[Rerun]) -> Iterator[str]:
    if not suspicions:
        return
    yield f"{format_count(len(suspicions), 'suspicion')}, without effect on the exit code:"
    for rerun in suspicions[:NAMES_MAX]:
        yield f"  {_shorten(rerun.test)} with '{rerun.rule}'"
        for detail in filter(None, (_format_failure(rerun), describe_doubt(rerun))):
            yield f"    {detail}"
    if len(suspicions) > NAMES_MAX:
        yield f"  and {len(suspicions) - NAMES_MAX} more, which --html and --json list"


def describe_doubt(rerun: Rerun) -> str:
    """Returns the reason that a suspicion is not a finding, as a sentence, or an empty string."""
    return f"It is not a finding, because {rerun.doubt}." if rerun.doubt else ""


def _format_requests(rerun: Rerun) -> Iterator[str]:
    if (faulted := faulted_request(rerun)) is None:
        return
    at = rerun.requests.index(faulted)
    for entry in rerun.requests[max(0, at - REQUESTS_BEFORE) : at + REQUESTS_AFTER + 1]:
        marker = ">" if entry is faulted else " "
        yield f"  {marker} {entry.time - faulted.time:+7.3f} s  {name_entry(entry)}  {describe_outcome(entry)}"


def name_entry(entry: LogEntry) -> str:
    """Returns a request's operation and its first resources."""
    words = [f"{entry.protocol}:{entry.operation}", *entry.resources[:3]]
    if len(entry.resources) > 3:
        words.append("…")
    return " ".join(words)


def describe_outcome(entry: LogEntry) -> str:
    """Returns a request's outcome, or its fault and whether a write took effect."""
    if not entry.fault:
        return f"{entry.outcome} {entry.code}".strip()
    if entry.access != "write" or not isinstance(entry.hints, FaultHints):
        return entry.fault
    return f"{entry.fault}, {'applied' if entry.hints.is_applied else 'not applied'}"


def _format_unexplored_tests(summary: Summary) -> Iterator[str]:
    yield from _format_tests_by_reason("not explored", summary.exploration.skipped_tests.items())
    yield from _format_tests_by_reason("explored only in part", summary.partly_explored_tests())


def _format_tests_by_reason(state: str, reasons: Iterable[tuple[str, str]]) -> Iterator[str]:
    tests = defaultdict[str, list[str]](list)
    for test, reason in reasons:
        tests[reason].append(f"  {_shorten(test)}")
    for reason, names in tests.items():
        yield f"{format_count(len(names), 'test')} {state} ({reason}):"
        yield from _limit(names, "  ")
