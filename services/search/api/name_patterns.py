"""Lists of names and `*` patterns, which select aliases, fields, settings, templates, nodes and tasks."""

from collections.abc import Collection

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import glob_matches

PATTERNS_MAX = 100
"""The length of a list whose entries are each compared with all names on the event loop."""


def check_pattern_count(count: int) -> None:
    """Raises SearchError if a list is too long to compare with every name."""
    if count > PATTERNS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a request can have at most {PATTERNS_MAX} names or patterns")


def split_patterns(text: str) -> list[str]:
    """Splits a comma-separated list. Raises SearchError if it is too long to compare with every name."""
    patterns = text.split(",")
    check_pattern_count(len(patterns))
    return patterns


def is_pattern(entry: str) -> bool:
    """Returns whether an entry of a list of aliases can match several names."""
    return "*" in entry or entry in ("_all", "-_all")


def select_aliases(entries: list[str], aliases: Collection[str]) -> set[str]:
    """Returns the aliases that a list of names, patterns and `-` exclusions selects. The last match decides."""
    selected: set[str] = set()
    for entry in entries:
        if entry.startswith("-"):
            selected.difference_update(_matching_aliases(entry[1:], aliases))
        else:
            selected.update(_matching_aliases(entry, aliases))
    return selected


def _matching_aliases(pattern: str, aliases: Collection[str]) -> Collection[str]:
    if pattern == "_all":
        return aliases
    if "*" in pattern:
        check_deadline()
        return [alias for alias in aliases if glob_matches(pattern, alias)]
    return [pattern] if pattern in aliases else []
