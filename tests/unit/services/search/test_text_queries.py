"""Queries on analyzed text. The expected matches are those of OpenSearch 3.5."""

import itertools
import random
from contextlib import closing

import pytest

from services.search.coordinator.local_searches import INLINE_COST_MAX
from services.search.engine import memory
from services.search.engine import query as q
from services.search.engine.interface import QueryFailed
from services.search.engine.real import translation
from services.search.engine.real.index import TantivyIndexes
from tests.unit.services.search.local_index import LocalIndex

pytestmark = pytest.mark.slow

FIELDS = {
    "text": {"type": "text"},
    "english": {"type": "text", "analyzer": "english"},
    "cased": {"type": "text", "analyzer": "whitespace"},
    "folded": {"type": "text", "analyzer": "folded"},
    "lower": {"type": "keyword", "normalizer": "lowercase"},
    "raw": {"type": "keyword"},
}
ANALYSIS = {
    "filter": {"cities": {"type": "synonym_graph", "synonyms": ["new york, ny, the big apple"]}},
    "analyzer": {
        "folded": {"tokenizer": "standard", "filter": ["lowercase", "asciifolding"]},
        "cities": {"tokenizer": "standard", "filter": ["lowercase", "cities"]},
    },
}
INDEX = {
    "settings": {"analysis": ANALYSIS},
    "mappings": {"properties": FIELDS | {"parts": {"type": "nested"}, "ip": {"type": "ip"}}},
}
TEXTS = ["Café", "New York", "old king of Spain", "wi-fi"]
DOCUMENTS = [*(dict.fromkeys(FIELDS, text) for text in TEXTS), {"parts": {"name": "bolt"}, "ip": "10.0.0.1"}]


def parsed(text, **options):
    return {"query_string": {"query": text, **options}}


CASES = [
    *((parsed(f"{field}:Café*"), "0") for field in FIELDS),
    ({"match_bool_prefix": {"lower": "Caf"}}, "0"),
    (parsed("text:[M TO O]"), "1"),
    (parsed("raw:(New York)"), "1"),
    (parsed("new - york"), "1"),
    (parsed("café wi new AND york"), "1"),
    (parsed("the king", fields=["text", "english"], default_operator="and"), "2"),
    (parsed("text:(new york café)", minimum_should_match=2), "1"),
    (parsed("+text:(new york café)", minimum_should_match="75%"), "01"),
    (parsed("text:yrok~1", minimum_should_match=1), "1"),
    (parsed("text:wi-f*", analyze_wildcard=True), "3"),
    (parsed('_exists_:(ip OR "raw")'), "01234"),
    ({"nested": {"path": "parts", "query": parsed("bolt")}}, "4"),
    (parsed("bolt"), ""),
    *(
        ({"multi_match": {"query": text, "type": kind, "analyzer": "cities", "operator": "and"}}, "1")
        for text in ("ny", "new york")
        for kind in ("best_fields", "cross_fields", "phrase")
    ),
    (
        {
            "multi_match": {
                "query": "the king",
                "fields": ["text", "english"],
                "type": "cross_fields",
                "operator": "and",
            }
        },
        "2",
    ),
    ({"match": {"raw": {"query": "Café wi-fi", "analyzer": "whitespace"}}}, "03"),
    ({"match_phrase_prefix": {"english": "old king of sp"}}, "2"),
    ({"match_phrase_prefix": {"text": {"query": "king sp", "slop": 1}}}, "2"),
    ({"terms": {"ip": ["10.0.0.0/8"]}}, "4"),
]


async def test_matches_and_boosts(tmp_path):
    async def hits(query):
        return (await index.search({"query": query}))["hits"]["hits"]

    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load(DOCUMENTS)
        for query, expected in CASES:
            assert "".join(sorted(hit["_id"] for hit in await hits(query))) == expected, query
        plain, boosted = [
            (await hits({"multi_match": {"query": "new y", "type": "phrase_prefix", "fields": fields}}))[0]["_score"]
            for fields in (["text"], ["text^3", "t*^2"])
        ]
        assert boosted == pytest.approx(6 * plain)


async def count_matches(index, query):
    return (await index.search({"query": query, "size": 0, "track_total_hits": True}))["hits"]["total"]["value"]


@pytest.mark.parametrize(
    ("terms", "options", "expected"),
    [
        (500, {"max_expansions": 1000}, 500),
        (500, {"slop": 1}, 50),
        (40, {"max_expansions": 1000}, 40),
        (17_000, {"slop": 1}, 50),
        (17_000, {"max_expansions": 300}, 300),
        (17_000, {"max_expansions": 20_000}, 17_000),
    ],
)
@pytest.mark.parametrize("words", ["invoice", "paid invoice"])
async def test_a_phrase_prefix_matches_max_expansions_terms(tmp_path, words, terms, options, expected):
    documents = [{"text": f"paid invoice a{n:05}"} for n in range(terms)] + [{"text": "a00000 invoice"}]
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load(documents)
        query = {"match_phrase_prefix": {"text": {"query": f"{words} a", **options}}}
        assert await count_matches(index, query) == expected


@pytest.mark.parametrize(
    "clause",
    [
        {"range": {"raw": {"gte": "a"}}},
        {"terms": {"raw": [f"a{n}" for n in range(1000)]}},
        {"match_phrase_prefix": {"text": {"query": "order a1", "slop": 1}}},
    ],
    ids=lambda clause: next(iter(clause)),
)
async def test_clauses_share_a_limit_on_the_terms_that_they_select(tmp_path, monkeypatch, clause):
    monkeypatch.setattr(translation, "POSITIONS_SHARE", 256)  # The phrases must not run separately.
    monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 1 << 20)
    documents = [{"raw": f"a{n}", "text": f"order a{n}", "parts": {"name": "bolt"}} for n in range(1000)]
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load(documents)
        assert await count_matches(index, {"bool": {"should": [clause] * 2}}) >= 50
        with pytest.raises(QueryFailed, match="too many terms"):
            await count_matches(index, {"bool": {"should": [clause] * 10}})


async def test_nested_scores_are_exact_and_their_matches_are_limited(tmp_path, monkeypatch):
    async def scores(clauses):
        hits = (await index.search({"query": {"bool": {"must": clauses}}, "size": 200}))["hits"]["hits"]
        return {hit["_id"]: hit["_score"] for hit in hits}

    clause = {"nested": {"path": "parts", "query": {"match": {"parts.name": "bolt"}}}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load([{"parts": {"name": "bolt " * n}} for n in range(1, 200)])
        as_terms = await scores([clause])
        on_arrays = await scores([clause] * 5)
        assert len(set(as_terms.values())) > 150
        assert on_arrays == pytest.approx({key: 5 * score for key, score in as_terms.items()})
        monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 32_000)
        with pytest.raises(QueryFailed, match="too many documents"):
            await scores([clause] * 11)


def has_sloppy_phrase(words, phrase, slop):
    """Tries each assignment of distinct positions."""
    for own in itertools.product(*([at for at, word in enumerate(words) if word == each] for each in phrase)):
        shifts = [at - offset for offset, at in enumerate(own)]
        if len(set(own)) == len(own) and max(shifts) - min(shifts) <= slop:
            return True
    return False


async def test_a_long_phrase_with_slop_is_verified_unless_it_has_many_candidates(tmp_path, monkeypatch):
    draw = random.Random(0)
    texts = [draw.choices("abcde", k=14) for _ in range(60)]
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load([{"text": " ".join(each)} for each in texts])
        for _ in range(12):
            phrase = draw.choices("abcde", k=5)
            slop = draw.randrange(2, 7)
            query = {
                draw.choice(["match_phrase", "match_phrase_prefix"]): {
                    "text": {"query": " ".join(phrase), "slop": slop}
                }
            }
            assert (count := await count_matches(index, query)) == sum(
                has_sloppy_phrase(t, phrase, slop) for t in texts
            )
            with monkeypatch.context() as patch:
                patch.setattr("services.search.engine.verification.PHRASE_CANDIDATES_MAX", 0)
                assert count <= await count_matches(index, query) < len(texts)


async def test_a_phrase_with_slop_does_not_take_exponential_memory(tmp_path):
    text = " ".join(random.Random(1).choices("ab", k=100))
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load([{"text": text}])
        query = {"match_phrase": {"text": {"query": "a b " * 12, "slop": 100}}}
        (hit,) = (await index.search({"query": query, "highlight": {"fields": {"text": {}}}}))["hits"]["hits"]
        assert hit["_score"] > 0
        assert "<em>" in hit["highlight"]["text"][0]


@pytest.mark.parametrize(
    ("analyzer", "repeats"),
    [
        ({"tokenizer": "standard", "filter": ["ngram"]}, True),
        ({"tokenizer": "standard", "filter": ["ngram", "remove_duplicates"]}, False),
        ({"tokenizer": "standard", "filter": ["keyword_repeat"]}, False),
        ({"tokenizer": "standard", "filter": ["synonyms"]}, False),
        ({"tokenizer": "ngram"}, False),
        ({"type": "english"}, False),
        ({"type": "standard"}, False),
    ],
)
async def test_tantivy_gets_no_long_phrase_with_slop_on_repeated_terms(tmp_path, monkeypatch, analyzer, repeats):
    def record(snapshot, phrase):
        lengths.append(len(phrase.terms))
        return original(snapshot, phrase)

    lengths = []
    original = translation._phrase_query
    monkeypatch.setattr(translation, "_phrase_query", record)
    monkeypatch.setattr("services.search.engine.verification.PHRASE_CANDIDATES_MAX", 0)
    filters = {"synonyms": {"type": "synonym", "synonyms": ["b, y"]}}
    definition = {
        "settings": {"analysis": {"filter": filters, "analyzer": {"own": analyzer}}},
        "mappings": {"properties": {"t": {"type": "text", "analyzer": "own", "search_analyzer": "standard"}}},
    }
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", definition).load([{"t": "bbb x ccc d"}, {"t": "b x c d"}, {"t": "d"}])
        count = await count_matches(index, {"match_phrase": {"t": {"query": "b c d", "slop": 1}}})
    assert (3 in lengths) == (count > 0 and not repeats)
    assert count == 2 or analyzer.get("filter") != ["ngram"]


@pytest.mark.parametrize("is_array", [False, True])
async def test_the_phrases_on_a_long_text_run_separately_with_the_same_hits(tmp_path, monkeypatch, is_array):
    async def search(bytes_max):
        monkeypatch.setattr(memory, "QUERY_BYTES_MAX", bytes_max)
        separate.clear()
        return {hit["_id"]: hit["_score"] for hit in (await index.search({"query": query}))["hits"]["hits"]}

    def count(translator, node, *arguments, **options):
        if isinstance(node, q.Phrase | q.DisMax):
            separate.append(node)
        return original(translator, node, *arguments, **options)

    separate = []
    original = translation._Translator._computed
    monkeypatch.setattr(translation._Translator, "_computed", count)
    phrases = [{"match_phrase": {"text": each}} for each in ("a b", "b a", "b x1")]
    query = {"bool": {"should": [*phrases, {"match_phrase_prefix": {"text": {"query": "b x", "slop": 1}}}]}}
    long = {"text": "a b " * 20_000} if not is_array else {"text": ["a b " * 10_000] * 2}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load([long, *({"text": f"a b x{n}"} for n in range(4))])
        together = await search(1 << 30)
        assert (len(together), separate) == (5, [])
        assert await search(2 << 20) == pytest.approx(together)
        assert separate


async def test_short_documents_do_not_hide_the_cost_of_a_phrase_on_a_long_text(tmp_path):
    phrase = q.Phrase("t:text", [(at, "a") for at in range(16)])
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load([{"text": "a " * 1_500_000}, *[{"text": "b"}] * 2000])
        assert max(each.snapshot.cost(q.any_of([phrase] * 2)) for each in index.shards) > INLINE_COST_MAX


async def test_a_long_text_does_not_affect_the_phrases_of_another_field(tmp_path, monkeypatch):
    monkeypatch.setattr(translation._Translator, "_computed", None)
    monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 2 << 20)
    definition = {"mappings": {"properties": {"title": {"type": "text"}, "title:body": {"type": "text"}}}}
    query = {"bool": {"should": [{"match_phrase": {"title": f"a {word}"}} for word in "bcd"]}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", definition).load([{"title": "a b", "title:body": "a " * 200_000}])
        assert await count_matches(index, query) == 1


async def test_the_expansions_of_a_phrase_prefix_on_long_texts_run_separately(tmp_path, monkeypatch):
    documents = [{"text": "a " * 20_000 + f"x{n:02}"} for n in range(8)]
    query = {"match_phrase_prefix": {"text": {"query": "a a a x", "slop": 1}}}
    monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 2 << 20)
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", INDEX).load(documents)
        assert await count_matches(index, query) == 8
        assert await count_matches(index, {"match_phrase_prefix": {"text": {"query": "a a z", "slop": 1}}}) == 0


async def test_a_short_text_with_many_terms_is_marked_as_long(tmp_path):
    analysis = {
        "char_filter": {"grow": {"type": "mapping", "mappings": ["z => a a a a a a a a."]}},
        "analyzer": {"grow": {"tokenizer": "standard", "char_filter": ["grow"]}},
    }
    definition = {
        "settings": {"analysis": analysis},
        "mappings": {"properties": {"t": {"type": "text", "analyzer": "grow"}}},
    }
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = await LocalIndex(indexes, "a", definition).load([{"t": "z " * 300}])
        assert max(each.snapshot.phrases.long_texts["t:t"].longest for each in index.shards) >= 2 * 8 * 300
