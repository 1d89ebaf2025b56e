"""Parses and normalizes wildcard patterns."""

import re
from collections.abc import Callable

from services.search.engine.deadline import check_deadline

PATTERN_LENGTH_MAX = 1000
_WILDCARD_PIECE = re.compile(r"\\.?|([^\\*?]+)", re.DOTALL)


def wildcard_parts(pattern: str) -> list[list[str | None]]:
    """Splits a pattern at each `*`. A backslash escapes the next character."""
    parts: list[list[str | None]] = [[]]
    characters = iter(pattern)
    for character in characters:
        if character == "*":
            parts.append([])
        else:
            parts[-1].append(None if character == "?" else next(characters, "\\") if character == "\\" else character)
    return parts


def normalize_wildcard(pattern: str, normalize: Callable[[str], str]) -> str:
    """Normalizes each literal part of a pattern. As in OpenSearch, an escaped character remains as it is."""

    def convert(piece: re.Match[str]) -> str:
        if not piece[1]:
            return piece[0]
        check_deadline()
        return normalize(piece[1])

    if len(pattern) > 2 * PATTERN_LENGTH_MAX:  # It is rejected later, and can have too many parts.
        return pattern
    return _WILDCARD_PIECE.sub(convert, pattern)
