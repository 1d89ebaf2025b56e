"""Finds the line of each key and array element in a TOML document, which tomllib does not report."""

import re
import tomllib
from collections import Counter
from collections.abc import Iterator

KeyPath = tuple[str | int, ...]
"""The keys and array indexes that lead to a value."""

_TOKEN = re.compile(
    r'"""(?>[^"\\]|\\.|"(?!""))*+"{0,5}'  # A multi-line basic string.
    r"|'''(?>[^']|'(?!''))*+'{0,5}"  # A multi-line literal string.
    r'|"(?>[^"\\\n]|\\.)*+"?'  # A basic string.
    r"|'[^'\n]*+'?"  # A literal string.
    r"|#[^\n]*+"  # A comment.
    r"|[\[\]{}=,.\n]"  # Punctuation, or the end of a line.
    r"""|[^\s\[\]{}=,.#"']++""",  # A bare key, or a part of an unquoted value.
    re.DOTALL,
)


def key_lines(text: str) -> dict[KeyPath, int]:
    """Returns the line on which each key and array element first appears. `text` must be valid TOML."""
    scanner = _Scanner(text)
    scanner.read_document()
    return scanner.lines


def _tokens(text: str) -> Iterator[tuple[str, int]]:
    line = 1
    for token in _TOKEN.findall(text):
        if not token.startswith("#"):
            yield token, line
        line += token.count("\n")


class _Scanner:
    def __init__(self, text: str) -> None:
        self.lines: dict[KeyPath, int] = {}
        self._tokens = _tokens(text)
        self._current = "\n"
        """The current token, or an empty string at the end of the document."""
        self._line = 1
        self._array_lengths = Counter[KeyPath]()
        """The number of elements so far in each array of tables. A key inside one refers to its last element."""

    def _advance(self) -> None:
        self._current, self._line = next(self._tokens, ("", self._line))

    def _has_more_before(self, end: str) -> bool:
        """Skips separators, and returns whether the next token is something other than `end`."""
        while self._current in ("\n", ","):
            self._advance()
        return self._current != end

    def read_document(self) -> None:
        table: KeyPath = ()
        while self._has_more_before(""):
            if self._current == "[":
                table = self._read_header()
            else:
                self._read_value(self._read_key(table))

    def _read_header(self) -> KeyPath:
        line = self._line
        self._advance()
        is_array = self._current == "["
        if is_array:
            self._advance()
        path = self._read_key(())
        if is_array:
            self._advance()
            self._array_lengths[path] += 1
            path = (*path, self._array_lengths[path] - 1)
            self.lines[path] = line
        return path

    def _read_key(self, path: KeyPath) -> KeyPath:
        """Reads a dotted key and the `=` or `]` after it."""
        separator = "."
        while separator == ".":
            if path in self._array_lengths:
                path = (*path, self._array_lengths[path] - 1)
            is_quoted = self._current[0] in "\"'"
            key = tomllib.loads(f"key = {self._current}")["key"] if is_quoted else self._current
            path = (*path, key)
            self.lines.setdefault(path, self._line)
            self._advance()
            separator = self._current
            self._advance()
        return path

    def _read_value(self, path: KeyPath) -> None:
        end = {"[": "]", "{": "}"}.get(self._current)
        if end is None:
            while self._current not in ("", "\n", ",", "]", "}"):
                self._advance()
            return
        self._advance()
        index = 0
        while self._has_more_before(end):
            element = (*path, index) if end == "]" else self._read_key(path)
            self.lines.setdefault(element, self._line)
            self._read_value(element)
            index += 1
        self._advance()
