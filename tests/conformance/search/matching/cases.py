"""Index definitions, each with the documents and the queries to compare. The field `v` has the values."""

import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.conformance.search.matching.analyzers import TEXTS, analysis_settings


class Case(NamedTuple):
    name: str
    definition: dict[str, Any]
    sources: list[Any]
    queries: list[Any]


class Literal(float):
    """A JSON number that keeps its spelling. `encode` writes it."""

    def __init__(self, text: str) -> None:
        self.text = text


def encode(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(key)}:{encode(each)}" for key, each in value.items()) + "}"
    if isinstance(value, list):
        return f"[{','.join(map(encode, value))}]"
    return value.text if isinstance(value, Literal) else json.dumps(value)


_EMPTY = [None, "", [], [None], [[]], [""], " ", {}]
_DECIMALS = [*map(Literal, ("1.10", "1.0", "1e3", "1E-7", "100000000.0", "1.5"))]
_WORDS = [
    "fox", "Fox", "FOX", "fix", "foxes", "ofx", "f", "fo*", "f?x", "a\\b", "quick fox", "CAFÉ", "café", "cafe",
    "\u212a", "k", "ſ", "s", "Straße", "İ", "i", "😀😀", "\uffff", "\xa0a ", "a\nb", "1.1", "1.10", "1000.0", "NULL", 7,
    "007", True, ["fox", "dog"], ["fox", None], *_DECIMALS,
]  # fmt: skip
_NUMBERS = [
    0, 1, -1, 2, 127, 128, 1.5, -1.5, 0.1, -0.0, "1", "1.5", "01", "+1", " 1", "1 ", "1e2", "1_0", "١", "1f", "0x10",
    "NaN", "Infinity", "x", True, 2049, 16777217, 2**31, 2**53 + 1, str(2**53 + 1), 2**63 - 1, 2**63, 1e19, 1e-50, 0.15,
    0.25, -0.25, 1e300, [1, 2], [1, "x"],
]  # fmt: skip
_DATES = [
    "2024", "2024-01", "2024-01-01", "2024-01-15", "2024-01-31T23:59:59.999Z", "2024-01-15T10", "2024-01-15T10:30",
    "2024-01-15T10:30:15", "2024-01-15T10:30:15.5", "2024-01-15T10:30:15.123456789Z", "2024-01-15T10:30:15,5Z",
    "2024-01-15T00:30:00+01:00", "2024-01-15T10:30+0530", "2024-01-15T10+01", "2024-01-15T10:30:15UTC", "2024-01-15T",
    "2024-01-15T10:30:15Europe/Oslo", "2024-01-15 10:30:15", "2024-1-5", "2024-02-30", "2024-01-15T24:00:00",
    "2024-12-31", "2024-03-31T02:30:00", "2024-03-31T01:00:00Z", "2024-10-27T02:30:00", "2024-10-27T01:00:00Z",
    "1969-12-31T23:59:59.9995Z", "0000-01-01", "-0001-01-01", "+10000-01-01", "٢٠٢٤-٠١-١٥", 2024, 0, -1, 1705314615,
    1705314615000, "1705314615000", 1705314615.5, "1705314615000.5", "-1.5", 20240115, "1_000", " 5", 10**15, "x", True,
    ["2024-01-01", "2025-01-01"],
]  # fmt: skip
_DATE_MATH = [
    *(f"2024-01-15T10:30:15Z||/{unit}" for unit in "yMwdhHms"), "2024-01-31||+1M", "2024-01-14||+d",
    "2024-01-16||-1d/d", "2024-03-30T02:30:00||+1d", "2024-10-27T02:30:00||/h", "2024-01||/M", "2024-01-15||",
    "1705314615000||/d", "now-100y/y",
]  # fmt: skip
_FORMATS = {
    "epoch_second": _DATES[-17:],
    "date_optional_time": _DATES,
    "date_time": _DATES,
    "strict_date_time_no_millis": _DATES,
    "strict_date_optional_time_nanos": _DATES[:22],
    "date": ["2024-01-15", "2024-1-5", "24-01-15", "2024-01"],
    "yyyy": ["2024", "2023", "24", "12024"],
    "year_month": ["2024-01", "2024-2"],
    "basic_date||epoch_millis": ["20240115", 20240116, "2024011", "20241315"],
    "yyyy-MM-dd HH:mm:ss||yyyy-MM-dd": ["2024-01-15 10:30:15", "2024-01-15", "2024-02-30", "2024-01-15 24:00:00"],
    "yyyy-MM-dd'T'HH:mm:ss.SSSZ": [f"2024-01-15T10:30:15.123{zone}" for zone in ("Z", "+0100", "+01:00", "+01")],
    "yyyy-MM-dd[ HH[:mm]]": ["2024-01-15", "2024-01-15 10", "2024-01-15 10:30"],
    "YYYY-MM-dd": ["2024-01-15", "2024-06-01", "2024-12-31"],
    "yyyy-ww": ["2024-01", "2024-20"],
    "weekyear_week": ["2024-W01", "2024-W20"],
    "week_date": ["2024-W01-1", "2024-W01-7", "2024-W02-3"],
    "ordinal_date": ["2024-015", "2024-016", "2024-15"],
    "d/M/yy": ["15/1/24", "15/01/99", "1/2/24"],
    "yyyy-MM-dd hh:mm": ["2024-01-15 10:30", "2024-01-15 12:30", "2024-01-15 01:30"],
    "yyyy-MM-dd h:mm a": ["2024-01-15 10:30 PM", "2024-01-15 12:30 AM", "2024-01-15 1:30 pm"],
    "EEE, dd MMM yyyy": ["Mon, 15 Jan 2024", "Tue, 15 Jan 2024", "Tue, 16 Jan 2024"],
    "MM-dd": ["01-15", "02-01"],
    "yyyy-dd": ["2024-15", "2024-01"],
    "hour_minute": ["10:30", "00:00", "23:59"],
    "yyyy-MM-dd mm": ["2024-01-15 30", "2024-01-15 00"],
}
_ADDRESSES = [
    "10.0.0.1", "10.0.0.255", "10.0.1.0", "::ffff:10.0.0.1", "::1", "2001:db8::1", "2001:DB8:0::1", "fe80::1%eth0",
    "010.0.0.1", "10.0.0", "10.0.0.0/24", "10.0.0.1/24", "10.0.0.0/255.255.255.0", "0.0.0.0/0", "::/0",
    "::ffff:10.0.0.0/120", "2001:db8::/32", 167772161, "x",
]  # fmt: skip
_POINTS = [
    "10,20", [20, 10], {"lat": 10, "lon": 20}, {"lat": "11", "lon": "21"}, "POINT (20 11)", "s3y", "10,20,5", "95,20",
    "10,200", "0,180", "0,-180", "90,0", [[20, 10], [0, 0]], {"type": "Point", "coordinates": [20, 10]}, "x",
    {"lat": 10},
]  # fmt: skip
_OPERATORS = ("gt", "gte", "lt", "lte")
_SYNTAX = [
    "fox", "quick fox", "quick AND fox", "quick OR -fox", "-fox", "NOT fox", "+quick fox", "quick AND the", "-the",
    "the -fox", "quick OR fox AND dog", "(quick OR the) AND fox", "-(quick fox)", "(-fox) OR quick", '"quick fox"',
    '"the"', '""', "fo*", "F?x", "*ox", "*", "**", "*:*", "v:*", "v:(fox dog)", "v*:fox", "v\\*:fox", "x:fox", "-x:fox",
    "_exists_:v", "_exists_:v*", "_exists_:x", "fix~", "fix~1", "fix~0.5", "fox^2", "/fo./", "/FO./", "[a TO g]",
    "{fox TO *]", "[* TO *]", ">dog", "v:>dog", "v:>=1", "v:[1 TO 2]", "v:-1", "v:\\-1", "v:--", "v:1", "fox -",
    "- fox", "fox && dog", "fox || dog", "fox !dog", "a=b", "wi-fi", "wi\\ fi", "fox\u3000dog", "red\xa0blue",
    "\\u0066ox", "fox | dog", "fox + quick", "* fox", "-*", "the*", "(fox", "", " ", "_id:1", "_id:1*", "_id:[1 TO 2]",
    'v:>="1"', "v:+fox", "fox AND -dog", "fox OR OR", "v:<", "fox~1^2", "fo*~1",
]  # fmt: skip

_PIECES = [
    *("fox", "quick", "the", "dog", " ", " ") * 3, " AND ", " OR ", "NOT ", "v:", "x:", "(quick fox)", '"quick fox"',
    "1", *'-+!*?~^()"|\\><=/:', "&&", "||", "[a TO g]", "^2", "~1",
]  # fmt: skip
_random = random.Random(1)
_RANDOM_SYNTAX = ["".join(_random.choices(_PIECES, k=_random.randint(2, 6))) for _ in range(300)]


def _is_scalar(value: Any) -> bool:
    return value is not None and not isinstance(value, list | dict)


def _on_values(values: list[Any], **range_options: Any) -> Iterator[Any]:
    yield from ({"exists": {"field": each}} for each in ("v", "v*", "*", "_ignored"))
    yield from ({"range": {"v": {}}}, {"terms": {"v": []}}, {"query_string": {"query": "v:*"}})
    for value in filter(_is_scalar, [*values, ""]):
        yield from ({"term": {"v": value}}, {"terms": {"v": [value]}}, {"match": {"v": value}})
        yield from ({"range": {"v": {operator: value, **range_options}}} for operator in _OPERATORS)
    for value in filter(_is_scalar, values[:2]):
        yield from ({kind: {"v": value}} for kind in ("prefix", "wildcard", "regexp", "fuzzy", "match_phrase"))
        yield from ({kind: {"v": value}} for kind in ("match_phrase_prefix", "match_bool_prefix"))
        yield {"term": {"v": {"value": value, "case_insensitive": True}}}
        for option in ({"fuzziness": 1}, {"fuzziness": 0}, {"analyzer": "standard"}, {"fuzziness": 1, "lenient": True}):
            yield {"match": {"v": {"query": value, **option}}}
        yield from ({kind: {"query": str(value)}} for kind in ("query_string", "simple_query_string", "multi_match"))


def _on_patterns() -> Iterator[Any]:
    for value in (
        "fox",
        "FO",
        "fo*",
        "F?X",
        "*",
        "",
        "?",
        "??",
        "*o*",
        "fo\\*",
        "a\\b",
        "CAFÉ",
        "café",
        "k",
        "s",
        "i",
        "a?b",
    ):
        for kind in ("term", "prefix", "wildcard"):
            yield from ({kind: {"v": {"value": value, "case_insensitive": each}}} for each in (False, True))
        yield from ({"fuzzy": {"v": {"value": value, "fuzziness": each}}} for each in (1, 2))
    for value in (
        "fo.",
        "F.*",
        ".*",
        "",
        "[a-f]ox",
        "f(o|i)x",
        "CAFÉ",
        "k",
        "s",
        "i",
        "\\w+",
        "\\W",
        "<1-9>",
        "@",
        "fox?",
        "a.b",
    ):
        yield from ({"regexp": {"v": {"value": value, "case_insensitive": each}}} for each in (False, True))


def _on_syntax(texts: list[str], **options: Any) -> Iterator[Any]:
    for text in texts:
        yield from ({kind: {"query": text, **options}} for kind in ("query_string", "simple_query_string"))


_QUERY_TEXTS = [
    "", "the", "fox", "Quick Fox", "quick the fox", "fox of", "running foxes", "Wi-Fi", "wi-fi fox", "PowerShot500",
    "wifi", "ny", "ny city", "new york", "tv", "CAFÉ", "東京都", "soft", "quick 😀", "/a/b", "_", "l'été", "brown",
]  # fmt: skip


def _on_text() -> Iterator[Any]:
    for text in _QUERY_TEXTS:
        yield from (
            {kind: {"v": text}} for kind in ("match", "match_phrase", "match_phrase_prefix", "match_bool_prefix")
        )
        for option in ({"operator": "and"}, {"minimum_should_match": 2}, {"fuzziness": 1, "prefix_length": 1}):
            yield {"match": {"v": {"query": text, **option}}}
        yield {"match": {"v": {"query": text, "operator": "and", "auto_generate_synonyms_phrase_query": False}}}
    yield from ({"exists": {"field": "v"}}, {"term": {"v": ""}}, {"wildcard": {"v": "*"}}, {"prefix": {"v": "fo"}})
    for option in ({}, {"analyze_wildcard": True, "default_operator": "and"}):
        texts = [
            "Fo*",
            "CAFÉ*",
            "Wi-F*",
            "Foxes*",
            "Fix~1",
            "quick Wi-Fi",
            "ny city",
            "the fox",
            "L'ÉT*",
            "[A TO G]",
            "ph*",
        ]
        yield from _on_syntax(texts, fields=["v"], **option)


def _case(field: Any, values: list[Any], queries: Any, name: Any = None, settings: Any = None, **others: Any) -> Case:
    definition = {"settings": settings or {}, "mappings": {"properties": {"v": field, **others}}}
    return Case(json.dumps(name or field), definition, [{}, *({"v": each} for each in values)], list(queries))


def _variants(kind: str, *options: dict[str, Any]) -> list[dict[str, Any]]:
    return [{"type": kind, **each} for each in ({}, *options)]


def _value_cases() -> Iterator[Case]:
    storage = ({"index": False}, {"doc_values": False})
    for field in (
        *_variants("keyword", *storage, {"ignore_above": 3}, {"null_value": "NULL"}, {"normalizer": "lowercase"}),
        *_variants("wildcard", {"normalizer": "lowercase"}, {"ignore_above": 3, "null_value": "NULL"}),
        *_variants("text", {"norms": False}, {"index_prefixes": {}}),
        *({"type": kind} for kind in ("match_only_text", "search_as_you_type", "flat_object")),
        {"type": "constant_keyword", "value": "fox"},
    ):
        values = [{"a": each} for each in _WORDS] if field["type"] == "flat_object" else _WORDS
        yield _case(field, values + _EMPTY, [*_on_values(_WORDS), *_on_patterns()])
    for filters in (["uppercase"], ["trim"], ["asciifolding", "lowercase"], ["elision", "german_normalization"]):
        settings = {"analysis": {"normalizer": {"own": {"filter": filters}}}}
        queries = [*_on_values(_WORDS), *_on_patterns()]
        yield _case({"type": "keyword", "normalizer": "own"}, _WORDS + _EMPTY, queries, filters, settings)
    lenient = ({"ignore_malformed": True}, {"ignore_malformed": True, "coerce": False})
    for field in (
        *_variants("long", *storage, *lenient),
        *_variants("integer", *lenient, {"null_value": 2}),
        *_variants("float", *storage, *lenient),
        *({"type": kind} for kind in ("byte", "short", "unsigned_long", "double", "half_float", "rank_feature")),
        *({"type": kind, "ignore_malformed": True} for kind in ("unsigned_long", "half_float")),
        *({"type": "scaled_float", "scaling_factor": 10, **each} for each in ({}, *lenient)),
    ):
        yield _case(field, _NUMBERS + _EMPTY, _on_values(_NUMBERS))
    booleans = [True, False, "true", "false", "True", 1, [True, False]]
    for field in _variants("boolean", *storage, {"null_value": True}):
        yield _case(field, booleans + _EMPTY, _on_values(booleans))
    for field in _variants("ip", *storage, lenient[0], {"null_value": "::1"}):
        yield _case(field, _ADDRESSES + _EMPTY, _on_values(_ADDRESSES))
    for field in (*_variants("binary", {"doc_values": True}, {"store": True}), {"type": "completion"}):
        yield _case(field, ["Zm94", *_EMPTY], _on_values(["Zm94"]))
    for analyzer in ("standard", "stop", "keyword"):
        yield _case({"type": "token_count", "analyzer": analyzer}, TEXTS + _EMPTY, _on_values([0, 1, 2, 3]))
    yield _case({"type": "join", "relations": {"a": "b"}}, ["a", {"name": "a"}], _on_values(["a", "b"]))


def _date_cases() -> Iterator[Case]:
    for field in (*_variants("date", {"ignore_malformed": True}), {"type": "date_nanos"}):
        yield _case(field, _DATES + _EMPTY, _on_values(_DATES + _DATE_MATH))
    for zone in ("+01:00", "Europe/Oslo", "-0330", "+1", "EST"):
        queries = _on_values(_DATES[2:8] + _DATES[22:26] + _DATES[31:37] + _DATE_MATH, time_zone=zone)
        yield _case({"type": "date"}, _DATES, (each for each in queries if "range" in each), zone)
    for field in _variants("date", {"index": False}, {"null_value": "2024-01-15"})[1:]:
        yield _case(field, _DATES + _EMPTY, _on_values(_DATES[:5]))
    for name, values in _FORMATS.items():
        bounds = [{"range": {"v": {"gte": each, "format": "strict_date_optional_time"}}} for each in _DATES[:8]]
        field = {"type": "date", "format": name, "ignore_malformed": True}
        yield _case(field, values, [*_on_values(values[:17]), *bounds])
        if len(values) < 5:
            queries = [{"range": {"v": {key: each, "format": name}}} for each in values for key in _OPERATORS]
            yield _case({"type": "date"}, _DATES, queries, f"a query with the format {name}")


def _structured_cases() -> Iterator[Case]:
    for kind, (low, middle, high) in {
        "integer_range": (1, "2", 3),
        "long_range": (1, 2.5, 3),
        "float_range": (-0.0, 0.1, 3),
        "double_range": (0, 0.1, 3),
        "date_range": ("2024-01-01", "2024-01-15||/M", "2024-01-31"),
        "ip_range": ("10.0.0.0", "10.0.0.9", "10.0.0.255"),
    }.items():
        bounds = [{key: each} for key in _OPERATORS for each in (low, middle, high)]
        bounds += [{"gte": low, "lte": high}, {"gt": low, "lt": high}, {"gte": high, "lte": low}, {"gte": None}]
        queries = [{"range": {"v": each | {"relation": r}}} for each in bounds for r in ("within", "contains")]
        values = [*bounds, [{"lte": low}, {"gte": high}], "10.0.0.0/24", *_EMPTY]
        yield _case({"type": kind}, values, [*queries, *_on_values([low, middle, high])])
    shapes = [
        *({"geo_distance": {"v": "10,20", "distance": each}} for each in ("1mm", "111km", "111.2km", "20000km")),
        *(
            {"geo_bounding_box": {"v": dict(zip(("top", "left", "bottom", "right"), each, strict=True))}}
            for each in ((11, 20, 10, 21), (12, 19, 9, 22), (1, 179, -1, -179), (90, -180, 0, 180), (10, 0, 0, 20))
        ),
    ]
    for field in _variants("geo_point", {"ignore_malformed": True}, {"null_value": "10,20"}, {"index": False}):
        yield _case(field, _POINTS + _EMPTY, [*shapes, *_on_values(["10,20"])])
    keyword = {"type": "keyword"}
    queries = [{"term": {"v.k": each}} for each in ("10,20", "s3y0zh7w1z0g")] + [{"exists": {"field": "v.k"}}]
    yield _case({"type": "geo_point", "fields": {"k": keyword}}, _POINTS, queries)
    on_copy = [{"exists": {"field": "c"}}, *({"term": {"c": each}} for each in ("fox", "NULL", "own", "1.1", "foxes"))]
    source = {"type": "keyword", "copy_to": "c", "null_value": "own", "ignore_above": 3}
    yield _case(source, _WORDS + _EMPTY, on_copy, c=keyword | {"null_value": "NULL"})
    yield _case({"type": "text", "copy_to": "c"}, _WORDS + _EMPTY, on_copy)
    objects = [
        {"a": "x"},
        {"a": None},
        [{"a": "x", "b": "y"}, {"a": "y"}],
        {"b": "y"},
        {"c": {"d": 1}},
        {"c.d": 1},
        *_EMPTY,
    ]
    inner = [
        {"term": {"v.a": "x"}},
        {"match_all": {}},
        {"bool": {"must_not": {"term": {"v.a": "x"}}}},
        {"term": {"v": "x"}},
    ]
    inner += [{"exists": {"field": each}} for each in ("v", "v.a", "v.*", "v.c", "v.b", "_id")]
    inner += [{"query_string": {"query": each}} for each in ("x", "*", "v:*", "v.\\*:x", "-x")] + [
        {"ids": {"values": ["1"]}}
    ]
    nested = [{"nested": {"path": "v", "query": each, "ignore_unmapped": True}} for each in inner]
    for options in ({}, {"type": "nested"}, {"dynamic": False}, {"enabled": False}):
        yield _case({"properties": {"a": keyword}, **options}, objects, inner + nested)
    yield _case({"type": "flat_object"}, objects, inner, "the keys of a flat object")
    yield _case({"type": "alias", "path": "c"}, [], _on_values(["fox"]), c=keyword)._replace(
        sources=[{"c": each} for each in _WORDS]
    )


def _dynamic_cases() -> Iterator[Case]:
    values = [
        "2024-01-15",
        "2024/01/15",
        "2024-01",
        "2024",
        "2024-01-15T10",
        "2024-1-5",
        "1",
        "1.5",
        "1e2",
        " 1",
        1,
        1.5,
        2**63,
    ]
    values += [
        "true",
        True,
        "",
        "15.01.2024",
        [1, 1.5],
        [None, "1"],
        "+1",
        "2024-01-15 10:30:15",
        "2024/01/15 10:30:15",
    ]
    templates = [
        {"a": {"match_mapping_type": "string", "unmatch": "*1", "mapping": {"type": "keyword"}}},
        {"b": {"match": "v1*", "match_mapping_type": "long", "mapping": {"type": "keyword"}}},
        {"c": {"path_match": "*2", "mapping": {"type": "{dynamic_type}", "index": True}}},
        {"d": {"match_pattern": "regex", "match": r"v\d", "mapping": {"type": "text"}}},
    ]
    sources = [{f"v{at}": each} for at, each in enumerate(values)]
    queries = [
        query
        for at in range(len(values))
        for query in (
            *({"match": {f"v{at}": each}} for each in ("2024", "01", "1", "1.0", "100", "true")),
            {"exists": {"field": f"v{at}.keyword"}},
        )
    ]
    for rules in (
        {}, {"numeric_detection": True}, {"date_detection": False}, {"dynamic": False},
        {"dynamic_date_formats": ["dd.MM.yyyy", "yyyy"]}, {"dynamic_templates": templates},
    ):  # fmt: skip
        yield Case(f"dynamic {json.dumps(rules)[:60]}", {"mappings": rules}, sources, queries)


def _text_cases() -> Iterator[Case]:
    texts = [*TEXTS, ["quick", "fox"], ["quick the", "fox"]]
    synonyms = {"synonyms": ["ny, new york", "tv, television"]}
    chains = [
        ["stop"], ["edge_ngram"], ["shingle"], ["word_delimiter"], ["word_delimiter_graph"],
        ["keyword_repeat", "porter_stem"], ["asciifolding", "elision", "reverse"], ["uppercase", "trim", "truncate"],
        [{"type": "shingle", "output_unigrams": False}], [{"type": "cjk_bigram", "output_unigrams": True}],
        [{"type": "synonym", **synonyms}], [{"type": "synonym_graph", **synonyms}, "stop"],
        [{"type": "word_delimiter", "catenate_all": True, "preserve_original": True}],
        [{"type": "word_delimiter_graph", "catenate_all": True, "preserve_original": True}],
    ]  # fmt: skip
    for analyzer in (
        *({"type": each} for each in ("standard", "english", "simple", "keyword", "pattern", "fingerprint", "cjk")),
        *({"tokenizer": each} for each in ("ngram", "path_hierarchy", "lowercase")),
        {"tokenizer": "standard", "char_filter": ["html_strip", {"type": "mapping", "mappings": ["ph => f"]}]},
        *({"tokenizer": "standard", "filter": ["lowercase", *chain]} for chain in chains),
    ):
        yield _case({"type": "text", "analyzer": "own"}, texts, _on_text(), analyzer, analysis_settings(analyzer))
    for field in (
        *_variants("text", {"index_options": "freqs"}, {"search_analyzer": "stop"})[1:],
        {"type": "text", "analyzer": "stop", "index_phrases": True, "index_prefixes": {}},
        *({"type": kind} for kind in ("match_only_text", "search_as_you_type")),
    ):
        yield _case(field, texts, _on_text())
    for name in ("default", "default_search", "default_search_quoted"):
        yield _case({"type": "text"}, texts, _on_text(), name, {"analysis": {"analyzer": {name: {"type": "keyword"}}}})
    many = [f"quick f{first}{second}" for first in "aeiou" for second in "abcdefghijklmnopqrstuvwxyz"]
    queries = [{"fuzzy": {"v": {"value": "fox", "fuzziness": each}}} for each in (1, 2)]
    queries += [{"match_phrase_prefix": {"v": each}} for each in ("f", "fo", "quick f", "quick fo")]
    yield _case({"type": "text"}, many, queries, "many expansions")


def _syntax_cases() -> Iterator[Case]:
    texts = [*TEXTS[:12], "dog", "wi-fi", "wi fi", "fix", "1", "-1", "red blue", "a=b", "fox dog"]
    for field in ({"type": "text"}, {"type": "text", "analyzer": "stop"}, {"type": "keyword"}, {"type": "long"}):
        queries = [*_on_syntax(_SYNTAX + _RANDOM_SYNTAX), *_on_syntax(_SYNTAX, fields=["v"], default_operator="and")]
        queries += _on_syntax(_RANDOM_SYNTAX, fields=["v"], default_operator="and", analyze_wildcard=True)
        yield _case(field, texts, queries, ["syntax", field])
    sources = [{"t": a, "u": b, "k": a, "n": 1} for a in ("quick", "quick fox", "the") for b in ("fox", "dog", None)]
    fields = {"t": {"type": "text"}, "u": {"type": "text", "analyzer": "stop"}, "k": {"type": "keyword"}}
    queries = []
    for names in (["t", "u"], "t,u", ["t,u"], ["t", "k"], ["t", "n"], ["*"], ["t", "x"], ["x"], [], "t", ["t*", "_id"]):
        for text in ("quick fox", "the dog", "1"):
            for option in ({}, {"minimum_should_match": 2}, {"lenient": True, "analyzer": "standard"}):
                queries += _on_syntax([text], fields=names, **option)
            queries += _on_syntax([text], fields=names, default_operator="and")
            for kind in ("best_fields", "cross_fields", "phrase", "phrase_prefix", "bool_prefix"):
                for option in ({"operator": "and"}, {"minimum_should_match": "2", "zero_terms_query": "all"}):
                    queries.append({"multi_match": {"query": text, "fields": names, "type": kind, **option}})
    should = [{"match": {"t": "quick"}}, {"match": {"t": "fox"}}, {"match": {"u": "fox"}}]
    for minimum in (0, 2, 4, -1, -4, "67%", "-34%", "150%", "2<50%", "1<1 2<3", "3<1 1<2", "2 1"):
        for others in ({"should": should}, {"should": should, "filter": should[0]}, {"must": should[0]}, {}):
            queries.append({"bool": {**others, "minimum_should_match": minimum}})
        queries.append({"bool": {"must_not": should[0], "minimum_should_match": minimum}})
        queries.append({"match": {"t": {"query": "quick fox dog", "minimum_should_match": minimum}}})
    for name in ("_id", "_index", "_routing", "_seq_no", "_version", "_type", "_doc_count", "x", "t.x"):
        queries += [{"exists": {"field": name}}, {"range": {name: {"gte": "1"}}}]
        queries += [{kind: {name: "1"}} for kind in ("term", "match", "prefix", "wildcard", "regexp", "fuzzy")]
    queries += [{"query_string": {"query": "fox", "default_field": each}} for each in ("t,u", "", "t^2", "t*")]
    queries += [{"match": {"x": {"query": "", "zero_terms_query": "all"}}}, {"ids": {}}, {"dis_max": {"queries": []}}]
    queries.append({"constant_score": {"filter": should[1]}})
    yield Case("several fields", {"mappings": {"properties": fields}}, sources, queries)
    for default in ("t", "t,u", ["u", "n"], "x"):
        definition = {"settings": {"query.default_field": default}, "mappings": {"properties": fields}}
        yield Case(f"default_field {default}", definition, sources, list(_on_syntax(["fox", "*", "-fox", "1", "fo*"])))


def _option_cases() -> Iterator[Case]:
    """Yields the options that a deletion accepts only for some inputs."""
    texts = ["quick fox", "fox quick", "quick brown fox", "fox a b quick", "quick quick a fox", "Fix", "qui", "1"]
    sources = [{"v": each, "k": each.split()[-1], "n": at, "d": "2024-01-15"} for at, each in enumerate(texts)]
    sources += [{"k": "quiet"}, {"n": 1}]
    queries: list[Any] = [{"range": {"n": each}} for each in ({"gt": 3, "gte": 1}, {"to": 2, "lt": 5})]
    queries += [{"match_phrase": {"v": {"query": "quick fox", "slop": each}}} for each in range(1, 6)]
    queries += [{"match_phrase_prefix": {"x": "a b"}}, {"match": {"v": "東京都。" * 150 + "fox"}}]
    for limit in (1, 2):
        queries += [{"match_phrase_prefix": {"v": {"query": each, "max_expansions": limit}}} for each in ("f", "a f")]
        queries.append({"match": {"v": {"query": "fox", "fuzziness": 1, "max_expansions": limit}}})
    for text in ("qui", "Quick Fox", "quick f", "1", "-1", "2024-01-15"):
        for kind in ("best_fields", "cross_fields", "phrase", "phrase_prefix", "bool_prefix"):
            for option in ({}, {"analyzer": "standard"}, {"operator": "and", "minimum_should_match": "75%"}):
                queries.append({"multi_match": {"query": text, "type": kind, **option}})
    for option in ({}, {"analyzer": "whitespace"}, {"analyzer": "simple"}, {"analyze_wildcard": True}):
        queries += _on_syntax(["qui", "Fox", '"quick fox"', "qui*", "Fi*", "fix~1", "v:[a TO g]", "1", "1*"], **option)
    others = {"k": {"type": "keyword"}, "n": {"type": "long"}, "d": {"type": "date"}}
    for field in _variants("text", {"index_prefixes": {}, "index_phrases": True}, {"analyzer": "simple"}):
        yield Case(
            f"options {json.dumps(field)}", {"mappings": {"properties": {"v": field, **others}}}, sources, queries
        )


CASES = [*_value_cases(), *_date_cases(), *_structured_cases(), *_dynamic_cases(), *_text_cases(), *_syntax_cases()]
CASES += _option_cases()
