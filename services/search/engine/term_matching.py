"""Matches a single term against a wildcard pattern, a fuzzy term or a regular expression."""

import re
from collections.abc import Callable
from functools import lru_cache

from services.search.engine.deadline import until_deadline
from structures.regexp_cost import check_compile_time

REGEXP_BYTES_MAX = 512 << 10
_UNTIMED_LENGTH_MAX = 255
"""The length of a term up to which a wildcard pattern is matched without checking the deadline."""
_REGEXP_ITEM = re.compile(r"\(\?s\)|\(\?i?:|\[[^][]*]|\{[0-9,]+}|\\x..|.", re.DOTALL)
_ANY_CHARACTER_INSTRUCTIONS = 8


def matches_wildcard(parts: list[list[str | None]], term: str, ignore_case: bool) -> bool:
    """Returns whether a term consists of `parts` with any text between them. None matches one character."""

    def found(part: list[str | None], at: int) -> bool:
        pairs = zip(part, term[at : at + len(part)], strict=False)
        return 0 <= at <= len(term) - len(part) and all(
            a is None or a == b or (ignore_case and (a + b).isascii() and a.lower() == b.lower()) for a, b in pairs
        )

    first, *rest = parts
    if not found(first, 0):
        return False
    at = len(first)
    if not rest:
        return at == len(term)
    for part in rest[:-1]:
        starts = range(at, len(term) + 1)
        timed = until_deadline(starts) if len(term) > _UNTIMED_LENGTH_MAX else starts
        at = next((start for start in timed if found(part, start)), len(term) + 1) + len(part)
    return at <= len(term) - len(rest[-1]) and found(rest[-1], len(term) - len(rest[-1]))


def is_within_edits(a: str, b: str, edits: int, transpositions: bool) -> bool:
    """Returns whether the edit distance of two terms is at most `edits`, which must be small."""
    if edits == 0 or abs(len(a) - len(b)) > edits:
        return a == b
    at = 0
    shorter_length = min(len(a), len(b))
    while at < shorter_length and a[at] == b[at]:
        at += 1
    if at == shorter_length:
        return True
    is_transposed = transpositions and a[at : at + 2] == b[at : at + 2][::-1]
    return (
        is_within_edits(a[at + 1 :], b[at + 1 :], edits - 1, transpositions)
        or is_within_edits(a[at + 1 :], b[at:], edits - 1, transpositions)
        or is_within_edits(a[at:], b[at + 1 :], edits - 1, transpositions)
        or (is_transposed and is_within_edits(a[at + 2 :], b[at + 2 :], edits - 1, transpositions))
    )


def count_instructions(pattern: str) -> int:
    """Estimates the size of a translated regular expression in tantivy, which unlike RE2 does not simplify it."""
    groups = [[0]]
    for item in _REGEXP_ITEM.findall(pattern):
        sizes = groups[-1]
        if item in ("(?:", "(?i:"):
            groups.append([3 * (item == "(?i:")])
        elif item == ")":
            groups.pop()
            groups[-1].append(max(1, sum(sizes)))
        elif item[0] == "{":
            bounds = [int(each) for each in item[1:-1].split(",") if each]
            sizes[-1] = (sizes[-1] + ("," in item)) * max(1, *bounds)
        elif item in "?*+":
            sizes[-1] += 1
        elif item[0] in "[.":
            wide = sum(not each.isascii() for each in item) + item.startswith((".", "[^"))
            sizes.append(wide * _ANY_CHARACTER_INSTRUCTIONS + len(item) // 3)
        else:
            sizes.append(len(item[0].encode(errors="replace")))
    return sum(groups[0])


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
