"""A depth-limited parser for Lucene's query syntax. tantivy's own parser overflows its stack on deep nesting."""

import re
from contextlib import nullcontext
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import QUERY_SHARD, SearchError
from services.search.options import Options
from services.search.query.combining import boosted, parse_boost, with_minimum
from services.search.query.field_selection import select_fields
from services.search.query.leaves import Leaves
from services.search.query.limits import DEPTH_MAX, check_text_length
from services.search.query.query_string_values import Target, ValueBuilder
from services.search.query.wildcards import has_wildcards

_WORD = re.compile(r'(?:\\.|[^\s\\()\[\]{}:^~"!/])+|!(?=\s)', re.DOTALL)
_QUOTED = re.compile(r'"((?:\\.|[^"\\])*)"', re.DOTALL)
_REGEXP = re.compile(r"/((?:\\/|[^/])*)/")
_RANGE = re.compile(r'([\[{])\s*("[^"]*"|[^\s"\]}]+)\s+TO\s+("[^"]*"|[^\s"\]}]+)\s*([\]}])')
_COMPARISON = re.compile(r"([<>]=?)(?!=)((?:\\.|[^\s()^])+)", re.DOTALL)
_CONJUNCTION = re.compile(r"(?:AND|OR)(?![^\s(])|&&|\|\|")
_MODIFIER = re.compile(r"NOT(?![^\s(])|[-+!](?!\s)")
_BOOST = re.compile(r"\^([\d.]{0,9})")
_TILDE = re.compile(r"~([\d.]{0,9})")
_SPECIAL_CHARACTER = r'[-\\+!():^\[\]"{}~*?|&/]'
_EMPTY_GROUP = re.compile(r"\s*\)")
_LONE_ASTERISK = re.compile(r'\*(?![^\s()\[\]{}:^~"!/])')
_ENDS_PLAIN_WORDS = re.compile(f"[:^~]|{_LONE_ASTERISK.pattern}")
"""A token that keeps the preceding word out of a run of plain words."""
_SPACE = re.compile(r"\s+")
_AND = ("AND", "&&")
_OR = ("OR", "||")
_KEYWORDS = (*_AND, *_OR, "NOT")
_NEGATIONS = ("NOT", "-", "!")
_PREFIX_OPERATORS = ("+", "-", "!", "<", ">")
_COMPARISON_BOUNDS = {">": "gt", ">=": "gte", "<": "lt", "<=": "lte"}
_BRACKET_BOUNDS = {"{": "gt", "[": "gte", "}": "lt", "]": "lte"}


class _Occur(Enum):
    """The role of a clause in its group."""

    MUST = auto()
    SHOULD = auto()
    MUST_NOT = auto()


class _Clause(Struct):
    """A clause of a group. The conjunction that follows it can change `occur`."""

    occur: _Occur
    query: q.Query


def parse_query_string(leaves: Leaves, options: Options) -> q.Query:
    """Compiles the body of a `query_string` query."""
    minimum = options.text("minimum_should_match", "").strip()
    options.choice("enable_position_increments", ("true",), "true")
    options.integer("max_determinized_states", 0)
    text = options.text("query")
    if options.flag("escape"):
        text = re.sub(_SPECIAL_CHARACTER, r"\\\g<0>", text)
    target = _select(leaves, options.texts("default_field"), options.texts("fields"))
    builder = ValueBuilder(leaves, options)
    check_text_length(text)
    query = _Parser(leaves, builder, text, target).parse()
    if query is None:
        return q.NOTHING
    return with_minimum(query, minimum)


def _select(leaves: Leaves, names: list[str], patterns: list[str]) -> Target:
    """Returns the fields that the names and the patterns select. Only `names` can select objects."""
    selection = select_fields(leaves, patterns + names)
    objects = [name for name in names if name and name in leaves.mapping.objects]
    return Target(selection.fields, objects, selection.is_all)


def _unescape(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL)


def _unquote(bound: str) -> str:
    is_quoted = len(bound) > 1 and bound.startswith('"') and bound.endswith('"')
    return _unescape(bound[1:-1] if is_quoted else bound)


class _Parser:
    """Parses the text with the precedence rules of Lucene's classic parser. A query of None has no terms."""

    def __init__(self, leaves: Leaves, builder: ValueBuilder, text: str, default_target: Target) -> None:
        self._leaves = leaves
        self._builder = builder
        self._text = text
        self._position = 0
        self._default_target = default_target
        self._is_and_by_default = builder.options.operator == "and"

    def parse(self) -> q.Query | None:
        return self._group(self._default_target, depth=0)

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Consumes and returns a match at the current position, if there is one."""
        if match := pattern.match(self._text, self._position):
            self._position = match.end()
        return match

    def _take_text(self, text: str) -> bool:
        if not self._text.startswith(text, self._position):
            return False
        self._position += len(text)
        return True

    def _take_operator(self, pattern: re.Pattern[str]) -> str:
        """Consumes an operator and the space after it. Returns an empty string if there is none."""
        match = self._take(pattern)
        self._take(_SPACE)
        return match[0] if match else ""

    def _error(self, problem: str) -> SearchError:
        reason = f"Failed to parse query: {problem} at column {self._position + 1} of [{self._text}]"
        return SearchError(QUERY_SHARD, reason)

    def _group(self, target: Target, depth: int) -> q.Query | None:
        """Parses clauses up to the closing parenthesis, or at depth 0 up to the end of the text."""
        if depth > DEPTH_MAX:
            raise self._error(f"parentheses are nested more than {DEPTH_MAX} levels deep")
        start = self._position
        if depth > 0 and _EMPTY_GROUP.match(self._text, start):  # Omitting it would widen the query.
            raise self._error("expected a term")
        clauses: list[_Clause] = []
        modifier = ""
        while True:
            is_first = self._position == start
            self._take(_SPACE)
            is_complete = self._take_text(")") if depth > 0 else self._position == len(self._text)
            if is_complete:
                break
            self._leaves.count_clauses()
            if words := self._plain_words():
                self._add_words(clauses, self._builder.match(target, _unescape(words)))
                continue
            conjunction = "" if is_first else self._take_operator(_CONJUNCTION)
            modifier = self._take_operator(_MODIFIER)
            context = self._leaves.negation() if modifier in _NEGATIONS else nullcontext()
            with context:
                query = self._clause(target, depth)
            if clauses:
                self._apply_conjunction(clauses[-1], conjunction)
            if query is not None:
                clauses.append(_Clause(self._occur(conjunction, modifier), query))
        return _combine(clauses, ends_with_modifier=bool(modifier))

    def _add_words(self, clauses: list[_Clause], query: q.Query | None) -> None:
        """Adds the query for a run of plain words. If it is a `Bool`, each word becomes a clause of the group."""
        if query is None:
            return
        occur = _Occur.MUST if self._is_and_by_default else _Occur.SHOULD
        words = query.must + query.should if isinstance(query, q.Bool) else (query,)
        clauses.extend(_Clause(occur, word) for word in words)

    def _apply_conjunction(self, previous: _Clause, conjunction: str) -> None:
        """Changes the role of the clause before `AND` or `OR`, unless it is negated."""
        if previous.occur is _Occur.MUST_NOT:
            return
        if conjunction in _AND:
            previous.occur = _Occur.MUST
        elif conjunction in _OR and self._is_and_by_default:
            previous.occur = _Occur.SHOULD

    def _occur(self, conjunction: str, modifier: str) -> _Occur:
        """Returns the role of the clause after a conjunction and a modifier, either of which can be empty."""
        if modifier in _NEGATIONS:
            return _Occur.MUST_NOT
        if self._is_and_by_default:
            return _Occur.SHOULD if conjunction in _OR else _Occur.MUST
        if modifier == "+" or conjunction in _AND:
            return _Occur.MUST
        return _Occur.SHOULD

    def _plain_words(self) -> str:
        """Consumes and returns a run of two or more plain words, if any. Lucene analyzes it as one text."""
        words = []
        start = self._position
        end = start
        while match := self._take(_WORD):
            word = match[0]
            if word.startswith(_PREFIX_OPERATORS) or word in _KEYWORDS or has_wildcards(word):
                break
            self._take(_SPACE)
            if self._take(_ENDS_PLAIN_WORDS) or self._take(_CONJUNCTION):
                break
            words.append(word)
            end = self._position
        if len(words) < 2:
            self._position = start
            return ""
        self._position = end
        return " ".join(words)

    def _clause(self, target: Target, depth: int) -> q.Query | None:
        """Parses a group or a value, with an optional field name before it and an optional boost after it."""
        name = self._field_name()
        if name == "_exists_":
            target = Target([], is_exists=True)
        elif name:
            target = _select(self._leaves, [_unescape(name)], [])
        if self._take_text("("):
            if target.is_all and target != self._default_target:
                # Within a group, only the default fields can count as all fields.
                target = replace(target, is_all=False)
            query = self._group(target, depth + 1)
        else:
            query = self._value(target)
        boost = self._take(_BOOST)
        if query is None or boost is None:
            return query
        return boosted(query, parse_boost(boost[1]))

    def _field_name(self) -> str:
        """Consumes `NAME:` and returns the name. Returns an empty string if the clause has none."""
        start = self._position
        word = self._take(_WORD)
        name = word[0] if word else ""
        is_comparison = name.startswith(("<", ">"))
        if name and not is_comparison and self._take_text(":"):
            self._take(_SPACE)
            return name
        self._position = start
        return ""

    def _value(self, target: Target) -> q.Query | None:
        builder = self._builder
        if quoted := self._take(_QUOTED):
            tilde = self._take(_TILDE)
            slop_text = tilde[1] if tilde else ""
            return builder.phrase(target, _unescape(quoted[1]), slop_text)
        if (bounds := self._bounds()) is not None:
            return builder.range(target, bounds)
        if regexp := self._take(_REGEXP):
            return builder.regexp(target, regexp[1])
        match = self._take(_WORD)
        if match is None or match[0] in _KEYWORDS:
            raise self._error("expected a term")
        word = match[0]
        if word == "*":
            return builder.any_value(target)
        if tilde := self._take(_TILDE):
            return builder.fuzzy(target, _unescape(word), fuzziness=tilde[1])
        if target.is_exists or not has_wildcards(word):
            return builder.match(target, _unescape(word))
        if word.startswith(("*", "?")) and not builder.allows_leading_wildcard:
            raise self._error("'*' or '?' not allowed as first character in WildcardQuery")
        if word.endswith("*") and not has_wildcards(word[:-1]):
            return builder.prefix(target, _unescape(word[:-1]))
        return builder.wildcard(target, word)

    def _bounds(self) -> dict[str, str] | None:
        """Consumes a range such as `[1 TO *}` or a comparison such as `>=1`, if any, and returns its bounds."""
        if span := self._take(_RANGE):
            opening, lower, upper, closing = span.groups()
            ends = {_BRACKET_BOUNDS[opening]: lower, _BRACKET_BOUNDS[closing]: upper}
            return {operator: _unquote(end) for operator, end in ends.items() if end != "*"}
        if comparison := self._take(_COMPARISON):
            symbol, end = comparison.groups()
            return {_COMPARISON_BOUNDS[symbol]: _unquote(end)}
        return None


def _combine(clauses: list[_Clause], *, ends_with_modifier: bool) -> q.Query | None:
    """Returns the query for the clauses of a group."""
    if not clauses:
        return None
    must = tuple(clause.query for clause in clauses if clause.occur is _Occur.MUST)
    should = tuple(clause.query for clause in clauses if clause.occur is _Occur.SHOULD)
    must_not = tuple(clause.query for clause in clauses if clause.occur is _Occur.MUST_NOT)
    if len(clauses) == 1 and not must_not and not ends_with_modifier:
        return clauses[0].query
    if must:
        return q.Bool(must=must, should=should, must_not=must_not)
    if should:
        return q.Bool(should=should, must_not=must_not, minimum=1)
    return q.Bool(must=(q.All(),), must_not=must_not)
