"""Matches a single term against a wildcard pattern, a fuzzy term or a regular expression."""

import re
from collections.abc import Callable
from functools import lru_cache

from services.search.engine.deadline import until_deadline
from structures.regexp_cost import check_compile_time

REGEXP_BYTES_MAX = 512 << 10
"""The memory that RE2 can use for one pattern."""
_REGEXP_ITEM = re.compile(r"\(\?s\)|\(\?i?:|\[[^][]*]|\{[0-9,]+}|\\x..|.", re.DOTALL)
_ANY_CHARACTER_INSTRUCTIONS = 8
_CASELESS_GROUP_INSTRUCTIONS = 3
_RANGE_LENGTH = len("a-z")


def matches_wildcard(parts: list[list[str | None]], term: str, ignore_case: bool) -> bool:
    """Returns whether a term consists of `parts` with any text between them. None matches one character."""
    first = parts[0]
    if not _has_part_at(first, term, 0, ignore_case):
        return False
    if len(parts) == 1:
        return len(first) == len(term)
    # The earliest occurrence of each inner part leaves the most room for the following ones.
    end = len(first)
    for part in parts[1:-1]:
        for start in until_deadline(range(end, len(term) - len(part) + 1)):
            if _has_part_at(part, term, start, ignore_case):
                end = start + len(part)
                break
        else:
            return False
    last = parts[-1]
    last_start = len(term) - len(last)
    return last_start >= end and _has_part_at(last, term, last_start, ignore_case)


def _has_part_at(part: list[str | None], term: str, start: int, ignore_case: bool) -> bool:
    if start + len(part) > len(term):
        return False
    for position, wanted in enumerate(part, start):
        actual = term[position]
        if wanted is None or wanted == actual:
            continue
        can_fold = ignore_case and wanted.isascii() and actual.isascii()
        if not can_fold or wanted.lower() != actual.lower():
            return False
    return True


def is_within_edits(a: str, b: str, edits: int, transpositions: bool) -> bool:
    """Returns whether the edit distance of two terms is at most `edits`, which must be small."""
    if edits == 0 or abs(len(a) - len(b)) > edits:
        return a == b
    common = 0
    shorter_length = min(len(a), len(b))
    while common < shorter_length and a[common] == b[common]:
        common += 1
    if common == shorter_length:
        return True
    # The first characters now differ, so one edit must be a substitution, deletion, insertion or transposition of them.
    a = a[common:]
    b = b[common:]
    is_transposed = transpositions and a[:2] == b[:2][::-1]
    return (
        is_within_edits(a[1:], b[1:], edits - 1, transpositions)
        or is_within_edits(a[1:], b, edits - 1, transpositions)
        or is_within_edits(a, b[1:], edits - 1, transpositions)
        or (is_transposed and is_within_edits(a[2:], b[2:], edits - 1, transpositions))
    )


def count_instructions(pattern: str) -> int:
    """Estimates the size of a translated regular expression in tantivy, which unlike RE2 does not simplify it."""
    open_groups = [[0]]  # The sizes of the items of each group.
    for item in _REGEXP_ITEM.findall(pattern):
        sizes = open_groups[-1]
        if item == "(?:":
            open_groups.append([0])
        elif item == "(?i:":
            open_groups.append([_CASELESS_GROUP_INSTRUCTIONS])
        elif item == ")":
            open_groups.pop()
            open_groups[-1].append(max(1, sum(sizes)))
        elif item.startswith("{"):
            if "," in item:  # Each optional repetition needs a branch.
                sizes[-1] += 1
            bounds = [int(bound) for bound in item[1:-1].split(",") if bound]
            sizes[-1] *= max(1, *bounds)
        elif item in ("?", "*", "+"):
            sizes[-1] += 1
        elif item.startswith(("[", ".")):
            sizes.append(_class_instructions(item))
        else:
            sizes.append(len(item[0].encode(errors="replace")))
    return sum(open_groups[0])


def _class_instructions(item: str) -> int:
    """Returns the size of a character class or a dot. Characters of several bytes need the most instructions."""
    wide_ranges = sum(1 for character in item if not character.isascii())
    if item.startswith((".", "[^")):
        wide_ranges += 1
    return wide_ranges * _ANY_CHARACTER_INSTRUCTIONS + len(item) // _RANGE_LENGTH


@lru_cache(32)
def regexp_matcher(pattern: str) -> Callable[[bytes], object]:
    """Returns a function that matches a whole text in linear time. Raises ValueError if the pattern is too large."""
    import re2

    check_compile_time(pattern)
    options = re2.Options()
    options.max_mem = REGEXP_BYTES_MAX
    options.log_errors = False
    options.never_capture = True
    try:
        matcher: Callable[[bytes], object] = re2.compile(pattern.encode(), options).fullmatch
    except re2.error as error:
        raise ValueError(error.args[0].decode(errors="replace")) from None
    re2.purge()
    return matcher
