"""Patterns of KEYS, SCAN, PSUBSCRIBE and CONFIG GET: `*`, `?`, `[a-z]`, `[^a]` and `\\` before any of these."""

import re
from collections.abc import Callable
from functools import lru_cache

_TOKEN = re.compile(rb"\\?.|\\", re.DOTALL)
_MEMBER = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)

_PARTS_MAX = 1000
"""Maximum number of `*`-separated parts in a pattern. A pattern with more matches nothing, as in Redis."""


@lru_cache(256)
def matcher(pattern: bytes, ignores_case: bool = False) -> Callable[[bytes], object]:
    """Returns a predicate that tests whether a string matches the entire glob pattern."""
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
    return re.compile(first, re.DOTALL | (re.IGNORECASE if ignores_case else 0)).fullmatch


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
