"""Reads the options of the queries that name one field, such as `{"term": {FIELD: OPTIONS}}`."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import PARSING, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.options import Options
from services.search.query.combining import constant_score
from services.search.query.full_text import MatchKind, match_text
from services.search.query.leaves import Leaves, normalized
from services.search.query.match_options import read_match_options
from services.search.query.ranges import RELATIONS
from services.search.query.regexp import parse_flags
from services.search.query.wildcards import literal_pattern, normalize_wildcard, parse_wildcard, prefix_pattern

MATCH_QUERIES = {
    "match": MatchKind.WORDS,
    "match_phrase": MatchKind.PHRASE,
    "match_phrase_prefix": MatchKind.PHRASE_PREFIX,
    "match_bool_prefix": MatchKind.BOOL_PREFIX,
}


def field_options(kind: str, body: Any) -> Options:
    """Returns the options for the field of a query. A value that is not an object is short for the main option."""
    if isinstance(body, dict) or kind == "range":
        return Options(kind, body)
    main_key = "query" if kind in MATCH_QUERIES else "value"
    return Options(kind, {main_key: body})


def _match(leaves: Leaves, field: Field, options: Options) -> q.Query:
    if options.name in ("match", "match_bool_prefix") and "slop" in options.unread:
        raise SearchError(PARSING, f"[{options.name}] query does not support [slop]")
    text = options.text("query")
    match_options = read_match_options(leaves.mapping, options)
    query = match_text(leaves, field, text, match_options, MATCH_QUERIES[options.name])
    if query is not None:
        return query
    return q.All() if match_options.empty_matches_all else q.NOTHING


def _term(leaves: Leaves, field: Field, options: Options) -> q.Query:
    if not options.flag("case_insensitive"):
        return leaves.term(field, options.required("value"))
    text = _normalized_keyword(field, _pattern_text(options))
    return leaves.wildcard(field, literal_pattern(text), ignore_case=True, spans_words=False)


def _prefix(leaves: Leaves, field: Field, options: Options) -> q.Query:
    ignore_case = options.flag("case_insensitive")
    text = _normalized_keyword(field, _pattern_text(options))
    return leaves.wildcard(field, prefix_pattern(text), ignore_case=ignore_case)


def _wildcard(leaves: Leaves, field: Field, options: Options) -> q.Query:
    ignore_case = options.flag("case_insensitive")
    text = _pattern_text(options)
    if field.type == "keyword" and field.analyzer is not None:
        text = normalize_wildcard(text, lambda literal: _normalized_keyword(field, literal))
    return leaves.wildcard(field, parse_wildcard(text), ignore_case=ignore_case, spans_words=False)


def _pattern_text(options: Options) -> str:
    """Returns the option `value`, or its synonym `wildcard`."""
    return options.text("wildcard" if "wildcard" in options.unread else "value")


def _normalized_keyword(field: Field, text: str) -> str:
    """Applies the normalizer of a keyword field. A term-level query does not analyze text for other types."""
    return str(field.convert(text)) if field.type == "keyword" else text


def _regexp(leaves: Leaves, field: Field, options: Options) -> q.Query:
    ignore_case = options.flag("case_insensitive")
    named_flags = parse_flags(options.text("flags", ""))
    flags = options.integer("flags_value", named_flags)
    options.integer("max_determinized_states", 0)
    text = options.text("value")
    if field.type == "keyword":
        text = normalized(field, text)
    return leaves.regexp(field, text, flags, ignore_case=ignore_case)


def _fuzzy(leaves: Leaves, field: Field, options: Options) -> q.Query:
    options.unread.setdefault("fuzziness", "AUTO")
    match_options = read_match_options(leaves.mapping, options)
    match_options = replace(match_options, transpositions=options.flag("transpositions", True))
    return leaves.fuzzy(field, options.text("value"), match_options)


def _range(leaves: Leaves, field: Field, options: Options) -> q.Query:
    leaves.count_clauses()
    date_format = options.text("format", "")
    zone = options.text("time_zone", "")
    relation = options.choice("relation", RELATIONS, "intersects")
    lower = _range_bound(options, exclusive="gt", inclusive="gte", value_key="from", flag_key="include_lower")
    upper = _range_bound(options, exclusive="lt", inclusive="lte", value_key="to", flag_key="include_upper")
    return leaves.range(field, lower | upper, date_format, zone, relation)


def _range_bound(options: Options, *, exclusive: str, inclusive: str, value_key: str, flag_key: str) -> dict[str, Any]:
    """Returns one bound of a range by its operator. As in OpenSearch, a later option overrides an earlier one."""
    operator = inclusive
    value = None
    for key in list(options.unread):
        if key == flag_key:
            operator = inclusive if options.flag(key, True) else exclusive
        elif key == value_key:
            value = options.get(key)
        elif key in (exclusive, inclusive):
            operator = key
            value = options.get(key)
    return {operator: value}


FIELD_QUERIES: dict[str, Callable[[Leaves, Field, Options], q.Query]] = {
    **dict.fromkeys(MATCH_QUERIES, _match),
    "term": _term,
    "prefix": _prefix,
    "wildcard": _wildcard,
    "regexp": _regexp,
    "fuzzy": _fuzzy,
    "range": _range,
}
"""The function that compiles each query type. It leaves `boost` and unknown options unread."""


def compile_terms(leaves: Leaves, options: Options) -> q.Query:
    """Compiles a `terms` query, whose field name stands beside `boost`."""
    name = field_key(options)
    values = options.required(name)
    if not isinstance(values, list):
        raise unsupported("a [terms] query whose values are not an array", PARSING)
    if (field := leaves.field(name)) is None:
        return q.NOTHING
    if None in values:  # As the bound of a date, it would match every value.
        raise SearchError(PARSING, "No value specified for terms query")
    has_networks = field.type == "ip" and "/" in str(values)
    values_are_ranges = field.type.startswith("date") or field.bound is not None or has_networks
    if values_are_ranges:
        return constant_score(q.any_of([leaves.term(field, value) for value in values]))
    return leaves.terms(field, values)


def field_key(options: Options) -> str:
    """Returns the first unread key other than `boost`, or `field` for the error message if there is none."""
    return next((key for key in options.unread if key != "boost"), "field")
