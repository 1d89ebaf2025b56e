"""BM25 scores of sparse fields, nested documents, fuzzy terms and `cross_fields`. OpenSearch 3.5 gave the values."""

import random
from contextlib import closing
from pathlib import Path

import pytest

from services.search.engine import query as q
from services.search.engine.real.index import TantivyIndexes
from services.search.engine.real.vocabulary import Vocabulary
from tests.unit.services.search.local_index import LocalIndex

DEFINITION = {"mappings": {"properties": {"reviews": {"type": "nested"}}}}
DOCUMENTS = [
    {"title": "Guide to caring for a garden and a phone", "first": "Will", "last": "Smith", "brand": ""},
    {"title": "Phone case with a stand", "first": "Smith", "last": "Jones", "brand": "Acme phone works"},
    {"title": "Phone", "first": "Will", "last": "Jones", "reviews": [{"text": "good phone"}, {"text": "bad"}]},
    {"title": "Phones and a phone stand", "first": "Ann", "last": "Smith", "brand": "Garden"},
    {"title": "Garden stand", "first": "Bob", "last": "Smith", "reviews": [{"text": "good, good stand for a phone"}]},
    {"title": "Stand by the phone", "first": "Will", "last": "Brown", "reviews": [{"stars": 1}] * 9},
]
SPARSE = {"multi_match": {"query": "garden", "fields": ["brand^2", "title"]}}
NAMES = {"query": "Will Smith", "type": "cross_fields"}
SCORES = [
    ({"match": {"title": "phone stand"}}, {5: 0.3205, 1: 0.2921, 3: 0.2921, 4: 0.2576, 2: 0.16, 0: 0.0761}),
    (SPARSE, {3: 0.7922, 4: 0.6002, 0: 0.3249}),
    ({"match_phrase": {"brand": "phone works"}}, {1: 0.5231}),
    ({"nested": {"path": "reviews", "query": {"match": {"reviews.text": "good phone"}}}}, {2: 0.4947, 4: 0.3809}),
    (
        {"match": {"title": {"query": "phnoe", "fuzziness": "AUTO"}}},
        {2: 0.128, 5: 0.0905, 1: 0.0825, 3: 0.0825, 0: 0.0609},
    ),
    (
        {"match": {"title": {"query": "phones", "fuzziness": 2, "prefix_length": 2}}},
        {3: 0.1856, 2: 0.128, 5: 0.0905, 1: 0.0825, 0: 0.0609},
    ),
    ({"fuzzy": {"last.keyword": "Jonas"}}, {1: 0.3744, 2: 0.3744}),
    (
        {"multi_match": NAMES | {"fields": ["first", "last"]}},
        {0: 0.6301, 2: 0.3151, 3: 0.3151, 4: 0.3151, 5: 0.3151, 1: 0.2008},
    ),
    ({"multi_match": NAMES | {"fields": ["first^2", "last", "brand"], "operator": "and"}}, {0: 0.9452}),
]


@pytest.fixture
async def index(tmp_path):
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield await LocalIndex(indexes, "a", DEFINITION).load(DOCUMENTS)


async def scores(index, query, **options):
    response = await index.search({"query": query, **options})
    return {int(hit["_id"]): hit["_score"] for hit in response["hits"]["hits"]}


@pytest.mark.parametrize("options", [{}, {"sort": ["last.keyword"], "track_scores": True}, {"min_score": 0.001}])
async def test_scores_equal_those_of_opensearch(index, options):
    for query, expected in SCORES:
        assert await scores(index, query, **options) == pytest.approx(expected, abs=1e-4), query


async def test_scores_remain_after_a_deletion_a_suspension_and_a_restart(index):
    expected = await scores(index, SPARSE)
    await index.delete(["5"])
    assert await scores(index, SPARSE) == expected
    index.shards[0].suspend()
    await index.shards[0].resume()
    assert await scores(index, SPARSE) == expected
    index.shards = [await index.indexes.open("a-0")]
    assert await scores(index, SPARSE) == expected


async def test_an_index_is_searchable_if_the_disk_is_too_full_for_the_padding(index, monkeypatch, caplog):
    def fail(*_):
        raise OSError("No space left on device")

    expected = await scores(index, SPARSE)
    index.shards[0].suspend()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "write_bytes", fail)
        await index.shards[0].resume()
    assert (await scores(index, SPARSE)).keys() == expected.keys()
    assert "scores are approximate" in caplog.text
    await index.delete(["5"])
    assert await scores(index, SPARSE) == expected


async def test_an_exact_phrase_ranks_above_one_that_needs_slop(index):
    index = await LocalIndex(index.indexes, "b", {}).load([{"t": "red big fox"}, {"t": "the big old red fox"}])
    assert list(await scores(index, {"match_phrase": {"t": {"query": "red fox", "slop": 1}}})) == [1, 0]


def edit_distance(a, b, transpositions):
    table = {(i, j): i + j for i in range(len(a) + 1) for j in range(len(b) + 1)}
    for i in range(1, len(a) + 1):
        for j in range(1, len(b) + 1):
            costs = [table[i - 1, j] + 1, table[i, j - 1] + 1, table[i - 1, j - 1] + (a[i - 1] != b[j - 1])]
            if transpositions and min(i, j) > 1 and a[i - 2 : i] == b[j - 2 : j][::-1]:
                costs.append(table[i - 2, j - 2] + 1)
            table[i, j] = min(costs)
    return table[len(a), len(b)]


@pytest.mark.parametrize("transpositions", [True, False])
def test_a_vocabulary_finds_all_terms_within_the_edit_distance(transpositions):
    draw = random.Random(1)
    terms = sorted({"".join(draw.choices("abcd!я🙂", k=draw.randrange(6))) for _ in range(300)})
    for value in terms[::12]:
        for edits in (1, 2):
            query = q.Fuzzy("k:a", value, edits, 0, transpositions)
            expected = [term for term in terms if edit_distance(term, value, transpositions) <= edits]
            assert Vocabulary(terms).matching(query) == expected
            assert Vocabulary([]).matching(query) == []
