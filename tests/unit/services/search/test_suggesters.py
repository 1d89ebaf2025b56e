"""The term, phrase and completion suggesters. The expected options and scores are those of OpenSearch 3.5."""

import random

import pytest

from services.search.engine import query as q
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.suggest.fuzzy_prefixes import fuzzy_ranges
from services.search.suggest.messages import Fuzziness
from tests.unit.services.search.local_index import LocalIndex

CONTEXTS = [{"name": "kind", "type": "category"}, {"name": "place", "type": "geo", "precision": 5}]
PROPERTIES = {"c": {"type": "completion"}, "x": {"type": "completion", "contexts": CONTEXTS}, "t": {"type": "text"}}
SOURCES = [
    {"c": [{"input": "Nirvana", "weight": 10}, {"input": "Nirv two", "weight": 3}], "t": "red fox"},
    {"c": "Norway", "t": "fox box", "x": {"input": "foo", "weight": 2, "contexts": {"kind": ["ab", "ac", "z"]}}},
    {"c": {"input": "nir", "weight": 0}, "x": {"input": "fog", "contexts": {"place": {"lat": 52.22, "lon": 4.53}}}},
    {"c": "Norway", "t": "foxes"},
]


@pytest.fixture
async def index(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    yield await LocalIndex(indexes, "a", {"mappings": {"properties": PROPERTIES}}).load(SOURCES, 2)
    indexes.close()


async def options(index, text, *keys, **suggester):
    response = await index.search({"suggest": {"s": {"text": text, **suggester}}})
    assert response["hits"]["hits"] == []
    return [tuple(each[key] for key in keys) for entry in response["suggest"]["s"] for each in entry["options"]]


async def test_spelling(index):
    found = await options(index, "foxx redd", "text", "score", "freq", term={"field": "t"})
    assert found == [("fox", pytest.approx(2 / 3), 2), ("foxes", 0.5, 1), ("red", pytest.approx(2 / 3), 1)]
    assert await options(index, "foxx", "text", term={"field": "t", "max_edits": 1}) == [("fox",)]
    phrase = {"field": "t", "max_errors": 2, "size": 1, "highlight": {"pre_tag": "[", "post_tag": "]"}}
    assert await options(index, "redd foxx", "highlighted", phrase=phrase) == [("[red fox]",)]


async def test_completions(index):
    async def complete(text, field="c", **own):
        return await options(index, text, "text", "_score", completion={"field": field, **own})

    assert await complete("N") == [("Nirvana", 10), ("Norway", 1), ("Norway", 1), ("nir", 0)]
    assert await complete("n", skip_duplicates=True, size=3) == [("Nirvana", 10), ("Norway", 1), ("nir", 0)]
    assert await complete("nirv t") == [("Nirv two", 3)]
    assert await complete("nir", fuzzy=True, skip_duplicates=True) == [("Nirvana", 20), ("nir", 2), ("Norway", 1)]
    assert await complete("nrivan", fuzzy={}) == [("Nirvana", 10)]
    assert await complete("f", "x", contexts={"kind": [{"context": "a", "prefix": True, "boost": 3}]}) == [("foo", 6)]
    assert await complete("f", "x", contexts={"place": {"lat": 52.2263, "lon": 4.543}}) == [("fog", 1)]
    regex = {"s": {"regex": "n[io]r[vw]", "completion": {"field": "c", "skip_duplicates": True}}}
    (entry,) = (await index.search({"suggest": regex}))["suggest"]["s"]
    assert [each["text"] for each in entry["options"]] == ["Nirvana", "Norway"]
    await index.delete(["0"])
    assert await complete("ni") == [("nir", 0)]


def test_fuzzy_prefixes_match_the_edit_distance():
    rng = random.Random(1)
    for _ in range(100):
        words = sorted({"".join(rng.choices("abc", k=rng.randint(1, 6))) + "\0" for _ in range(30)})
        prefix = "".join(rng.choices("abc", k=4))
        edits = rng.randint(0, 2)
        swaps = rng.random() < 0.5
        ranges = fuzzy_ranges(words, prefix, Fuzziness(edits, swaps, 0, 0))
        matcher = q.Fuzzy("", prefix, edits, 0, swaps)
        expected = [word for word in words if any(matcher.matches(word[:end]) for end in range(len(word)))]
        assert sorted(word for start, end, _ in ranges for word in words[start:end]) == expected


async def test_invalid_options_are_rejected_as_bad_requests(index):
    rng = random.Random(2)
    keys = [
        "size",
        "contexts",
        "fuzzy",
        "analyzer",
        "direct_generator",
        "smoothing",
        "highlight",
        "max_errors",
        "accuracy",
        "gram_size",
        "sort",
    ]
    values = [None, -1, 0, 2, 1e30, "", "a", True, [], [[]], {}, {"place": [1]}, {"kind": {}}, {"laplace": 1}]
    statuses = set()
    for _ in range(300):
        own = {"field": rng.choice("cxtu"), rng.choice(keys): rng.choice(values)}
        try:
            await options(index, "foxx", **{rng.choice(["term", "phrase", "completion"]): own})
        except SearchError as error:
            statuses.add(error.status)
    assert statuses == {400}
