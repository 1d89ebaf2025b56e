"""The query types and options that a deletion by query accepts. It rejects all others.

An entry is either one that release 0.4 accepted, or one that `matching_suite.py` compares with OpenSearch. Clients
send further options at their default values, so those are listed with the accepted values.
"""

import re

from services.search.errors import PARSING, SearchError, unsupported
from services.search.options import Options
from services.search.query.leaves import minimum_should_match

_FUZZY = "fuzziness fuzzy_rewrite fuzzy_transpositions"
_TERMS = f"query analyzer operator minimum_should_match max_expansions prefix_length {_FUZZY}"
_MATCH = f"{_TERMS} auto_generate_synonyms_phrase_query lenient zero_terms_query"
_STRING = (
    "query analyze_wildcard analyzer default_operator fields lenient minimum_should_match fuzzy_max_expansions=50 "
    "fuzzy_prefix_length=0"
)
_GEO = "ignore_unmapped=false validation_method=strict"
_ALLOWED = {
    "bool": "must filter should must_not mustNot minimum_should_match adjust_pure_negative",
    "constant_score": "filter",
    "dis_max": "queries tie_breaker",
    "exists": "field",
    "fuzzy": "value fuzziness max_expansions prefix_length transpositions",
    "geo_bounding_box": f"{_GEO} type=memory",
    "geo_distance": f"{_GEO} distance distance_type=arc",
    "ids": "values",
    "match": _MATCH,
    "match_all": "",
    "match_bool_prefix": _TERMS,
    "match_none": "",
    "match_phrase": "query analyzer slop zero_terms_query",
    "match_phrase_prefix": "query analyzer slop zero_terms_query max_expansions",
    "multi_match": f"{_MATCH} fields slop tie_breaker type",
    "nested": "path query ignore_unmapped score_mode",
    "prefix": "value case_insensitive",
    "query_string": (
        f"{_STRING} {_FUZZY} auto_generate_synonyms_phrase_query default_field phrase_slop tie_breaker "
        "allow_leading_wildcard=true enable_position_increments=true escape=false max_determinized_states=10000 "
        "time_zone type=best_fields"
    ),
    "range": "gt gte lt lte from to include_lower include_upper format time_zone relation",
    "regexp": "value case_insensitive flags=all flags_value=255 flags_value=65535 max_determinized_states=10000",
    "simple_query_string": (
        f"{_STRING} auto_generate_synonyms_phrase_query=true flags=-1 flags=all fuzzy_transpositions=true"
    ),
    "term": "value case_insensitive",
    "terms": "",
    "wildcard": "value wildcard case_insensitive",
    "wrapper": "query",
}
"""The options of each type besides `boost`, `rewrite` and `_name`. `NAME=VALUE` accepts only that value."""
_BOUNDS = ("gt", "gte", "from", "lt", "lte", "to")
_NULLABLE = (*_BOUNDS, "rewrite", "flags", "_name")
_POSSIBLY_EMPTY = (*_BOUNDS, "query", "value", "wildcard", "_name")
_NEGATIVE_ZERO = re.compile(r"-0++(?!\d)")
_WITH_FIELD_KEY = ("terms", "geo_bounding_box", "geo_distance")
"""The types in which one further key is the name of a field."""


def _rejection(kind: str, problem: str = "") -> SearchError:
    return unsupported(f"a deletion by a [{kind}] query{problem and f' with {problem}'}", PARSING)


def _cancels_a_bound(body: Options) -> bool:
    """Returns whether a null, `from` or `to` replaces an earlier bound of a range. Release 0.4 kept that bound."""
    for side in (_BOUNDS[:3], _BOUNDS[3:]):
        bounds = [(key, value) for key, value in body.unread.items() if key in side]
        if any(value is not None for _, value in bounds[:-1]) and (bounds[-1][1] is None or bounds[-1][0] == side[2]):
            return True
    return False


def _combination_problem(kind: str, body: Options) -> str:
    """Describes the values of accepted options that OpenSearch rejects or applies differently, if there are any."""
    given = {key: value for key, value in body.unread.items() if value is not None}
    options = Options(kind, given)
    options.integer("max_expansions", 1, 1)
    for key, value in body.unread.items():  # Omitting an option can widen the query.
        is_blank = isinstance(value, str) and not value.strip()
        if (value is None and kind != "bool" and key not in _NULLABLE) or (is_blank and key not in _POSSIBLY_EMPTY):
            return f"an empty [{key}]"
    if isinstance(given.get("default_field"), list):
        return "an array in [default_field]"
    if _NEGATIVE_ZERO.search(str(given.get("minimum_should_match"))):
        return "-0 in [minimum_should_match]"
    variant, is_conjunction = options.text("type", "").lower(), options.text("operator", "").lower() == "and"
    if any(options.text(key, "").startswith("top_terms") for key in ("rewrite", "fuzzy_rewrite")):
        return "a [top_terms] rewrite"
    if "default_field" in given and given.get("fields"):
        return "both [default_field] and [fields]"
    if kind == "query_string" and given.get("time_zone", "UTC") != "UTC":
        return "a [time_zone] other than [UTC]"
    if "^" in str(given.get("default_field")):
        return "a boost in [default_field]"
    if kind.endswith("query_string") and not isinstance(given.get("fields", []), list):
        return "[fields] that are not an array"
    if kind != "match" and is_conjunction and minimum_should_match(options.text("minimum_should_match", ""), 0):
        return "the operator [and] and a [minimum_should_match] that requires an optional clause"
    if "fuzziness" in given and variant in ("cross_fields", "phrase", "phrase_prefix"):
        return f"[fuzziness] and the type [{variant}]"
    if variant == "bool_prefix" and options.integer("slop", 0):
        return "[slop] and the type [bool_prefix]"
    if kind == "range" and _cancels_a_bound(body):
        return "a bound that a later option replaces"
    if kind == "wildcard" and "" in (given.get("value"), given.get("wildcard")):
        return "an empty pattern"
    return "no [queries]" if kind == "dis_max" and not given.get("queries") else ""


def check_options(kind: str, body: Options) -> None:
    """Raises SearchError unless a deletion accepts a query's type and options. It does not consume `body`."""
    if kind not in _ALLOWED:
        raise _rejection(kind)
    allowed = {"boost", "rewrite", *_ALLOWED[kind].split()}
    others = [
        key
        for key, value in body.unread.items()
        if key not in allowed and value is not None and f"{key}={str(value).lower()}" not in allowed
    ]
    if len(others) > (kind in _WITH_FIELD_KEY):
        raise _rejection(kind, f"[{', '.join(others)}]")
    if kind == "terms" and any(isinstance(each, dict) for each in body.unread.values()):
        raise _rejection(kind, "a lookup")
    if kind not in _WITH_FIELD_KEY and (problem := _combination_problem(kind, body)):
        raise _rejection(kind, problem)
