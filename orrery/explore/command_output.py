"""Extracts a failure's message and location from a command's output, and from the stacks of a hanging test."""

import re
from pathlib import PurePath

from orrery.explore.observation import Failure

OUTPUT_CHARACTERS_MAX = 8000
LINE_CHARACTERS_MAX = 300

_FAILURE_LINES = (
    re.compile(r"_test\.go:[0-9]{1,9}: |^panic: | !==? "),
    re.compile(r"^[\w.]*(?:Assertion(?:Failed)?Error|ComparisonFailure)(?: \[\w+\])?: "),
    re.compile(r"^error: '(?![0-9]{1,9} subtests? failed'|test failed')"),
    re.compile(r"^[\w.]*(?:Error|Exception)(?: \[\w+\])?: "),
    re.compile(r"(?i)assert|expected"),
    re.compile(r"(?i)error|exception|fail"),
)
"""The lines that describe a failure, the most specific first."""
_ASSERTION = re.compile(r"Assertion(?:Failed)?Error|ComparisonFailure|Error: \s{0,16}Not equal")
_GO_MESSAGE = re.compile(r"_test\.go:[0-9]{1,9}: ")
_EXPECTATION = re.compile(r"\b(?:want|expected)\b")
_COLOR = re.compile(r"\x1b\[[0-9;]{0,20}m")
_PASSED = re.compile(r"[✓✔√]|ok\b|(?:--- )?PASS\b|=== (?:RUN|PAUSE|CONT|NAME)\b|# Subtest: ")
"""The start of a line that reports a test's start or success."""
_VARYING = re.compile(r"^(?:[✓✔√✗✖✕×●]|[0-9]+\)|(?:not )?ok [0-9]+ -) *| *\([0-9.]+ ?m?s\)$|:$")
"""The mark before a test's title, and the duration after it."""
_LOCATION = re.compile(r"(?<![\w./-])([\w./-]++:[0-9]{1,9}): ")
_RUNNER_FRAME = re.compile(r"/(?:_pytest|pluggy|orrery_explore)/")
_FRAME = re.compile(r'^  File "([^"\n]++)", line ([0-9]{1,9})', re.MULTILINE)


def failure_of_command(output: str, fallback: str, usual_output: str = "") -> Failure:
    """Returns the failure that a command has printed. `fallback` is the message if no line describes one.

    The lines of `usual_output`, which is that of a run without faults, describe no failure.
    """
    usual_lines = {_VARYING.sub("", line) for line in _lines_of(usual_output)}
    lines = []
    for line in _lines_of(output):
        is_usual = _VARYING.sub("", line) in usual_lines
        if not is_usual and not _PASSED.match(line):
            lines.append(line)
    message = _find_failure_line(lines) or fallback
    location = ""
    if match := _LOCATION.match(message):
        location = match[1]
        message = message[match.end() :]
    return Failure(message=message, location=location, output=output[-OUTPUT_CHARACTERS_MAX:])


def _find_failure_line(lines: list[str]) -> str | None:
    for pattern in _FAILURE_LINES:
        for line in lines:
            if pattern.search(line):
                return line
    return None


def reports_failed_assertion(output: str) -> bool:
    """Returns whether a command's output has a failed assertion."""
    return any(_is_failed_assertion(line) for line in output.splitlines())


def _is_failed_assertion(line: str) -> bool:
    if _ASSERTION.search(line):
        return True
    return bool(_GO_MESSAGE.search(line) and _EXPECTATION.search(line))


def _lines_of(output: str) -> list[str]:
    return [line.strip().replace("\t", " ")[:LINE_CHARACTERS_MAX] for line in _COLOR.sub("", output).splitlines()]


def failure_of_hang(limit_s: float, output: str, root_dir: str = "") -> Failure:
    """Returns a hang's description. With `root_dir`, `output` is faulthandler's, in which the main thread is last."""
    location = ""
    if root_dir:
        location = _find_project_location(output, root_dir)
        lines = output.splitlines(keepends=True)
        output = "".join(line for line in lines if not _RUNNER_FRAME.search(line))
    message = f"no result after {limit_s:.0f} s"
    return Failure(message=message, location=location, output=output[-OUTPUT_CHARACTERS_MAX:])


def _find_project_location(stacks: str, root_dir: str) -> str:
    """Returns `FILE:LINE` of the innermost frame in the project, or an empty string. The main thread has priority."""
    for thread in reversed(stacks.split("\n\n")):
        for file, line in _FRAME.findall(thread):
            path = PurePath(file)
            if _is_in_project(path, root_dir):
                return f"{path.relative_to(root_dir)}:{line}"
    return ""


def _is_in_project(path: PurePath, root_dir: str) -> bool:
    foreign = {"site-packages", "dist-packages", "orrery_explore"}
    return path.is_relative_to(root_dir) and foreign.isdisjoint(path.relative_to(root_dir).parts)
