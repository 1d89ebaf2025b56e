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
    segments: list[list[str]] = [[]]  # The regular expressions for the elements between asterisks.
    for element in _TOKEN.findall(pattern):
        if element.startswith("*"):
            segments.append([])
        elif element == "?":
            segments[-1].append(".")
        elif element.startswith("${"):
            literal = element[2:-1]
            segments[-1].append(re.escape(literal))
        else:
            segments[-1].append(re.escape(element))
    expression, *rest = map("".join, segments)
    if rest:
        *inner, last = rest
        # Each inner segment matches at its first occurrence: atomic groups do not backtrack.
        expression += "".join(f"(?>.*?{segment})" for segment in inner)
        expression += f".*{last}"
    flags = re.DOTALL
    if ignores_case:
        flags |= re.IGNORECASE
    return compile_user_pattern(expression, flags).fullmatch


def escape_wildcards(text: str) -> str:
    """Escapes `text` so that it matches literally."""
    return re.sub(r"[*?$]", r"${\g<0>}", text)
