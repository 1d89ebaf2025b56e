"""Builds the queries on one field that the query DSL and `query_string` share."""

import ipaddress
import math
import re
from collections.abc import Iterator
from operator import ge, gt, le, lt
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.dates import check_format, parse_date_math, time_zone
from services.search.mapping.fields import INTEGER_BITS, MARKS, Field, encode_address, is_negative, parse_number
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_text
from services.search.query.automata import AUTOMATA_BYTES_MAX, fuzzy_bytes, phrase_bytes, wildcard_bytes

CLAUSES_MAX = 1024
TERMS_MAX = 65_536
DEPTH_MAX = 20
PATTERN_LENGTH_MAX = 1000
FUZZY_LENGTH_MAX = 64
QUERY_TEXT_LENGTH_MAX = 100_000
BOOST_MAX = 1e6
LONG_MAX = 2**63 - 1
_COMPARISONS = {"gt": gt, "gte": ge, "lt": lt, "lte": le}


class MatchOptions(Struct, frozen=True):
    """The options of the queries that analyze their text."""

    operator: str = "or"
    minimum_should_match: str = ""
    fuzziness: str = "0"
    prefix_length: int = 0
    transpositions: bool = True
    slop: int = 0
    analyzer: Analyzer | None = None
    lenient: bool = False
    empty_matches_all: bool = False
    synonym_phrases: bool = True
    expansions: int = q.DEFAULT_EXPANSIONS


def minimum_should_match(specification: str, clauses: int) -> int:
    """Returns the number of optional clauses that must match, for values such as `2`, `-25%` or `3<90%`."""
    result = clauses
    for part in specification.split():
        if not (match := re.fullmatch(r"(?:(\d{1,9})<)?(-?)(\d{1,9})(%?)", part)):
            raise SearchError(PARSING, f"invalid minimum_should_match [{specification}]")
        if match[1] is None or clauses > int(match[1]):
            amount = clauses * int(match[3]) // 100 if match[4] else int(match[3])
            result = clauses - amount if match[2] else amount
    return max(result, 0)


def boosted(query: q.Query, factor: float) -> q.Query:
    """Returns the query with its score multiplied by `factor`."""
    return query if factor == 1 else q.Boost(query, factor)


def parse_boost(text: str) -> float:
    """Returns the number that follows `^`."""
    return Options("query", {"boost": text}).number("boost", 1, 0, BOOST_MAX)


def normalized(field: Field, text: str) -> str:
    """Returns a pattern or a bound with the case and the accents of the field's terms."""
    analyzer = field.search_analyzer or field.analyzer
    return analyzer.normalize(text) if analyzer else text


def wildcard_parts(pattern: str) -> list[list[str | None]]:
    """Splits a pattern at each `*`. A backslash escapes the next character."""
    parts: list[list[str | None]] = [[]]
    characters = iter(pattern)
    for character in characters:
        if character == "*":
            parts.append([])
        else:
            parts[-1].append(None if character == "?" else next(characters, "\\") if character == "\\" else character)
    return parts


class Leaves:
    """Builds the leaf queries of one request and enforces its limits on clauses and automata."""

    def __init__(self, mapping: Mapping, now_ms: int, *, is_strict: bool = False) -> None:
        self.mapping = mapping
        self.is_strict = is_strict
        self.now_ms = now_ms
        self._clauses = self._automata_bytes = 0

    def count_clauses(self, count: int = 1) -> None:
        self._clauses += count
        if self._clauses > CLAUSES_MAX:
            raise SearchError("too_many_clauses", f"maxClauseCount is set to {CLAUSES_MAX}")

    def _count_automaton(self, size: int) -> None:
        self._automata_bytes += size
        if self._automata_bytes > AUTOMATA_BYTES_MAX:
            reason = f"the fuzzy terms and patterns of the query exceed an estimated {AUTOMATA_BYTES_MAX >> 20} MiB"
            raise SearchError("too_many_clauses", f"{reason}; use fewer or shorter ones")

    def match_options(self, options: Options, operator_key: str = "operator") -> MatchOptions:
        name = options.text("analyzer", "")
        options.get("fuzzy_rewrite")
        return MatchOptions(
            options.choice(operator_key, ("or", "and"), "or"),
            options.text("minimum_should_match", "").strip(),
            options.text("fuzziness", "0"),
            options.integer("prefix_length", 0),
            options.flag("fuzzy_transpositions", True),
            options.integer("slop", 0, 0, 10_000),
            self.mapping.analysis.analyzer(name) if name else None,
            options.flag("lenient"),
            options.choice("zero_terms_query", ("none", "all"), "none") == "all",
            str(options.get("auto_generate_synonyms_phrase_query")).lower() != "false",
            options.integer("max_expansions", q.DEFAULT_EXPANSIONS, -LONG_MAX, LONG_MAX),
        )

    def forbids_leniency(self, options: Options) -> bool:
        """Returns whether a value that one of several fields cannot parse must fail the query."""
        return self.is_strict and str(options.unread.get("lenient")).lower() == "false"

    def weighted_fields(self, patterns: list[str]) -> tuple[list[tuple[Field, float]], bool]:
        """Resolves names such as `title^2` and `user.*`. Also returns whether they select all fields."""
        default = self.mapping.settings.get("query", {}).get("default_field", "*")
        patterns = patterns or ([default] if isinstance(default, str) else default)
        self.count_clauses(len(patterns) // 8)
        found: dict[str, tuple[Field, float]] = {}
        for pattern, boost in dict(each.partition("^")[::2] for each in patterns).items():
            for field in self.mapping.matching(pattern):
                if "*" not in pattern or (field.key[0] != "-" and field.searchable):
                    found[field.name] = (field, parse_boost(boost or "1") * found.get(field.name, (field, 1))[1])
        return list(found.values()), "*" in patterns

    def exists(self, name: str) -> q.Query:
        """Returns the query for documents with an indexed value in a field, or in any field of an object."""
        fields = self.mapping.matching(f"{name}.*" if name in self.mapping.objects else name)
        self.count_clauses(len(fields))
        fields = [field for field in fields if field.searchable]
        for field in fields:
            if field.key[0] == "-":  # The index has no record of its values, so a negation would match everything.
                raise unsupported(f"an [exists] query on the field [{field.name}] of type [{field.type}]")
        texts = [q.Terms(MARKS, [f"has:{field.key}"]) for field in fields if field.type == "text"]
        return q.Boost(q.any_of([*texts, *(q.Range(field.key) for field in fields if field.key[0] in "kif")]), 1, True)

    def term(self, field: Field, value: Any) -> q.Query:
        """Returns the query for one exact value, which is not analyzed."""
        self.count_clauses()
        if _searchable(field).type == "text":
            return q.Term(field.key, as_text(value))
        if field.type == "date":
            return self.range(field, {"gte": value, "lte": value})
        if field.type == "ip" and "/" in as_text(value):
            try:
                network = ipaddress.ip_network(value, strict=False)
            except ValueError as error:
                raise _bad_value(field, error) from None
            return q.Range(field.key, encode_address(network[0]), encode_address(network[-1]))
        return self.terms(field, [value])

    def terms(self, field: Field, values: list[Any]) -> q.Query:
        if len(values) > TERMS_MAX:
            raise unsupported(f"a [terms] query with more than {TERMS_MAX} terms")
        try:
            if _searchable(field).type in INTEGER_BITS:
                values = [value for value in values if (number := parse_number(value)) == int(number)]
            if field.type == "boolean" and "" in values:  # It means false only in a document.
                raise ValueError("expected [true] or [false]")
            terms = [field.convert(value) for value in values]
        except ValueError as error:
            raise _bad_value(field, error) from None
        if field.has_signed_zero and 0 in terms:
            signs = {is_negative(value) for value, term in zip(values, terms, strict=True) if term == 0}
            if len(signs) == 1:
                return _or_zero(q.Terms(field.key, [term for term in terms if term != 0]), field, negative=signs.pop())
        return q.Terms(field.key, terms)

    def range(self, field: Field, bounds: dict[str, Any], date_format: str = "", zone: str = "") -> q.Query:
        """Returns the query for bounds with the keys `gt`, `gte`, `lt` and `lte`."""
        converted: list[Any] = [None, None, True, True]
        for operator, value in bounds.items():
            if value is None:
                continue
            try:
                bound: Any
                if _searchable(field).type == "date":
                    formats = check_format(date_format or field.format)
                    round_up = operator in ("gt", "lte")
                    bound = parse_date_math(as_text(value), formats, time_zone(zone), round_up, self.now_ms)
                elif field.type in INTEGER_BITS:
                    rounded = (math.floor if operator in ("gt", "lte") else math.ceil)(parse_number(value))
                    if (bound := max(-LONG_MAX - 1, min(rounded, LONG_MAX))) != rounded:
                        if (rounded > 0) == (operator[0] == "g"):
                            return q.NOTHING
                        continue
                else:
                    bound = float(parse_number(value)) if field.type == "half_float" else field.convert(value)
            except ValueError as error:
                raise _bad_value(field, error) from None
            side = int(operator[0] == "l")
            converted[side], converted[side + 2] = bound, operator.endswith("e")
        if converted[0] is None and converted[1] is None:
            return self.exists(field.name)
        query = q.Range(field.key, *converted)
        if field.has_signed_zero and 0 in (query.lower, query.upper):
            return _range_at_zero(query, field, bounds)
        if query.lower is not None and query.upper is not None and field.key[0] == "i":
            first, last = int(query.lower) + (not query.include_lower), int(query.upper) - (not query.include_upper)
            return query if first <= last else q.NOTHING
        return query

    def wildcard(self, field: Field, parts: list[list[str | None]], ignore_case: bool = False) -> q.Query:
        self.count_clauses()
        if len(parts) + sum(map(len, parts)) > PATTERN_LENGTH_MAX:
            raise unsupported(f"a pattern of more than {PATTERN_LENGTH_MAX} characters")
        query = q.Wildcard(_textual(field, "prefix and wildcard").key, parts, ignore_case)
        self._count_automaton(wildcard_bytes(query))
        return query

    def fuzzy(self, field: Field, term: str, options: MatchOptions) -> q.Query:
        """Returns a query in which an exact match ranks above one edit, and one edit ranks above two."""
        if not (match := re.fullmatch(r"([012])(?:\.0)?|AUTO(?::(\d{1,3}),(\d{1,3}))?", options.fuzziness.upper())):
            raise SearchError(PARSING, f"invalid fuzziness [{options.fuzziness}]")
        edits = int(match[1]) if match[1] else (len(term) >= int(match[2] or 3)) + (len(term) >= int(match[3] or 6))
        exact = self.term(field, term)
        if edits and len(term) > FUZZY_LENGTH_MAX and self.is_strict:  # Its negation would select too much.
            raise unsupported(f"a deletion or update by a fuzzy term of more than {FUZZY_LENGTH_MAX} characters")
        if edits == 0 or len(term) > FUZZY_LENGTH_MAX:
            return exact
        key = _textual(field, "fuzzy").key
        term = str(field.convert(term))
        one, two = (q.Fuzzy(key, term, n, options.prefix_length, options.transpositions) for n in (1, 2))
        self._count_automaton(sum(map(fuzzy_bytes, (one, two)[:edits])))
        near = q.Bool(must=(q.Boost(one, 0.5, True),), should=(exact,))
        return near if edits == 1 else q.DisMax((near, q.Boost(two, 0.25, True)))

    def match(self, field: Field, text: str, options: MatchOptions, kind: str = "match") -> q.Query | None:
        """Returns the query for analyzed text, or None if it has no terms.

        `kind` is `match`, `bool_prefix`, `phrase` or `phrase_prefix`.
        """
        if _searchable(field).type != "text" and not (field.type == "keyword" and options.analyzer and kind == "match"):
            try:
                if kind.endswith("prefix"):
                    return self.wildcard(field, [list(normalized(field, text)), []])
                return self.fuzzy(field, text, options)
            except SearchError as error:
                if options.lenient and error.error_type == QUERY_SHARD:
                    return q.NOTHING
                raise
        paths = self.paths(field, text, options, is_phrase=kind.startswith("phrase"))
        queries = [self._match_path(field, positions, options, kind) for positions in paths if positions]
        return best_of(queries, 0.0) if queries else None

    def has_no_terms(self, field: Field, text: str, options: MatchOptions) -> bool:
        """Returns whether the analyzer that `match` would use removes all of a text."""
        is_analyzed = field.type == "text" or (field.type == "keyword" and options.analyzer is not None)
        return is_analyzed and not any(self.paths(field, text, options))

    def _match_path(self, field: Field, positions: dict[int, list[str]], options: MatchOptions, kind: str) -> q.Query:
        last_prefix = kind.endswith("prefix")
        if kind.startswith("phrase") and len(positions) > 1:
            return self._phrase(field, positions, options, last_prefix)
        options = replace(options, fuzziness="0") if kind.startswith("phrase") else options
        clauses = []
        for number, terms in enumerate(positions.values(), 1):
            is_prefix = last_prefix and number == len(positions)
            own = [self.wildcard(field, [list(t), []]) if is_prefix else self.fuzzy(field, t, options) for t in terms]
            clauses.append(own[0] if len(own) == 1 else q.DisMax(tuple(own)))
        return combine(clauses, options)

    def paths(
        self, field: Field, text: str, options: MatchOptions, *, is_phrase: bool = False
    ) -> Iterator[dict[int, list[str]]]:
        """Yields the terms of a text by position. If several must match, each multi-word synonym has its own path."""
        if len(text) > QUERY_TEXT_LENGTH_MAX:
            raise unsupported(f"a query text of more than {QUERY_TEXT_LENGTH_MAX} characters")
        analyzer = options.analyzer or field.search_analyzer
        assert analyzer is not None
        if self.is_strict and not (is_phrase or analyzer.is_standard):
            is_exact = options.operator == "and" and not options.synonym_phrases
            if not is_exact and len([*analyzer.paths(text)]) > 1:  # Its words would match in any order, or alone.
                raise unsupported(
                    f"a deletion or update by a multi-word synonym in [{field.name}], except in a phrase,"
                )
        splits = not analyzer.is_standard and (is_phrase or options.operator == "and" or options.minimum_should_match)
        for terms in analyzer.paths(text) if splits else [analyzer.terms(text)]:
            positions: dict[int, list[str]] = {}
            for term, position in terms:
                positions.setdefault(position, []).append(term)
            yield positions

    def _phrase(self, field: Field, positions: dict[int, list[str]], options: MatchOptions, prefix: bool) -> q.Query:
        """Returns one phrase for each combination of the alternatives at each position."""
        if self.is_strict and options.slop:
            # tantivy approximates these matches: they can span two values, use a word twice, or depend on scoring.
            raise unsupported("a deletion or update by a phrase with [slop]")
        phrases: list[list[tuple[int, str]]] = [[]]
        for position, terms in positions.items():
            self.count_clauses(len(phrases) * len(terms))
            phrases = [[*phrase, (position - min(positions), term)] for phrase in phrases for term in terms]
        queries = tuple(q.Phrase(field.key, phrase, options.slop, prefix, options.expansions) for phrase in phrases)
        self._count_automaton(sum(map(phrase_bytes, queries)))
        return queries[0] if len(queries) == 1 else q.DisMax(queries)


def combine(clauses: list[q.Query], options: MatchOptions) -> q.Query:
    """Combines the clauses of a match query with its operator."""
    if len(clauses) < 2:
        return q.any_of(clauses)
    if options.operator == "and":
        return q.Bool(must=tuple(clauses))
    return q.Bool(
        should=tuple(clauses), minimum=max(1, minimum_should_match(options.minimum_should_match or "1", len(clauses)))
    )


def best_of(queries: list[q.Query], tie_breaker: float) -> q.Query:
    """Returns the `dis_max` of any number of queries."""
    return q.DisMax(tuple(queries), tie_breaker) if len(queries) > 1 else q.any_of(queries)


def _or_zero(query: q.Query, field: Field, *, negative: bool) -> q.Query:
    """Returns the query with a constant score, extended to the documents with either -0.0 or 0.0."""
    zero: q.Query = q.Terms(MARKS, [f"negative_zero:{field.name}"])
    if not negative:
        zero = q.Bool(
            must=(q.Terms(field.key, [0.0]),), must_not=(q.Terms(MARKS, [f"only_negative_zero:{field.name}"]),)
        )
    return q.Boost(q.any_of([query, zero]), 1, True)


def _range_at_zero(query: q.Range, field: Field, bounds: dict[str, Any]) -> q.Query:
    """Corrects a range with a bound of zero, because Lucene orders -0.0 below 0.0."""
    signs = {-1, 1}
    for operator, value in bounds.items():
        if value is not None:
            number = query.lower if operator[0] == "g" else query.upper
            # The position of the bound, on a scale on which the zeros are -1 and 1.
            position = (-1 if is_negative(value) else 1) * (1 if number == 0 else 2)
            signs = {sign for sign in signs if _COMPARISONS[operator](sign, position)}
    if query.lower == 0:
        query = replace(query, lower=0.0, include_lower=len(signs) == 2)
    if query.upper == 0:
        query = replace(query, upper=0.0, include_upper=len(signs) == 2)
    return _or_zero(query, field, negative=-1 in signs) if len(signs) == 1 else query


def _bad_value(field: Field, error: ValueError) -> SearchError:
    return SearchError(QUERY_SHARD, f"failed to create query on field [{field.name}]: {error}")


def _searchable(field: Field) -> Field:
    if field.key[0] == "-" or (field.type == "text" and not field.searchable):
        raise SearchError(QUERY_SHARD, f"Cannot search on field [{field.name}] since it is not indexed.")
    return field


def _textual(field: Field, queries: str) -> Field:
    if _searchable(field).type not in ("text", "keyword"):
        reason = (
            f"Can only use {queries} queries on keyword and text fields - not on [{field.name}] of type [{field.type}]"
        )
        raise SearchError(QUERY_SHARD, reason)
    return field
