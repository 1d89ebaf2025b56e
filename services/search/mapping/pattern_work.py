"""Estimates the worst work of a regular expression, in the unit of `ANALYSIS_WORK_MAX`.

RE2's slowest engine can be at every item of the expanded pattern at once. The number of instructions is too high an
estimate, because a Unicode class has hundreds.
"""

import re
from math import inf
from typing import NamedTuple

_ITEM = re.compile(
    r"\\Q(?>[^\\]|\\(?!E))*+(?:\\E)?|\\[pPx]\{\w{1,40}\}|\\.|\[:\^?\w{1,6}:\]|\[\^?\]?|\(\?[a-zA-Z-]{0,9}[:)]?"
    r"|\{(\d{1,4})(?:,(\d{0,4}))?\}|.",
    re.DOTALL,
)
_CLASS_WORK = 1 / 4
_LITERAL_WORK = 1 / 16
MATCH_WORK = 128
GROUP_WORK = 32
"""The work of returning one match, and each of its groups."""
_LARGE_AUTOMATON_WORK = 12 * _CLASS_WORK
"""The size from which a pattern can have too many states for RE2's fast engine."""
_LONG_PATTERN_WORK = 64 * _CLASS_WORK
_REREAD_CHARACTERS = 512
"""The average text that a search reads beyond its match, in the worst case and the narrow window."""


class PatternWork(NamedTuple):
    """The work for each character of a text, and for each match."""

    per_character: float
    per_match: int
    """It is zero unless a preferred alternative or an optional part can fail long after the match."""


def pattern_work(pattern: str) -> PatternWork:
    """Returns the estimates for a valid pattern."""
    groups = [0.0]
    last = 0.0
    in_class = False
    has_choice = False
    is_group = False
    # An alternative can read far beyond a match only from its first unbounded repetition on, or if it is very long.
    # Each open group has the `loop_start` before it, and the most work from a repetition to the end of an alternative.
    loop_start = inf
    outer_starts = [inf]
    from_loop = [-inf]
    for match in _ITEM.finditer(pattern):
        item = match[0]
        if not in_class and (item in ("*", "+") or match[2] == ""):
            loop_start = min(loop_start, sum(groups) - last)
        elif not in_class and item == "|":
            from_loop[-1] = max(from_loop[-1], sum(groups) - loop_start)
            loop_start = outer_starts[-1]
        if in_class:
            in_class = item not in ("]", "[]", "[^]")
        elif item[0] == "(":
            if item[-1] != ")":  # Flags without a group do not separate an item from its count.
                groups.append(0)
                outer_starts.append(loop_start)
                from_loop.append(-inf)
        elif item == ")" and len(groups) > 1:
            last = groups.pop()
            is_group = True
            groups[-1] += last
            loop_start = min(loop_start, outer_starts.pop(), sum(groups) - from_loop.pop())
        elif match[1]:
            has_choice |= is_group and match[2] is not None
            groups[-1] += last * (max(1, int(match[2] or match[1])) - 1)
        elif item in ("|", "?") or (is_group and item in "*+"):
            has_choice = True
        elif item.startswith(r"\Q"):
            last = max(last, _LITERAL_WORK)
            groups[-1] += _LITERAL_WORK * len(item)
        elif item not in "*+^$":
            in_class = item[0] == "[" and item[1:2] != ":"
            last = _CLASS_WORK if item[0] in "[.\\" else _LITERAL_WORK
            is_group = False
            groups[-1] += last
    work = sum(groups)
    is_large = max(*from_loop, work - loop_start) >= _LARGE_AUTOMATON_WORK or work >= _LONG_PATTERN_WORK
    return PatternWork(work, int(work * _REREAD_CHARACTERS) if has_choice and is_large else 0)
