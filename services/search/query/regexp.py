"""Translates Lucene's regular expressions to the syntax that tantivy and RE2 have in common."""

import re
import sys
from collections.abc import Iterator

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.engine.term_matching import regexp_matcher
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.query.limits import EXPRESSION_DEPTH_MAX
from services.search.work_budget import require_thread

FLAGS = {"INTERSECTION": 1, "COMPLEMENT": 0x10000, "EMPTY": 4, "ANYSTRING": 8, "INTERVAL": 32, "NONE": 0, "ALL": 255}
"""Lucene's optional operators. As in OpenSearch 3, `ALL` does not include `COMPLEMENT`."""
REGEXP_LENGTH_MAX = 10_000
"""The limit whatever `index.max_regex_length` is. The deadline cannot interrupt RE2's compiler."""
_NAMED_CLASSES = {
    "d": [("0", "9")],
    "s": [("\t", "\n"), ("\r", "\r"), (" ", " ")],
    "w": [("0", "9"), ("A", "Z"), ("_", "_"), ("a", "z")],
}
"""The ranges of each class, in ascending order."""
_LAST_CHARACTER = chr(sys.maxunicode)
_NO_CHARACTER = f"[^\\x00-{_LAST_CHARACTER}]"
_REPETITION = re.compile(r"[?*+]|\{(?P<least>\d{1,9})(?:,(?P<most>\d{0,9}))?\}", re.ASCII)
_LEADING_ZEROS = re.compile(r"(?<!\d)0+(?=\d)")
_QUOTED = re.compile(r'[^"]*')
_INTERVAL = re.compile(r"(\d{1,9})-(\d{1,9})>", re.ASCII)


def parse_flags(text: str) -> int:
    """Returns the value of a list such as `INTERVAL|EMPTY`. An empty text means `ALL`."""
    if not text:
        return FLAGS["ALL"]
    names = {name.strip().upper() for name in text.split("|")}
    names.discard("")
    if unknown := names - FLAGS.keys():
        raise SearchError(ILLEGAL_ARGUMENT, f"Unknown regexp flag [{min(unknown)}]")
    flags = 0
    for name in names:
        flags |= FLAGS[name]
    return flags


def compile_regexp(field: str, text: str, flags: int = FLAGS["ALL"], *, ignore_case: bool = False) -> q.Regexp:
    """Returns the query for a regular expression. Its method `matches` takes linear time. Raises SearchError.

    Only invalid syntax has the type `QUERY_SHARD`, which a lenient query treats as matching nothing.
    """
    if len(text) > REGEXP_LENGTH_MAX:
        raise unsupported(f"a regular expression of more than {REGEXP_LENGTH_MAX} characters")
    require_thread()
    operands = _Parser(text, flags, ignore_case=ignore_case).parse()
    patterns = [f"(?s){operand}" for operand in operands]  # With this flag, a dot also matches a line feed.
    try:
        for pattern in until_deadline(patterns):
            regexp_matcher(pattern)
    except ValueError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"the regular expression [{text}] is too complex: {error}") from None
    return q.Regexp(field, patterns[0], others=tuple(patterns[1:]))


class _Parser:
    """Follows Lucene's grammar, in which an operator is an ordinary character where an operand is expected.

    Each method consumes one construct and returns its translation.
    """

    def __init__(self, text: str, flags: int, *, ignore_case: bool) -> None:
        self._text = text
        self._flags = flags
        self._ignore_case = ignore_case
        self._position = 0

    def parse(self) -> list[str]:
        """Returns the operands of `&`, all of which a term must match."""
        if not self._text:
            return [""]
        alternatives = self._alternatives(depth=0)
        operands = alternatives[0] if len(alternatives) == 1 else [_union(alternatives)]
        if not self._is_at_end():
            raise self._error("expected the end")
        return operands

    def _error(self, problem: str) -> SearchError:
        reason = f"invalid regular expression: {problem} at position {self._position} of [{self._text}]"
        return SearchError(QUERY_SHARD, reason)

    def _is_at_end(self) -> bool:
        return self._position == len(self._text)

    def _peek(self, character: str, flag: str = "") -> bool:
        """Returns whether the next character is an operator. An optional operator requires its flag."""
        if flag and not self._flags & FLAGS[flag]:
            return False
        return self._text.startswith(character, self._position)

    def _take(self, character: str, flag: str = "") -> bool:
        if not self._peek(character, flag):
            return False
        self._position += 1
        return True

    def _next(self) -> str:
        if self._is_at_end():
            raise self._error("unexpected end")
        character = self._text[self._position]
        self._position += 1
        return character

    def _expect(self, pattern: re.Pattern[str], name: str) -> re.Match[str]:
        if (match := pattern.match(self._text, self._position)) is None:
            raise self._error(f"expected {name}")
        self._position = match.end()
        return match

    def _alternatives(self, depth: int) -> list[list[str]]:
        """Returns the operands of `&` for each operand of `|`."""
        alternatives = [self._intersection(depth)]
        while self._take("|"):
            alternatives.append(self._intersection(depth))
        return alternatives

    def _intersection(self, depth: int) -> list[str]:
        operands = [self._sequence(depth)]
        while self._take("&", "INTERSECTION"):
            operands.append(self._sequence(depth))
        return operands

    def _sequence(self, depth: int) -> str:
        parts = [self._repetition(depth)]
        while not self._is_at_end_of_sequence():
            parts.append(self._repetition(depth))
        return "".join(parts)

    def _is_at_end_of_sequence(self) -> bool:
        return self._is_at_end() or self._peek(")") or self._peek("|") or self._peek("&", "INTERSECTION")

    def _repetition(self, depth: int) -> str:
        _check_depth(depth)
        pattern = self._operand(depth)
        while self._peek("{") or _REPETITION.match(self._text, self._position):
            match = self._expect(_REPETITION, "a number of repetitions")
            if match["most"] and int(match["least"]) > int(match["most"]):
                raise self._error("the numbers of repetitions are out of order")
            quantifier = _LEADING_ZEROS.sub("", match[0])
            pattern = f"(?:{pattern}){quantifier}"
            depth += 1
            _check_depth(depth)
        return pattern

    def _operand(self, depth: int) -> str:
        if self._take("~", "COMPLEMENT"):
            raise unsupported("the operator [~] of a regular expression")
        if self._take("["):
            return self._character_class()
        if self._take("("):
            pattern = "" if self._peek(")") else _union(self._alternatives(depth + 1))
            if not self._take(")"):
                raise self._error("expected [)]")
            return f"(?:{pattern})"
        if self._take('"'):
            text = self._expect(_QUOTED, "a text")[0]
            self._next()  # The closing quotation mark is required.
            return "".join(map(self._literal, text))
        if self._take("<", "INTERVAL"):
            first, second = self._expect(_INTERVAL, "an interval such as <1-10>").groups()
            return f"(?:{_interval(first, second)})"
        if self._take("."):
            return "."
        if self._take("#", "EMPTY"):
            return _NO_CHARACTER
        if self._take("@", "ANYSTRING"):
            return ".*"
        if members := self._named_class():
            return f"[{members}]"
        return self._literal(self._character())

    def _literal(self, character: str) -> str:
        escaped = _escape(character)
        return f"(?i:{escaped})" if self._ignore_case else escaped

    def _character(self) -> str:
        self._take("\\")
        return self._next()

    def _character_class(self) -> str:
        negation = "^" if self._take("^") else ""
        members = [self._class_member()]
        while not self._take("]"):
            members.append(self._class_member())
        return f"[{negation}{''.join(members)}]"

    def _class_member(self) -> str:
        if members := self._named_class():
            return members
        first = self._character()
        if self._take("-"):  # Lucene does not ignore the case of a range.
            last = self._character()
            if last < first:
                raise self._error("the ends of a range are out of order")
            return _character_range(first, last)
        if not self._ignore_case:
            return _escape(first)
        variants = (first, first.lower(), first.upper())
        return "".join(_escape(variant) for variant in variants if len(variant) == 1)

    def _named_class(self) -> str:
        """Consumes a class such as `\\d`, if any, and returns its members."""
        name = self._text[self._position + 1 : self._position + 2]
        if not (self._peek("\\") and name.isascii() and name.isalpha()):
            return ""
        if (ranges := _NAMED_CLASSES.get(name.lower())) is None:
            raise self._error(f"unknown character class [\\{name}]")
        self._position += 2
        if name.isupper():
            ranges = _complement(ranges)
        return "".join(_character_range(first, last) for first, last in ranges)


def _check_depth(depth: int) -> None:
    if depth > EXPRESSION_DEPTH_MAX:
        raise unsupported(f"a regular expression with more than {EXPRESSION_DEPTH_MAX} levels of nesting")


def _union(alternatives: list[list[str]]) -> str:
    """Joins alternatives. None may have several operands, because the target syntax has no `&`."""
    if any(len(operands) > 1 for operands in alternatives):
        raise unsupported("the operator [&] within a group or an alternative of a regular expression")
    return "|".join(operands[0] for operands in alternatives)


def _escape(character: str) -> str:
    if character.isascii() and not character.isalnum():
        return f"\\x{ord(character):02x}"
    return character


def _character_range(first: str, last: str) -> str:
    return f"{_escape(first)}-{_escape(last)}"


def _complement(ranges: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Returns the ranges before, between and after the given ones."""
    gaps = []
    start = "\0"
    for first, last in ranges:
        gaps.append((start, chr(ord(first) - 1)))
        start = chr(ord(last) + 1)
    gaps.append((start, _LAST_CHARACTER))
    return gaps


def _interval(first: str, second: str) -> str:
    """Returns the pattern for `<first-second>`. Unless the bounds have the same width, leading zeros are optional."""
    low, high = sorted((int(first), int(second)))
    if len(first) == len(second):
        width = len(first)
        return "|".join(_digits_between(str(low).zfill(width), str(high).zfill(width)))
    alternatives: list[str] = []
    start = low
    while start <= high:
        last_of_width = 10 ** len(str(start)) - 1
        alternatives.extend(_digits_between(str(start), str(min(high, last_of_width))))
        start = last_of_width + 1
    return f"0*(?:{'|'.join(alternatives)})"


def _digits_between(low: str, high: str) -> Iterator[str]:
    """Yields alternatives for the numbers between two bounds of equal length."""
    rest_length = len(low) - 1
    zeros = "0" * rest_length
    nines = "9" * rest_length
    if low[1:] == zeros and high[1:] == nines:
        yield f"[{low[0]}-{high[0]}]" + "[0-9]" * rest_length
    elif low[0] == high[0]:
        for rest in _digits_between(low[1:], high[1:]):
            yield low[0] + rest
    else:
        yield from _digits_between(low, low[0] + nines)
        first_between = int(low[0]) + 1
        last_between = int(high[0]) - 1
        if first_between <= last_between:
            yield from _digits_between(f"{first_between}{zeros}", f"{last_between}{nines}")
        yield from _digits_between(high[0] + zeros, high)
