"""A depth-limited parser for Lucene's query syntax. tantivy's own parser overflows its stack on deep nesting."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.mapping.settings import setting_flag
from services.search.options import Options
from services.search.query import leaves as build
from services.search.query.wildcards import normalize_wildcard, wildcard_parts

_Fields: TypeAlias = list[tuple[Field, float]]
_EXISTS: _Fields = []
"""Stands for the field `_exists_`, whose values are the names of fields."""
_OBJECT = "object"
"""The type of a field that stands for an object. Only the value `*` matches it."""
_WORD = re.compile(r'(?:\\.|[^\s\\()\[\]{}:^~"!/])+|!(?=\s)', re.DOTALL)
_QUOTED = re.compile(r'"((?:\\.|[^"\\])*)"', re.DOTALL)
_REGEXP = re.compile(r"/((?:\\/|[^/])*)/")
_RANGE = re.compile(r'([\[{])\s*("[^"]*"|[^\s"\]}]+)\s+TO\s+("[^"]*"|[^\s"\]}]+)\s*([\]}])')
_COMPARISON = re.compile(r"([<>]=?)(?!=)((?:\\.|[^\s()^])+)", re.DOTALL)
_CONJUNCTION = re.compile(r"(?:AND|OR)(?![^\s(])|&&|\|\|")
_MODIFIER = re.compile(r"NOT(?![^\s(])|[-+!](?!\s)")
_SUFFIX = re.compile(r"([~^])([\d.]{0,9})")
_SPECIAL = r'[-\\+!():^\[\]"{}~*?|&/]'
_EMPTY_GROUP = re.compile(r"\s*\)")
_ASTERISK = re.compile(r'\*(?![^\s()\[\]{}:^~"!/])')
_ENDS_WORDS = re.compile(f"[:^~]|{_ASTERISK.pattern}")
"""A token that keeps the preceding word out of a run of plain words."""
_SPACE = re.compile(r"\s+")
_KEYWORDS = ("AND", "OR", "NOT", "&&", "||")
_OPERATORS = {">": "gt", ">=": "gte", "<": "lt", "<=": "lte"}


def _unescape(text: str) -> str:
    return re.sub(r"(?s)\\(.)", r"\1", text)


def _is_pattern(text: str) -> bool:
    return len(parts := wildcard_parts(text)) > 1 or None in parts[0]


class _Parser:
    def __init__(self, leaves: build.Leaves, options: Options) -> None:
        self._leaves = leaves
        self._text = options.text("query")
        if options.flag("escape"):
            self._text = re.sub(_SPECIAL, r"\\\g<0>", self._text)
        self._at = 0
        self.fields, self._all_fields = self._resolve(options.texts("default_field"), options.texts("fields"))
        self._fuzziness = options.text("fuzziness", "AUTO")
        self._slop = options.integer("phrase_slop", 0, 0, 10_000)
        adds_scores = options.choice("type", ("best_fields", "most_fields"), "best_fields") == "most_fields"
        self._tie_breaker = options.number("tie_breaker", int(adds_scores), 0, 1)
        self._allows_leading_wildcard = options.flag("allow_leading_wildcard", True)
        self._zone = options.text("time_zone", "")
        self._quote_suffix = options.text("quote_field_suffix", "")
        if setting_flag(leaves.mapping.settings, "query_string.lenient"):
            options.unread.setdefault("lenient", True)
        self._analyzes_prefixes = options.flag("analyze_wildcard")
        self._options = replace(
            leaves.match_options(options, "default_operator"),
            prefix_length=options.integer("fuzzy_prefix_length", 0),
            expansions=options.integer("fuzzy_max_expansions", q.DEFAULT_EXPANSIONS, 1),
        )
        if len(self._text) > build.QUERY_TEXT_LENGTH_MAX:
            raise unsupported(f"a query text of more than {build.QUERY_TEXT_LENGTH_MAX} characters")

    def _resolve(self, names: list[str], patterns: list[str]) -> tuple[_Fields, bool]:
        """Returns the selected fields, and whether they are all fields. Only `names` can select objects."""
        fields, is_all = self._leaves.weighted_fields(patterns + names)
        objects = [(Field(name, _OBJECT, ""), 1.0) for name in names if name and name in self._leaves.mapping.objects]
        return fields + objects, is_all

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._text, self._at):
            self._at = match.end()
        return match

    def _take_text(self, text: str) -> bool:
        found = self._text.startswith(text, self._at)
        self._at += found * len(text)
        return found

    def _error(self, problem: str) -> SearchError:
        return SearchError(QUERY_SHARD, f"Failed to parse query: {problem} at column {self._at + 1} of [{self._text}]")

    def group(self, fields: _Fields, depth: int) -> q.Query | None:
        """Parses clauses up to the end of the group, with the precedence rules of Lucene's classic parser."""
        if depth > build.DEPTH_MAX:
            raise self._error(f"parentheses are nested more than {build.DEPTH_MAX} levels deep")
        clauses: list[tuple[str, q.Query]] = []
        default_and = self._options.operator == "and"
        start = self._at
        modifier = ""
        if depth and _EMPTY_GROUP.match(self._text, start):  # Omitting it would widen the query.
            raise self._error("expected a term")
        while True:
            is_first = self._at == start
            self._take(_SPACE)
            if self._take_text(")") if depth else self._at == len(self._text):
                break
            self._leaves.count_clauses()
            if words := self._plain_words():
                query = self._match(fields, fields is self.fields and self._all_fields, words)
                parts = query.must + query.should if isinstance(query, q.Bool) else [query] if query else []
                clauses += [("+" if default_and else "", each) for each in parts]
                continue
            conjunction = match[0] if not is_first and (match := self._take(_CONJUNCTION)) else ""
            self._take(_SPACE)
            modifier = match[0] if (match := self._take(_MODIFIER)) else ""
            self._take(_SPACE)
            is_negated = modifier not in ("", "+")
            with self._leaves.negation(is_negated):
                query = self._clause(fields, depth)
            is_and = conjunction in ("AND", "&&")
            is_or = conjunction in ("OR", "||")
            if clauses and clauses[-1][0] != "-" and (is_and or (is_or and default_and)):
                clauses[-1] = ("+" if is_and else "", clauses[-1][1])
            required = not is_or if default_and else modifier == "+" or is_and
            if query is None:
                continue
            if is_negated:
                clauses.append(("-", query))
            else:
                clauses.append(("+" if required else "", query))
        if not clauses:
            return None
        must, should, must_not = (tuple(each for own, each in clauses if own == sign) for sign in ("+", "", "-"))
        if len(clauses) == 1 and not must_not and not modifier:
            return clauses[0][1]
        return q.Bool(must if must or should else (q.All(),), (), should, must_not, int(bool(should and not must)))

    def _plain_words(self) -> str:
        """Consumes and returns a run of two or more plain words, if any. Lucene analyzes it as one text."""
        words = []
        start = self._at
        end = self._at
        while (word := self._take(_WORD)) and word[0][0] not in "+-!<>" and word[0] not in _KEYWORDS:
            self._take(_SPACE)
            if _is_pattern(word[0]) or _ENDS_WORDS.match(self._text, self._at) or self._take(_CONJUNCTION):
                break
            words.append(word[0])
            end = self._at
        self._at = end if len(words) > 1 else start
        return " ".join(words) if len(words) > 1 else ""

    def _clause(self, fields: _Fields, depth: int) -> q.Query | None:
        start = self._at
        if (word := self._take(_WORD)) and word[0][0] not in "<>" and self._take_text(":"):
            self._take(_SPACE)
            fields, is_all = (_EXISTS, False) if word[0] == "_exists_" else self._resolve([_unescape(word[0])], [])
            if is_all and fields == self.fields:  # A group recognizes the default fields by identity.
                fields = self.fields
        else:
            is_all = fields is self.fields and self._all_fields
            self._at = start
        query = self.group(fields, depth + 1) if self._take_text("(") else self._value(fields, is_all)
        if self._text.startswith("^", self._at) and (boost := self._take(_SUFFIX)) and query is not None:
            return build.boosted(query, build.parse_boost(boost[2]))
        return query

    def _tilde(self) -> str | None:
        suffix = self._take(_SUFFIX) if self._text.startswith("~", self._at) else None
        return suffix[2] if suffix else None

    def _on_fields(self, fields: _Fields, is_all: bool, make: Callable[[Field], q.Query | None]) -> q.Query | None:
        fields = [pair for pair in fields if pair[0].type != _OBJECT]
        queries = []
        has_failed = False
        for field, boost in fields:
            try:
                if (query := make(field)) is not None:
                    queries.append(build.boosted(query, boost))
            except SearchError as error:
                is_lenient = is_all or self._options.lenient or len(fields) > 1
                if error.error_type != QUERY_SHARD or not is_lenient:
                    raise
                has_failed = True
        # A clause without terms is omitted, but an invalid one matches nothing.
        return build.best_of(queries, self._tie_breaker) if queries or has_failed or not fields else None

    def _match(self, fields: _Fields, is_all: bool, text: str, kind: str = "match", **changes: Any) -> q.Query | None:
        text, options = _unescape(text), replace(self._options, **changes)
        if fields is _EXISTS:
            return self._leaves.exists(text)

        def make(field: Field) -> q.Query | None:
            if kind == "bool_prefix":
                return self._leaves.analyzed_prefix(field, text, options)
            if self._zone and field.type.startswith("date"):
                return self._range({"gte": text, "lte": text}, field)
            return self._leaves.match(field, text, options, kind)

        return self._on_fields(fields, is_all, make)

    def _bounds(self, fields: _Fields) -> dict[str, str] | None:
        if span := self._take(_RANGE):
            ends = {"gte" if span[1] == "[" else "gt": span[2], "lte" if span[4] == "]" else "lt": span[3]}
            return {key: self._bound(end) for key, end in ends.items() if end != "*"}
        comparison = self._take(_COMPARISON)
        return {_OPERATORS[comparison[1]]: self._bound(comparison[2])} if comparison else None

    def _bound(self, text: str) -> str:
        is_quoted = len(text) > 1 and text[0] == text[-1] == '"'
        return _unescape(text[1:-1] if is_quoted else text)

    def _normalized(self, field: Field, text: str) -> str:
        return self._leaves.normalized(field, text, self._options.analyzer)

    def _range(self, bounds: dict[str, str], field: Field) -> q.Query:
        if not bounds and field.type == "text" and field.searchable:  # Unlike `*`, `[* TO *]` requires a term.
            return self._leaves.wildcard(field, [[], []])
        return self._leaves.range(
            field, {key: self._normalized(field, end) for key, end in bounds.items()}, "", self._zone
        )

    def _value(self, fields: _Fields, is_all: bool) -> q.Query | None:
        leaves = self._leaves
        on_fields = partial(self._on_fields, fields, is_all)
        if quoted := self._take(_QUOTED):
            slop = Options("query_string", {"slop": self._tilde() or None}).integer("slop", self._slop, 0, 10_000)
            if self._quote_suffix and fields:
                fields = [(leaves.suffixed(field, self._quote_suffix), boost) for field, boost in fields]
            return self._match(fields, is_all, quoted[1], "phrase", slop=slop)
        if (bounds := self._bounds(fields)) is not None:
            return on_fields(partial(self._range, bounds))
        if regexp := self._take(_REGEXP):
            if leaves.is_strict:  # The negation of an invalid pattern must not match everything.
                leaves.regexp(Field("", "keyword", "k:"), regexp[1])
            return on_fields(lambda field: leaves.regexp(field, self._normalized(field, regexp[1])))
        if not (word := self._take(_WORD)) or (text := word[0]) in _KEYWORDS:
            raise self._error("expected a term")
        if text == "*":
            if is_all:
                return q.All()
            return build.best_of(
                [build.boosted(leaves.exists(f.name), boost) for f, boost in fields], self._tie_breaker
            )
        if (edits := self._tilde()) is not None:
            fuzzy = replace(self._options, fuzziness=edits or self._fuzziness)
            query = on_fields(lambda field: leaves.fuzzy(field, self._normalized(field, _unescape(text)), fuzzy))
            return query and q.Boost(query, 1.0)  # `minimum_should_match` must not apply to its inner clauses.
        if fields is _EXISTS or not _is_pattern(text):
            return self._match(fields, is_all, text)
        if text[0] in "*?" and not self._allows_leading_wildcard:
            raise self._error("'*' or '?' not allowed as first character in WildcardQuery")
        if self._analyzes_prefixes and text[-1] == "*" and not _is_pattern(text[:-1]):
            return self._match(fields, is_all, text[:-1], "bool_prefix")
        return on_fields(lambda field: leaves.wildcard(field, self._pattern(field, text)))

    def _pattern(self, field: Field, text: str) -> list[list[str | None]]:
        """Returns a normalized pattern. As in OpenSearch, the query's analyzer does not apply to a keyword."""
        analyzer = self._options.analyzer if field.type == "text" else None
        normalize = partial(self._leaves.normalized, field, own=analyzer)
        if text[-1] == "*" and not _is_pattern(text[:-1]):
            return [list(normalize(_unescape(text[:-1]))), []] if text[:-1] else [[], []]
        return wildcard_parts(normalize_wildcard(text, normalize))


def with_minimum(query: q.Query, minimum: str) -> q.Query:
    """Applies `minimum_should_match` to the outermost clauses, also if they are boosted together."""
    if isinstance(query, q.Boost) and query.factor != 1 and not query.constant:
        return replace(query, query=with_minimum(query.query, minimum))
    if isinstance(query, q.Bool):
        return replace(query, minimum=max(query.minimum, build.minimum_should_match(minimum, len(query.should))))
    return query


def parse_query_string(leaves: build.Leaves, options: Options) -> q.Query:
    """Compiles the body of a `query_string` query."""
    minimum = options.text("minimum_should_match", "").strip()
    options.choice("enable_position_increments", ("true",), "true")
    options.integer("max_determinized_states", 0)
    parser = _Parser(leaves, options)
    query = parser.group(parser.fields, 0)
    if query is None:
        return q.NOTHING
    return with_minimum(query, minimum) if minimum else query
