"""The search engine on tantivy and on the simulated index."""

import copy
from contextlib import suppress

import msgspec
import pytest
from msgspec.json import encode

from runtime.real import RealDisk
from services.search.engine.interface import Entry, QueryFailed, RebuildRequired
from services.search.engine.query import All, Terms
from services.search.engine.real.index import TantivyIndexes
from services.search.engine.simulated import SimulatedIndexes
from services.search.errors import SearchError
from services.search.execution.search import ShardSearch, advance_scroll, merge_results
from services.search.mapping.analyze_api import analyze
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from services.search.options import decode_json
from services.search.query.request import compile_search
from tests.unit.services.search.generator import Generator
from tests.unit.services.search.local_index import LocalIndex

ODD_VALUES = [
    None, True, 0, -1, 1e308, 2**63, -(2**70), 0.5, "", "*", "\0", "nan", "a" * 3000, "((", '"', "\\", "now+999999999y",
    "_score", "_id", "title", "at", "parts", "tag", [], {}, [[]], [None], {"": {}}, {"script": "x"},
]  # fmt: skip


@pytest.fixture
def indexes(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    yield indexes
    indexes.close()


async def random_index(indexes, name, shards=1, count=60):
    generator = Generator(1)
    return await LocalIndex(indexes, name, generator.index()).load(
        [generator.document(n) for n in range(count)], shards
    )


def mutated(value, random):
    value = copy.deepcopy(value)
    places = []
    pending = [value]
    while pending:
        node = pending.pop()
        for key in list(node) if isinstance(node, dict) else range(len(node)):
            places.append((node, key))
            pending += [node[key]] if isinstance(node[key], dict | list) else []
    node, key = random.choice(places)
    node[key] = copy.deepcopy(random.choice(ODD_VALUES))
    return value


@pytest.mark.slow
async def test_three_shards_and_the_simulated_index_agree_with_one_shard(indexes, tmp_path):
    disk = RealDisk(str(tmp_path / "simulated"))
    generator = Generator(2)
    try:
        one = await random_index(indexes, "x")
        three = await random_index(indexes, "y", 3)
        simulated = await random_index(SimulatedIndexes(disk), "x")
    finally:
        disk.close()
    three.name = "x"
    for _ in range(100):
        request = generator.request()
        assert await three.search(request) == await one.search(request), request
        request["query"] = {"range": {"count": {"gte": generator.value("count")}}}
        request.pop("aggs", None)
        assert await simulated.search(request) == await one.search(request), request


@pytest.mark.slow
async def test_malformed_requests_are_rejected_with_a_search_error(indexes):
    index = await random_index(indexes, "x", count=20)
    generator = Generator(3)
    accepted = 0
    for _ in range(900):
        with suppress(SearchError):
            request = generator.request() | {"highlight": {"fields": {"title": {"fragment_size": 9}}}}
            try:
                await index.search(mutated(request, generator.random))
                accepted += 1
            except QueryFailed as error:
                assert "regex" in str(error).lower()  # noqa: PT017
        with suppress(SearchError):
            text = "".join(generator.random.choices([*'()[]{}":^~*?\\+-!/<= a1', "AND ", " TO ", "count:"], k=6))
            await index.search({"query": {"query_string": {"query": text}}})
    assert accepted > 50


@pytest.mark.slow
def test_malformed_mappings_and_documents_are_rejected_with_a_search_error():
    generator = Generator(4)
    accepted = 0
    for number in range(300):
        definition = generator.index()
        document = generator.document(number) | {"new": {"a.b": [1]}}
        if number % 2:
            definition = mutated(definition, generator.random)
        else:
            document = mutated(document, generator.random)
        with suppress(SearchError):
            mapping = validate_document(LocalIndex(None, "x", definition).mapping, encode(document))
            accepted += bool(index_entries(mapping, Document("1", encode(document), 1)))
    assert accepted > 50


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ({"query": {"query_string": {"query": "(" * 20_000}}}, "nested more than 20"),
        ({"query": {"has_parent": {}}}, r"\[has_parent\] is not supported"),
        ({"derived": {}}, r"\[derived\] is not supported"),
        ({"query": {"bool": {"should": [{"match_all": {}}] * 1025}}}, "maxClauseCount"),
        ({"from": 10_000}, "Result window is too large"),
    ],
)
def test_error_names_the_limit_or_feature(body, reason):
    with pytest.raises(SearchError, match=reason):
        compile_search("x", Mapping({}, {}), body, 0)


def test_a_plan_does_not_repeat_the_query_for_each_highlighted_field():
    def encoded_size(query, **options):
        mapping = Mapping({}, {"properties": {f"f{n}": {"type": "text"} for n in range(900)}})
        body = {"query": query, "highlight": {"fields": {"*": {}}, **options}}
        return len(msgspec.msgpack.encode(compile_search("x", mapping, body, 0)))

    terms = {"terms": {"f0": [f"v{n}" for n in range(10_000)]}}
    assert encoded_size(terms) < 300_000
    assert encoded_size({"multi_match": {"query": "a"}}, require_field_match=False) < 300_000


CHINESE_TERM = "".join(chr(0x4E00 + 300 * n) for n in range(64))


@pytest.mark.parametrize(
    ("clause", "count_max"),
    [
        ({"match": {"k": {"query": CHINESE_TERM, "fuzziness": "AUTO"}}}, 6),
        ({"fuzzy": {"k": "библиотеки"}}, 728),
        ({"prefix": {"k": "a" * 990}}, 131),
        ({"wildcard": {"k": "*a??????"}}, 131),
    ],
)
def test_the_automata_of_a_query_share_a_memory_limit(clause, count_max):
    def compile_copies(count):
        mapping = Mapping({}, {"properties": {"k": {"type": "keyword"}, "t": {"type": "text"}}})
        compile_search("x", mapping, {"query": {"bool": {"should": [clause] * count}}}, 0)

    compile_copies(count_max)
    with pytest.raises(SearchError, match="512 MiB"):
        compile_copies(count_max + 1)


@pytest.mark.parametrize(
    "clause",
    [
        {"fuzzy": {"k": "dictionary"}},
        {"fuzzy": {"k": {"value": CHINESE_TERM, "prefix_length": 1}}},
        {"wildcard": {"k": {"value": "*dictionary*", "case_insensitive": True}}},
        {"term": {"k": {"value": "first.last@mail.example.com", "case_insensitive": True}}},
    ],
)
def test_ordinary_terms_can_fill_all_clauses(clause):
    mapping = Mapping({}, {"properties": {"k": {"type": "keyword"}}})
    assert compile_search("x", mapping, {"query": {"bool": {"should": [clause] * 1024}}}, 0)


@pytest.mark.parametrize("depth", [200, 100_000])
def test_deep_json_is_rejected(depth):
    with pytest.raises(SearchError):
        decode_json(b"[" * depth + b"]" * depth)


async def test_dynamic_fields_ranking_and_highlighting(indexes):
    sources = [{"title": "A long tale of a fox"}, {"title": "Fox <b>", "meta": {"at": "2024-01-02"}}, {"title": "dog"}]
    index = await LocalIndex(indexes, "x", {}).load(sources)
    assert index.mapping.definition["properties"]["meta"] == {"properties": {"at": {"type": "date"}}}
    highlight = {"fields": {"title": {}}, "encoder": "html"}
    hits = (await index.search({"query": {"match": {"title": "fox"}}, "highlight": highlight}))["hits"]["hits"]
    assert [hit["highlight"]["title"] for hit in hits] == [
        ["<em>Fox</em> &lt;b&gt;"],
        ["A long tale of a <em>fox</em>"],
    ]
    tokens = analyze(index.mapping, {"analyzer": "english", "text": "the fixes running"})["tokens"]
    assert [(token["token"], token["position"]) for token in tokens] == [("fix", 1), ("run", 2)]


async def test_scroll_reads_one_snapshot(indexes):
    index = await random_index(indexes, "x", 2)
    plan = compile_search("x", index.mapping, {"size": 7, "sort": ["tag", "number"]}, 0)
    expected = (await index.search({"size": 60, "sort": ["tag", "number"]}))["hits"]["hits"]
    searches = [ShardSearch(shard.snapshot, index.mapping, plan) for shard in index.shards]
    await index.shards[0].write(lambda: [("0", [])])
    await index.shards[0].commit(61)
    await index.shards[0].close()
    offsets = [0, 0]
    seen = []
    for _ in range(10):
        results = [search.execute(offset) for search, offset in zip(searches, offsets, strict=True)]
        seen += [decode_json(bytes(hit)) for hit in merge_results(plan, results)["hits"]["hits"]]
        offsets = advance_scroll(plan, results, offsets)
    assert seen == expected
    assert (await index.search({}))["hits"]["total"]["value"] == 59


async def test_index_is_rebuilt_when_its_fields_run_out_or_it_is_damaged(indexes, tmp_path):
    index = await indexes.open("x")
    wide = [("a", [Entry({f"i:{n}": [n] for n in range(40)}, b"")])]
    await index.write(lambda: [("old", [Entry({}, b"")])])
    await index.commit(1)
    with pytest.raises(RebuildRequired):
        await index.write(wide.copy)
    assert index.snapshot.count(All()) == 0  # The previous one keeps the space of deleted files.
    await index.write(wide.copy)
    await index.commit(7)
    await index.close()
    snapshot = (await indexes.open("x")).snapshot
    assert (snapshot.watermark, snapshot.count(Terms("i:39", [39]))) == (7, 1)
    (tmp_path / "x" / "meta.json").write_text("damaged")
    snapshot = (await indexes.open("x")).snapshot
    assert (snapshot.watermark, snapshot.count(All())) == (0, 0)


async def test_queries_on_several_fields_need_no_tie_breaker(indexes):
    index = await LocalIndex(indexes, "books", {}).load([{"title": "Dune", "note": "desert"}])
    for kind in ("query_string", "multi_match"):
        response = await index.search({"query": {kind: {"query": "desert", "fields": ["title", "note"]}}})
        assert response["hits"]["total"]["value"] == 1


def test_a_text_with_too_many_tokens_is_rejected(monkeypatch):
    monkeypatch.setattr("services.search.mapping.analysis.TERM_CHARACTERS_MAX", 1000)
    mapping = Mapping({}, {}).merged({"properties": {"body": {"type": "text", "analyzer": "english"}}})
    with pytest.raises(SearchError, match="too many tokens"):
        validate_document(mapping, encode({"body": "word " * 10_000}))


@pytest.mark.slow
async def test_an_index_with_the_most_fields_does_not_write_a_segment_for_each_document(indexes, tmp_path, monkeypatch):
    monkeypatch.setattr("services.search.engine.real.index.SPARE_SLOTS_MAX", 10_000)  # As in release 0.4.
    index = await indexes.open("x")
    wide = [("a", [Entry({f"k:{n}": ["a"] for n in range(9900)}, b"")])]
    with pytest.raises(RebuildRequired):
        await index.write(wide.copy)
    await index.write(lambda: [(str(n), [Entry({}, b"")]) for n in range(5)])
    await index.commit(1)
    await index.close()
    assert len([*(tmp_path / "x").glob("*.store")]) == 1


async def test_closing_the_writer_releases_the_inputs_of_a_merge(indexes):
    index = await indexes.open("x")
    for number in range(1, 9):
        await index.write([(str(number), [Entry({}, b"")])].copy)
        await index.commit(number)
    await index.close()
    assert (index.snapshot.watermark, [documents for _, documents, _ in index.snapshot.segments()]) == (8, [8])


async def test_the_name_of_collapsed_inner_hits_counts_for_each_group(indexes, monkeypatch):
    monkeypatch.setattr("services.search.execution.hits.HITS_BYTES_MAX", 100_000)
    index = await LocalIndex(indexes, "x", {}).load([{"n": number} for number in range(20)])
    body = {"size": 20, "collapse": {"field": "n", "inner_hits": {"name": "x" * 10_000, "size": 0}}}
    assert len((await index.search(body | {"size": 2}))["hits"]["hits"]) == 2
    with pytest.raises(SearchError, match="hits"):
        await index.search(body)
