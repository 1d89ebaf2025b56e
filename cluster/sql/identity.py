"""The normalized form of a statement, which does not depend on its values, its layout or its comments.

As in pg_stat_statements, equal statements share a digest, and the first of them supplies the layout of the text.
"""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from cluster.pipeline.log_entry import identity_digest
from cluster.pipeline.names import clip_name

LITERAL = "'"
"""The word that stands for a string or a number."""
TEXT_CHARACTERS_MAX = 1000
TEXT_WORDS_MAX = 1000
"""The number of words that are examined for the text. A list of values has many, but needs few characters."""
COLUMN_WORDS_MAX = 12
"""The number of words before FROM above which the text has only the first column of a SELECT."""
CACHED_STATEMENTS_MAX = 4096

_CONSTANTS = frozenset({LITERAL, "TRUE", "FALSE", "NULL"})
_VALUE_PREFIXES = frozenset({"$", "-"})
"""The symbols that belong to the following number: those of a parameter and of a negative value."""
_FURTHER_VALUE = re.compile(rb"(?<=\?), ?\?")
_NULS = re.compile(rb"\0+")

TokenMatcher: TypeAlias = Callable[[bytes, int], re.Match[bytes] | None]


class NormalizedStatement(NamedTuple):
    """A statement without its literals and comments."""

    identity: str = ""
    """The digest of the whole statement."""
    text: str = ""
    """The abbreviated statement, with `?` for each value."""


_cache: dict[int, NormalizedStatement] = {}
"""The results by the hash of the words, which is the same for all values. Drivers may put values into the query."""


def normalize(query: bytes, words: list[str], offsets: list[int], match_token: TokenMatcher) -> NormalizedStatement:
    """Returns the normalized form of a statement that `split_statements` has found in a query."""
    key = hash(" ".join(words))
    if key not in _cache:
        if len(_cache) >= CACHED_STATEMENTS_MAX:
            _cache.clear()
        _cache[key] = NormalizedStatement(_digest(words), _format(query, words, offsets, match_token))
    return _cache[key]


def _digest(words: Sequence[str]) -> str:
    normalized: list[str] = []
    for word in words:
        if word == "." and normalized:
            normalized.pop()  # Drops a schema, which a test may generate, or the first part of a decimal number.
        elif word in _CONSTANTS:
            _append_value(normalized)
        else:
            normalized.append(word)
    return identity_digest([" ".join(normalized).encode()])


def _append_value(normalized: list[str]) -> None:
    """Appends the placeholder of a value. A list of values has only one, whatever its length."""
    if normalized and normalized[-1] in _VALUE_PREFIXES:
        normalized.pop()
    if normalized[-2:] == [LITERAL, ","]:
        normalized.pop()
    elif normalized[-1:] != [LITERAL]:  # The scanner reads 'it''s' as two strings.
        normalized.append(LITERAL)


def _format(query: bytes, words: list[str], offsets: list[int], match_token: TokenMatcher) -> str:
    """Returns the text of a statement. It copies single tokens from the query, and never the bytes between them."""
    omitted = _omitted_columns(words)
    indexes = [*range(omitted.start), *range(omitted.stop, len(words))]
    parts: list[bytes] = []
    end = offsets[0]
    for index in indexes[:TEXT_WORDS_MAX]:
        word = words[index]
        token = match_token(query, offsets[index])
        assert token is not None
        if omitted and index == omitted.stop:
            parts.append(", …".encode())
        if token.start() > end:
            parts.append(b" ")
        end = token.end()

        is_predicate = word != LITERAL and words[index - 1] in ("IS", "NOT")
        is_value = word in _CONSTANTS and not is_predicate
        # The scanner splits 1.5e10, 0xFF and 1_000 into numbers, dots and words.
        continues_value = parts[-1:] == [b"?"] and (is_value or word == "." or token.lastgroup == "word")
        if continues_value:
            continue
        if is_value and parts[-1:] == [b"$"]:
            parts.pop()
        parts.append(b"?" if is_value else token[0])
    if len(indexes) > TEXT_WORDS_MAX:
        parts.append(" …".encode())
    marked = _FURTHER_VALUE.sub(b"\0", b"".join(parts))  # A query cannot contain NUL.
    text = _NULS.sub(", …".encode(), marked)
    return clip_name(text.decode(errors="backslashreplace"), TEXT_CHARACTERS_MAX)


def _omitted_columns(words: list[str]) -> range:
    """Returns the positions of a long SELECT's further columns. An ORM lists them all, which hides the conditions."""
    if words[0] == "SELECT" and "FROM" in words:
        end = words.index("FROM")
        if end > COLUMN_WORDS_MAX and "," in words[:end]:
            return range(words.index(","), end)
    return range(0)
