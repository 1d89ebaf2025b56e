"""Writes resource names as patterns that also match in the next run, in which generated names differ."""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase

from cluster.pipeline.faults.rule import escape_resource

PATTERN_CHARACTERS_MAX = 600
COMPARED_NAMES_MAX = 2000

_UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
_TIME = r"[0-9]{4}[-/][0-9]{2}[-/][0-9]{2}(?:[T /-][0-9]{2}(?:[:-][0-9]{2}){0,2})?"
_TOKEN = re.compile(rf"({_UUID}|{_TIME}|[^\W_]++)")
_GENERATED = re.compile(rf"{_UUID}|{_TIME}|[0-9]{{8,64}}|[0-9a-f]{{16,256}}")
_ADDRESS = re.compile(r"0x[0-9a-f]{6,16}")
_NUMBER = re.compile(r"[0-9]++")


class NamePatterns:
    """The patterns of one run's names. A part of a name is generated if it looks so, or if another run lacks it."""

    def __init__(self, other_names: Iterable[str] | None) -> None:
        """`other_names` are those of another run of the same test, or None if there is none yet."""
        self._names = None if other_names is None else dict.fromkeys(other_names)
        self._tokens = {token for name in self._names or () for token in _TOKEN.findall(name)}
        self._patterns: dict[str, str] = {}

    def pattern(self, name: str) -> str:
        if name not in self._patterns:
            self._patterns[name] = self._find_pattern(name)
        return self._patterns[name]

    def _find_pattern(self, name: str) -> str:
        is_new = bool(self._names) and name not in (self._names or ())
        pieces: list[str | None] = []  # None stands for a generated part.
        for position, piece in enumerate(_TOKEN.split(name)):
            is_token = position % 2 == 1
            if not is_token or not (_GENERATED.fullmatch(piece) or (is_new and piece not in self._tokens)):
                pieces.append(piece)
            elif len(pieces) > 1 and pieces[-2] is None:
                pieces.pop()  # A random string may contain separators.
            else:
                pieces.append(None)
        pattern = _join(pieces)
        if not is_new and len(pattern) <= PATTERN_CHARACTERS_MAX:
            return pattern
        # A piece of a random string can occur in both runs by chance, so the other run must confirm the pattern.
        while pieces and (len(pattern) > PATTERN_CHARACTERS_MAX or (is_new and not self._matches_other(pattern))):
            pieces.pop()
            pattern = _join([*pieces, None])
        return pattern

    def _matches_other(self, pattern: str) -> bool:
        names = self._names or {}
        return len(names) > COMPARED_NAMES_MAX or any(fnmatchcase(name, pattern) for name in names)


def _join(pieces: Iterable[str | None]) -> str:
    """Returns a pattern. It has `?` for NUL, which a command's argument cannot contain."""
    parts: list[str] = []
    for piece in pieces:
        if piece != "" and (piece is not None or parts[-1:] != ["*"]):
            parts.append("*" if piece is None else escape_resource(piece).replace("\0", "?"))
    return "".join(parts)


def without_generated_parts(message: str) -> str:
    """Returns a message with `*` for each UUID, date, timestamp, long hexadecimal number and memory address."""
    return _GENERATED.sub("*", _ADDRESS.sub("*", message))


def without_numbers(pattern: str) -> str:
    """Returns the form that the names of a loop share, such as `item:*` for `item:17`."""
    return _NUMBER.sub("*", pattern)
