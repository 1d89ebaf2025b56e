"""Builds the queries for the values in a `query_string`: words, phrases, ranges and patterns."""

from collections.abc import Callable
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import QUERY_SHARD, SearchError
from services.search.mapping.fields import Field
from services.search.mapping.settings import setting_flag
from services.search.options import Options
from services.search.query.combining import as_one_clause, best_of, boosted
from services.search.query.field_selection import WeightedField
from services.search.query.full_text import MatchKind, match_analyzed_prefix, match_text
from services.search.query.leaves import Leaves, normalized
from services.search.query.limits import SLOP_MAX
from services.search.query.match_options import MatchOptions, read_query_string_options
from services.search.query.wildcards import normalize_wildcard, parse_wildcard


class Target(Struct, frozen=True):
    """The fields to which a value applies."""

    fields: list[WeightedField]
    objects: list[str] = []
    """The paths of the selected objects. Only the value `*` matches them."""
    is_all: bool = False
    """Whether the pattern `*` selected the fields."""
    is_exists: bool = False
    """Whether the field is `_exists_`, whose values are the names of fields."""


class ValueBuilder:
    """Builds the query for each kind of value on all fields of a target. It returns None if a value has no terms."""

    def __init__(self, leaves: Leaves, options: Options) -> None:
        self._leaves = leaves
        self._fuzziness = options.text("fuzziness", "AUTO")
        self._slop = options.integer("phrase_slop", 0, 0, SLOP_MAX)
        match_type = options.choice("type", ("best_fields", "most_fields"), "best_fields")
        default_tie_breaker = 1 if match_type == "most_fields" else 0
        self._tie_breaker = options.number("tie_breaker", default_tie_breaker, 0, 1)
        self.allows_leading_wildcard = options.flag("allow_leading_wildcard", True)
        self._zone = options.text("time_zone", "")
        self._quote_suffix = options.text("quote_field_suffix", "")
        if setting_flag(leaves.mapping.settings, "query_string.lenient"):
            options.unread.setdefault("lenient", True)
        self._analyzes_prefixes = options.flag("analyze_wildcard")
        self.options = read_query_string_options(leaves.mapping, options)

    def match(self, target: Target, text: str) -> q.Query | None:
        return self._match(target, text, self.options, MatchKind.WORDS)

    def phrase(self, target: Target, text: str, slop_text: str) -> q.Query | None:
        slop = self._slop
        if slop_text:
            slop = Options("query_string", {"slop": slop_text}).integer("slop", 0, 0, SLOP_MAX)
        if self._quote_suffix:
            fields = []
            for field, boost in target.fields:
                fields.append(WeightedField(self._leaves.suffixed(field, self._quote_suffix), boost))
            target = replace(target, fields=fields)
        return self._match(target, text, replace(self.options, slop=slop), MatchKind.PHRASE)

    def range(self, target: Target, bounds: dict[str, str]) -> q.Query | None:
        return self._on_fields(target, lambda field: self._field_range(field, bounds))

    def regexp(self, target: Target, text: str) -> q.Query | None:
        if self._leaves.is_strict:  # The negation of an invalid pattern must not match everything.
            self._leaves.regexp(Field("", "keyword", "k:"), text)
        return self._on_fields(target, lambda field: self._leaves.regexp(field, self._normalized(field, text)))

    def any_value(self, target: Target) -> q.Query:
        """Returns the query for the value `*`."""
        if target.is_all:
            return q.All()
        queries = [boosted(self._leaves.exists(field.name), boost) for field, boost in target.fields]
        queries.extend(self._leaves.exists(path) for path in target.objects)
        return best_of(queries, self._tie_breaker)

    def fuzzy(self, target: Target, term: str, fuzziness: str) -> q.Query | None:
        options = replace(self.options, fuzziness=fuzziness or self._fuzziness)
        query = self._on_fields(target, lambda field: self._leaves.fuzzy(field, self._normalized(field, term), options))
        return as_one_clause(query)

    def prefix(self, target: Target, text: str) -> q.Query | None:
        def build(field: Field) -> q.Query | None:
            if self._analyzes_prefixes:
                return match_analyzed_prefix(self._leaves, field, text, self.options)
            return self._leaves.prefix(field, self._normalized_literal(field, text))

        return self._on_fields(target, build)

    def wildcard(self, target: Target, escaped_text: str) -> q.Query | None:
        def build(field: Field) -> q.Query:
            text = normalize_wildcard(escaped_text, partial(self._normalized_literal, field))
            return self._leaves.wildcard(field, parse_wildcard(text))

        return self._on_fields(target, build)

    def _match(self, target: Target, text: str, options: MatchOptions, kind: MatchKind) -> q.Query | None:
        def build(field: Field) -> q.Query | None:
            if self._zone and field.type.startswith("date"):
                return self._field_range(field, {"gte": text, "lte": text})
            return match_text(self._leaves, field, text, options, kind)

        if target.is_exists:
            return self._leaves.exists(text)
        return self._on_fields(target, build)

    def _field_range(self, field: Field, bounds: dict[str, str]) -> q.Query:
        if not bounds and field.type == "text" and field.searchable:  # Unlike `*`, `[* TO *]` requires a term.
            return self._leaves.prefix(field, "")
        normalized_bounds = {operator: self._normalized(field, end) for operator, end in bounds.items()}
        return self._leaves.range(field, normalized_bounds, zone=self._zone)

    def _normalized(self, field: Field, text: str) -> str:
        return normalized(field, text, self.options.analyzer)

    def _normalized_literal(self, field: Field, text: str) -> str:
        """Normalizes a part of a pattern. As in OpenSearch, the query's analyzer does not apply to a keyword."""
        analyzer = self.options.analyzer if field.type == "text" else None
        return normalized(field, text, analyzer)

    def _on_fields(self, target: Target, build: Callable[[Field], q.Query | None]) -> q.Query | None:
        is_lenient = target.is_all or self.options.lenient or len(target.fields) > 1
        queries = []
        has_failed = False
        for field, boost in target.fields:
            if not field.searchable and not field.has_doc_values:  # OpenSearch skips such a field here.
                has_failed = True
                continue
            try:
                query = build(field)
            except SearchError as error:
                if error.error_type != QUERY_SHARD or not is_lenient:
                    raise
                has_failed = True
                continue
            if query is not None:
                queries.append(boosted(query, boost))
        # A clause without terms is omitted, but an invalid one matches nothing.
        if target.fields and not queries and not has_failed:
            return None
        return best_of(queries, self._tie_breaker)
