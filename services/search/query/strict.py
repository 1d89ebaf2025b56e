"""The query options that a deletion or an update by query accepts.

A search ignores an option that belongs to another query type, or that limits the expansion of a term. It then returns
additional hits, which a write would destroy.
"""

from services.search.engine.query import DEFAULT_EXPANSIONS
from services.search.errors import PARSING, unsupported
from services.search.options import Options

_EXPANSIONS = ("max_expansions", "fuzzy_max_expansions")
_APPROXIMATE = ("more_like_this", "intervals", "geo_polygon")
"""The queries that, like span queries, can select other documents than in OpenSearch."""
_FUZZY = "fuzziness fuzzy_rewrite fuzzy_transpositions"
_TERMS = f"query analyzer operator minimum_should_match max_expansions prefix_length {_FUZZY}"
_MATCH = f"{_TERMS} auto_generate_synonyms_phrase_query lenient zero_terms_query"
_OPTIONS = {
    "match": _MATCH,
    "match_bool_prefix": _TERMS,
    "match_phrase": "query analyzer slop zero_terms_query",
    "match_phrase_prefix": "query analyzer slop zero_terms_query max_expansions",
    "multi_match": f"{_MATCH} fields slop tie_breaker type",
    "query_string": (
        f"query allow_leading_wildcard analyze_wildcard analyzer auto_generate_synonyms_phrase_query default_field "
        f"default_operator fields lenient minimum_should_match phrase_slop rewrite tie_breaker type {_FUZZY} "
        f"enable_position_increments escape fuzzy_max_expansions fuzzy_prefix_length max_determinized_states "
        "quote_field_suffix time_zone"
    ),
    "simple_query_string": (
        "query analyze_wildcard analyzer auto_generate_synonyms_phrase_query default_operator fields flags lenient "
        "minimum_should_match quote_field_suffix fuzzy_max_expansions fuzzy_prefix_length fuzzy_transpositions"
    ),
    "fuzzy": "value fuzziness max_expansions prefix_length rewrite transpositions",
    "term": "value case_insensitive",
}
"""The options of the query types that share their parser with other types."""


def _overrides_a_bound(body: Options) -> bool:
    """Returns whether a bound of a range precedes another one on the same side, which can be null."""
    sides = (("gt", "gte", "from"), ("lt", "lte", "to"))
    bounds = ([value for key, value in body.unread.items() if key in side] for side in sides)
    return any(value is not None for values in bounds for value in values[:-1])


def check_options(kind: str, body: Options) -> None:
    """Raises SearchError if a query has an option that the compiler would ignore. It does not consume `body`."""
    given = {key: value for key, value in body.unread.items() if value is not None}
    options = Options(kind, given)
    if kind in _OPTIONS:
        options.finish("boost", *_OPTIONS[kind].split())
    if kind in _APPROXIMATE or kind.startswith("span_"):
        raise unsupported(f"a deletion by a [{kind}] query", PARSING)
    if kind == "terms" or kind.startswith("geo_"):  # Its keys are the names of fields.
        return
    problem = ""
    if min(options.integer(key, DEFAULT_EXPANSIONS) for key in _EXPANSIONS) < DEFAULT_EXPANSIONS:
        problem = f"[max_expansions] below {DEFAULT_EXPANSIONS}"
    elif any(options.text(key, "").startswith("top_terms") for key in ("rewrite", "fuzzy_rewrite")):
        problem = "a [top_terms] rewrite"
    elif "default_field" in given and given.get("fields"):
        problem = "both [default_field] and [fields]"
    elif "^" in str(given.get("default_field")):
        problem = "a boost in [default_field]"
    elif kind.endswith("query_string") and isinstance(given.get("fields"), str):
        problem = "[fields] that are not an array"
    elif kind != "match" and "minimum_should_match" in given and options.text("operator", "").lower() == "and":
        problem = "both [minimum_should_match] and the operator [and]"
    elif kind == "multi_match":
        variant = options.text("type", "").lower()
        if "fuzziness" in given and variant in ("cross_fields", "phrase", "phrase_prefix"):
            problem = f"[fuzziness] and the type [{variant}]"
        elif variant == "bool_prefix" and options.integer("slop", 0):
            problem = "[slop] and the type [bool_prefix]"
    elif kind == "range" and _overrides_a_bound(body):
        problem = "a bound that a later option replaces"
    elif kind == "wildcard" and "" in (given.get("value"), given.get("wildcard")):
        problem = "an empty pattern"
    elif kind == "regexp" and "flags" in given and "flags_value" in given:
        problem = "both [flags] and [flags_value]"
    elif kind == "dis_max" and not options.required("queries"):
        problem = "no [queries]"
    if problem:
        raise unsupported(f"a deletion by a [{kind}] query with {problem}", PARSING)
