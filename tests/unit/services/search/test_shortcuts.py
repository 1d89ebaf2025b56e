"""Each optimization of the engine returns the same results as the general code."""

import asyncio
from itertools import product, starmap
from math import inf
from random import Random

import pytest
from msgspec.json import encode

from services.search.coordinator.local_searches import INLINE_COST_MAX
from services.search.engine import query as q
from services.search.engine.interface import Entry, lowercase
from services.search.engine.real import index as search_index
from services.search.engine.real import words as search_words
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.execution.search import ShardSearch
from services.search.mapping import field_definitions
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from tests.unit.services.search.local_index import LocalIndex

MAPPINGS = {"mappings": {"properties": {"text": {"type": "text"}, "tag": {"type": "keyword"}}}}


@pytest.fixture
def indexes(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    yield indexes
    indexes.close()


def words(text):
    return [word for word in search_words.separate_words(text).split(" ") if word]


@pytest.mark.parametrize(
    "alphabet", ["aZ09_.:',; -", [*map(chr, range(128))], "aZ0_.:',; \néÉİΣẞ’\u0301中あア٣²\xa0。"]
)
def test_separated_words_are_those_of_the_word_pattern(alphabet):
    random = Random(1)
    for _ in range(2000):
        text = "".join(random.choices(alphabet, k=random.randrange(40)))
        assert words(text) == search_words._TOKENIZER.analyze(lowercase(text)), text


def test_arabic_separators_belong_to_a_number():
    number = "\u0661\u066c\u0660\u0660\u0660\u066b\u0665"
    assert words(f"a {number}") == ["a", number]


def test_a_long_run_is_split_between_words():
    text = "".join(Random(2).choices(["中", "é", "ab", "l’a", "。", "3.14"], k=3 * search_words.WINDOW_CHARACTERS))
    assert words(text) == search_words._TOKENIZER.analyze(text)
    assert [*map(len, words("é" * (search_words.WINDOW_CHARACTERS + 1)))] == [search_words.WINDOW_CHARACTERS, 1]


@pytest.mark.slow
def test_values_that_skip_conversion_are_indexed_as_converted_values(monkeypatch):
    definitions = [{"type": name} for name in ("text", "keyword", "byte", "long", "float", "date", "boolean", "ip")]
    definitions += [{"type": "keyword", "ignore_above": 2}, {"type": "keyword", "normalizer": "lowercase"}]
    values = ["", "Ab", "Abc", "7", "𝔸" * 8191, "𝔸" * 8192, 0, 127, 128, -128, -129, 2**63 - 1, 2**63, True, 1.5]

    definitions += [{"type": "keyword", "index": False}, {"type": "text", "index": False, "fielddata": True}]
    others = {"t": {"type": "text"}, "o": {"properties": {"k": {"type": "keyword"}}}}
    roots = [{}, {"enabled": False}, {"properties": {"c": {"type": "constant_keyword", "value": "v"}}}]
    cases = [*product(definitions, values, roots, [{}, {"t": "a"}, {"o.k": "a"}, {"new": 1}], [None, "r"])]

    def outcome(definition, value, root, more, routing):
        mapping = Mapping({}, root | {"properties": {"x": definition, **others, **root.get("properties", {})}})
        source = encode({"x": value} | more)
        try:
            mapping = validate_document(mapping, source)
        except SearchError as error:
            return error.reason
        return index_entries(mapping, Document("1", source, 5, 2, routing))

    optimized = [*starmap(outcome, cases)]
    monkeypatch.setattr(field_definitions, "_with_plain_limits", lambda field: field)
    assert optimized == [*starmap(outcome, cases)]


@pytest.mark.parametrize(
    "query", [{"term": {"text": "planet"}}, {"fuzzy": {"text": "planex"}}, {"fuzzy": {"text": "plonex"}}]
)
async def test_tied_hits_are_in_indexing_order_across_segments(indexes, query):
    texts = Random(3).choices(["planet", "planet planet", "plane", "planes x", "plant"], [40, 1, 1, 1, 40], k=600)
    index = await LocalIndex(indexes, "x", MAPPINGS).load([{"text": text} for text in texts])
    every = (await index.search({"query": query, "size": 600}))["hits"]["hits"]
    assert len(every) > 200
    assert every == sorted(every, key=lambda hit: (-hit["_score"], int(hit["_id"])))
    for size in (1, 10, 30, 100):
        assert (await index.search({"query": query, "size": size}))["hits"]["hits"] == every[:size]


async def test_a_count_excludes_deleted_and_replaced_documents(indexes):
    index = await indexes.open("x")
    red = [Entry({"t:text": ["red"]}, b"")]
    await index.write(lambda: [("a", red), ("b", red), ("c", red), ("c", red)])
    await index.commit(1)
    assert index.snapshot.count(q.Term("t:text", "red")) == 3
    await index.write(lambda: [("a", []), ("b", red)])
    await index.commit(2)
    assert index.snapshot.count(q.Term("t:text", "red")) == 2
    await index.close()


async def test_only_a_search_of_bounded_work_has_a_finite_cost(indexes):
    index = await LocalIndex(indexes, "x", MAPPINGS).load([{"text": "red fox", "tag": "a"}, {"text": "red"}])

    def cost(**body):
        return ShardSearch(index.shards[0].snapshot, index.mapping, compile_search("x", index.mapping, body, 0)).cost()

    assert cost(query={"match": {"text": "red fox"}}) == 3
    assert cost(aggs={"tags": {"terms": {"field": "tag"}}}) == 4
    assert cost(query={"bool": {"filter": {"wildcard": {"text": "*x"}}}}) == inf
    assert cost(query={"match": {"text": " ".join(map(str, range(100)))}}) == inf
    assert cost(aggs={"tags": {"cardinality": {"field": "tag"}}}) == inf
    assert cost(size=1000) == cost(sort=["tag"]) == inf


@pytest.mark.parametrize(("words", "is_inline"), [(100, True), (10_000, False)])
async def test_phrase_in_long_documents_does_not_run_on_the_event_loop(indexes, words, is_inline):
    index = await LocalIndex(indexes, "x", MAPPINGS).load([{"text": "0 1 " * (words // 2)}] * 100)
    plan = compile_search("x", index.mapping, {"query": {"match_phrase": {"text": "0 1 " * 8}}}, 0)
    assert (ShardSearch(index.shards[0].snapshot, index.mapping, plan).cost() <= INLINE_COST_MAX) == is_inline


async def test_inline_searches_share_a_time_limit_per_loop_iteration(indexes, monkeypatch):
    monkeypatch.setattr(search_index, "INLINE_S_MAX", -1.0)
    for _ in range(2):
        assert [indexes.run_inline(lambda: 1), indexes.run_inline(lambda: 2)] == [1, None]
        await asyncio.sleep(0)
