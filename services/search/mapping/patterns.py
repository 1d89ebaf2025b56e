"""Users' regular expressions. RE2 runs them, so they cannot backtrack, and lookaround is rejected.

A call to RE2 cannot be interrupted. The limits on a pattern bound the time that it takes for each byte of text.
"""

import re
import sys
from array import array
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from itertools import chain
from typing import Any

import tantivy

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analyzer_output import count_output
from services.search.work_budget import INLINE_BYTES_MAX, require_thread
from structures.regexp_cost import check_compile_time

LENGTH_MAX = 4096
"""The characters of a pattern or a replacement."""
GROUPS_MAX = 32
PROGRAM_SIZE_MAX = 10_000
"""The limit on RE2's instructions. The worst time per byte of text is proportional to their number."""
MEMORY_BYTES_MAX = 1 << 20
"""The memory of one compiled pattern, which grows with the texts that it has matched."""
COMPILED_PATTERNS_MAX = 512
"""The size of the cache of compiled patterns, which all indexes share."""
WINDOW_BYTES = 16_384
"""The text in which a match is sought first. A pattern such as `a.*b|a` would read the whole text for each match."""
NARROW_WINDOW_BYTES = 1024
WIDE_MATCHES_MAX = 1024
"""The matches in one text after which the narrow window applies. The windows can affect the indexed terms."""
_WINDOW_GROWTH = 4
_SHORT_PROGRAM_SIZE = 32
"""The instructions of a pattern that may match `INLINE_BYTES_MAX` on the event loop. A larger one may match less."""
_MATCH_BYTES = 128
"""The size of the spans of one match, which count toward the analyzers' output even if they change nothing."""
_REPETITIONS_PER_COPY = 16
"""A text counts toward the analyzers' output once for this many counted repetitions in the pattern.

RE2 can be within all 1,000 repetitions of `[ab]{1000}` at once, and one call then takes minutes on a long text. The
number of instructions does not show this, because a Unicode class has as many and is fast.
"""

Span = tuple[int, int]
"""The start and end of a match or a group."""

_FLAGS = {"CASE_INSENSITIVE": "(?i)", "MULTILINE": "(?m)", "DOTALL": "(?s)", "UNICODE_CASE": "", "": ""}
_POSIX = ("Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Cntrl", "Space")
_SYNTAX = re.compile(
    r"\\Q(?>[^\\]|\\(?!E))*+(?:\\E)?"  # Quoted text.
    r"|\\u(?P<code>[0-9a-fA-F]{4})"
    r"|\\[pP]\{(?P<property>\w+)\}"
    r"|\\."
    r"|\[\^?\]?|\]|&&"  # The start, the end and the intersection of classes.
    r"|\(\?[a-z-]{0,9}U",  # Flags that include `U`.
    re.DOTALL,
)
_REPETITION = re.compile(r"\\x\{|\\.|\{(?:\d{1,4},)?(\d{1,4}),?\}", re.DOTALL)
"""An escape, or a counted repetition with its highest count."""
_REPLACEMENT = re.compile(r"\\(.)|\$(\d\d?)|\$\{(\w+)\}|([^\\$]+)|.", re.DOTALL)
"""One part of a replacement: an escaped character, a group's number, a group's name, text, or an invalid character."""
_SURROGATES = range(0xD800, 0xE000)
_ALPHABETIC_END = 0x40001
"""A bound above the last alphabetic character, which is in plane 3."""


@cache
def _alphabetic_ranges(escape: str) -> str:
    """Returns the members of a class for `\\p{Alphabetic}` or `\\P{Alphabetic}`. RE2 lacks this property."""
    # tantivy knows the property, so it splits a text of the code points, in order, into the runs that match.
    tokenizer = tantivy.Tokenizer.regex(f"{escape}{{Alphabetic}}+")
    analyzer = tantivy.TextAnalyzerBuilder(tokenizer).build()
    codes = chain(range(_SURROGATES.start), range(_SURROGATES.stop, _ALPHABETIC_END), [sys.maxunicode])
    characters = array("I", codes).tobytes().decode("utf-32")
    ranges = []
    for run in analyzer.analyze(characters):
        first = ord(run[0])
        last = ord(run[-1])
        ranges.append(rf"\x{{{first:x}}}-\x{{{last:x}}}")
    return "".join(ranges)


def _translate_property(escape: str, name: str, in_class: bool) -> str:
    """Returns RE2's form of a character property. `escape` is `\\p`, or `\\P` for its complement."""
    if name in _POSIX:
        negation = "^" if escape == r"\P" else ""
        members = f"[:{negation}{name.lower()}:]"
    elif name == "IsAlphabetic":
        members = _alphabetic_ranges(escape)
    elif name == "IsDigit":
        return f"{escape}{{Nd}}"
    else:
        return f"{escape}{{{name.removeprefix('Is')}}}"
    return members if in_class else f"[{members}]"


def _translate(pattern: str) -> str:
    """Converts Java's syntax to RE2's, and rejects the character classes that RE2 would read differently."""
    in_class = False

    def convert(match: re.Match[str]) -> str:
        nonlocal in_class
        text = match[0]
        if match["property"]:
            return _translate_property(text[:2], match["property"], in_class)
        if match["code"]:
            return rf"\x{{{match['code']}}}"
        opens_class = text.startswith("[")
        if in_class and (opens_class or text == "&&"):
            raise unsupported(f"a nested character class in the pattern [{pattern}]")
        sets_flag_u = text.startswith("(") and not in_class
        if sets_flag_u:  # In RE2, the flag makes repetitions lazy.
            raise unsupported(f"the flag [U] in the pattern [{pattern}]")
        if opens_class:
            in_class = True
        elif text == "]":
            in_class = False
        return text

    return _SYNTAX.sub(convert, pattern)


def _inline_flags(flags: str) -> str:
    """Converts the names of Java's flags to a prefix for a pattern."""
    names = [name.strip() for name in flags.upper().split("|")]
    if unknown := set(names) - _FLAGS.keys():
        raise unsupported(f"the regular expression flag [{min(unknown)}]")
    return "".join(_FLAGS[name] for name in names)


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


def _decoded(text: str | bytes) -> str:
    return text.decode(errors="replace") if isinstance(text, bytes) else text


def _is_inside_character(data: bytes, offset: int) -> bool:
    """Returns whether an offset points to a continuation byte of UTF-8."""
    return offset < len(data) and data[offset] & 0b1100_0000 == 0b1000_0000


class Pattern:
    """A regular expression in Java's syntax. `flags` has names of Java's flags, separated by `|`."""

    def __init__(self, pattern: str, flags: str = "") -> None:
        require_thread()
        import re2  # Most indexes have no pattern, and the library takes memory.

        prefix = _inline_flags(flags)
        if len(pattern) > LENGTH_MAX:
            raise unsupported(f"a regular expression of more than {LENGTH_MAX} characters")
        try:
            check_compile_time(pattern)
            self._source = (prefix + _translate(pattern)).encode()
            compiled = _compile(self._source)
        except (re2.error, ValueError) as error:
            reason = f"invalid or unsupported pattern [{pattern}]: {_decoded(error.args[0])}"
            raise SearchError(ILLEGAL_ARGUMENT, reason) from None
        matches_single_bytes = r"\C" in pattern.replace("\\\\", "")
        if compiled.groups > GROUPS_MAX or compiled.programsize > PROGRAM_SIZE_MAX or matches_single_bytes:
            raise SearchError(ILLEGAL_ARGUMENT, f"the pattern [{pattern}] is too complex")
        self.groups: int = compiled.groups
        self._repetitions = sum(int(count) for count in _REPETITION.findall(pattern) if count)
        self._inline_bytes_max: int = INLINE_BYTES_MAX * _SHORT_PROGRAM_SIZE // compiled.programsize

    @property
    def _compiled(self) -> Any:
        return _compile(self._source)

    def _encode(self, text: str) -> bytes:
        """Returns the input for RE2. Raises SearchError or ThreadRequired if matching it could take too long."""
        count_output(len(text) * self._repetitions // _REPETITIONS_PER_COPY)
        data = text.encode()
        if len(data) > self._inline_bytes_max:
            require_thread()
        return data

    def matches(self, text: str) -> bool:
        """Returns whether the whole text matches."""
        return self._compiled.fullmatch(self._encode(text)) is not None

    def _search(self, data: bytes, start: int, window: int) -> Any:
        """Returns the next match or None. The window grows until a match ends in its first half."""
        while start + window < len(data):
            match = self._compiled.search(data, start, start + window)
            if match and match.end() <= start + window // 2:
                return match
            window *= _WINDOW_GROWTH
        return self._compiled.search(data, start)

    def find(self, text: str) -> Iterator[list[Span]]:
        """Yields the character offsets of each match and its groups. An unmatched group has (-1, -1)."""
        data = self._encode(text)
        is_ascii = len(data) == len(text)
        # The next search starts at this byte of `data`, which is this character of `text`.
        next_byte = 0
        next_character = 0

        def to_character(byte: int) -> int:
            if is_ascii or byte < 0:
                return byte
            return next_character + len(data[next_byte:byte].decode())

        match_count = 0
        while next_byte <= len(data):
            window = WINDOW_BYTES if match_count < WIDE_MATCHES_MAX else NARROW_WINDOW_BYTES
            match = self._search(data, next_byte, window)
            if match is None:
                return
            count_output(_MATCH_BYTES)
            match_count += 1
            start, end = match.span()
            if not _is_inside_character(data, start):  # `\B` also matches between the bytes of a character.
                spans = [match.span(group) for group in range(self.groups + 1)]
                if not is_ascii:
                    spans = [(to_character(first), to_character(last)) for first, last in spans]
                yield spans
            if start == end:  # The next search must not find the same empty match.
                end += 1
            while _is_inside_character(data, end):
                end += 1
            next_character = to_character(end)
            next_byte = end

    def replacer(self, replacement: str) -> Callable[[str, list[Span]], Iterator[str]]:
        """Parses a replacement with `$1` or `${name}`, and returns a function that yields its parts for a match."""
        parts = self._parse_replacement(replacement)

        def replace(text: str, spans: list[Span]) -> Iterator[str]:
            for part in parts:
                if isinstance(part, str):
                    yield part
                else:
                    start, end = spans[part]
                    yield text[start:end]

        return replace

    def _parse_replacement(self, replacement: str) -> list[str | int]:
        """Returns the literal texts and the group numbers of a replacement."""
        invalid = SearchError(ILLEGAL_ARGUMENT, f"invalid replacement [{replacement}]")
        if len(replacement) > LENGTH_MAX:
            raise invalid
        numbers = {_decoded(name): number for name, number in self._compiled.groupindex.items()}
        parts: list[str | int] = []
        for escaped, digits, name, literal in _REPLACEMENT.findall(replacement):
            if escaped or literal:
                parts.append(escaped or literal)
            elif name in numbers:
                parts.append(numbers[name])
            elif digits and int(digits) <= self.groups:
                parts.append(int(digits))
            elif digits and int(digits[0]) <= self.groups:
                # As in Java, a second digit belongs to the number only if that group exists.
                parts += [int(digits[0]), digits[1]]
            else:
                raise invalid
        return parts
