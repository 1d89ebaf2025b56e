"""Parses and normalizes wildcard patterns."""

import re
from collections.abc import Callable
from typing import TypeAlias

from services.search.engine.deadline import check_deadline

Pattern: TypeAlias = list[list[str | None]]
"""The characters of the parts between the `*` of a pattern. None stands for `?`."""

WILDCARD_LENGTH_MAX = 1000
_ESCAPE_OR_LITERAL = re.compile(r"\\.?|(?P<literal>[^\\*?]+)", re.DOTALL)


def parse_wildcard(text: str) -> Pattern:
    """Splits a pattern at each `*`. A backslash escapes the next character."""
    pattern: Pattern = [[]]
    characters = iter(text)
    for character in characters:
        if character == "*":
            pattern.append([])
        elif character == "?":
            pattern[-1].append(None)
        elif character == "\\":
            pattern[-1].append(next(characters, "\\"))
        else:
            pattern[-1].append(character)
    return pattern


def has_wildcards(text: str) -> bool:
    """Returns whether a text has a `*` or `?` that is not escaped."""
    pattern = parse_wildcard(text)
    return len(pattern) > 1 or None in pattern[0]


def literal_pattern(text: str) -> Pattern:
    """Returns the pattern that matches exactly a text."""
    return [list(text)]


def prefix_pattern(text: str) -> Pattern:
    """Returns the pattern that matches every term that starts with a text."""
    return [list(text), []]


def is_prefix_pattern(pattern: Pattern) -> bool:
    """Returns whether the only wildcard of a pattern is a final `*`."""
    return len(pattern) == 2 and not pattern[1] and None not in pattern[0]


def normalize_wildcard(text: str, normalize: Callable[[str], str]) -> str:
    """Normalizes each literal part of a pattern. As in OpenSearch, an escaped character remains as it is."""

    def convert(piece: re.Match[str]) -> str:
        if not piece["literal"]:
            return piece[0]
        check_deadline()
        return normalize(piece["literal"])

    # Even if all its characters are escaped, such a pattern is too long. It is rejected without this work.
    if len(text) > 2 * WILDCARD_LENGTH_MAX:
        return text
    return _ESCAPE_OR_LITERAL.sub(convert, text)
