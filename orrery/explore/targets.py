"""Finds the command that runs a single test: from pytest's arguments, or from a JUnit file and a template."""

import os
import re
from collections.abc import Sequence
from pathlib import Path, PurePath
from xml.etree import ElementTree as ET

import msgspec

from orrery.explore.command_output import LINE_CHARACTERS_MAX, failure_of_command
from orrery.explore.observation import Observation, Target
from plugin.errors import OperatorError

PLACEHOLDERS = ("name", "name_regex", "suite_regex", "classname", "file")

_PLACEHOLDER = re.compile(rf"\{{({'|'.join(PLACEHOLDERS)})\}}")
_REGEX_CHARACTER = re.compile(r"[\\.+*?()|\[\]{}^$]")


class Collection(msgspec.Struct):
    """The plugin's message `collected`."""

    tests: list[tuple[str, str]]
    """The node ID and the file of each test."""
    errors: list[str]
    """The node IDs of the modules that cannot be collected."""
    root_dir: str
    working_dir: str
    arguments: list[str]
    paths: list[str]
    """The arguments that select files and tests."""
    can_fork: bool


def pytest_targets(command: Sequence[str], collection: Collection) -> list[Target]:
    """Returns the collected tests. If possible, each one's command has its node ID in place of pytest's paths."""
    prefix = _without_paths(command, collection)
    targets = []
    for name, path in collection.tests:
        if prefix is None or "::" not in name or not name.isprintable():
            targets.append(Target(name, tuple(command), is_pytest=True, needs_selection=True))
        else:
            _, _, name_in_file = name.partition("::")
            argument = f"{os.path.relpath(path, collection.working_dir)}::{name_in_file}"
            targets.append(Target(name, (*prefix, argument), is_pytest=True))
    return targets


def _without_paths(command: Sequence[str], collection: Collection) -> list[str] | None:
    """Returns the command without the arguments that select tests, or None unless it ends with pytest's arguments."""
    arguments = list(collection.arguments)
    prefix_length = max(0, len(command) - len(arguments))
    prefix = list(command[:prefix_length])
    calls_pytest = bool(prefix) and PurePath(prefix[-1]).name in ("pytest", "py.test", "-mpytest")
    ends_with_arguments = [*prefix, *arguments] == list(command)
    if not calls_pytest or not ends_with_arguments or collection.working_dir != str(Path.cwd()):
        return None
    if len(prefix) >= 2 and prefix[-2] in ("make", "just"):
        return None  # `pytest` is the name of a target.
    if any(path not in arguments for path in collection.paths):
        return None  # A configuration file adds paths.
    if any(arguments.count(path) != collection.paths.count(path) for path in collection.paths):
        return None  # One of the words is an option's value, as in `--cov app app`.
    return prefix + [argument for argument in arguments if argument not in collection.paths]


def validate_template(template: Sequence[str]) -> None:
    """Raises OperatorError unless a command template can tell tests apart."""
    if not any(map(_PLACEHOLDER.search, template)):
        names = ", ".join(f"{{{name}}}" for name in PLACEHOLDERS)
        raise OperatorError(f"--test-command needs at least one of {names}", code=2)


def junit_targets(path: Path, template: Sequence[str]) -> list[tuple[Target, Observation]]:
    """Returns the tests of a JUnit file with their results, which have no requests. Raises OperatorError."""
    try:
        root = ET.parse(path).getroot()  # noqa: S314 - the user's own test runner has written it
    except (OSError, ET.ParseError, LookupError, ValueError) as error:
        raise OperatorError(f"cannot read the JUnit file {path}: {error}", code=2) from error
    tests_by_command: dict[tuple[str, ...], tuple[Target, Observation]] = {}
    names: set[str] = set()
    used_placeholders = {key for word in template for key in _PLACEHOLDER.findall(word)}
    selects_suites = "suite_regex" in used_placeholders and used_placeholders.isdisjoint(("name", "name_regex"))
    outermost_suites = [root] if root.tag == "testsuite" else list(root)
    for outermost in outermost_suites:
        for case in outermost.iter("testcase"):
            values = {key: case.get(key, "") for key in PLACEHOLDERS}
            suite = outermost.get("name") or values["name"]
            values["name_regex"] = _escape_regex(values["name"])
            values["suite_regex"] = _escape_regex(suite)
            command = tuple(_expand(word, values) for word in template)
            result = _result_of(case)
            if command in tests_by_command:  # The template selects several tests at once.
                target, earlier_result = tests_by_command[command]
                if result.status == "failed" or earlier_result.status == "skipped":
                    tests_by_command[command] = target, result
                continue
            case_name = "::".join(filter(None, (values["classname"], values["name"])))
            name = suite if selects_suites else case_name
            if name in names:
                name = f"{name} ({len(tests_by_command) + 1})"
            names.add(name)
            tests_by_command[command] = Target(name, command), result
    return list(tests_by_command.values())


def _result_of(case: ET.Element) -> Observation:
    if case.find("skipped[@type='todo']") is not None:  # Node also reports the failure of such a test.
        return Observation(status="skipped")
    for child in case:
        if child.tag in ("failure", "error"):
            text = child.text or ""
            first_line, _, _ = child.get("message", "").strip().partition("\n")
            message = first_line[:LINE_CHARACTERS_MAX]
            failure = failure_of_command(text, message or "see the JUnit file")
            return Observation(status="failed", failure=failure, output=text)
    return Observation(status="passed" if case.find("skipped") is None else "skipped")


def _escape_regex(text: str) -> str:
    return _REGEX_CHARACTER.sub(r"\\\g<0>", text).replace("&quot;", '(&quot;|")')  # Node 20 escapes a quote twice.


def _expand(word: str, values: dict[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda placeholder: values[placeholder[1]], word)
