"""The file of accepted findings, which a project commits:

[[finding]]
test = "test_shop.py::test_checkout"
rule = "dynamodb:UpdateItem:accounts#1 drop-response"
reason = "The nightly job corrects the balance."
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from cluster.pipeline.faults.rule import Rule
from orrery.explore.report.files import write_file
from orrery.explore.results import Rerun
from plugin.errors import OperatorError
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml
from runtime.toml_lines import KeyPath, key_lines
from runtime.toml_writer import to_toml_line

DEFAULT_NAME = "orrery-accepted.toml"
FILE_BYTES_MAX = 4 << 20
_HEADER = "# Findings of `orrery explore` that this project accepts. They do not affect its exit code.\n"
_INTERRUPTION = re.compile(r"\A(?:crash|error|race|expiry) ")
"""The start of the name of an interruption, which is not a fault rule."""


class FindingKey(NamedTuple):
    """Identifies a finding across explorations, in which the length of a delay can differ."""

    test: str
    rule: Rule | str
    """A fault rule, or the name of a point at which the application is interrupted."""

    @staticmethod
    def of(test: str, rule: str) -> "FindingKey":
        """Raises ValueError for an invalid rule."""
        if _INTERRUPTION.search(rule):
            return FindingKey(_as_unicode(test), _as_unicode(rule))
        parsed = Rule.parse(rule)
        return FindingKey(_as_unicode(test), parsed._replace(text="", code=parsed.code.lower(), delay_s=0.0))

    def without_nth(self) -> "FindingKey":
        """Returns the key that all requests of the rule's pattern share."""
        if isinstance(self.rule, str):
            return self
        return self._replace(rule=self.rule._replace(nth=0, sender=""))

    def may_have_been(self, entry: "FindingKey") -> bool:
        """Returns whether the rule names a function, and an entry can be release 0.5's plain `#NTH` for it."""
        if isinstance(self.rule, str) or isinstance(entry.rule, str):
            return False
        is_later_request = entry.rule.nth > 1 and not entry.rule.sender
        return bool(self.rule.sender) and is_later_request and self.without_nth() == entry.without_nth()


class AcceptedFindings:
    """The entries of one file."""

    def __init__(self, path: Path, *, must_exist: bool) -> None:
        """Reads the file. Raises OperatorError with the line and the cause."""
        self.path = path
        self._text = ""
        self._reasons: dict[FindingKey, str] = {}
        self._reasons_without_nth: dict[FindingKey, str] = {}
        try:
            self._text = decode_text(read_bytes_blocking(str(path), FILE_BYTES_MAX), str(path))
        except OSError as error:
            if must_exist or not isinstance(error, FileNotFoundError):
                raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
        except ValueError as error:
            raise OperatorError(str(error), code=2) from error
        try:
            document = parse_toml(self._text)
        except ValueError as error:
            raise OperatorError(f"{path}: {error}", code=2) from error
        if unknown := sorted(document.keys() - {"finding"}):
            raise self._error((unknown[0],), f"unknown key {unknown[0]!r}; each entry starts with [[finding]]")
        entries = document.get("finding", [])
        if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
            raise self._error(("finding",), "each entry starts with [[finding]]")
        for index, entry in enumerate(entries):
            self._read_entry(index, entry)

    def _read_entry(self, index: int, entry: dict[str, object]) -> None:
        for name, value in entry.items():
            if name not in ("test", "rule", "reason"):
                raise self._error(("finding", index, name), f"unknown key {name!r}; there are: test, rule, reason")
            if not isinstance(value, str):
                raise self._error(("finding", index, name), f"{name} must be a string")
        if not entry.get("test") or not entry.get("rule"):
            raise self._error(("finding", index), "a finding needs `test` and `rule`")
        try:
            key = FindingKey.of(str(entry["test"]), str(entry["rule"]))
        except ValueError as error:
            raise self._error(("finding", index, "rule"), str(error)) from error
        self._reasons[key] = str(entry.get("reason", ""))
        self._reasons_without_nth[key.without_nth()] = self._reasons[key]

    def _error(self, key: KeyPath, message: str) -> OperatorError:
        return OperatorError(f"{self.path}, line {key_lines(self._text).get(key, 1)}: {message}", code=2)

    def reason(self, rerun: Rerun, command: str = "") -> str | None:
        """Returns the reason for accepting a result, which may be empty, or None if it has no entry.

        An entry for the whole `command` applies to each of its tests, in which `#NTH` counts from another start.
        """
        key = FindingKey.of(rerun.test, rerun.rule)
        if key in self._reasons or rerun.test == command:
            return self._reasons.get(key)
        for entry, reason in self._reasons.items():
            if key.may_have_been(entry):
                return reason
        return self._reasons_without_nth.get(FindingKey.of(command, rerun.rule).without_nth())

    def add(self, reruns: Iterable[Rerun]) -> int:
        """Appends the reruns that have no entry, and returns their number. Raises OperatorError."""
        added = {FindingKey.of(rerun.test, rerun.rule): rerun for rerun in reruns if self.reason(rerun) is None}
        if not added:
            return 0
        uses_crlf = "\r\n" in self._text
        text = _HEADER
        if self._text:
            text = self._text.replace("\r\n", "\n").rstrip("\n") + "\n"
        for key, rerun in added.items():
            lines = (
                to_toml_line("test", key.test),
                to_toml_line("rule", _as_unicode(rerun.rule)),
                to_toml_line("reason", ""),
            )
            text += "\n[[finding]]\n" + "\n".join(lines) + "\n"
        try:
            parse_toml(text)
        except ValueError as error:
            raise OperatorError(f"cannot add to {self.path}: write its entries as [[finding]] tables") from error
        write_file(self.path, text.replace("\n", "\r\n") if uses_crlf else text)
        self._text = text
        self._reasons |= dict.fromkeys(added, "")
        return len(added)


def _as_unicode(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
