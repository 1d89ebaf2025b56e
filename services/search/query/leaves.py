"""Builds the queries on one field that the query DSL and `query_string` share."""

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace as replace_field
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import (
    INTEGER_BITS,
    MARKS,
    Field,
    encode_address,
    is_negative,
    parse_number,
)
from services.search.mapping.mapping import PATH_BYTES_MAX, Mapping
from services.search.mapping.settings import setting_limit
from services.search.mapping.tokenizers import Token
from services.search.options import Options, as_list, as_text, split_list
from services.search.query import shingles
from services.search.query.automata import AUTOMATA_BYTES_MAX, fuzzy_bytes, regexp_bytes, wildcard_bytes
from services.search.query.metadata import METADATA
from services.search.query.ranges import date_bound, or_zero, range_relation, value_range
from services.search.query.regexp import FLAGS, compile_regexp
from services.search.query.strict import check_negated_existence, check_negated_field
from services.search.query.wildcards import PATTERN_LENGTH_MAX

CLAUSES_MAX = 1024
CLAUSE_BYTES = 300
TERMS_MAX = 1 << 20
"""The limit on the setting `max_terms_count`."""
DEPTH_MAX = 20
FUZZY_LENGTH_MAX = 64
QUERY_TEXT_LENGTH_MAX = 100_000
MINIMUM_LENGTH_MAX = 256
ANALYZED_CHARACTERS_MAX = 20_000_000
"""The total length of a query's texts, each counted once for each field. A text without terms adds no clause."""
BOOST_MAX = 1e6
LONG_MAX = 2**63 - 1
_NOT_TEXTUAL = ("geo_point", "geo_shape", "xy_point", "xy_shape", "percolator", "completion", "knn_vector")
"""The types that a pattern of field names skips."""
_REGEXP_OPERATORS = frozenset('.?+*|{[()"\\#@&<~')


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
    if len(specification) > MINIMUM_LENGTH_MAX:
        raise SearchError(PARSING, f"minimum_should_match is longer than {MINIMUM_LENGTH_MAX} characters")
    result = clauses
    parts = specification.split()
    applies = True
    for part in parts:
        if not (match := re.fullmatch(r"(?:(\d{1,9})<)?(-?)(\d{1,9})(%?)", part)) or (len(parts) > 1 and not match[1]):
            raise SearchError(PARSING, f"invalid minimum_should_match [{specification}]")
        if applies := applies and (match[1] is None or clauses > int(match[1])):
            amount = clauses * int(match[3]) // 100 if match[4] else int(match[3])
            result = clauses - amount if match[2] else amount
    return max(result, 0)


def boosted(query: q.Query, factor: float) -> q.Query:
    """Returns the query with its score multiplied by `factor`."""
    return query if factor == 1 else q.Boost(query, factor)


def parse_boost(text: str) -> float:
    """Returns the number that follows `^`."""
    return Options("query", {"boost": text}).number("boost", 1, 0, BOOST_MAX)


def edit_distance(term: str, fuzziness: str) -> int:
    """Returns the number of edits that a value of `fuzziness` allows in a term."""
    if not (match := re.fullmatch(r"([012])(?:\.0)?|AUTO(?::(\d{1,3}),(\d{1,3}))?", fuzziness.upper())):
        raise SearchError(PARSING, f"invalid fuzziness [{fuzziness}]")
    return int(match[1]) if match[1] else (len(term) >= int(match[2] or 3)) + (len(term) >= int(match[3] or 6))


class Leaves:
    """Builds the leaf queries of one request and enforces its limits on clauses and automata."""

    def __init__(self, mapping: Mapping, now_ms: int, *, is_strict: bool = False) -> None:
        self.mapping = mapping
        self.is_strict = is_strict
        """Whether the matches will be deleted. `services.search.query.strict` has the rules."""
        self._negations = 0
        self._selections: dict[str, list[Field]] = {}
        self.now_ms = now_ms
        self.index = ""
        self.aliases: Collection[str] = ()
        self.allows_expensive = True
        """The cluster setting `search.allow_expensive_queries`."""
        self.uses_metadata = False
        """Whether a query may have leaves that `replace_metadata` must replace."""
        self._clauses = self._automata_bytes = self._analyzed_characters = 0

    def field(self, name: str) -> Field | None:
        """Returns a mapped field or a metadata field."""
        if name in METADATA and name not in self.mapping.fields:
            self.uses_metadata = True
            return METADATA[name]
        if name == "_source":
            raise SearchError(QUERY_SHARD, "The _source field is not searchable")
        if self._is_negated_deletion:
            check_negated_field(self.mapping, name)
        return self.mapping.field(name)

    @contextmanager
    def negation(self, is_negated: bool = True) -> Iterator[None]:
        """Marks the leaves that are built in the block as negated."""
        self._negations += is_negated
        try:
            yield
        finally:
            self._negations -= is_negated

    @property
    def _is_negated_deletion(self) -> bool:
        return self.is_strict and self._negations > 0

    def _matching(self, pattern: str) -> list[Field]:
        if "*" not in pattern:
            return as_list(self.field(pattern))
        if pattern not in self._selections:
            self._selections[pattern] = self.mapping.matching(pattern)
        return self._selections[pattern]

    def normalized(self, field: Field, text: str, own: Analyzer | None = None) -> str:
        """Returns a pattern or a bound with the case and the accents of the terms. `own` is the query's analyzer."""
        check_deadline()
        analyzer = own or field.search_analyzer or field.analyzer
        return analyzer.normalize(text) if analyzer else text

    def suffixed(self, field: Field, suffix: str) -> Field:
        """Returns the field whose name has the suffix, or `field` if there is none."""
        return self.mapping.fields.get(field.name + suffix, field)

    def check_expensive(self, queries: str, advice: str = "") -> None:
        if not self.allows_expensive:
            reason = f"{queries} cannot be executed when 'search.allow_expensive_queries' is set to false.{advice}"
            raise SearchError(ILLEGAL_ARGUMENT, reason)

    def estimated_bytes(self) -> int:
        """Returns the memory of the clauses so far, without their lists of terms. A pattern can multiply a request."""
        return CLAUSE_BYTES * self._clauses + self._analyzed_characters

    def count_clauses(self, count: int = 1) -> None:
        check_deadline()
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

    def weighted_fields(self, patterns: list[str]) -> tuple[list[tuple[Field, float]], bool]:
        """Resolves names such as `title^2` and `user.*`. Also returns whether they select all fields."""
        default = self.mapping.settings.get("query", {}).get("default_field", "*")
        patterns = patterns or (split_list(default) or ["*"] if isinstance(default, str) else default)
        found: dict[str, tuple[Field, float]] = {}
        for pattern, boost in dict(each.partition("^")[::2] for each in patterns).items():
            fields = self._matching(pattern)
            check_deadline()
            for field in fields:
                if "*" not in pattern or _is_selected_by_patterns(field):
                    found[field.name] = (field, parse_boost(boost or "1") * found.get(field.name, (field, 1))[1])
        return list(found.values()), "*" in patterns

    def exists(self, name: str) -> q.Query:
        """Returns the query for documents with an indexed value in a field, or in any field of an object."""
        fields = self._matching(f"{name}.*" if name in self.mapping.objects else name)
        self.count_clauses(len(fields))
        if self._is_negated_deletion:
            check_negated_existence(name, fields)
        fields = [field for field in fields if field.searchable]
        for field in fields:
            is_marked = field.missing or (field.type == "binary" and not self.mapping.is_first_format)
            if field.key[0] == "-" and not is_marked:
                # The index has no record of its values, so a negation would match everything.
                raise unsupported(f"an [exists] query on the field [{field.name}] of type [{field.type}]")
            if field.key[0] not in "kif" and len(field.name.encode(errors="surrogatepass")) > PATH_BYTES_MAX:
                raise unsupported(f"an [exists] query on a field whose path has more than {PATH_BYTES_MAX} bytes")
        has_marks = not self.mapping.is_first_format
        keys = ("_routing" if field is METADATA["_routing"] and has_marks else field.key for field in fields)
        queries: list[q.Query] = [q.Range(key) if key[0] in "kif" else q.Terms(MARKS, [f"has:{key}"]) for key in keys]
        return q.Boost(q.any_of(queries), 1, True)

    def term(self, field: Field, value: Any) -> q.Query:
        """Returns the query for one exact value, which is not analyzed."""
        self.count_clauses()
        if _searchable(field).type == "text":
            return _scored(field, q.Term(field.key, as_text(value)))
        if field.type.startswith("date") or field.bound is not None:
            return self.range(field, {"gte": value, "lte": value})
        if field.type == "ip" and "/" in as_text(value):
            try:
                network = ipaddress.ip_network(value, strict=False)
            except ValueError as error:
                raise _bad_value(field, error) from None
            return q.Range(field.key, encode_address(network[0]), encode_address(network[-1]))
        return self.terms(field, [value])

    def terms(self, field: Field, values: list[Any]) -> q.Query:
        if len(values) > 1 and len(values) > (
            limit := min(setting_limit(self.mapping.settings, "max_terms_count"), TERMS_MAX)
        ):
            raise _over_limit(
                f"The number of terms [{len(values)}] used in the Terms Query request", limit, "max_terms_count"
            )
        try:
            if _searchable(field).type in INTEGER_BITS:
                values = [value for value in values if (number := parse_number(value)) == int(number)]
            if field.type == "boolean" and "" in values:  # It means false only in a document.
                raise ValueError("expected [true] or [false]")
            if not field.coerce:  # It applies only to documents.
                field = replace_field(field, coerce=True)
            terms = [field.convert(value) for value in values]
        except ValueError as error:
            raise _bad_value(field, error) from None
        if field.has_signed_zero and 0 in terms:
            signs = {is_negative(value) for value, term in zip(values, terms, strict=True) if term == 0}
            if len(signs) == 1:
                return or_zero(q.Terms(field.key, [term for term in terms if term != 0]), field, negative=signs.pop())
        return q.Terms(field.key, terms)

    def range(
        self, field: Field, bounds: dict[str, Any], date_format: str = "", zone: str = "", relation: str = "intersects"
    ) -> q.Query:
        """Returns the query for bounds with the keys `gt`, `gte`, `lt` and `lte`."""
        if not (bounds := {key: value for key, value in bounds.items() if value is not None}):
            return self.exists(field.name)
        if _searchable(field).type in ("text", "keyword"):
            self.check_expensive("[range] queries on [text] or [keyword] fields")
        try:
            dates = partial(date_bound, date_format, zone, self.now_ms)
            if field.bound is not None:
                return range_relation(field, bounds, dates, relation)
            field = field if field.coerce else replace_field(field, coerce=True)
            return value_range(field, bounds, dates) or self.exists(field.name)
        except ValueError as error:
            raise _bad_value(field, error) from None

    def regexp(self, field: Field, text: str, flags: int = FLAGS["ALL"], *, ignore_case: bool = False) -> q.Query:
        self.count_clauses()
        self.check_expensive("[regexp] queries")
        if len(text) > (limit := setting_limit(self.mapping.settings, "max_regex_length")):
            raise _over_limit(
                f"The length of regex [{len(text)}] used in the Regexp Query request", limit, "max_regex_length"
            )
        key = _textual(field, "regexp").key
        if not ignore_case and _REGEXP_OPERATORS.isdisjoint(text):
            return q.Terms(key, [text])
        query = compile_regexp(key, text, flags, ignore_case=ignore_case)
        self._count_automaton(regexp_bytes(query))
        return query

    def wildcard(
        self, field: Field, parts: list[list[str | None]], ignore_case: bool = False, *, spans_words: bool = True
    ) -> q.Query:
        """With `spans_words`, a prefix can match several words of a `search_as_you_type` field."""
        self.count_clauses()
        if len(parts) + sum(map(len, parts)) > PATTERN_LENGTH_MAX:
            raise unsupported(f"a pattern of more than {PATTERN_LENGTH_MAX} characters")
        if parts[1:] == [[]] and None not in parts[0]:
            self.check_expensive(
                "[prefix] queries", " For optimised prefix queries on text fields please enable [index_prefixes]."
            )
            if spans_words:
                field, parts = shingles.prefix_pattern(self.mapping, field, parts[0])
        else:
            self.check_expensive("[wildcard] queries")
        query = q.Wildcard(_textual(field, "prefix and wildcard").key, parts, ignore_case)
        self._count_automaton(wildcard_bytes(query))
        return query

    def fuzzy(self, field: Field, term: str, options: MatchOptions) -> q.Query:
        """Returns the query for the terms that are most similar to `term`, or for `term` if it allows no edits."""
        edits = edit_distance(term, options.fuzziness)
        exact = self.term(field, term)
        if edits == 0 or len(term) > FUZZY_LENGTH_MAX:
            return exact
        key = _textual(field, "fuzzy").key
        term = str(field.convert(term))
        query = q.Fuzzy(key, term, edits, options.prefix_length, options.transpositions)
        self.check_expensive("[fuzzy] queries")
        self._count_automaton(fuzzy_bytes(query))
        expansions = options.expansions if options.expansions > 0 else q.DEFAULT_EXPANSIONS
        return _scored(field, q.BestFuzzy(query, min(expansions, CLAUSES_MAX)))

    def match(self, field: Field, text: str, options: MatchOptions, kind: str = "match") -> q.Query | None:
        """Returns the query for analyzed text, or None if it has no terms.

        `kind` is `match`, `bool_prefix`, `analyzed_prefix`, `phrase` or `phrase_prefix`.
        """
        if kind == "phrase_prefix" and options.lenient and _searchable(field).type != "text":
            return q.NOTHING
        if kind == "bool_prefix" and field.type not in ("text", "keyword") and options.analyzer is None:
            kind = "match"  # As in OpenSearch, these types have no prefixes.
        if _searchable(field).type != "text" and not (field.type == "keyword" and options.analyzer and kind == "match"):
            try:
                if kind.endswith("prefix"):
                    return self.wildcard(field, [list(self.normalized(field, text)), []])
                return self.fuzzy(field, text, options)
            except SearchError as error:
                if options.lenient and error.error_type == QUERY_SHARD:
                    return q.NOTHING
                raise
        analyzer = self._analyzer(field, text, options)
        if kind == "bool_prefix" and not any(token.end == len(text) for token in analyzer.tokens(text)):
            kind = "match"  # A space or punctuation completes the last word.
        if kind == "match" and (groups := analyzer.synonym_groups(text)):
            return self._match_synonyms(field, groups, options)
        paths = self.paths(field, text, options, is_phrase=kind.startswith("phrase"))
        queries = [self._match_path(field, positions, options, kind) for positions in paths if positions]
        return best_of(queries, 0.0) if queries else None

    def _match_synonyms(self, field: Field, groups: list[list[list[Token]]], options: MatchOptions) -> q.Query | None:
        """Returns one clause for each group of synonyms, in which a synonym of several words must match as a whole."""
        has_positions = field.type == "text"
        kind = "phrase" if options.synonym_phrases and has_positions else "match"
        whole = replace(options, operator="and", slop=0)
        clauses: list[q.Query] = []
        for group in groups:
            queries = []
            for tokens in filter(None, group):
                positions = _by_position((token.term, token.position) for token in tokens)
                queries.append(self._match_path(field, positions, whole, kind if len(positions) > 1 else "match"))
            if queries:
                clauses.append(q.DisMax(tuple(queries), 1.0))
        return combine(clauses, options) if clauses else None

    def analyzed_prefix(self, field: Field, text: str, options: MatchOptions) -> q.Query | None:
        """Returns the query for `TEXT*` with `analyze_wildcard`. A field without terms fails, as in OpenSearch."""
        if field.type not in ("text", "keyword"):
            return self.wildcard(field, [list(text), []])
        return self.match(field, text, options, "analyzed_prefix")

    def has_no_terms(self, field: Field, text: str, options: MatchOptions) -> bool:
        """Returns whether the analyzer that `match` would use removes all of a text."""
        is_analyzed = field.type == "text" or (field.type == "keyword" and options.analyzer is not None)
        return is_analyzed and not any(self.paths(field, text, options))

    def _match_path(self, field: Field, positions: dict[int, list[str]], options: MatchOptions, kind: str) -> q.Query:
        last_prefix = kind.endswith("prefix")
        if kind.startswith("phrase") and len(positions) > 1:
            return self._phrase(field, positions, options, last_prefix)
        if kind == "phrase_prefix":
            [prefixes] = positions.values()
            limit = options.expansions
            return q.any_of([q.Completions(self.wildcard(field, [list(t), []]), field.key, t, limit) for t in prefixes])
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
        analyzer = self._analyzer(field, text, options)
        self._analyzed_characters += len(text)
        if self._analyzed_characters > ANALYZED_CHARACTERS_MAX:
            raise unsupported(f"a query that analyzes more than {ANALYZED_CHARACTERS_MAX} characters in all fields")
        splits = not analyzer.is_standard and (is_phrase or options.operator == "and" or options.minimum_should_match)
        for terms in analyzer.paths(text) if splits else [analyzer.terms(text)]:
            yield _by_position(terms)

    def _analyzer(self, field: Field, text: str, options: MatchOptions) -> Analyzer:
        """Returns the analyzer for a query's text. Raises SearchError if the text is too long."""
        if len(text) > QUERY_TEXT_LENGTH_MAX:
            raise unsupported(f"a query text of more than {QUERY_TEXT_LENGTH_MAX} characters")
        analyzer = options.analyzer or field.search_analyzer
        assert analyzer is not None
        return analyzer

    def _phrase(self, field: Field, positions: dict[int, list[str]], options: MatchOptions, prefix: bool) -> q.Query:
        """Returns one phrase for each combination of the alternatives at each position."""
        phrases: list[list[tuple[int, str]]] = [[]]
        for position, terms in positions.items():
            self.count_clauses(len(phrases) * len(terms))
            phrases = [[*phrase, (position - min(positions), term)] for phrase in phrases for term in terms]
        queries = tuple(q.Phrase(field.key, phrase, options.slop, prefix, options.expansions) for phrase in phrases)
        verified = tuple(self._verified(field, each) if options.slop else each for each in queries)
        return _scored(field, best_of([*verified], 0.0))

    def _verified(self, field: Field, phrase: q.Phrase) -> q.Query:
        """Adds a check of the documents to a phrase with slop, unless the index finds exactly its matches."""
        if field.analyzer is None or self.mapping.fields.get(field.name) is not field:
            return phrase
        words = [term for _, term in phrase.terms]
        if len(words) > 2 or words[0].startswith(words[1]):  # tantivy adds up the distances, and can use a word twice.
            return q.Positional(phrase.pairs(), field.name, phrase, True)
        if not field.analyzer.is_standard:
            return phrase
        # tantivy leaves only one position between the values of an array.
        arrays = q.Terms(MARKS, [f"many:{field.key}"])
        checked = q.Positional(q.filtered(phrase, arrays), field.name, phrase, True)
        return q.DisMax((q.Bool(must=(phrase,), must_not=(arrays,)), checked))


def _by_position(terms: Iterable[tuple[str, int]]) -> dict[int, list[str]]:
    positions: dict[int, list[str]] = {}
    for term, position in terms:
        positions.setdefault(position, []).append(term)
    return positions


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


def _scored(field: Field, query: q.Query) -> q.Query:
    return q.Boost(query, 1, True) if field.has_boolean_similarity else query


def _over_limit(subject: str, limit: int, setting: str) -> SearchError:
    advice = f"This maximum can be set by changing the [index.{setting}] index level setting."
    return SearchError(ILLEGAL_ARGUMENT, f"{subject} has exceeded the allowed maximum of [{limit}]. {advice}")


def _bad_value(field: Field, error: ValueError) -> SearchError:
    return SearchError(QUERY_SHARD, f"failed to create query on field [{field.name}]: {error}")


def _is_selected_by_patterns(field: Field) -> bool:
    """Returns whether a pattern of field names selects a field. One that is not implemented must fail the query."""
    has_terms = field.key[0] != "-" or bool(field.missing)
    return has_terms and field.searchable and field.type not in _NOT_TEXTUAL


def _searchable(field: Field) -> Field:
    field.require_implemented()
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
