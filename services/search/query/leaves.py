"""Builds the queries on the exact terms of one field, and counts them toward the limits of a request."""

import ipaddress
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace as replace_field
from typing import Any

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import INTEGER_BITS, MARKS, Field, encode_address, is_negative, parse_number
from services.search.mapping.mapping import Mapping
from services.search.mapping.merging import PATH_BYTES_MAX
from services.search.mapping.settings import setting_limit
from services.search.options import as_list, as_text
from services.search.query import shingles
from services.search.query.automata import AUTOMATA_BYTES_MAX, fuzzy_bytes, regexp_bytes, wildcard_bytes
from services.search.query.combining import boosted, constant_score
from services.search.query.limits import CLAUSES_MAX
from services.search.query.match_options import NO_FUZZINESS, MatchOptions, edit_distance
from services.search.query.metadata import METADATA
from services.search.query.ranges import DateOptions, or_zero, range_relation, value_range
from services.search.query.regexp import FLAGS, compile_regexp
from services.search.query.strict import check_negated_existence, check_negated_field
from services.search.query.wildcards import WILDCARD_LENGTH_MAX, Pattern, is_prefix_pattern, prefix_pattern

STRING_TYPES = ("text", "keyword")
_REGEXP_OPERATORS = frozenset('.?+*|{[()"\\#@&<~')


class Leaves:
    """Builds the leaf queries of one request on one index. `full_text.py` combines them for analyzed text."""

    def __init__(self, mapping: Mapping, now_ms: int, *, is_strict: bool = False) -> None:
        self.mapping = mapping
        self.now_ms = now_ms
        self.is_strict = is_strict
        """Whether the matches will be deleted. `strict.py` has the rules."""
        self.index = ""
        self.aliases: Collection[str] = ()
        self.allows_expensive = True
        """The cluster setting `search.allow_expensive_queries`."""
        self.uses_metadata = False
        """Whether the current query may have leaves that `replace_metadata` must replace."""
        self._clause_count = 0
        self._automata_bytes = 0
        self._is_negated = False
        self._fields_by_pattern: dict[str, list[Field]] = {}

    def field(self, name: str) -> Field | None:
        """Returns a mapped field or a metadata field, or None if the name is unmapped."""
        if name in METADATA and name not in self.mapping.fields:
            self.uses_metadata = True
            return METADATA[name]
        if name == "_source":
            raise SearchError(QUERY_SHARD, "The _source field is not searchable")
        if self.is_strict and self._is_negated:
            check_negated_field(self.mapping, name)
        return self.mapping.field(name)

    def matching_fields(self, pattern: str) -> list[Field]:
        """Returns the fields that a name or a pattern with `*` selects."""
        if "*" not in pattern:
            return as_list(self.field(pattern))
        if pattern not in self._fields_by_pattern:
            self._fields_by_pattern[pattern] = self.mapping.matching(pattern)
        return self._fields_by_pattern[pattern]

    def suffixed(self, field: Field, suffix: str) -> Field:
        """Returns the field whose name has the suffix, or `field` if there is none."""
        return self.mapping.fields.get(field.name + suffix, field)

    @contextmanager
    def negation(self) -> Iterator[None]:
        """Marks the leaves that are built in the block as negated. A second negation does not cancel the first."""
        was_negated = self._is_negated
        self._is_negated = True
        try:
            yield
        finally:
            self._is_negated = was_negated

    def check_expensive(self, queries: str, advice: str = "") -> None:
        """Raises SearchError if the cluster does not allow expensive queries."""
        if not self.allows_expensive:
            reason = f"{queries} cannot be executed when 'search.allow_expensive_queries' is set to false.{advice}"
            raise SearchError(ILLEGAL_ARGUMENT, reason)

    def count_clauses(self, count: int = 1) -> None:
        """Raises SearchError if the request now has too many clauses, or its deadline has passed."""
        check_deadline()
        self._clause_count += count
        if self._clause_count > CLAUSES_MAX:
            raise SearchError("too_many_clauses", f"maxClauseCount is set to {CLAUSES_MAX}")

    def _count_automaton(self, size: int) -> None:
        self._automata_bytes += size
        if self._automata_bytes > AUTOMATA_BYTES_MAX:
            reason = f"the fuzzy terms and patterns of the query exceed an estimated {AUTOMATA_BYTES_MAX >> 20} MiB"
            raise SearchError("too_many_clauses", f"{reason}; use fewer or shorter ones")

    def exists(self, name: str) -> q.Query:
        """Returns the query for documents with an indexed value in a field, or in any field of an object."""
        pattern = f"{name}.*" if name in self.mapping.objects else name
        fields = self.matching_fields(pattern)
        self.count_clauses(len(fields))
        if self.is_strict and self._is_negated:
            check_negated_existence(name, fields)
        queries = [self._has_value(field) for field in fields if field.searchable]
        return constant_score(q.any_of(queries))

    def _has_value(self, field: Field) -> q.Query:
        """Tests the column of a field, or else the mark that the index adds to each document with a value."""
        has_all_marks = not self.mapping.is_first_format
        if field is METADATA["_routing"] and has_all_marks:
            return q.Terms(MARKS, ["has:_routing"])
        if has_column(field):
            return q.Range(field.key)
        is_marked = field.missing or (field.type == "binary" and has_all_marks)
        if is_unindexed(field) and not is_marked:
            # The index has no record of its values, so a negation would match everything.
            raise unsupported(f"an [exists] query on the field [{field.name}] of type [{field.type}]")
        if len(field.name.encode(errors="surrogatepass")) > PATH_BYTES_MAX:
            raise unsupported(f"an [exists] query on a field whose path has more than {PATH_BYTES_MAX} bytes")
        return q.Terms(MARKS, [f"has:{field.key}"])

    def term(self, field: Field, value: Any) -> q.Query:
        """Returns the query for one exact value, which is not analyzed."""
        self.count_clauses()
        return boosted(self._exact_value(field, value), field.boost)

    def _exact_value(self, field: Field, value: Any) -> q.Query:
        check_searchable(field)
        if field.type == "text":
            return with_similarity(field, q.Term(field.key, as_text(value)))
        if field.type.startswith("date") or field.bound is not None:
            return self.range(field, {"gte": value, "lte": value})
        if field.type == "ip" and "/" in as_text(value):
            return _network(field, value)
        return _any_value(field, [value])

    def terms(self, field: Field, values: list[Any]) -> q.Query:
        """Returns the query for any of the exact values."""
        limit = setting_limit(self.mapping.settings, "max_terms_count")
        if len(values) > max(limit, 1):  # One value is accepted even if the setting is 0.
            subject = f"The number of terms [{len(values)}] used in the Terms Query request"
            raise _over_limit(subject, limit, "max_terms_count")
        check_searchable(field)
        return _any_value(field, values)

    def range(
        self, field: Field, bounds: dict[str, Any], date_format: str = "", zone: str = "", relation: str = "intersects"
    ) -> q.Query:
        """Returns the query for bounds with the keys `gt`, `gte`, `lt` and `lte`. A bound of None is open."""
        bounds = {operator: value for operator, value in bounds.items() if value is not None}
        if not bounds:
            return self.exists(field.name)
        check_searchable(field)
        if field.type in STRING_TYPES:
            self.check_expensive("[range] queries on [text] or [keyword] fields")
        dates = DateOptions(date_format, zone, self.now_ms)
        try:
            if field.bound is not None:
                return range_relation(field, bounds, dates, relation)
            query = value_range(_coercing(field), bounds, dates)
        except ValueError as error:
            raise _bad_value(field, error) from None
        return self.exists(field.name) if query is None else query

    def regexp(self, field: Field, text: str, flags: int = FLAGS["ALL"], *, ignore_case: bool = False) -> q.Query:
        """Returns the query for a regular expression in Lucene's syntax."""
        self.count_clauses()
        self.check_expensive("[regexp] queries")
        limit = setting_limit(self.mapping.settings, "max_regex_length")
        if len(text) > limit:
            subject = f"The length of regex [{len(text)}] used in the Regexp Query request"
            raise _over_limit(subject, limit, "max_regex_length")
        _check_string_type(field, "regexp")
        if not ignore_case and _REGEXP_OPERATORS.isdisjoint(text):
            return q.Terms(field.key, [text])
        query = compile_regexp(field.key, text, flags, ignore_case=ignore_case)
        self._count_automaton(regexp_bytes(query))
        return query

    def prefix(self, field: Field, text: str) -> q.Query:
        """Returns the query for the terms that start with a text."""
        return self.wildcard(field, prefix_pattern(text))

    def wildcard(
        self, field: Field, pattern: Pattern, *, ignore_case: bool = False, spans_words: bool = True
    ) -> q.Query:
        """Returns the query for a pattern.

        With `spans_words`, a prefix can match several words of a `search_as_you_type` field.
        """
        self.count_clauses()
        if len(pattern) + sum(map(len, pattern)) > WILDCARD_LENGTH_MAX:
            raise unsupported(f"a pattern of more than {WILDCARD_LENGTH_MAX} characters")
        if is_prefix_pattern(pattern):
            advice = " For optimised prefix queries on text fields please enable [index_prefixes]."
            self.check_expensive("[prefix] queries", advice)
            if spans_words:
                field, pattern = shingles.redirect_prefix(self.mapping, field, pattern[0])
        else:
            self.check_expensive("[wildcard] queries")
        _check_string_type(field, "prefix and wildcard")
        query = q.Wildcard(field.key, pattern, ignore_case)
        self._count_automaton(wildcard_bytes(query))
        return query

    def fuzzy(self, field: Field, term: str, options: MatchOptions) -> q.Query:
        """Returns the query for the terms that are most similar to `term`, or for `term` if it allows no edits."""
        if options.fuzziness == NO_FUZZINESS:
            return self.term(field, term)
        edits = edit_distance(term, options.fuzziness)
        exact = self.term(field, term)  # It also validates the term and counts the clause.
        if edits == 0:
            return exact
        _check_string_type(field, "fuzzy")
        self.check_expensive("[fuzzy] queries")
        query = q.Fuzzy(field.key, str(field.convert(term)), edits, options.prefix_length, options.transpositions)
        self._count_automaton(fuzzy_bytes(query))
        expansions = options.expansions if options.expansions > 0 else q.DEFAULT_EXPANSIONS
        return with_similarity(field, q.BestFuzzy(query, min(expansions, CLAUSES_MAX)))


def normalized(field: Field, text: str, query_analyzer: Analyzer | None = None) -> str:
    """Returns a pattern or a bound with the case and the accents of a field's terms."""
    check_deadline()
    analyzer = query_analyzer or field.search_analyzer or field.analyzer
    return analyzer.normalize(text) if analyzer else text


def with_similarity(field: Field, query: q.Query) -> q.Query:
    """Returns the query with a constant score if the field has the `boolean` similarity."""
    return constant_score(query) if field.has_boolean_similarity else query


def has_column(field: Field) -> bool:
    """Returns whether the index has a column with the values of each document."""
    return field_kinds.is_keyword(field.key) or field_kinds.is_numeric(field.key)


def is_unindexed(field: Field) -> bool:
    """Returns whether the values of a field are only in the source."""
    return field.key.startswith(field_kinds.UNINDEXED)


def check_searchable(field: Field) -> None:
    """Raises SearchError if the index lacks the values of a field."""
    field.require_implemented()
    needs_index = field.type == "text" or not field.has_doc_values
    if is_unindexed(field) or (needs_index and not field.searchable):
        raise SearchError(QUERY_SHARD, f"Cannot search on field [{field.name}] since it is not indexed.")


def _check_string_type(field: Field, queries: str) -> None:
    check_searchable(field)
    if field.type not in STRING_TYPES:
        reason = (
            f"Can only use {queries} queries on keyword and text fields - not on [{field.name}] of type [{field.type}]"
        )
        raise SearchError(QUERY_SHARD, reason)


def _any_value(field: Field, values: list[Any]) -> q.Query:
    """Returns the query for any of the values of a searchable field."""
    try:
        if field.type in INTEGER_BITS:
            values = [value for value in values if _is_whole_number(value)]
        if field.type == "boolean" and "" in values:  # It means false only in a document.
            raise ValueError("expected [true] or [false]")
        terms = list(map(_coercing(field).convert, values))
    except ValueError as error:
        raise _bad_value(field, error) from None
    if field.has_signed_zero and 0 in terms:
        # The index stores -0.0 as 0.0, so a query for only one of them needs the marks.
        zero_signs = {is_negative(value) for value, term in zip(values, terms, strict=True) if term == 0}
        if len(zero_signs) == 1:
            other_terms = [term for term in terms if term != 0]
            return or_zero(q.Terms(field.key, other_terms), field, negative=zero_signs.pop())
    return q.Terms(field.key, terms)


def _is_whole_number(value: Any) -> bool:
    number = parse_number(value)
    return number == int(number)


def _coercing(field: Field) -> Field:
    """Returns a field that accepts numbers as strings. The option `coerce: false` applies only to documents."""
    return field if field.coerce else replace_field(field, coerce=True)


def _network(field: Field, text: str) -> q.Query:
    """Returns the query for the addresses in a network such as `10.0.0.0/8`."""
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError as error:
        raise _bad_value(field, error) from None
    return q.Range(field.key, encode_address(network[0]), encode_address(network[-1]))


def _over_limit(subject: str, limit: int, setting: str) -> SearchError:
    advice = f"This maximum can be set by changing the [index.{setting}] index level setting."
    return SearchError(ILLEGAL_ARGUMENT, f"{subject} has exceeded the allowed maximum of [{limit}]. {advice}")


def _bad_value(field: Field, error: ValueError) -> SearchError:
    return SearchError(QUERY_SHARD, f"failed to create query on field [{field.name}]: {error}")
