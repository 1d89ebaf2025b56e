"""Function scores, rescoring and vector searches."""

import ctypes
import math
import random
from contextlib import closing, suppress

import pytest

from runtime.sim.swarm import SwarmOptions
from runtime.sim.world import World
from services.search.engine import computed
from services.search.engine.real.index import TantivyIndexes
from services.search.engine.simulated import SimulatedIndexes
from services.search.errors import SearchError
from tests.unit.services.search.local_index import LocalIndex
from tests.unit.services.search.scoring_generator import DEFINITION, PROPERTIES, ScoringGenerator

VECTOR = {"type": "knn_vector", "dimension": 2}
EXTRA = {"rank": {"type": "rank_feature"}, "v": VECTOR, "chunks": {"type": "nested", "properties": {"v": VECTOR}}}
DOCUMENTS = [
    {
        "count": 4,
        "tag": "a",
        "day": "2024-01-01",
        "place": "0,0",
        "rank": 2,
        "v": [0, 0],
        "chunks": [{"v": [0, 1]}] * 2,
    },
    {"count": [9, 16], "tag": "b", "day": "2024-01-03", "place": "0,1", "rank": 8, "v": [3, 4]},
    {"tag": "b", "chunks": [{"v": [0, 2]}, {"v": [0, 5]}]},
]
FACTOR = {"field_value_factor": {"field": "count", "modifier": "sqrt", "missing": 1}}
IS_B = {"terms": {"tag": ["b"]}}
SCORES = [
    ({"function_score": FACTOR}, [2, 3, 1]),
    ({"function_score": FACTOR | {"max_boost": 2.5, "min_score": 2, "boost_mode": "sum"}}, [3, 3.5, 2]),
    ({"function_score": FACTOR | {"min_score": 2}}, [2, 3, None]),
    ({"function_score": {"functions": [FACTOR, {"filter": IS_B, "weight": 3}], "score_mode": "avg"}}, [2, 1.5, 1]),
    ({"function_score": {"functions": [{"filter": IS_B, "weight": 7}, FACTOR], "score_mode": "first"}}, [2, 7, 7]),
    ({"function_score": {"gauss": {"day": {"origin": "2024-01-01", "scale": "1d"}}}}, [1, 1 / 16, 1]),
    ({"function_score": {"exp": {"count": {"origin": 0, "scale": 2}, "multi_value_mode": "max"}}}, [1 / 4, 2**-8, 1]),
    ({"function_score": {"linear": {"place": {"origin": "0,0", "scale": "111.195km"}}}}, [1, 0.5, 1]),
    ({"bool": {"must": {"function_score": FACTOR | {"boost_mode": "sum"}}, "boost": 10}}, [12, 13, 11]),
    ({"boosting": {"positive": {"match_all": {}}, "negative": IS_B, "negative_boost": 0.25}}, [1, 0.25, 0.25]),
    (
        {"distance_feature": {"field": "day", "origin": "2024-01-01T00:00:00.000Z", "pivot": "1d", "boost": 3}},
        [3, 1, None],
    ),
    ({"rank_feature": {"field": "rank"}}, [1 / 3, 2 / 3, None]),
    ({"rank_feature": {"field": "rank", "sigmoid": {"pivot": 2, "exponent": 2}}}, [1 / 2, 16 / 17, None]),
    ({"rank_feature": {"field": "rank", "log": {"scaling_factor": 1}}}, [math.log(3), math.log(9), None]),
    ({"bool": {"should": [{"function_score": FACTOR}, IS_B], "must_not": {"ids": {"values": ["2"]}}}}, [2, 4, None]),
    ({"knn": {"v": {"vector": [0, 0], "k": 1, "filter": IS_B}}}, [None, 1 / 26, None]),
    ({"bool": {"must": {"knn": {"v": {"vector": [0, 0], "k": 1}}}, "filter": IS_B}}, [None, None, None]),
    ({"knn": {"v": {"vector": [0, 1], "max_distance": 1}}}, [0.5, None, None]),
    ({"nested": {"path": "chunks", "query": {"knn": {"chunks.v": {"vector": [0, 0], "k": 2}}}}}, [0.5, None, 0.2]),
    (
        {"nested": {"path": "chunks", "query": {"knn": {"chunks.v": {"vector": [0, 0], "k": 1, "filter": IS_B}}}}},
        [None, None, 0.2],
    ),
]
ERRORS = [
    ({"function_score": {"field_value_factor": {"field": "count"}}}, "Missing value"),
    ({"function_score": {"field_value_factor": {"field": "count", "factor": -1, "missing": 0}}}, "negative scores"),
    ({"function_score": {"script_score": {"script": "1"}}}, "Painless"),
    ({"function_score": {"gauss": {"count": {"origin": 0, "scale": 0}}}}, "greater than 0"),
    ({"function_score": {"functions": [{"weight": 1}] * 1025}}, "maxClauseCount"),
    ({"knn": {"v": {"vector": [1], "k": 1}}}, "dimension"),
    ({"knn": {"count": {"vector": [1], "k": 1}}}, "not knn_vector"),
    ({"knn": {"v": {"vector": [1, 1]}}}, "exactly one"),
]
FORMULAS = {
    "l2": lambda a, b: 1 / (1 + math.dist(a, b) ** 2),
    "l1": lambda a, b: 1 / (1 + sum(abs(x - y) for x, y in zip(a, b, strict=True))),
    "linf": lambda a, b: 1 / (1 + max(abs(x - y) for x, y in zip(a, b, strict=True))),
    "cosinesimil": lambda a, b: (1 + dot(a, b) / math.hypot(*a) / math.hypot(*b)) / 2,
    "innerproduct": lambda a, b: 1 + dot(a, b) if dot(a, b) > 0 else 1 / (1 - dot(a, b)),
}


def dot(a, b):
    return sum(x * y for x, y in zip(a, b, strict=True))


@pytest.fixture
def indexes(tmp_path):
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield indexes


@pytest.fixture
async def index(indexes):
    return await LocalIndex(indexes, "a", {"mappings": {"properties": PROPERTIES | EXTRA}}).load(DOCUMENTS)


async def scores(index, query, **options):
    hits = (await index.search({"query": query, "size": 100, "_source": False, **options}))["hits"]["hits"]
    return {int(hit["_id"]): hit["_score"] for hit in hits}


async def test_scores_follow_the_formulas(index):
    for query, expected in SCORES:
        found = await scores(index, query)
        assert found == pytest.approx({at: each for at, each in enumerate(expected) if each}, rel=1e-5), query
        assert (await index.search({"query": query, "size": 0}))["hits"]["total"]["value"] == len(found)


def test_the_simulated_index_finds_the_same_matches():
    found = []

    async def main(runtime):
        definition = {"mappings": {"properties": PROPERTIES | EXTRA}}
        index = await LocalIndex(SimulatedIndexes(runtime.disk), "a", definition).load(DOCUMENTS)
        found.extend([{*await scores(index, query)} for query, _ in SCORES])

    async def scenario(world):
        await world.host("node").boot(main)

    World(1, options=SwarmOptions()).run_scenario(scenario)
    assert found == [{at for at, each in enumerate(expected) if each} for _, expected in SCORES]


async def test_invalid_queries_are_rejected(index):
    for query, reason in ERRORS:
        with pytest.raises(SearchError, match=reason):
            await scores(index, query)


async def test_random_scores_depend_on_the_seed_and_the_field(index):
    first, again, other = [
        await scores(index, {"function_score": {"random_score": {"seed": seed, "field": "tag"}}}) for seed in (1, 1, 2)
    ]
    assert first == again != other
    assert first[0] != first[1] == first[2]
    assert all(0 <= each < 1 for each in first.values())


async def test_rescoring_changes_only_the_window(index):
    step = {"window_size": 2, "query": {"rescore_query": IS_B, "query_weight": 2, "rescore_query_weight": 10}}
    found = await scores(index, {"function_score": FACTOR}, rescore=step)
    assert [*found] == [1, 0, 2]
    assert [*found.values()] == pytest.approx([16, 4, 2])


async def test_arrays_and_the_index_combine_clauses_alike(indexes, monkeypatch):
    generator = ScoringGenerator(3)
    index = await LocalIndex(indexes, "a", DEFINITION).load([generator.document(number) for number in range(30)])
    for query in (generator.query() for _ in range(40)):
        monkeypatch.setattr(computed, "TERMS_MAX", 500)
        expected = await scores(index, query)
        monkeypatch.setattr(computed, "TERMS_MAX", 0)
        assert await scores(index, query) == pytest.approx(expected, rel=1e-5, abs=1e-9), query


async def test_neighbors_equal_those_of_a_brute_force_search(indexes):
    r = random.Random(1)
    # The large offset makes 32-bit products too coarse to order the vectors, and the repetition makes ties.
    vectors = [[r.choice((-1, 1)) * 4096 + r.randint(-3, 3), r.randint(-3, 3), r.randint(-3, 3)] for _ in range(40)] * 2
    properties = {space: {"type": "knn_vector", "dimension": 3, "space_type": space} for space in FORMULAS}
    documents = [dict.fromkeys(FORMULAS, each) for each in vectors]
    index = await LocalIndex(indexes, "a", {"mappings": {"properties": properties}}).load(documents)
    await index.delete(["0"])
    for space, formula in FORMULAS.items():
        expected = {at: formula(each, vectors[0]) for at, each in enumerate(vectors) if at}
        best = sorted(expected, key=lambda at: -ctypes.c_float(expected[at]).value)[:6]
        found = await scores(index, {"knn": {space: {"vector": vectors[0], "k": 6}}})
        assert [*found] == best, space
        assert found == pytest.approx({at: expected[at] for at in best})
        parameters = {"field": "l2", "query_value": vectors[0], "space_type": space}
        script = {"source": "knn_score", "lang": "knn", "params": parameters}
        found = await scores(index, {"script_score": {"query": {"match_all": {}}, "script": script}})
        assert found == pytest.approx(expected, abs=1e-12, rel=1e-6)


async def test_distances_between_long_vectors_are_exact(indexes):
    documents = [{"v": [1_700_000_000, distance]} for distance in (9, 5, 0)]
    index = await LocalIndex(indexes, "a", {"mappings": {"properties": {"v": VECTOR}}}).load(documents)
    found = await scores(index, {"knn": {"v": {"vector": [1_700_000_000, 0], "k": 2}}})
    assert found == pytest.approx({2: 1, 1: 1 / 26})


@pytest.mark.slow
async def test_damaged_queries_raise_only_search_errors(index):
    r = random.Random(1)
    junk = [None, True, -1, 0, 1e300, 2**70, "", "x", "NaN", "9999999999999d", [], [[1]], {}, "tag"]

    def damaged(value):
        if r.random() < 0.12:
            return r.choice(junk)
        if isinstance(value, dict):
            return {key: damaged(each) for key, each in value.items()}
        return [*map(damaged, value)] if isinstance(value, list) else value

    for query, _ in SCORES * 40:
        with suppress(SearchError):
            found = await scores(index, own := damaged(query))
            assert all(type(each) is float and each >= 0 for each in found.values()), own
