"""Cases that combine each type with the mapping parameters that can change its matches."""

import json
from collections.abc import Iterator
from typing import Any

from tests.conformance.search.matching.cases import Case

_TEXTS, _NUMBERS, _DATES = ("foo", "Bar baz"), (5, 7), ("2024-01-05", "2024-02-07")
_VALUES: dict[str, tuple[Any, Any]] = {
    **dict.fromkeys(("keyword", "text", "wildcard", "match_only_text", "search_as_you_type", "completion"), _TEXTS),
    **dict.fromkeys(("long", "byte", "unsigned_long", "double", "half_float", "scaled_float"), _NUMBERS),
    **dict.fromkeys(("date", "date_nanos"), _DATES),
    "rank_feature": _NUMBERS,
    "constant_keyword": ("foo", "foo"),
    "boolean": (True, False),
    "ip": ("1.1.1.1", "2.2.2.2"),
    "binary": ("Zm9v", "YmFy"),
    "geo_point": ("10,20", "30,40"),
    "token_count": ("a b c d e", "a"),
    "flat_object": ({"a": "foo"}, {"b": "bar"}),
    "integer_range": ({"gte": 5, "lte": 5}, {"gte": 7}),
    "date_range": ({"gte": _DATES[0], "lte": _DATES[0]}, {"gte": _DATES[1]}),
    "ip_range": ("1.1.1.0/24", "2.2.2.0/24"),
}
TYPES = [*_VALUES]
_TERMS = {"token_count": 5, "flat_object": "foo", "integer_range": 5, "date_range": _DATES[0], "ip_range": "1.1.1.1"}
_REQUIRED = {
    "scaled_float": {"scaling_factor": 10},
    "token_count": {"analyzer": "standard"},
    "constant_keyword": {"value": "foo"},
}
_NEITHER = {"index": False, "doc_values": False}
_PARAMETERS = [
    {}, {"index": False}, {"doc_values": False}, _NEITHER, _NEITHER | {"store": True}, {"index": False, "store": True},
    {"store": True}, {"doc_values": True}, {"norms": False}, {"norms": True, "doc_values": False}, {"fielddata": True},
    {"index": False, "fielddata": True}, {"index_options": "docs"}, {"ignore_above": 3}, {"ignore_malformed": True},
    {"index": False, "ignore_above": 3}, {"index": False, "normalizer": "lowercase"}, {"copy_to": "c"},
    {"index": False, "copy_to": "c"}, {"fields": {"k": {"type": "keyword"}}},
    {"index": False, "fields": {"k": {"type": "keyword"}}}, {"fields": {"k": {"type": "keyword"} | _NEITHER}},
]  # fmt: skip


def _queries(name: str, value: Any) -> list[Any]:
    text = str(value).lower()
    kinds = ("term", "match", "match_phrase", "match_phrase_prefix", "match_bool_prefix", "fuzzy", "regexp")
    queries = [{kind: {own: value}} for kind in kinds for own in (name, f"{name}.k", "c")]
    queries += [{"exists": {"field": each}} for each in (name, f"{name}*", f"{name}.k", "o", "c")]
    queries += [{"range": {name: each}} for each in ({}, {"gte": value}, {"gt": value}, {"lte": value})]
    queries += [{"terms": {name: each}} for each in ([], [value], [value, value])]
    queries += [{kind: {name: each}} for kind in ("prefix", "wildcard") for each in (text[:2], "*", text[:1] + "*", "")]
    queries.append({"geo_distance": {"distance": "1km", name: "10,20"}})
    queries.append({"geo_bounding_box": {name: {"top_left": "11,19", "bottom_right": "9,21"}}})
    for lenient in ({}, {"lenient": True}, {"lenient": False}):
        queries.append({"match": {name: {"query": value, **lenient}}})
        for fields in ({}, {"fields": [name, "x"]}, {"fields": [f"{name}*", "x"]}):
            for own in (text, "other", f'"{text} other"', text[:1] + "*"):
                kinds = ("multi_match", "query_string", "simple_query_string")
                queries += [{kind: {"query": own, **fields, **lenient}} for kind in kinds]
        for own in (text, "*", f"[{text} TO *]", f"{text}~1"):
            queries.append({"query_string": {"query": f"{name}:{own}", **lenient}})
    return queries


def parameter_cases(kind: str) -> Iterator[Case]:
    """Yields the cases of one of `TYPES`. Either implementation can reject a definition."""
    first, second = _VALUES[kind]
    sources = [{"o": {"v": each}, "x": "other"} for each in (first, second, None, [], [first, second])]
    queries = _queries("o.v", _TERMS.get(kind, first))
    for parameters in _PARAMETERS:
        field = {"type": kind} | _REQUIRED.get(kind, {}) | parameters
        fields = {"o": {"properties": {"v": field}}, "x": {"type": "text"}, "c": {"type": "keyword"}}
        yield Case(json.dumps(field), {"mappings": {"properties": fields}}, [*sources, {"x": "y"}], queries)
