"""Patterns of KEYS, SCAN, PSUBSCRIBE and CONFIG GET: `*`, `?`, `[a-z]`, `[^a]` and `\\` before any of these."""

import re
from collections.abc import Callable
from functools import cache

from structures.memoize import compile_user_pattern, memoize

_TOKEN = re.compile(rb"\\?.|\\", re.DOTALL)
_MEMBER = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
_ELEMENT = re.compile(rb"\[(?>\\.|[^\]])*+\]?|\\.|[^*]", re.DOTALL)
"""A part of a pattern that matches exactly one byte."""

_EAGER_BYTES_MAX = 4096
"""The length of the longest pattern that is compiled at once. Compiling takes about 2 s per megabyte."""
_PARTS_MAX = 1000
"""Maximum number of `*`-separated parts in a pattern. A pattern with more matches nothing, as in Redis."""


@memoize(256, bytes_max=64 << 20, weigh=lambda pattern, *_, **__: 16 * len(pattern))
def matcher(pattern: bytes, ignores_case: bool = False) -> Callable[[bytes], object]:
    """Returns a predicate that tests whether a string matches the entire glob pattern."""
    if len(pattern) <= _EAGER_BYTES_MAX:
        return _compile(pattern, ignores_case)
    # Most strings are too short to match a long pattern, so it is compiled only for one that is long enough.
    length_min = _ELEMENT.subn(b"", pattern)[1]
    compile_once = cache(lambda: _compile(pattern, ignores_case))
    return lambda text: len(text) >= length_min and compile_once()(text)


def _compile(pattern: bytes, ignores_case: bool) -> Callable[[bytes], object]:
    parts, members = [bytearray()], None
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
    if len(parts) > _PARTS_MAX:
        return lambda _: False
    first, *others = map(bytes, parts)
    if others:
        # Atomic groups match each part between stars at its first occurrence, without backtracking.
        first += b"".join(b"(?>.*?%b)" % part for part in others[:-1]) + b".*" + others[-1]
    return compile_user_pattern(first, re.DOTALL | (re.IGNORECASE if ignores_case else 0)).fullmatch


def _translate_bracket_expression(text: bytes) -> bytes:
    members = bytearray()
    for escaped, low, high, plain in _MEMBER.findall(text.removeprefix(b"^")):
        if low:
            members += b"%b-%b" % (re.escape(min(low, high)), re.escape(max(low, high)))
        else:
            members += re.escape(escaped or plain)
    if text.startswith(b"^"):
        return b"[^%b]" % bytes(members) if members else b"."
    return b"[%b]" % bytes(members) if members else b"(?!)"
