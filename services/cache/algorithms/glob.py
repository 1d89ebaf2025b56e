"""Patterns of KEYS, SCAN, PSUBSCRIBE and CONFIG GET: `*`, `?`, `[a-z]`, `[^a]` and `\\` before any of these."""

import re
from collections.abc import Callable
from functools import cache

from structures.memoize import compile_user_pattern, memoize

_TOKEN = re.compile(rb"\\?.|\\", re.DOTALL)
_MEMBER = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
_ELEMENT = re.compile(rb"\[(?>\\.|[^\]])*+\]?|\\.|[^*]", re.DOTALL)
"""A part of a pattern that matches exactly one byte."""
_ELEMENT_OR_STAR = re.compile(_ELEMENT.pattern + rb"|\*", re.DOTALL)

_SHORT_TEXT_BYTES_MAX = 256
"""The length up to which one regular expression matches a string. It can take length x pattern length steps."""
_EAGER_BYTES_MAX = 4096
"""The length of the longest pattern that is compiled at once. Compiling takes about 2 s per megabyte."""
_PARTS_MAX = 1000
"""Maximum number of `*`-separated parts in a pattern. A pattern with more matches nothing, as in Redis."""


@memoize(256, bytes_max=64 << 20, weigh=lambda pattern, *_, **__: 16 * len(pattern))
def matcher(pattern: bytes, ignores_case: bool = False) -> Callable[[bytes], object]:
    """Returns a predicate that tests whether a string matches the entire glob pattern."""
    if len(pattern) <= _EAGER_BYTES_MAX:
        match_short = _compile(pattern, ignores_case)
        has_inner_star = b"*" in pattern.rstrip(b"*")
        if ignores_case or not has_inner_star:
            return match_short
        match_long = cache(lambda: _compile_parts(pattern))
        return lambda text: match_short(text) if len(text) <= _SHORT_TEXT_BYTES_MAX else match_long()(text)
    # Most strings are too short to match a long pattern, so it is compiled only for one that is long enough.
    _, length_min = _ELEMENT.subn(b"", pattern)  # The number of elements.
    compile_once = cache(lambda: _compile(pattern, ignores_case))
    return lambda text: len(text) >= length_min and compile_once()(text)


def linear_superset(pattern: bytes) -> bytes:
    """Returns a pattern that matches at least the same strings, in a time that is linear in their length.

    It replaces each `?` and `[...]` between two stars with a star. `pattern` must be shorter than `_PARTS_MAX`.
    """
    parts = _split_at_stars(pattern)
    for part in parts[1:-1]:
        part[:] = [element if _is_literal(element) else b"*" for element in part]
    return b"*".join(map(b"".join, parts))


def _split_at_stars(pattern: bytes) -> list[list[bytes]]:
    """Returns the elements of each part. Only the first and the last part can be empty."""
    parts: list[list[bytes]] = [[]]
    for element in _ELEMENT_OR_STAR.findall(pattern):
        if element != b"*":
            parts[-1].append(element)
        elif parts[-1] or len(parts) == 1:  # Consecutive stars count as one.
            parts.append([])
    return parts


def _is_literal(element: bytes) -> bool:
    return element[:1] not in b"?["


def _compile_parts(pattern: bytes) -> Callable[[bytes], object]:
    """Returns a predicate that compares the first and the last part in place, and searches for the others."""
    parts = _split_at_stars(pattern)
    if len(parts) == 1 or len(parts) > _PARTS_MAX:
        return _compile(pattern, False)
    first, *inner, last = parts
    match_first = _compile_part(first).match
    match_last = _compile_part(last).match
    searched: list[bytes | re.Pattern[bytes]] = []
    for elements in inner:
        if all(map(_is_literal, elements)):
            searched.append(b"".join(element[-1:] for element in elements))  # This drops the escaping backslashes.
        else:
            searched.append(_compile_part(elements))

    def matches(text: bytes) -> bool:
        start = len(first)
        end = len(text) - len(last)
        if start > end or not match_first(text) or not match_last(text, end):
            return False
        for part in searched:
            if isinstance(part, bytes):
                position = text.find(part, start, end)
                if position < 0:
                    return False
                start = position + len(part)
            elif match := part.search(text, start, end):
                start = match.end()
            else:
                return False
        return True

    return matches


def _compile_part(elements: list[bytes]) -> re.Pattern[bytes]:
    return compile_user_pattern(_translate(b"".join(elements))[0], re.DOTALL)


def _translate(pattern: bytes) -> list[bytes]:
    """Returns the regular expression of each part between stars."""
    parts = [bytearray()]
    members = None  # The content of the open bracket expression, or None outside one.
    for token in _TOKEN.findall(pattern):
        if members is not None:
            if token != b"]":
                members += token
                continue
            parts[-1] += _translate_bracket_expression(bytes(members))
            members = None
        elif token == b"*":
            if parts[-1] or len(parts) == 1:
                parts.append(bytearray())
        elif token == b"[":
            members = bytearray()
        else:
            parts[-1] += b"." if token == b"?" else re.escape(token[-1:])
    if members is not None:
        parts[-1] += _translate_bracket_expression(bytes(members))
    return list(map(bytes, parts))


def _compile(pattern: bytes, ignores_case: bool) -> Callable[[bytes], object]:
    parts = _translate(pattern)
    if len(parts) > _PARTS_MAX:
        return lambda _: False
    expression = parts[0]
    if len(parts) > 1:
        # Atomic groups match each part between stars at its first occurrence, without backtracking.
        expression += b"".join(b"(?>.*?%b)" % part for part in parts[1:-1])
        expression += b".*" + parts[-1]
    flags = re.DOTALL
    if ignores_case:
        flags |= re.IGNORECASE
    return compile_user_pattern(expression, flags).fullmatch


def _translate_bracket_expression(text: bytes) -> bytes:
    members = bytearray()
    for escaped, low, high, plain in _MEMBER.findall(text.removeprefix(b"^")):
        if low:
            members += b"%b-%b" % (re.escape(min(low, high)), re.escape(max(low, high)))
        else:
            members += re.escape(escaped or plain)
    if text.startswith(b"^"):
        return b"[^%b]" % bytes(members) if members else b"."
    return b"[%b]" % bytes(members) if members else b"(?!)"  # An empty set matches nothing.
