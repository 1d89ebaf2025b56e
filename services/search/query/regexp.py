"""Translates Lucene's regular expressions to the syntax that tantivy and RE2 have in common."""

import re
from collections.abc import Iterator

from services.search.engine import query as q
from services.search.engine.term_matching import regexp_matcher
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.work_budget import require_thread

FLAGS = {"INTERSECTION": 1, "COMPLEMENT": 0x10000, "EMPTY": 4, "ANYSTRING": 8, "INTERVAL": 32, "NONE": 0, "ALL": 255}
"""Lucene's optional operators. As in OpenSearch 3, `ALL` does not include `COMPLEMENT`."""
LENGTH_MAX = 10_000
DEPTH_MAX = 30
"""The limit on nested groups and repetitions."""
INTERSECTED_MAX = 8
"""The limit on the operands of `&`. All must fit in the cache of `regexp_matcher`, or each term compiles them again."""
_CHARACTER_MAX = 0x10FFFF
_CLASSES = {"d": [(48, 57)], "s": [(9, 10), (13, 13), (32, 32)], "w": [(48, 57), (65, 90), (95, 95), (97, 122)]}
_NO_CHARACTER = f"[^\\x00-{chr(_CHARACTER_MAX)}]"
_REPETITION = re.compile(r"[?*+]|\{(\d{1,9})(?:,(\d{0,9}))?\}", re.ASCII)
_QUOTED = re.compile(r'[^"]*')
_INTERVAL = re.compile(r"(\d{1,9})-(\d{1,9})>", re.ASCII)


def parse_flags(text: str) -> int:
    """Returns the value of a list such as `INTERVAL|EMPTY`."""
    names = {name.strip().upper() for name in (text or "ALL").split("|")} - {""}
    if unknown := names - FLAGS.keys():
        raise SearchError(ILLEGAL_ARGUMENT, f"Unknown regexp flag [{min(unknown)}]")
    flags = 0
    for name in names:
        flags |= FLAGS[name]
    return flags


def _escaped(code: int) -> str:
    return chr(code) if code > 127 or chr(code).isalnum() else f"\\x{code:02x}"


def _complement(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    starts = [0, *(last + 1 for _, last in ranges)]
    ends = [*(first - 1 for first, _ in ranges), _CHARACTER_MAX]
    return list(zip(starts, ends, strict=True))


def _digits_between(low: str, high: str) -> Iterator[str]:
    """Yields alternatives for the numbers between two bounds of equal length."""
    if len(low) < 2 or (not low[1:].strip("0") and not high[1:].strip("9")):
        yield f"[{low[0]}-{high[0]}]" + "[0-9]" * (len(low) - 1)
    elif low[0] == high[0]:
        yield from (low[0] + rest for rest in _digits_between(low[1:], high[1:]))
    else:
        zeros = "0" * (len(low) - 1)
        nines = "9" * (len(low) - 1)
        yield from _digits_between(low, low[0] + nines)
        if int(high[0]) - int(low[0]) > 1:
            yield from _digits_between(f"{int(low[0]) + 1}{zeros}", f"{int(high[0]) - 1}{nines}")
        yield from _digits_between(high[0] + zeros, high)


def _interval(first: str, second: str) -> str:
    """Returns the pattern for `<first-second>`. Unless the bounds have the same width, leading zeros are optional."""
    low, high = sorted((int(first), int(second)))
    if len(first) == len(second):
        return "|".join(_digits_between(str(low).zfill(len(first)), str(high).zfill(len(first))))
    widths = range(len(str(low)), len(str(high)) + 1)
    parts = ((max(low, 10 ** (width - 1) * (width > 1)), min(high, 10**width - 1)) for width in widths)
    return f"0*(?:{'|'.join(each for start, end in parts for each in _digits_between(str(start), str(end)))})"


class _Parser:
    """Follows Lucene's grammar, in which an operator is an ordinary character where an operand is expected."""

    def __init__(self, text: str, flags: int, ignore_case: bool) -> None:
        self._text = text
        self._flags = flags
        self._ignore_case = ignore_case
        self._at = 0

    def _error(self, problem: str) -> SearchError:
        return SearchError(
            QUERY_SHARD, f"invalid regular expression: {problem} at position {self._at} of [{self._text}]"
        )

    def _peek(self, character: str, flag: str = "") -> bool:
        return self._text.startswith(character, self._at) and (not flag or bool(self._flags & FLAGS[flag]))

    def _take(self, character: str, flag: str = "") -> bool:
        found = self._peek(character, flag)
        self._at += found
        return found

    def _next(self) -> str:
        if self._at == len(self._text):
            raise self._error("unexpected end")
        self._at += 1
        return self._text[self._at - 1]

    def _expect(self, pattern: re.Pattern[str], name: str) -> re.Match[str]:
        if not (match := pattern.match(self._text, self._at)):
            raise self._error(f"expected {name}")
        self._at = match.end()
        return match

    def parse(self) -> list[str]:
        """Returns patterns, all of which a term must match."""
        patterns = self._union(0) if self._text else [""]
        if self._at < len(self._text):
            raise self._error("expected the end")
        return patterns

    def _union(self, depth: int) -> list[str]:
        alternatives: list[list[str]] = []
        while not alternatives or self._take("|"):
            alternatives.append([self._sequence(depth)])
            while self._take("&", "INTERSECTION"):
                alternatives[-1].append(self._sequence(depth))
        if not depth and len(alternatives) == 1:
            return alternatives[0]
        if any(len(each) > 1 for each in alternatives):
            raise unsupported("the operator [&] within a group or an alternative of a regular expression")
        return ["|".join(each[0] for each in alternatives)]

    def _sequence(self, depth: int) -> str:
        parts = [self._repetition(depth)]
        while not (
            self._at == len(self._text) or self._peek(")") or self._peek("|") or self._peek("&", "INTERSECTION")
        ):
            parts.append(self._repetition(depth))
        return "".join(parts)

    def _repetition(self, depth: int) -> str:
        pattern = self._operand(self._checked(depth))
        while self._peek("{") or _REPETITION.match(self._text, self._at):
            match = self._expect(_REPETITION, "a number of repetitions")
            if match[2] and int(match[1]) > int(match[2]):
                raise self._error("the numbers of repetitions are out of order")
            pattern = f"(?:{pattern})" + re.sub(r"\d+", lambda number: str(int(number[0])), match[0])
            depth = self._checked(depth + 1)
        return pattern

    def _checked(self, depth: int) -> int:
        if depth > DEPTH_MAX:
            raise unsupported(f"a regular expression with more than {DEPTH_MAX} levels of nesting")
        return depth

    def _operand(self, depth: int) -> str:
        if self._take("~", "COMPLEMENT"):
            raise unsupported("the operator [~] of a regular expression")
        if self._take("["):
            negation = "^" * self._take("^")
            members = [self._class_member()]
            while not self._take("]"):
                members.append(self._class_member())
            return f"[{negation}{''.join(members)}]"
        if self._take("("):
            pattern = "" if self._peek(")") else self._union(depth + 1)[0]
            if not self._take(")"):
                raise self._error("expected [)]")
            return f"(?:{pattern})"
        if self._take('"'):
            text = self._expect(_QUOTED, "a text")[0]
            self._next()
            return "".join(map(self._literal, text))
        if self._take("<", "INTERVAL"):
            return f"(?:{_interval(*self._expect(_INTERVAL, 'an interval such as <1-10>').groups())})"
        for character, flag, pattern in ((".", "", "."), ("#", "EMPTY", _NO_CHARACTER), ("@", "ANYSTRING", ".*")):
            if self._take(character, flag):
                return pattern
        return f"[{named}]" if (named := self._named_class()) else self._literal(self._character())

    def _literal(self, character: str) -> str:
        return f"(?i:{_escaped(ord(character))})" if self._ignore_case else _escaped(ord(character))

    def _character(self) -> str:
        self._take("\\")
        return self._next()

    def _named_class(self) -> str:
        """Consumes a class such as `\\d`, if any, and returns its members."""
        name = self._text[self._at + 1 : self._at + 2]
        if not (self._peek("\\") and name.isascii() and name.isalpha()):
            return ""
        if (ranges := _CLASSES.get(name.lower())) is None:
            raise self._error(f"unknown character class [\\{name}]")
        self._at += 2
        ranges = _complement(ranges) if name.isupper() else ranges
        return "".join(f"{_escaped(first)}-{_escaped(last)}" for first, last in ranges)

    def _class_member(self) -> str:
        if named := self._named_class():
            return named
        first = self._character()
        if not self._take("-"):  # Lucene does not ignore the case of a range.
            cases = (first, first.lower(), first.upper()) if self._ignore_case else (first,)
            return "".join(_escaped(ord(each)) for each in cases if len(each) == 1)
        if (last := self._character()) < first:
            raise self._error("the ends of a range are out of order")
        return f"{_escaped(ord(first))}-{_escaped(ord(last))}"


def compile_regexp(field: str, text: str, flags: int = FLAGS["ALL"], *, ignore_case: bool = False) -> q.Regexp:
    """Returns the query for a regular expression. Its method `matches` takes linear time. Raises SearchError.

    Only invalid syntax has the type `QUERY_SHARD`, which a lenient query treats as matching nothing.
    """
    if len(text) > LENGTH_MAX:
        raise unsupported(f"a regular expression of more than {LENGTH_MAX} characters")
    require_thread()
    first, *others = (f"(?s){each}" for each in _Parser(text, flags, ignore_case).parse())
    if len(others) >= INTERSECTED_MAX:
        raise unsupported(f"a regular expression with more than {INTERSECTED_MAX} operands of [&]")
    query = q.Regexp(field, first, tuple(others))
    try:
        for pattern in (first, *others):
            regexp_matcher(pattern)
    except ValueError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"the regular expression [{text}] is too complex: {error}") from None
    return query
