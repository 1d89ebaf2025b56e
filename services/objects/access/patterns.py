"""Policy wildcards: `*` matches any text and `?` one character; `${*}`, `${?}` and `${$}` are literals."""

import re
from collections.abc import Callable

from structures.memoize import compile_user_pattern, memoize

_TOKEN = re.compile(r"\$\{[*?$]\}|\*+|\?|[^*?$]+|\$", re.DOTALL)


@memoize(4096, bytes_max=32 << 20)
def compile_wildcard(pattern: str, *, ignores_case: bool = False) -> Callable[[str], object]:
    """Returns a full-match predicate for a pattern. It runs in O(text length * pattern length), so that a policy cannot
    cause catastrophic backtracking.
    """
    pieces: list[list[str]] = [[]]
    for element in _TOKEN.findall(pattern):
        if element[0] == "*":
            pieces.append([])
        else:
            pieces[-1].append("." if element == "?" else re.escape(element[2] if element.startswith("${") else element))
    parts = list(map("".join, pieces))
    expression = parts[0]
    if len(parts) > 1:
        # Each part matches at its first occurrence: atomic groups do not backtrack.
        expression += "".join(f"(?>.*?{part})" for part in parts[1:-1]) + ".*" + parts[-1]
    return compile_user_pattern(expression, re.DOTALL | (re.IGNORECASE if ignores_case else 0)).fullmatch


def escape_wildcards(text: str) -> str:
    """Escapes `text` so that it matches literally."""
    return re.sub(r"[*?$]", r"${\g<0>}", text)
