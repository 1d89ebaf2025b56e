"""The indexed form of field types, mapping parameters and date formats."""

import random
import struct
from contextlib import suppress
from datetime import UTC, datetime
from math import inf

import msgspec
import pytest

from services.search.mapping.date_patterns import date_pattern, matched_time, render_date
from services.search.mapping.dates import parse_date, time_zone

pytest.importorskip("tantivy")

from services.search.errors import SearchError
from services.search.mapping.completion import Suggestion, decode_suggestion
from services.search.mapping.dates import DEFAULT_FORMAT, format_date
from services.search.mapping.document_parser import Parser
from services.search.mapping.documents import (
    Document,
    decode_stored,
    index_entries,
    repair_surrogates,
    validate_document,
)
from services.search.mapping.fields import (
    IGNORED,
    MARKS,
    NODE,
    RANGE_TYPES,
    RANGES_MAX,
    display_value,
    range_keys,
    source_value,
)
from services.search.mapping.geo import decode_point
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.mapping.structured import parse_structured

VECTOR = {"type": "knn_vector", "dimension": 2, "method": {"name": "hnsw", "space_type": "cosinesimil"}}
CATEGORIES = {"type": "completion", "contexts": [{"name": "kind", "type": "category", "path": "kind"}]}


def mapped(definition, settings=None, **root):
    return Mapping(merge_settings({}, settings or {}), {}).merged({"properties": {"f": definition}, **root})


def entry(mapping, document):
    source = msgspec.json.encode(document)
    return index_entries(validate_document(mapping, source), Document("1", source, 1))[0]


@pytest.mark.parametrize(
    "value",
    [
        {"lat": 45, "lon": "-90"},
        [-90, 45],
        [-90, 45, 7],
        "45, -90",
        "POINT (-90 45)",
        "f000",
        {"type": "Point", "coordinates": [-90, 45]},
    ],
)
def test_forms_of_a_point(value):
    assert [*map(decode_point, entry(mapped({"type": "geo_point"}), {"f": value}).fields["i:f"])] == [(45, -90)]


def test_points_keep_their_coordinates_paired():
    points = entry(mapped({"type": "geo_point"}), {"f": [[-180, 45], "-90,90"]}).fields["i:f"]
    assert [*map(decode_point, points)] == [(-90, 90), (45, -180)]


def test_date_nanos_keeps_all_digits():
    [nanos] = entry(mapped({"type": "date_nanos"}), {"f": "1970-01-01T00:00:01.123456789Z"}).fields["i:f"]
    assert nanos == 1_123_456_789
    assert display_value("date_nanos", nanos, "epoch_millis") == "1123.456789"
    assert display_value("date_nanos", nanos, "strict_date_optional_time_nanos") == "1970-01-01T00:00:01.123456789Z"


def test_vector_is_stored_as_packed_floats():
    assert decode_stored(entry(mapped(VECTOR), {"f": [1, 0.5]}).stored).values["v:f"] == [struct.pack("<2f", 1, 0.5)]
    vector = mapped({"type": "knn_vector", "dimension": 2}, {"knn": True, "knn.space_type": "l1"}).fields["f"].vector
    assert vector.space == "l1"


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        ("integer_range", [{"gt": 1, "lt": 5}, {"gte": 9}], [(2, 4), (9, 2**31 - 1)]),
        ("float_range", {"gt": 1}, [(1 + 2**-23, inf)]),
        ("date_range", {"gte": "1970-01-01||+1s", "lt": 20000}, [(1000, 19999)]),
        ("ip_range", "::/120", [("0" * 32, "0" * 30 + "ff")]),
    ],
)
def test_ranges_have_inclusive_paired_bounds(kind, value, expected):
    fields = entry(mapping := mapped({"type": kind}), {"f": value}).fields
    assert [(*fields[a], *fields[b]) for a, b in range_keys(mapping.fields["f"]) if a in fields] == expected


def test_completion_takes_contexts_from_another_field():
    fields = entry(mapped(CATEGORIES), {"f": {"input": "Foo Bar", "weight": "3"}, "kind": "x"}).fields
    assert [*map(decode_suggestion, fields["k:f"])] == [("foo\x1fbar", Suggestion("Foo Bar", 3, {"kind": ["x"]}))]


@pytest.mark.parametrize(
    ("definition", "value", "key", "expected"),
    [
        ({"type": "token_count", "analyzer": "standard"}, "a b c", "i:f", [3]),
        ({"type": "token_count", "analyzer": "english"}, ["", "Let it be", "To be or not to be"], "i:f", [0, 3, 6]),
        ({"type": "token_count", "analyzer": "standard", "null_value": 3}, None, "i:f", [3]),
        ({"type": "long", "null_value": 5}, "", "i:f", [5]),
        ({"type": "long"}, "", "i:f", None),
        ({"type": "constant_keyword", "value": "x"}, None, "k:f", ["x"]),
        ({"type": "flat_object"}, {"a": {"b": [1, "x"]}}, "k:f", ["1", "x"]),
        ({"type": "rank_feature"}, 3.3, "f:f", [3.296875]),
        ({"type": "search_as_you_type"}, "A b c", "t:f._2gram", [[("a b", 0), ("b c", 1)]]),
        ({"type": "ip", "ignore_malformed": True}, "x", IGNORED, ["f"]),
        ({"type": "binary", "doc_values": True}, "AA==", MARKS, ["has:-:f"]),
        ({"type": "keyword", "index": False, "doc_values": False}, "x" * 40_000, "k:f", None),
        ({"type": "text", "boost": 1, "similarity": "BM25", "position_increment_gap": 100}, "a", "t:f", ["a"]),
    ],
    ids=lambda each: str(each)[:20],
)
def test_indexed_values(definition, value, key, expected):
    assert entry(mapped(definition), {"f": value}).fields.get(key) == expected


@pytest.mark.parametrize(
    ("definition", "value", "reason"),
    [
        ({"type": "geo_point"}, [0, 91], "illegal latitude"),
        ({"type": "date_nanos"}, "1969-12-31", "1970"),
        (VECTOR, [1], "dimension mismatch"),
        (VECTOR, [0, 0], "zero vector"),
        ({"type": "long_range"}, {"gt": 1, "lt": 2}, "lower bound"),
        ({"type": "long_range"}, [{}] * (RANGES_MAX + 1), "at most"),
        (CATEGORIES, "a", "mandatory"),
        ({"type": "constant_keyword", "value": "x"}, "y", "must have the value"),
        ({"type": "unsigned_long"}, 2**63, "supported range"),
        ({"type": "text", "boost": "high"}, "a", "boost"),
        ({"type": "alias", "path": "missing"}, "a", "existing field"),
    ],
)
def test_invalid_value_or_parameter_is_rejected(definition, value, reason):
    with pytest.raises(SearchError, match=reason):
        entry(mapped(definition), {"f": value})


def test_a_boost_is_accepted_and_can_be_changed():
    mapping = mapped({"type": "text", "boost": 10.0}).merged({"properties": {"f": {"type": "text", "boost": "2"}}})
    assert mapping.field_definition("f")["boost"] == "2"


def test_alias_can_be_searched_but_not_written():
    mapping = mapped({"type": "long"}).merged({"properties": {"g": {"type": "alias", "path": "f"}}})
    assert mapping.matching("g*") == [mapping.field("g")] == [mapping.field("f")]
    with pytest.raises(SearchError, match="field alias"):
        entry(mapping, {"g": 1})


def test_searches_without_indexed_values_are_rejected():
    with pytest.raises(SearchError, match="flat object"):
        mapped({"type": "flattened"}).field("f.a")
    with pytest.raises(SearchError, match="_ignored"):
        Mapping({"number_of_shards": "1"}, {}).field("_ignored")


def test_source_mapping_hides_fields():
    assert mapped({}, _source={"excludes": ["a.*"]}).visible_source(b'{"a":{"b":1},"c":2}') == b'{"a":{},"c":2}'
    assert mapped({}, _source={"enabled": False}).visible_source(b"{}") is None


def test_index_settings_apply_to_fields():
    with pytest.raises(SearchError, match=r"allowed limit of \[1\]"):
        entry(mapped({"type": "nested"}, {"mapping.nested_objects.limit": 1}), {"f": [{}, {}]})
    with pytest.raises(SearchError, match="depth"):
        entry(mapped({}, {"mapping.depth.limit": 2}), {"f": {"g": {"h": 1}}})
    assert entry(mapped({"type": "long"}, {"mapping.ignore_malformed": True}), {"f": "x"}).fields[IGNORED] == ["f"]


def test_field_can_have_the_name_of_an_internal_one():
    fields = entry(mapping := mapped({}).merged({"properties": {"_node": {"type": "long"}}}), {"_node": 7}).fields
    assert fields[mapping.fields["_node"].key] == [7] != fields[NODE]


def test_dynamic_templates_and_date_formats():
    templates = [{"t": {"match_pattern": "regex", "match": r"n\d", "mapping": {"index": False}}}]
    mapping = mapped({}, dynamic_templates=templates, dynamic_date_formats=["dd.MM.yyyy"])
    found = validate_document(mapping, b'{"n1": {"n2": 1}, "d": "05.01.2024"}').definition["properties"]
    assert found["n1"] == {"properties": {"n2": {"type": "long", "index": False}}}
    assert found["d"] == {"type": "date", "format": "dd.MM.yyyy"}


def test_only_unpaired_surrogates_are_replaced():
    assert repair_surrogates(rb'"\ud83d\ude00 \\ud83d \uD83D \\\ude00"') == rb'"\ud83d\ude00 \\ud83d \ufffd \\\ufffd"'


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("dd/MMM/yyyy:HH:mm:ss Z", "03/Jan/2021:16:05:00 +0000"),
        ("EEE M/d/yy h:mm a", "Sun 1/3/21 4:05 PM"),
        ("basic_date_time", "20210103T160500.000Z"),
        ("week_date_time_no_millis", "2020-W53-7T16:05:00Z"),
        ("ordinal_date_time", "2021-003T16:05:00.000Z"),
        ("date_hour_minute", "2021-01-03T16:05"),
    ],
)
def test_date_formats(name, text):
    assert format_date(ms := parse_date("2021-1-3T16:5", "date_optional_time"), name) == text
    assert parse_date(text, name) == ms == 1_609_689_900_000


@pytest.mark.parametrize(
    "text", ["1969-12-31T23:59:59.9995Z", "2024-02-29T01:02:03-03:30", "0001-01-01T00:00:00+01:00"]
)
def test_common_timestamps_are_parsed_like_others(text):
    assert parse_date(text, DEFAULT_FORMAT) == parse_date(text, "strict_date_optional_time")


@pytest.mark.slow
def test_random_values_are_indexed_or_rejected():
    rng = random.Random(1)
    scalars = [None, True, 0, -1, 1.5, 1e300, 10**400, "", "a", "1,2", "nan", "2024-01-01||/y", "::1/200", "Point", "²"]
    keys = ["lat", "lon", "type", "coordinates", "geohash", "gt", "lte", "input", "weight", "contexts", "kind"]

    def value(depth):
        if depth == 0 or (choice := rng.random()) < 0.4:
            return rng.choice(scalars)
        own = [value(depth - 1) for _ in range(rng.randrange(3))]
        return own if choice < 0.7 else dict(zip(rng.sample(keys, 2), own, strict=False))

    kinds = ("geo_point", "date_nanos", "rank_feature", "flattened", "unsigned_long", *RANGE_TYPES)
    places = {"type": "completion", "contexts": [{"name": "kind", "type": "geo", "path": "kind"}]}
    for definition in (VECTOR, CATEGORIES, places, *({"type": kind} for kind in kinds)):
        mapping = mapped(definition | {"fields": {"k": {"type": "keyword", "ignore_malformed": True}}}, dynamic=False)
        for _ in range(300):
            source = msgspec.json.encode({"f": value(3)})
            with suppress(SearchError):
                validate_document(mapping, source)
            assert index_entries(mapping, Document("1", source, 1))


@pytest.mark.parametrize(("kind", "value"), [("date_range", {"gte": "2020-01-01||+99999y"}), ("unsigned_long", {})])
def test_malformed_value_is_ignored_and_does_not_fail_a_rebuild(kind, value):
    assert entry(mapped({"type": kind, "ignore_malformed": True}), {"f": value}).fields["k:_ignored"] == ["f"]
    assert index_entries(mapped({"type": kind}), Document("1", msgspec.json.encode({"f": value}), 1))


def test_search_as_you_type_has_its_subfields_as_a_multi_field():
    mapping = mapped({"type": "keyword", "fields": {"typed": {"type": "search_as_you_type"}}})
    assert [[term for term, _ in each] for each in entry(mapping, {"f": "A b"}).fields["t:f.typed._2gram"]] == [["a b"]]


def test_the_date_formats_of_hibernate_search():
    pattern = "uuuu-MM-dd'T'HH:mm:ss.SSSSSSSSSZZZZZ"
    zoned = f"{pattern}'['VV']'"
    text = "1970-01-01T01:00:01.000000000+01:00"
    assert (parse_date(text, pattern), parse_date(f"{text}[Europe/Paris]", zoned)) == (1000, 1000)
    assert render_date(zoned, datetime(1970, 1, 1, tzinfo=UTC), 1970, 0) == "1970-01-01T00:00:00.000000000Z[Z]"
    for unsupported in ("yyyy VV", "yyyy[XXX] VV", "yyyy ZZZZ"):
        with pytest.raises(SearchError, match="date format"):
            date_pattern(unsupported)


def test_only_the_first_mapping_can_add_a_constant():
    constant = {"type": "constant_keyword", "value": "x"}
    assert [*mapped(constant).merged({"properties": {"f": constant, "g": {"type": "long"}}}).fields] == ["f", "g"]
    with pytest.raises(SearchError, match="existing mapping"):
        mapped({"type": "long"}).merged({"properties": {"g": constant}})


def test_a_multi_field_cannot_replace_a_subfield_of_search_as_you_type():
    with pytest.raises(SearchError, match=r"multi-field \[f._2gram\]"):
        mapped({"type": "search_as_you_type", "fields": {"_2gram": {"type": "long"}}})


@pytest.mark.parametrize(
    ("definition", "value"),
    [
        ({"type": "date_nanos"}, "1.0e-" + "9" * 22),
        ({"type": "rank_feature", "positive_score_impact": False}, 5e-324),
        ({"type": "completion", "contexts": [{"name": "place", "type": "geo", "path": "network"}]}, "a"),
    ],
)
def test_an_unusable_value_is_rejected_and_a_rebuild_skips_it(definition, value):
    mapping = mapped(definition).merged({"properties": {"network": {"type": "ip_range"}}})
    source = msgspec.json.encode({"f": value, "network": "::/8"})
    with pytest.raises(SearchError):
        validate_document(mapping, source)
    assert mapping.fields["f"].key not in index_entries(mapping, Document("1", source, 1))[0].fields


def test_the_inputs_of_a_completion_share_the_geohashes_of_its_path(monkeypatch):
    calls = []
    monkeypatch.setattr("services.search.mapping.completion.geohash", lambda *point: calls.append(point) or "s")
    mapping = mapped({"type": "completion", "contexts": [{"name": "place", "type": "geo", "path": "g"}]})
    mapping = mapping.merged({"properties": {"g": {"type": "geo_point"}}})
    validate_document(mapping, msgspec.json.encode({"f": ["a"] * 30, "g": [[n, 2] for n in range(30)]}))
    assert len(calls) == 30


def test_equal_points_are_all_indexed():
    assert len(entry(mapped({"type": "geo_point"}), {"f": ["1,2", "1,2"]}).fields["i:f"]) == 2


def test_a_range_is_no_geo_context():
    mapping = mapped({"type": "completion", "contexts": [{"name": "place", "type": "geo", "path": "g"}]})
    mapping = mapping.merged({"properties": {"g": {"type": "double_range"}}})
    with pytest.raises(SearchError, match="longitude"):
        validate_document(mapping, source := msgspec.json.encode({"f": "a", "g": {"gte": 1.5}}))
    assert index_entries(mapping, Document("1", source, 1))


def test_a_constant_counts_for_each_nested_document(monkeypatch):
    monkeypatch.setattr("services.search.mapping.documents.INDEXED_SIZE_MAX", 100_000)
    mapping = mapped({"type": "nested", "properties": {"c": {"type": "constant_keyword", "value": "x" * 30_000}}})
    source = msgspec.json.encode({"f": [{}] * 100})
    with pytest.raises(SearchError, match="values of the document"):
        validate_document(mapping, source)
    assert sum("k:f.c" in each.fields for each in index_entries(mapping, Document("1", source, 1))) == 6


@pytest.mark.parametrize("value", [{"input": ["a"] * 100}, {"input": "a", "contexts": {"kind": ["a"] * 100}}])
def test_completion_inputs_count_while_they_are_parsed(value):
    mapping = mapped(CATEGORIES | {"fields": {f"m{at}": CATEGORIES for at in range(20)}})
    assert len(Parser(mapping, 2000, is_lenient=True).parse({"f": value}).nodes[0].values) == 3


@pytest.mark.parametrize(
    ("pattern", "text", "day"),
    [("yyyy-ww", "2024-10", 4), ("yy-ww-e", "24-10-2", 5), ("yyyy-MM-dd ww", "2024-03-06 10", 6)],
)
def test_a_week_applies_without_a_week_based_year(pattern, text, day):
    found = date_pattern(pattern).fullmatch(text).groupdict()
    assert matched_time(found, UTC, False).timetuple()[:3] == (2024, 3, day)


@pytest.mark.parametrize("name", ["dateOptionalTime", "strictDateOptionalTime", "dateTime", "strictDateTime"])
def test_iso_formats_have_the_camel_case_names_of_elasticsearch_7(name):
    text = "2024-03-06T01:02:03.004Z"
    assert format_date(parse_date(text, name), name) == text


@pytest.mark.parametrize("name", ["+01:00", "GMT+01:00", "UTC+1", "+1:00"])
def test_an_offset_can_have_javas_prefix(name):
    assert time_zone(name).utcoffset(None).total_seconds() == 3600


@pytest.mark.parametrize(("kind", "bound"), [("date", "2024-01-01T00:00:00.000Z"), ("long", 3), ("double", 1.5)])
@pytest.mark.parametrize("operator", ["gte", "lte"])
def test_the_missing_bound_of_a_range_is_not_returned(kind, bound, operator):
    field = mapped({"type": f"{kind}_range"}).fields["f"]
    (parsed,) = parse_structured(field, {operator: bound})
    assert source_value(field, parsed) == {operator: bound}
