"""Short queries that cause much work end early."""

import tracemalloc
from contextlib import closing
from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest
import tantivy

from services.search.coordinator.cursors import TimedSnapshot
from services.search.engine.deadline import run_with_deadline, run_within
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.execution import column_ranking
from services.search.execution.search import ShardSearch
from services.search.mapping import analysis, word_delimiter
from services.search.mapping.date_patterns import date_pattern
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from tests.unit.services.search.local_index import LocalIndex

SPLITTER = {"tokenizer": "keyword", "filter": [{"type": "word_delimiter_graph", "catenate_words": True}]}


def test_too_many_readings_of_a_word_are_rejected_before_any_is_built(monkeypatch):
    monkeypatch.setattr(word_delimiter, "_route", route := Mock())
    with pytest.raises(SearchError, match="128 combinations"):
        analysis.Analysis({}).build(SPLITTER).paths("a-b-1-" * 200)
    assert not route.called


def test_the_readings_of_a_text_share_the_limit_on_terms(monkeypatch):
    monkeypatch.setattr(analysis, "TERM_CHARACTERS_MAX", 10_000)
    analyzer = analysis.Analysis({}).build(SPLITTER)
    assert len([*analyzer.paths("a-b-1-" * 10)]) == 11
    with pytest.raises(SearchError, match="too many tokens"):
        list(analyzer.paths("a-b-1-" * 100))


@pytest.mark.parametrize(
    "clause",
    [
        {"term": {"_routing": "a"}},
        {"regexp": {"text": "a.*b"}},
        {"wildcard": {"text": "a*b"}},
        {"range": {"text": {"gte": "a"}}},
        {"match_phrase_prefix": {"text": "a b"}},
    ],
    ids=min,
)
async def test_the_deadline_is_checked_between_clauses(tmp_path, clause):
    query = {"bool": {"should": [clause] * 40}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", {}).load([{"text": "a b", "number": 1}])
        for body in (
            {"query": query, "size": 0},
            {"query": {"function_score": {"query": query, "random_score": {}}}},
            {"query": query, "size": 0, "track_total_hits": False, "aggs": {"a": {"sum": {"field": "number"}}}},
        ):
            snapshot = TimedSnapshot(index.shards[0].snapshot, count().__next__, 30)
            search = ShardSearch(snapshot, index.mapping, compile_search("a", index.mapping, body, 0))
            with pytest.raises(SearchError, match="time limit"):
                run_with_deadline(snapshot.check, search.execute)


@pytest.mark.parametrize(
    "body",
    [
        {"query": {"intervals": {"text": {"wildcard": {"pattern": "w1?"}}}}},
        {"query": {"span_near": {"clauses": [{"span_term": {"list": f"w{at}"}} for at in range(2)], "slop": 1}}},
        {"highlight": {"fields": {"code": {"highlight_query": {"wildcard": {"code": "*a?b*"}}}}}},
    ],
    ids=["intervals", "span_near", "highlight"],
)
async def test_the_deadline_is_checked_within_a_document(tmp_path, body):
    definition = {"mappings": {"properties": {"text": {"type": "text"}, "code": {"type": "keyword"}}}}
    words = [f"w{at}" for at in range(100)]
    source = {"text": " ".join(words), "list": words, "code": "a" * 1000}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", definition).load([source])
        snapshot = TimedSnapshot(index.shards[0].snapshot, count().__next__, 50)
        search = ShardSearch(snapshot, index.mapping, compile_search("a", index.mapping, body, 0))
        with pytest.raises(SearchError, match="time limit"):
            run_with_deadline(snapshot.check, search.execute)


async def test_only_a_median_holds_all_distances(tmp_path, monkeypatch):
    async def degrees(mode):
        sort = {"_geo_distance": {"place": ["0,0", "0,1"], "mode": mode}}
        return round((await index.search({"sort": sort}))["hits"]["hits"][0]["sort"][0] / 111_195, 2)

    definition = {"mappings": {"properties": {"place": {"type": "geo_point"}}}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", definition).load([{"place": ["0,2", "0,4", "0,12"]}])
        assert await degrees("median") == 3.5
        monkeypatch.setattr(column_ranking, "REQUEST_BYTES_MAX", 500)
        assert [await degrees(mode) for mode in ("min", "max", "avg")] == [1, 12, 5.5]
        with pytest.raises(SearchError, match="distances"):
            await degrees("median")


async def test_highlighting_a_repeated_word_has_limited_memory_and_time(tmp_path):
    body = {"query": {"match_phrase": {"text": "a " * 100}}, "highlight": {"fields": {"text": {}}}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", {}).load([{"text": "a " * 2000}])
        snapshot = TimedSnapshot(index.shards[0].snapshot, count().__next__, 50)
        search = ShardSearch(snapshot, index.mapping, compile_search("a", index.mapping, body, 0))
        tracemalloc.start()
        try:
            with pytest.raises(SearchError, match="time limit"):
                run_with_deadline(snapshot.check, search.execute)
            assert tracemalloc.get_traced_memory()[1] < 5 << 20
        finally:
            tracemalloc.stop()


@pytest.mark.parametrize(
    ("clause", "count"),
    [
        ({"regexp": {"text": "(.?){1000}"}}, 1),
        ({"regexp": {"text": "(" + ("a" + "?" * 25) * 6 + "){1000}"}}, 0),  # It would overflow the native stack.
        ({"wildcard": {"text": "*a" + "?*" * 29}}, 1),
        ({"wildcard": {"text": {"value": "*A" + "?" * 29, "case_insensitive": True}}}, 1),
        ({"wildcard": {"text": "?*" * 400}}, 0),
        ({"wildcard": {"text": {"value": "*" + "?" * 500 + "é😀 .[k" * 70, "case_insensitive": True}}}, 0),
    ],
)
async def test_a_large_pattern_gets_no_native_automaton(tmp_path, monkeypatch, clause, count):
    monkeypatch.setattr("services.search.engine.real.translation.Native", native := Mock(wraps=tantivy.Query))
    with closing(TantivyIndexes(lambda name: str(tmp_path / name))) as indexes:
        index = await LocalIndex(indexes, "a", {}).load([{"text": "ab" * 15}])
        assert index.shards[0].snapshot.count(compile_search("a", index.mapping, {"query": clause}, 0).query) == count
    assert not native.regex_query.called


def fields_of_type(kind):
    return Mapping({}, {"properties": {f"f{number}": {"type": kind} for number in range(100)}})


def test_the_deadline_ends_the_analysis_of_a_text_without_terms_in_many_fields():
    body = {"query": {"multi_match": {"query": "...", "fields": [f"f{number}" for number in range(100)]}}}
    with pytest.raises(SearchError, match="time limit"):
        run_within(count().__next__, 150, partial(compile_search, "a", fields_of_type("text"), body, 0))


@pytest.mark.parametrize(
    ("kind", "hit_options"),
    [
        ("text", {"highlight": {"fields": {"*": {}}}}),
        ("text", {"fields": ["*"]}),
        ("long", {"docvalue_fields": [{"field": "f0", "format": "0" * width} for width in range(1, 100)]}),
    ],
    ids=["highlighted fields", "fields", "formats"],
)
def test_the_fields_of_all_hits_share_the_memory_of_a_request(monkeypatch, kind, hit_options):
    def compile_top_hits(names):
        aggregations = {name: {"top_hits": hit_options} for name in names}
        compile_search("a", fields_of_type(kind), {"aggs": aggregations}, 0)

    monkeypatch.setattr("services.search.query.dsl.REQUEST_BYTES_MAX", 20_000)
    compile_top_hits(["first"])
    with pytest.raises(SearchError, match="highlighted and returned fields exceed"):
        compile_top_hits(["first", "second"])


def test_highlighted_fields_share_the_terms_of_a_query(monkeypatch):
    monkeypatch.setattr("services.search.query.dsl.REQUEST_BYTES_MAX", 20_000)
    query = {"terms": {"f0": [f"term{number}" for number in range(1000)]}}
    highlight = {"fields": {"*": {}}, "require_field_match": False}
    plan = compile_search("a", fields_of_type("keyword"), {"query": query, "highlight": highlight}, 0)
    first, *others = plan.page.highlights
    assert len(others) == 99
    assert all(other.query is first.query for other in others)


def test_a_very_long_word_is_not_stemmed():
    analyzer = analysis.Analysis({}).analyzer("german")
    assert analyzer.terms(f"{'ä' * 4096} {'ä' * 4097}") == [("a" * 4096, 0), ("ä" * 4097, 1)]


@pytest.mark.parametrize("tokenizer", ["standard", "uax_url_email"])
def test_a_tokenizer_reads_a_long_text_in_windows(monkeypatch, tokenizer):
    analyzer = analysis.Analysis({}).build({"tokenizer": tokenizer})
    text = "it's 3.14, été a@b.org 東京 " * 20
    whole = analyzer.tokens(text)
    for size in range(10, 30):
        monkeypatch.setattr("services.search.engine.real.words.WINDOW_CHARACTERS", size)
        assert analyzer.tokens(text) == whole
    standard = analysis.Analysis({}).analyzer("standard")
    assert [term for term, _ in standard.terms("it's 3.14, a.b. " * 40)] == ["it's", "3.14", "a.b"] * 40
    assert [len(each.term) for each in analyzer.tokens("x" * 30)] == [29, 1]


def test_a_date_format_cannot_repeat_a_zone_name():
    assert date_pattern("X'['VV']'yyyy").fullmatch("Z[UTC]2024")
    with pytest.raises(SearchError, match="date format"):
        date_pattern("XVV-VV-yyyy")


def test_a_mapping_of_some_emoji_keeps_the_others():
    mapping = {"type": "mapping", "mappings": ["😀 => smile", "a => b"]}
    filters = [{"type": "lowercase", "preserve_original": True}]
    analyzer = analysis.Analysis({}).build({"tokenizer": "keyword", "char_filter": [mapping], "filter": filters})
    assert analyzer.terms("a😁😀C") == [("b😁smilec", 0)]


def test_a_query_splits_a_long_word_as_the_index_does():
    assert analysis.Analysis({}).analyzer("standard").terms("X" * 20_000) == [("x" * 20_000, 0)]
