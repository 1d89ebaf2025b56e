"""The identity of a statement, which does not depend on its values, its layout or its comments."""

from functools import lru_cache

from cluster.pipeline.log_entry import identity_digest
from cluster.sql.statements import LITERAL, Syntax, split_statements

_CONSTANTS = frozenset({LITERAL, "TRUE", "FALSE", "NULL"})
_VALUE_PREFIXES = frozenset({"$", "-"})
"""The symbols that belong to the following number: those of a parameter and of a negative value."""


@lru_cache(maxsize=256)
def identity_of(text: bytes, syntax: Syntax) -> str:
    """Returns the digest of one statement, or an empty string without one."""
    if not text:
        return ""
    words, _ = next(split_statements(text, syntax), ([], []))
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
