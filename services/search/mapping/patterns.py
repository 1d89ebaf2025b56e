"""Users' regular expressions. RE2 runs them, so they cannot backtrack, and lookaround is rejected."""

import re
import sys
from array import array
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from itertools import chain, count
from typing import Any

import tantivy

from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis_work import charge_analysis
from services.search.mapping.pattern_work import GROUP_WORK, MATCH_WORK, pattern_work
from services.search.work_budget import charge_inline, require_thread
from structures.regexp_cost import check_compile_time

LENGTH_MAX = 4096
GROUPS_MAX = 32
PATTERNS_MAX = 128
"""The limit on the components with patterns in an index's analyzers, and on the patterns in its dynamic templates."""
PROGRAM_SIZE_MAX = 10_000
"""The limit on RE2's instructions. The worst time per byte of text is proportional to their number."""
STEPS_PER_CHARACTER = 32
"""The steps of RE2's slowest engine that take as long as the analysis of one character."""
MEMORY_BYTES_MAX = 1 << 20
COMPILED_PATTERNS_MAX = 512
"""All indexes share the compiled patterns, each of which grows with the texts that it has matched."""
WINDOW_BYTES = 16_384
NARROW_WINDOW_BYTES = 1024
WIDE_MATCHES_MAX = 1024
"""The text in which a match is sought first. A pattern such as `a.*b|a` would read the whole text for each match.

After `WIDE_MATCHES_MAX` matches in one text, the narrow window applies, which costs less than a match's other work.
"""
_WIDE_WORK_MAX = 2_000_000
"""The sum of `per_match` after which a large pattern gets the narrow window, in which its matches cost less."""
_ALPHABETIC_END = 0x40001
"""A bound above the last alphabetic character, which is in plane 3."""
Span = tuple[int, int]
_FLAGS = {"CASE_INSENSITIVE": "i", "MULTILINE": "m", "DOTALL": "s", "UNICODE_CASE": "", "": ""}
_POSIX = ("Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Cntrl", "Space")
_SYNTAX = re.compile(
    r"\\Q(?>[^\\]|\\(?!E))*+(?:\\E)?|\\u(?P<code>[0-9a-fA-F]{4})|\\[pP]\{(?P<name>\w+)\}|\\.|\[\^?\]?|\]|&&|\(\?[a-z-]{0,9}U",
    re.DOTALL,
)
_REPLACEMENT = re.compile(r"\\(.)|\$(\d\d?)|\$\{(\w+)\}|([^\\$]+)|.", re.DOTALL)


@cache
def _alphabetic_ranges(escape: str) -> str:
    """Returns the members of a class for `\\p{Alphabetic}` or `\\P{Alphabetic}`. RE2 lacks this property."""
    runs = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.regex(f"{escape}{{Alphabetic}}+")).build()
    codes = chain(range(0xD800), range(0xE000, _ALPHABETIC_END), [sys.maxunicode])
    characters = array("I", codes).tobytes().decode("utf-32")
    return "".join(rf"\x{{{ord(run[0]):x}}}-\x{{{ord(run[-1]):x}}}" for run in runs.analyze(characters))


def _translate(pattern: str) -> str:
    """Converts Java's syntax to RE2's, and rejects the character classes that RE2 would read differently."""
    in_class = False

    def convert(match: re.Match[str]) -> str:
        nonlocal in_class
        text = match[0]
        name = match["name"]
        if in_class and (text[0] == "[" or text == "&&"):
            raise unsupported(f"a nested character class in the pattern [{pattern}]")
        if text[0] == "(" and not in_class:  # In RE2, the flag makes repetitions lazy.
            raise unsupported(f"the flag [U] in the pattern [{pattern}]")
        if text[0] in "[]":
            in_class = text[0] == "["
        if name in _POSIX or name == "IsAlphabetic":
            posix = f"[:{'^' * (text[1] == 'P')}{name.lower()}:]"
            members = posix if name in _POSIX else _alphabetic_ranges(text[:2])
            return members if in_class else f"[{members}]"
        if name:
            return f"{text[:2]}{{{'Nd' if name == 'IsDigit' else name.removeprefix('Is')}}}"
        return rf"\x{{{match['code']}}}" if match["code"] else text

    return _SYNTAX.sub(convert, pattern)


@lru_cache(maxsize=COMPILED_PATTERNS_MAX)
def _compile(source: bytes) -> Any:
    require_thread()
    import re2

    options = re2.Options()
    options.log_errors = False
    options.max_mem = MEMORY_BYTES_MAX
    compiled = re2.compile(source, options)
    re2.purge()  # The module has its own cache.
    return compiled


def evict_compiled_patterns() -> None:
    """Frees the memory of all patterns. Each is compiled again when it is used."""
    _compile.cache_clear()


class Pattern:
    """A regular expression in Java's syntax. `flags` has names of Java's flags, separated by `|`."""

    def __init__(self, pattern: str, flags: str = "") -> None:
        require_thread()
        import re2  # Most indexes have no pattern, and the library takes memory.

        names = [each.strip() for each in flags.upper().split("|")]
        if unknown := set(names) - _FLAGS.keys():
            raise unsupported(f"the regular expression flag [{min(unknown)}]")
        if len(pattern) > LENGTH_MAX:
            raise unsupported(f"a regular expression of more than {LENGTH_MAX} characters")
        prefix = "".join(f"(?{_FLAGS[name]})" for name in names if _FLAGS[name])
        try:
            check_compile_time(pattern)
            self._source = (prefix + _translate(pattern)).encode()
            compiled = _compile(self._source)
        except (re2.error, ValueError) as error:
            reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else error.args[0]
            raise SearchError(ILLEGAL_ARGUMENT, f"invalid or unsupported pattern [{pattern}]: {reason}") from None
        self.groups: int = compiled.groups
        self._byte_cost: float = compiled.programsize / STEPS_PER_CHARACTER
        self._work = pattern_work(pattern)
        if self.groups > GROUPS_MAX or compiled.programsize > PROGRAM_SIZE_MAX or r"\C" in pattern.replace("\\\\", ""):
            raise SearchError(ILLEGAL_ARGUMENT, f"the pattern [{pattern}] is too complex")

    @property
    def _compiled(self) -> Any:
        return _compile(self._source)

    def matches(self, text: str) -> bool:
        """Returns whether the whole text matches."""
        charge_analysis(int(len(text) * self._work.per_character))
        charge_inline(1 + len(data := text.encode()) * self._byte_cost)
        return self._compiled.fullmatch(data) is not None

    def _search(self, data: bytes, at: int, window: int) -> Any:
        """Returns the next match or None. The window grows until a match ends in its first half."""
        charge_inline(1 + (len(data) - at) * self._byte_cost)
        while at + window < len(data):
            if (match := self._compiled.search(data, at, at + window)) and match.end() <= at + window // 2:
                return match
            window *= 4
        return self._compiled.search(data, at)

    def find(self, text: str) -> Iterator[list[Span]]:
        """Yields the character offsets of each match and its groups. An unmatched group has (-1, -1)."""
        charge_analysis(int(len(text) * self._work.per_character))
        data = text.encode()
        at = characters = 0
        wide_matches = min(WIDE_MATCHES_MAX, _WIDE_WORK_MAX // max(1, self._work.per_match))

        def offset(byte: int) -> int:
            return byte if byte < 0 or len(data) == len(text) else characters + len(data[at:byte].decode())

        for number in until_deadline(count()):
            window = WINDOW_BYTES if number < wide_matches else NARROW_WINDOW_BYTES
            if at > len(data) or (match := self._search(data, at, window)) is None:
                return
            reread = self._work.per_match * min(len(data) - match.end(), window) // NARROW_WINDOW_BYTES
            charge_analysis(MATCH_WORK + GROUP_WORK * self.groups + reread)
            is_aligned = (
                match.start() == len(data) or data[match.start()] & 0xC0 != 0x80
            )  # `\B` matches in a character.
            if is_aligned:
                yield [(offset(start), offset(stop)) for start, stop in map(match.span, range(self.groups + 1))]
            following = match.end() + (match.start() == match.end())
            while following < len(data) and data[following] & 0xC0 == 0x80:
                following += 1
            characters = offset(following)
            at = following

    def replacer(self, replacement: str) -> Callable[[str, list[Span]], Iterator[str]]:
        """Parses a replacement with `$1` or `${name}`, and returns a function that yields its parts for a match."""
        names = {name.decode() if isinstance(name, bytes) else name: n for name, n in self._compiled.groupindex.items()}
        parts: list[str | int] = []
        for escaped, digits, name, literal in _REPLACEMENT.findall(replacement):
            # As in Java, a second digit belongs to the number only if that group exists.
            number = digits if digits and int(digits) <= self.groups else digits[:1]
            parts.append(part := escaped or literal or (int(number) if number else names.get(name, GROUPS_MAX + 1)))
            if (isinstance(part, int) and part > self.groups) or len(replacement) > LENGTH_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"invalid replacement [{replacement}]")
            parts.extend(digits[len(number) :])
        return lambda text, spans: (each if isinstance(each, str) else text[slice(*spans[each])] for each in parts)
