"""Aggregations on tantivy indexes. The expected values are those of OpenSearch 3.5."""

import asyncio
import json
import random
from contextlib import closing

import pytest

from services.search.aggregations import bucket_collection, collection, reduction, selection
from services.search.aggregations.term_filters import accepted
from services.search.engine import memory
from services.search.engine.deadline import run_with_deadline
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.execution.search import ShardSearch
from services.search.query.regexp import compile_regexp
from services.search.query.request import compile_search
from tests.conformance.search.peer import difference
from tests.unit.services.search.aggregation_generator import AggregationGenerator
from tests.unit.services.search.local_index import LocalIndex

TYPES = {
    "k": "keyword", "n": "long", "m": "long", "at": "date", "ns": "date_nanos", "ip": "ip", "g": "geo_point",
    "r": "integer_range",
}  # fmt: skip
PARTS = {"type": "nested", "properties": {"name": {"type": "keyword"}}}
DEFINITION = {"mappings": {"properties": {name: {"type": kind} for name, kind in TYPES.items()} | {"parts": PARTS}}}
DOCUMENTS = [
    {
        "k": k, "n": n, "m": [1, 1, n], "at": f"2024-0{at + 1}-0{at + 2}T03:00:00Z", "ip": f"10.0.{at}.1",
        "ns": f"2024-0{at + 1}-01T00:00:00.123456789Z", "g": [10.5 * at - 20, 5.25 * at], "r": {"gte": at, "lte": n},
        "parts": [{"name": "x"}, {"name": "x"}, {"name": k}],
    }
    for at, (k, n) in enumerate([("a", 1), ("a", 2), ("b", 4), ("c", 9), ("a", 20)])
]  # fmt: skip


def on(kind, field, aggs=None, **options):
    return {kind: {"field": field, **options}} | ({"aggs": aggs} if aggs else {})


def quarters(**pipeline):
    children = {"s": on("sum", "n"), "p": pipeline}
    return on("date_histogram", "at", children, calendar_interval="quarter", extended_bounds={"max": "2024-08-01"})


def sibling(kind, path="t>s"):
    return {"global": {}, "aggs": {"t": on("terms", "k", {"s": on("sum", "n")}), "p": {kind: {"buckets_path": path}}}}


def counts(result):
    return [(each["key"], each["doc_count"]) for each in result["buckets"]]


@pytest.fixture(scope="module")
def load(tmp_path_factory):
    root = tmp_path_factory.mktemp("aggregations")
    indexes = TantivyIndexes(lambda directory: str(root / directory))
    with asyncio.Runner() as runner:

        def load(name, definition, documents, shards):
            index = runner.run(LocalIndex(indexes, name, definition).load(documents, shards))
            return index, lambda body: runner.run(index.search(body))["aggregations"]

        yield load
    indexes.close()


@pytest.fixture(scope="module")
def small(load):
    return load("small", DEFINITION, DOCUMENTS, 2)


@pytest.fixture(scope="module")
def aggregate(small):
    return lambda body: small[1]({"size": 0, "aggs": {"a": body}})["a"]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (on("terms", "k", include="[ab]", exclude="a"), [("b", 1)]),
        (on("terms", "k", include={"partition": 2, "num_partitions": 5}), [("b", 1), ("c", 1)]),
        (on("terms", "n", include={"partition": 0, "num_partitions": 2}), [(4, 1), (9, 1)]),
        (on("terms", "k", {"m": on("min", "n")}, order={"m": "desc"}, size=2), [("c", 1), ("b", 1)]),
        (on("terms", "absent", missing=3, value_type="long"), [(3, 5)]),
        (on("terms", "ns", size=1), [(1704067200123, 1)]),
        (on("rare_terms", "k"), [("b", 1), ("c", 1)]),
        ({"multi_terms": {"terms": [{"field": "k"}, {"field": "m"}], "size": 2}}, [(["a", 1], 3), (["a", 2], 1)]),
        (on("histogram", "n", interval=4, hard_bounds={"min": 3, "max": 8}), [(4, 1), (8, 1)]),
        (on("histogram", "m", interval=10), [(0, 5), (10, 0), (20, 1)]),
        (on("histogram", "r", interval=8), [(0, 5), (8, 2), (16, 1)]),
        (on("auto_date_histogram", "at", buckets=3), [(1704067200000, 3), (1711929600000, 2)]),
        (on("range", "n", ranges=[{"from": 1e-4}, {"to": 1e7}]), [("*-1.0E7", 5), ("1.0E-4-*", 5)]),
        (on("ip_range", "ip", ranges=[{"mask": "10.0.2.0/23"}]), [("10.0.2.0/23", 2)]),
        (on("geo_distance", "g", origin="0,0", unit="km", ranges=[{"from": 1500}]), [("1500.0-*", 3)]),
        (on("geohash_grid", "g", precision=1), [("s", 3), ("e", 2)]),
        (on("geotile_grid", "g", precision=3), [("3/4/3", 3), ("3/3/4", 1), ("3/3/3", 1)]),
        (
            {"adjacency_matrix": {"filters": {"x": {"term": {"k": "a"}}, "y": {"range": {"n": {"gt": 5}}}}}},
            [("x", 3), ("x&y", 1), ("y", 2)],
        ),
        (
            {"composite": {"sources": [{"k": on("terms", "k", order="desc")}], "after": {"k": "bb"}}},
            [({"k": "b"}, 1), ({"k": "a"}, 3)],
        ),
        (on("terms", "k", {"o": {"bucket_sort": {"sort": [{"_key": "desc"}], "from": 1}}}), [("b", 1), ("a", 3)]),
    ],
)
def test_buckets(aggregate, body, expected):
    assert counts(aggregate(body)) == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (on("max", "ns"), {"value": 1714521600123, "value_as_string": "2024-05-01T00:00:00.123Z"}),
        (on("avg", "n", format="0.00"), {"value": 7.2, "value_as_string": "7.20"}),
        (on("value_count", "m"), {"value": 15}),
        (on("cardinality", "m"), {"value": 5}),
        (on("extended_stats", "n"), {"sum_of_squares": 502, "variance": 48.56, "variance_sampling": 60.7}),
        (on("percentiles", "m", percents=[90, 70]), {"values": {"70.0": 1, "90.0": 9}}),
        (on("percentile_ranks", "n", values=[3, 4]), {"values": {"3.0": 40, "4.0": 50}}),
        (on("median_absolute_deviation", "n"), {"value": 3}),
        ({"weighted_avg": {"value": {"field": "m"}, "weight": {"field": "n"}}}, {"value": 5.314814}),
        (on("geo_centroid", "g"), {"location": {"lat": 10.5, "lon": 1.0}, "count": 5}),
        (
            on("geo_bounds", "g"),
            {"bounds": {"top_left": {"lat": 21.0, "lon": -20.0}, "bottom_right": {"lat": 0.0, "lon": 22.0}}},
        ),
        # Each of the two shards has its own sample.
        ({"sampler": {"shard_size": 1}, "aggs": {"s": on("sum", "n")}}, {"doc_count": 2, "s": {"value": 3}}),
    ],
)
def test_values(aggregate, body, expected):
    result = aggregate(body)
    assert difference({key: result[key] for key in expected}, expected) is None


@pytest.mark.parametrize(
    ("pipeline", "expected"),
    [
        ({"derivative": {"buckets_path": "s"}}, [None, {"value": 22}, {"value": None}]),
        ({"derivative": {"buckets_path": "s", "gap_policy": "insert_zeros"}}, [None, {"value": 22}, {"value": -29}]),
        ({"cumulative_sum": {"buckets_path": "_count"}}, [{"value": 3}, {"value": 5}, {"value": 5}]),
        ({"serial_diff": {"buckets_path": "_count", "lag": 2}}, [None, None, {"value": -3}]),
        ({"moving_avg": {"buckets_path": "_count", "window": 2}}, [None, {"value": 3}, {"value": 2.5}]),
    ],
)
def test_pipelines_in_a_histogram(aggregate, pipeline, expected):
    assert [each.get("p") for each in aggregate(quarters(**pipeline))["buckets"]] == expected


@pytest.mark.parametrize("gap_policy", ["skip", "insert_zeros", "keep_values"])
def test_a_cumulative_sum_adds_nothing_for_an_empty_bucket(aggregate, gap_policy):
    body = quarters(cumulative_sum={"buckets_path": "total", "gap_policy": gap_policy})
    body["aggs"]["total"] = {"cumulative_sum": {"buckets_path": "_count"}}
    assert [bucket["p"]["value"] for bucket in aggregate(body)["buckets"]] == [3, 8, 8]


def test_pipelines_beside_an_aggregation(aggregate):
    assert aggregate(sibling("max_bucket"))["p"] == {"value": 23, "keys": ["a"]}
    assert aggregate(sibling("stats_bucket"))["p"] == {"count": 3, "min": 4, "max": 23, "avg": 12, "sum": 36}


def test_significant_terms(aggregate):
    terms = on("significant_terms", "k", min_doc_count=1)
    result = aggregate({"filter": {"range": {"n": {"lt": 5}}}, "aggs": {"s": terms}})["s"]
    assert (result["doc_count"], result["bg_count"], counts(result)) == (3, 5, [("b", 1), ("a", 2)])
    assert [each["score"] for each in result["buckets"]] == pytest.approx([2 / 9, 2 / 27])


def test_a_parent_counts_once_for_its_nested_documents(aggregate):
    names = on("terms", "parts.name", {"up": {"reverse_nested": {}, "aggs": {"s": on("sum", "n")}}}, size=2)
    buckets = aggregate({"nested": {"path": "parts"}, "aggs": {"t": names}})["t"]["buckets"]
    assert [(each["key"], each["doc_count"], each["up"]) for each in buckets] == [
        ("x", 10, {"doc_count": 5, "s": {"value": 36}}),
        ("a", 3, {"doc_count": 3, "s": {"value": 23}}),
    ]


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ({"max": {"script": {"source": "1"}}}, "cannot execute .* Painless"),
        (quarters(bucket_script={}), "Painless"),
        (quarters(moving_fn={"buckets_path": "s", "window": 2, "script": "values[0]"}), "Painless"),
        (quarters(derivative={"buckets_path": "p"}), "Cyclical"),
        (quarters(derivative={"buckets_path": "absent"}), "No aggregation"),
        (sibling("max_bucket", "t"), "must reference either a number"),
        (sibling("derivative", "_count"), "must have a histogram"),
        (on("terms", "k", {"s": on("stats", "n")}, order={"s": "asc"}), "Invalid aggregation order path"),
        (on("terms", "n", include="1.*"), "regular expression"),
        (on("avg", "g"), "not supported for aggregation"),
        (on("histogram", "n", interval=1e-4), "too many buckets"),
    ],
)
def test_errors(aggregate, body, reason):
    with pytest.raises(SearchError, match=reason) as caught:
        aggregate(body)
    assert caught.value.status == 400


def test_too_many_entries_are_collected_in_parts_or_rejected(load, monkeypatch):
    _, search = load("wide", DEFINITION, [{"m": [*range(n, n + 12)]} for n in range(3)], 1)
    terms = on("terms", "m", {"t": on("terms", "m", {"s": on("sum", "m")}, size=20)}, size=20)
    ranges = on("range", "m", {"s": on("sum", "m")}, ranges=[{"from": n} for n in range(15)])
    body = {"aggs": {"terms": terms, "ranges": on("terms", "m", {"r": ranges})}}
    expected = search(body)
    monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 10 * selection.ENTRY_BYTES)
    monkeypatch.setattr(bucket_collection, "LISTED_BATCH_ENTRIES", 100)
    assert search(body) == expected
    with pytest.raises(SearchError, match="pairs of a document"):
        search({"aggs": {"a": {"multi_terms": {"terms": [{"field": "m"}] * 2}}}})


def test_a_pattern_selects_the_same_terms_in_one_search_as_one_by_one(monkeypatch):
    monkeypatch.setattr("services.search.aggregations.term_filters.WINDOW_BYTES", 9)
    r = random.Random(1)
    parts = ["a", "b", "é", ".", ".*", "[^a]", "\\D", "\\s", "\n", "a?", "(a|b)+", "()", "@", "#", "b|a", ".&."]
    for _ in range(300):
        text = "".join(r.choices(parts, k=r.randint(0, 3)))
        terms = ["".join(r.choices("aabé\r\n", k=r.randint(0, 3))) for _ in range(r.randint(0, 20))]
        if "&" not in text or "b|a" not in text:
            found = accepted({"include": None, "exclude": None, "include_pattern": text}, terms)
            assert found.tolist() == list(map(compile_regexp("", text).matches, terms)), (text, terms)


def composite(*sources):
    return {"composite": {"sources": [{"x": each} for each in sources]}}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"filters": {"filters": []}}, []),
        ({"filters": {"filters": {}}, "aggs": {"s": on("sum", "n")}}, {}),
        ({"filters": {"filters": [], "other_bucket": True}}, [{"doc_count": 5}]),
        (on("range", "n", ranges=[]), []),
        (on("date_range", "at", ranges=[], keyed=True), {}),
    ],
)
def test_empty_lists_of_buckets_are_accepted(aggregate, body, expected):
    assert aggregate(body) == {"buckets": expected}


def test_requests_that_only_opensearch_rejects_keep_their_meaning(aggregate):
    keys = [({"x": "a"}, 3), ({"x": "b"}, 1), ({"x": "c"}, 1)]
    assert counts(aggregate(composite(on("terms", "k", include=["b"], exclude=["a"], size=1)))) == keys
    assert counts(aggregate(composite(on("terms", "k"), on("terms", "k")))) == keys
    parents = aggregate(on("histogram", "n", {"c": composite(on("terms", "k"))}, interval=20))["buckets"]
    assert [counts(each["c"]) for each in parents] == [[({"x": "a"}, 2), *keys[1:]], [({"x": "a"}, 1)]]
    assert counts(aggregate(on("terms", "n", order=[], size=1))) == [(1, 1)]
    assert counts(aggregate(on("terms", "k", {"a>[b]": on("min", "n")}, order={"a>[b]": "desc"}, size=1))) == [("c", 1)]
    assert aggregate(on("percentiles", "n", percents=[])) == {"values": {}}
    assert aggregate(on("cardinality", "k", precision_threshold=-1)) == {"value": 3}
    with pytest.raises(SearchError, match="of a composite source"):
        aggregate(composite(on("terms", "k", include="b")))


def test_rare_terms_counts_a_document_once_in_each_parent_bucket(aggregate):
    parents = aggregate(on("terms", "k", {"r": on("rare_terms", "m")}, size=2))["buckets"]
    assert [counts(each["r"]) for each in parents] == [[(2, 1), (20, 1)], [(1, 1), (4, 1)]]


@pytest.mark.parametrize("field", ["k", "n"])
def test_a_shard_returns_only_the_first_terms_in_any_order(load, monkeypatch, field):
    monkeypatch.setattr(bucket_collection, "UNPRUNED_TERMS_MAX", 50)
    monkeypatch.setattr(collection, "COUNTED_VALUES_MAX", 50)
    numbers = [*range(100, 300), 250]
    index, search = load(f"many-{field}", DEFINITION, [{"k": str(n), "n": n, "m": -n} for n in numbers], 1)
    for order, first in (
        ({"_count": "desc"}, 250),
        ({"_count": "asc"}, 100),
        ({"_key": "desc"}, 299),
        ({"m": "asc"}, 299),
    ):
        children = {"m": on("max", "m")} if "m" in order else None
        body = {"size": 0, "aggs": {"a": on("terms", field, children, size=1, order=order)}}
        result = search(body)["a"]
        assert int(result["buckets"][0]["key"]) == first
        assert result["sum_other_doc_count"] + result["buckets"][0]["doc_count"] == len(numbers)
        shard = ShardSearch(index.shards[0].snapshot, index.mapping, compile_search("", index.mapping, body, 0))
        assert len(shard.execute().aggregations[0].buckets) == 11


def mutated(value, r):
    if r.random() < 0.02:
        return r.choice([None, -1, 0, 1e300, -1e18, 2**63 - 1, 0.5, "", "x", "at", "place", "span", "tag", "b", [], {}])
    if isinstance(value, dict):
        return {key: mutated(each, r) for key, each in value.items()}
    return [mutated(each, r) for each in value] if isinstance(value, list) else value


@pytest.fixture(scope="module")
def generated(load):
    generator = AggregationGenerator(1)
    documents = [generator.document(number) for number in range(40)]
    return [load(f"random-{shards}", generator.index(), documents, shards)[1] for shards in (1, 3)]


@pytest.mark.slow
def test_random_aggregations_do_not_depend_on_the_shards(generated):
    generator = AggregationGenerator(2)
    for _ in range(40):
        body = generator.request() | {"query": {"match_all": {}}}
        if "auto_date_histogram" not in json.dumps(body):  # It can count a document once for each merged bucket.
            first, second = (json.dumps(search(body)).replace("random-3", "random-1") for search in generated)
            assert difference(json.loads(first), json.loads(second)) is None, body


@pytest.mark.slow
def test_damaged_requests_fail_only_with_a_search_error(generated):
    generator = AggregationGenerator(3)
    r = random.Random(3)
    answered = 0
    for _ in range(150):
        try:
            answered += bool(generated[0]({"size": 0, "aggs": {"a": mutated(generator.level(0)["b"], r)}}))
        except SearchError as error:
            assert error.status == 400  # noqa: PT017 - most requests succeed
    assert 30 < answered < 150


def test_the_keys_of_pipelines_count_toward_the_size_of_the_results(small, monkeypatch):
    def search(count):
        pipelines = {f"p{number}": {"max_bucket": {"buckets_path": "t>_count"}} for number in range(count)}
        return small[1]({"aggs": {"t": on("terms", "absent", missing="x" * 9000), **pipelines}})

    monkeypatch.setattr(reduction, "AGGREGATIONS_BYTES_MAX", 50_000)
    assert search(5)["p4"] == {"value": 5, "keys": ["x" * 9000]}
    with pytest.raises(SearchError, match="exceed"):
        search(6)


def test_percents_count_toward_the_size_of_the_results(small, monkeypatch):
    body = {"aggs": {"p": on("percentiles", "n", percents=[number / 20 for number in range(2000)])}}
    assert len(small[1](body)["p"]["values"]) == 2000
    monkeypatch.setattr(reduction, "AGGREGATIONS_BYTES_MAX", 50_000)
    with pytest.raises(SearchError, match="exceed"):
        small[1](body)


def test_a_pipeline_checks_the_deadline_for_each_input_and_window(small):
    index, _ = small
    moving = {"moving_fn": {"buckets_path": "_count", "window": 1000, "script": "MovingFunctions.sum(values)"}}
    plan = compile_search("small", index.mapping, {"aggs": {"h": on("histogram", "n", interval=1)}}, 0)
    with_pipeline = compile_search(
        "small", index.mapping, {"aggs": {"h": on("histogram", "n", {"p": moving}, interval=1)}}, 0
    )

    def count_checks(plan):
        shards = [ShardSearch(shard.snapshot, index.mapping, plan).execute().aggregations for shard in index.shards]
        checks = []
        run_with_deadline(lambda: checks.append(1), lambda: reduction.Reducer(False).reduce(plan.aggregations, shards))
        return len(checks)

    assert count_checks(with_pipeline) >= count_checks(plan) + 2 * 20


def test_the_background_of_nested_terms_is_the_nested_documents(aggregate):
    nested = {"nested": {"path": "parts"}, "aggs": {"s": on("significant_terms", "parts.name", min_doc_count=1)}}
    result = aggregate({"filter": {"term": {"k": "a"}}, "aggs": {"n": nested}})["n"]["s"]
    assert result["bg_count"] == 15  # OpenSearch also counts the 5 root documents.
    assert [(each["key"], each["doc_count"], each["bg_count"]) for each in result["buckets"]] == [("a", 3, 3)]


async def test_the_lowest_long_as_the_missing_value_keeps_large_values_apart(tmp_path):
    with closing(TantivyIndexes(lambda name: str(tmp_path / name))) as indexes:
        index = await LocalIndex(indexes, "a", {}).load([{"n": 2**53}, {"n": 2**53 + 1}, {}])
        found = await index.search({"aggs": {"a": {"terms": {"field": "n", "missing": -(2**63)}}}})
    assert [each["key"] for each in found["aggregations"]["a"]["buckets"]] == [-(2**63), 2**53, 2**53 + 1]


def test_a_pattern_for_terms_checks_the_deadline():
    checks = []
    options = {"include": None, "exclude": None, "include_pattern": "a.*"}
    assert run_with_deadline(lambda: checks.append(1), lambda: accepted(options, ["a" * 5000] * 10)).all()
    assert len(checks) >= 10
