"""Placeholder dates, extreme numbers, irregular capitals and synonyms with punctuation."""

import json

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.analyze_api import analyze
from services.search.mapping.dates import DEFAULT_FORMAT, parse_date, parse_date_math, time_zone
from services.search.mapping.documents import validate_document
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from tests.unit.services.search.local_index import LocalIndex


@pytest.fixture
def load(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))

    async def load(field, values):
        index = LocalIndex(indexes, "a", {"mappings": {"properties": {"v": field}}})
        return await index.load([{"v": each} for each in values], 2)

    yield load
    indexes.close()


async def hits(index, **body):
    return (await index.search(body))["hits"]["hits"]


async def matches(index, **query):
    return sorted(int(hit["_id"]) for hit in await hits(index, query=query))


async def aggregate(index, **body):
    return (await index.search({"aggs": {"a": body}}))["aggregations"]["a"]


async def test_case_insensitive_applies_only_to_ascii_letters(load):
    index = await load({"type": "keyword"}, ["café", "CAFÉ", "Café", "k", "\N{KELVIN SIGN}"])
    for kind in ("term", "prefix", "wildcard"):
        for value, expected in (("CAFé", [0, 2]), ("K", [3])):
            assert await matches(index, **{kind: {"v": {"value": value, "case_insensitive": True}}}) == expected


async def test_a_query_coerces_a_string_even_if_documents_may_not(load):
    index = await load({"type": "float", "coerce": False}, [1, 2])
    assert await matches(index, match={"v": "1"}) == await matches(index, range={"v": {"lt": "2"}}) == [0]


async def test_minimum_should_match_ends_at_the_first_condition_that_fails(load):
    index = await load({"type": "text"}, ["a b", "a b c"])
    assert await matches(index, match={"v": {"query": "a b c", "minimum_should_match": "3<1 1<2"}}) == [1]
    with pytest.raises(SearchError, match="invalid minimum_should_match"):
        await matches(index, match={"v": {"query": "a b c", "minimum_should_match": "2 1"}})


def test_the_built_in_edge_ngram_filter_keeps_one_character():
    def tokens(settings, token_filter):
        body = {"text": "fox", "filter": [token_filter]}
        return [each["token"] for each in analyze(Mapping(settings, {}), body)["tokens"]]

    assert tokens({}, "edge_ngram") == ["f"]
    assert tokens({}, {"type": "edge_ngram"}) == tokens({"number_of_shards": "1"}, "edge_ngram") == ["f", "fo"]


async def test_dates_in_the_first_and_last_year(load):
    index = await load({"type": "date"}, ["0001-01-01T00:00:00+01:00", "2024-03-31T10:00:00Z", "9999-12-31T23:59:59Z"])
    for zone, years in (("Z", ["0000", "2024", "9999"]), ("+02:00", ["0001", "2024", "+10000"])):
        histogram = {"field": "v", "calendar_interval": "year", "min_doc_count": 1, "time_zone": zone}
        buckets = (await index.search({"aggs": {"a": {"date_histogram": histogram}}}))["aggregations"]["a"]["buckets"]
        assert [each["key_as_string"] for each in buckets] == [f"{year}-01-01T00:00:00.000{zone}" for year in years]
    assert (await hits(index, fields=["v"], sort="v"))[0]["fields"] == {"v": ["0000-12-31T23:00:00.000Z"]}
    assert len(await hits(index, query={"range": {"v": {"lte": "9999-12-31||/d"}}})) == 3
    assert len(await hits(index, query={"terms": {"v": ["2024-03-31", "9999-12-31"]}})) == 2


async def test_a_date_can_be_in_the_year_zero(load):
    index = await load({"type": "date", "format": "uuuu-MM-dd||epoch_millis"}, ["0000-02-29", "0001-01-01"])
    first = (await hits(index, fields=["v"], sort="v"))[0]
    assert (first["fields"], first["sort"]) == ({"v": ["0000-02-29"]}, [-62_162_121_600_000])
    assert await matches(index, term={"v": "0000-02-29"}) == await matches(index, term={"v": first["sort"][0]}) == [0]


async def test_the_year_of_the_era_is_never_zero(load):
    index = await load({"type": "date", "format": "yyyy||epoch_millis"}, ["1960", "1980"])
    assert await matches(index, range={"v": {"gte": "0000"}}) == [1]


async def test_an_analyzed_prefix_is_not_a_date(load):
    index = await load({"type": "date"}, ["2024-03-10T10:00:00Z"])
    query = {"query": "2024-03-10*", "analyze_wildcard": True, "time_zone": "Europe/Berlin"}
    assert await matches(index, query_string=query) == []


async def test_the_analyzer_of_a_query_string_normalizes_its_patterns(load):
    index = await load({"type": "text", "analyzer": "whitespace"}, ["error", "Error"])
    for kind in ("query_string", "simple_query_string"):
        assert await matches(index, **{kind: {"query": "Err*", "analyzer": "standard"}}) == [0]


async def test_the_analyzer_of_a_query_string_does_not_change_a_pattern_on_a_keyword(load):
    index = await load({"type": "keyword"}, ["error", "Error"])
    assert await matches(index, query_string={"query": "Err*", "analyzer": "standard"}) == [1]
    assert await matches(index, query_string={"query": "v:[A TO Z]", "analyzer": "standard"}) == [0]


async def test_extended_bounds_follow_the_offset_and_extend_only_their_own_side(load):
    index = await load({"type": "date"}, ["2020-01-02T12:00:00Z"])
    for query, bounds, days in (
        ("match_none", {"min": "2020-01-01", "max": "2020-01-03"}, "123"),
        ("match_none", {"min": "2020-01-01"}, ""),
        ("match_all", {"min": "2020-01-01", "max": None}, "12"),
        ("match_all", {"min": "2020-01-05"}, "2"),
        ("match_all", {"max": "2020-01-01"}, "2"),
    ):
        histogram = {"field": "v", "calendar_interval": "day", "offset": "+6h", "extended_bounds": bounds}
        response = await index.search({"query": {query: {}}, "aggs": {"a": {"date_histogram": histogram}}})
        keys = [each["key_as_string"] for each in response["aggregations"]["a"]["buckets"]]
        assert keys == [f"2020-01-0{day}T06:00:00.000Z" for day in days], bounds


async def test_a_fixed_interval_keeps_the_bucket_that_spans_a_change_of_the_clocks(load):
    index = await load({"type": "date"}, [f"2015-10-25T{time}:00Z" for time in ("00:30", "00:57", "01:30")])
    histogram = {"field": "v", "fixed_interval": "43m", "time_zone": "Europe/Oslo"}
    buckets = (await index.search({"aggs": {"a": {"date_histogram": histogram}}}))["aggregations"]["a"]["buckets"]
    assert [(each["key_as_string"][11:], each["doc_count"]) for each in buckets] == [
        ("02:12:00.000+02:00", 1),
        ("02:55:00.000+02:00", 1),
        ("02:12:00.000+01:00", 1),
    ]


async def test_terms_below_min_doc_count_are_not_counted_as_other_terms(load):
    index = await load({"type": "keyword"}, list("aaabbc"))
    response = await index.search({"aggs": {"a": {"terms": {"field": "v", "min_doc_count": 2, "size": 1}}}})
    assert response["aggregations"]["a"]["sum_other_doc_count"] == 2


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "limit"), [("integer", 2**31), ("long", 2**63), ("double", 1)])
async def test_search_after_returns_every_document_once(load, kind, limit):
    index = await load({"type": kind}, [limit - 1, -0.0, None, 0, -limit, None, limit - 1, -limit])
    for order in ("asc", "desc"):
        for missing in ("_first", "_last"):
            sort = [{"v": {"order": order, "missing": missing}}, "_id"]
            paged = []
            for _ in range(9):
                paged += await hits(index, sort=sort, size=1, search_after=paged[-1]["sort"] if paged else None)
            assert paged == await hits(index, sort=sort)


@pytest.mark.parametrize("analyzer", ["standard", "simple"])
async def test_turkish_and_greek_capitals_are_lowercased_as_in_lucene(load, analyzer):
    index = await load({"type": "text", "analyzer": analyzer}, ["İzmir", "ΟΔΟΣ"])
    for text, word in (("izmir", "İzmir"), ("İZMİR", "İzmir"), ("İzm*", "İzmir"), ("ΟΔΟΣ", "ΟΔΟΣ"), ("ΟΔΟΣ*", "ΟΔΟΣ")):
        found = await hits(index, query={"query_string": {"query": text}}, highlight={"fields": {"v": {}}})
        assert [each.get("highlight") for each in found] == [{"v": [f"<em>{word}</em>"]}], text


def test_synonym_rules_use_the_tokenizer_of_their_analyzer():
    body = {"tokenizer": "whitespace", "filter": [{"type": "synonym", "synonyms": ["c++, cpp"]}], "text": "c c++"}
    tokens = analyze(Mapping({}, {}), body)["tokens"]
    assert [(each["token"], each["position"]) for each in tokens] == [("c", 0), ("c++", 1), ("cpp", 1)]


async def test_a_numeric_date_has_the_format_of_its_field(load):
    index = await load({"type": "date", "format": "epoch_second"}, [1_600_000_000, 1_700_000_000.5, 1.001, None])
    assert await matches(index, range={"v": {"gte": 1_700_000_000}}) == [1]
    assert await matches(index, range={"v": {"gte": 0, "gt": 1_700_000_000}}) == []
    assert await matches(index, term={"v": 1_600_000_000}) == [0]
    assert await aggregate(index, min={"field": "v", "missing": 2}) == {"value": 1001, "value_as_string": "1.001"}
    ranges = await aggregate(index, date_range={"field": "v", "ranges": [{"from": 1_650_000_000}]})
    assert ranges["buckets"][0]["doc_count"] == 1


async def test_a_composite_key_in_seconds_can_be_a_number(load):
    index = await load({"type": "date"}, ["1970-01-02", "1970-01-03"])
    days = {"field": "v", "calendar_interval": "day", "format": "epoch_second"}
    page = await aggregate(index, composite={"sources": {"d": {"date_histogram": days}}, "after": {"d": 86400}})
    assert page["buckets"] == [{"key": {"d": "172800"}, "doc_count": 1}]


async def test_composite_pages_advance_in_a_time_zone(load):
    index = await load({"type": "date", "format": "yyyy-MM-dd[ HH:mm]"}, ["2024-06-16", "2024-06-16 12:00"])
    days = {"field": "v", "calendar_interval": "day", "format": "yyyy-MM-dd", "time_zone": "-05:00"}
    page = await aggregate(index, composite={"sources": {"d": {"date_histogram": days}}, "after": {"d": "2024-06-15"}})
    assert page["buckets"] == [{"key": {"d": "2024-06-16"}, "doc_count": 1}]


@pytest.mark.parametrize(
    ("kind", "value", "bounds", "expected"),
    [
        ("half_float", 10.01, {"gt": 10.004}, [0]),
        ("long", 2**63 - 1, {"gte": 2**64}, []),
        ("long", 2**63 - 1, {"lt": 2**64}, [0]),
    ],
)
async def test_a_bound_that_the_field_cannot_represent(load, kind, value, bounds, expected):
    assert await matches(await load({"type": kind}, [value]), range={"v": bounds}) == expected


async def test_a_float_on_a_boundary_is_in_the_range_that_starts_there(load):
    index = await load({"type": "float"}, [0.04])
    result = await aggregate(index, range={"field": "v", "ranges": [{"to": 0.04}, {"from": 0.04}]})
    assert [each["doc_count"] for each in result["buckets"]] == [0, 1]


async def test_a_histogram_with_a_fractional_interval_loses_no_value(load):
    index = await load({"type": "double"}, [1.7, 1.8, 1.95])
    result = await aggregate(index, histogram={"field": "v", "interval": 0.1}, aggs={"m": {"max": {"field": "v"}}})
    assert [(each["doc_count"], each["m"]["value"]) for each in result["buckets"]] == [(1, 1.7), (1, 1.8), (1, 1.95)]


async def test_averages_of_integers(load):
    index = await load({"type": "long"}, [[-1, -2, -2], None])
    assert (await hits(index, sort={"v": {"mode": "avg"}}))[0]["sort"] == [-2]
    assert await aggregate(index, avg={"field": "v", "missing": 1.5}) == {"value": -0.875}


async def test_a_phrase_with_a_stop_word_does_not_span_two_values(load):
    index = await load({"type": "text", "analyzer": "english"}, [["king", "Spain"], ["old", "king of Spain"]])
    assert await matches(index, match_phrase={"v": "king of Spain"}) == [1]


def test_html_and_a_mixed_list_of_stop_words():
    text = "The foo caf&eacute; H<b>e</b>llo<script>x</script> 1 < 2 &amp; 3 > 2<p>z<!-- a > b -->"
    stop = {"type": "stop", "stopwords": ["_english_", "foo"], "ignore_case": True}
    body = {"tokenizer": "standard", "char_filter": "html_strip", "filter": stop, "text": text}
    tokens = analyze(Mapping({}, {}), body)["tokens"]
    assert [each["token"] for each in tokens] == ["café", "Hello", *"1232z"]
    assert [text[each["start_offset"] : each["end_offset"]] for each in tokens[:2]] == ["caf&eacute;", "H<b>e</b>llo"]


def test_a_dotted_name_cannot_split_a_nested_object():
    with pytest.raises(SearchError, match="nested object"):
        validate_document(Mapping({}, {"properties": {"v": {"type": "nested"}}}), b'{"v.a": 1, "v.b": 2}')


def test_redefining_a_field_resets_its_omitted_parameters():
    mapping = Mapping({}, {"dynamic": "strict", "properties": {"v": {"type": "keyword", "ignore_above": 2}}})
    update = {"properties": {"v": {"type": "keyword"}}}
    assert mapping.merged(update).definition == {"dynamic": "strict", **update}


@pytest.mark.parametrize("kind", ["double", "float", "half_float"])
async def test_queries_order_negative_zero_below_zero(load, kind):
    index = await load({"type": kind}, [-0.0, 0.0, [-0.0, 0.0], ["-0.0", 5], -1, 1])
    for query, expected in (
        ({"term": {"v": 0}}, [1, 2]),
        ({"term": {"v": -0.0}}, [0, 2, 3]),
        ({"terms": {"v": [0, 1]}}, [1, 2, 5]),
        ({"terms": {"v": [0, "-0.0"]}}, [0, 1, 2, 3]),
        ({"range": {"v": {"gt": 0}}}, [3, 5]),
        ({"range": {"v": {"gte": 0}}}, [1, 2, 3, 5]),
        ({"range": {"v": {"gt": -0.0}}}, [1, 2, 3, 5]),
        ({"range": {"v": {"gte": -0.0}}}, [0, 1, 2, 3, 5]),
        ({"range": {"v": {"lt": -0.0}}}, [4]),
        ({"range": {"v": {"lt": 0}}}, [0, 2, 3, 4]),
        ({"range": {"v": {"gte": -1, "lte": -0.0}}}, [0, 2, 3, 4]),
        ({"range": {"v": {"gte": 0, "lte": 0}}}, [1, 2]),
        ({"range": {"v": {"gte": 0, "lte": -0.0}}}, []),
        ({"range": {"v": {"gte": 0, "lte": -1}}}, []),
    ):
        assert await matches(index, **query) == expected, query


async def test_an_index_without_marks_for_negative_zero_treats_it_as_zero(load, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("services.search.mapping.document_parser.is_negative", lambda value: False)
        index = await load({"type": "double"}, [-0.0, 0.0, -1])
    assert await matches(index, range={"v": {"gte": 0}}) == await matches(index, term={"v": 0}) == [0, 1]
    assert await matches(index, range={"v": {"lt": 0}}) == [2]


async def test_minimum_should_match_applies_to_a_boosted_query_string(load):
    index = await load({"type": "text"}, ["aa bb", "aa", "bb"])
    for text, field in (("(aa bb)^2", "v"), ("aa bb", "v^2")):
        assert await matches(index, query_string={"query": text, "fields": [field], "minimum_should_match": 2}) == [0]


@pytest.mark.parametrize(
    ("query", "parts"),
    [
        ({"wildcard": {"v": "AB-1?*C"}}, [[*"ab1", None], ["c"]]),
        ({"wildcard": {"v": r"A\-*"}}, [[*"a-"], []]),
        ({"query_string": {"query": "v:AB?1*C"}}, [[*"ab", None, "1"], ["c"]]),
        ({"query_string": {"query": r"v:AB\-1*"}}, [[*"ab1"], []]),
    ],
)
def test_a_normalizer_changes_only_the_literal_parts_of_a_pattern(query, parts):
    analysis = {
        "char_filter": {"words": {"type": "pattern_replace", "pattern": r"\W", "replacement": ""}},
        "normalizer": {"own": {"char_filter": ["words"], "filter": ["lowercase"]}},
    }
    mapping = Mapping(
        {"format_version": "2", "analysis": analysis}, {"properties": {"v": {"type": "keyword", "normalizer": "own"}}}
    )
    assert repr(parts) in repr(compile_search("a", mapping, {"query": query}, 0).query)


async def test_ignore_above_applies_to_numbers_and_booleans(load):
    index = await load({"type": "keyword", "ignore_above": 4}, [12345, 1234, 1.125, False, True])
    assert {each["key"] for each in (await aggregate(index, terms={"field": "v"}))["buckets"]} == {"1234", "true"}


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        *(
            (f"2024-01-02T{end}", "date")
            for end in ("", "10:00:00CET", "10:00Europe/Paris", "10:00:00UTC+01:00", "10:00:00+01:00:30")
        ),
        *((f"2024-01-02T10:00:00{end}", "text") for end in ("Nowhere", "EST", "GMT+23", "+01:00:99")),
        ("+15551234560", "long"),
        ("99999999999999999999", "float"),
        ("1_000", "text"),
    ],
)
def test_a_dynamic_field_has_the_type_that_opensearch_detects(value, kind):
    mapping = validate_document(Mapping({}, {"numeric_detection": True}), json.dumps({"v": value}).encode())
    assert mapping.fields["v"].declared_type == kind


def test_a_date_can_end_with_a_zone_except_in_the_first_format():
    expected = parse_date("2024-01-02T09:00:00Z", DEFAULT_FORMAT)
    for time in "10:00:00CET", "10:00Europe/Paris", "10:00:00UTC+01:00", "10:00:30+01:00:30":
        assert parse_date(f"2024-01-02T{time}", DEFAULT_FORMAT) == expected
        with pytest.raises(ValueError, match="failed to parse"):
            parse_date(f"2024-01-02T{time}", DEFAULT_FORMAT, is_first_format=True)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-11-24T02:15||-30d", "2026-10-25T01:15Z"),
        ("2026-09-25T02:15||+30d", "2026-10-25T00:15Z"),
        ("2026-11-24T12:00||-2M", "2026-09-24T10:00Z"),
    ],
)
def test_date_math_keeps_its_offset_in_a_repeated_hour(text, expected):
    assert parse_date_math(text, DEFAULT_FORMAT, time_zone("Europe/Paris"), False, 0) == parse_date(
        expected, DEFAULT_FORMAT
    )
