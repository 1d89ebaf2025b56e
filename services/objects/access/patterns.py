"""Policy wildcards: `*` matches any text and `?` one character; `${*}`, `${?}` and `${$}` are literals."""

import re
from collections.abc import Callable
from functools import lru_cache

_TOKEN = re.compile(r"\$\{[*?$]\}|\*+|\?|[^*?$]+|\$", re.DOTALL)
CACHED_CHARACTERS_MAX = 2048
"""The length of the longest pattern that is cached. Policy variables can make a pattern as long as a header."""


def compile_wildcard(pattern: str, *, ignores_case: bool = False) -> Callable[[str], object]:
    """Returns a full-match predicate for a pattern. It runs in O(text length * pattern length), so that a policy cannot
    cause catastrophic backtracking.
    """
    return (_compile_cached if len(pattern) <= CACHED_CHARACTERS_MAX else _compile)(pattern, ignores_case)


def _compile(pattern: str, ignores_case: bool) -> Callable[[str], object]:
    parts = [""]
    for element in _TOKEN.findall(pattern):
        if element[0] == "*":
            parts.append("")
        else:
            parts[-1] += "." if element == "?" else re.escape(element[2] if element.startswith("${") else element)
    expression = parts[0]
    if len(parts) > 1:
        # Each part matches at its first occurrence: atomic groups do not backtrack.
        expression += "".join(f"(?>.*?{part})" for part in parts[1:-1]) + ".*" + parts[-1]
    return re.compile(expression, re.DOTALL | (re.IGNORECASE if ignores_case else 0)).fullmatch


_compile_cached = lru_cache(maxsize=4096)(_compile)


def escape_wildcards(text: str) -> str:
    """Escapes `text` so that it matches literally."""
    return re.sub(r"[*?$]", r"${\g<0>}", text)
