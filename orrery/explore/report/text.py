"""The report for the terminal."""

from collections import defaultdict
from collections.abc import Iterator
from typing import TextIO

from cluster.pipeline.log_entry import FaultHints, LogEntry
from orrery.explore.report.explanation import describe, faulted_request, replay_command
from orrery.explore.report.summary import Group, Summary, format_count
from orrery.explore.results import Rerun
from runtime.terminal import colourize, escape_unprintable

REQUESTS_BEFORE = REQUESTS_AFTER = 3
NAMES_MAX = 5
"""The number of further reruns of a group, or of skipped tests with one reason, that are listed."""
TEST_CHARACTERS_MAX = 160


def print_report(summary: Summary, stream: TextIO) -> None:
    """Prints the warnings, the findings, the skipped tests and the conclusion."""
    for prefix, colour, groups in (
        ("warning: ", "yellow", summary.warning_groups),
        ("", "red", summary.finding_groups),
    ):
        for group in groups:
            headline, *details = map(_printable, format_group(group))
            print(colourize(prefix + headline, colour, stream), *details, "", sep="\n", file=stream)
    for line in (*_format_skipped_tests(summary), *summary.conclusion()):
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
    yield f"  {group.cause.summary}"
    if failure := "    ".join(filter(None, (rerun.message, rerun.location))):
        yield f"  {failure}"
    yield from _format_requests(rerun)
    yield f"  Remedy: {group.cause.remedy}"
    yield f"  Replay: {replay_command(rerun)}"
    for other in others[:NAMES_MAX]:
        yield f"  Also:   {other.rule}" + ("" if other.test == rerun.test else f" in {_shorten(other.test)}")
    if len(others) > NAMES_MAX:
        yield f"          and {len(others) - NAMES_MAX} more, which --html and --json list"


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


def _format_skipped_tests(summary: Summary) -> Iterator[str]:
    tests = defaultdict[str, list[str]](list)
    for test, reason in summary.exploration.skipped_tests.items():
        tests[reason].append(test)
    for reason, names in tests.items():
        yield f"{format_count(len(names), 'test')} not explored ({reason}):"
        yield from (f"  {_shorten(name)}" for name in names[:NAMES_MAX])
        if len(names) > NAMES_MAX:
            yield f"  and {len(names) - NAMES_MAX} more"
