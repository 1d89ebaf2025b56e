"""Runs LangChain's vector stores, and compares their results with a brute-force search."""

import math
import os
import uuid
import zlib

import pytest
from langchain_community.vectorstores import OpenSearchVectorSearch
from langchain_core.embeddings import Embeddings
from langchain_elasticsearch import ElasticsearchStore

DIMENSION = 24
COLORS = ("red", "green", "blue", "black", "white")
THINGS = ("fox", "boat", "lamp", "river", "stone", "kite")
TEXTS = [f"{color} {thing} number{at}" for at, color in enumerate(COLORS) for thing in THINGS]
METADATA = [{"color": text.split()[0], "page": page} for page, text in enumerate(TEXTS)]
IDS = [str(page) for page in range(len(TEXTS))]
QUESTION = "a green boat"
IS_BLUE = {"term": {"metadata.color.keyword": "blue"}}
BLUE = [text for text in TEXTS if text.startswith("blue")]


class HashedWords(Embeddings):
    """Adds a pseudorandom vector for each word."""

    def embed_query(self, text):
        words = text.split()
        return [sum(math.sin(zlib.crc32(f"{at}{word}".encode())) for word in words) for at in range(DIMENSION)]

    def embed_documents(self, texts):
        return [self.embed_query(text) for text in texts]


def nearest(count, space="l2", texts=TEXTS):
    """Returns the best texts for `QUESTION` with the scores of OpenSearch's documentation."""

    def score(text):
        a, b = HashedWords().embed_documents([QUESTION, text])
        product = sum(x * y for x, y in zip(a, b, strict=True))
        differences = [abs(x - y) for x, y in zip(a, b, strict=True)]
        return {
            "l2": 1 / (1 + math.dist(a, b) ** 2),
            "l1": 1 / (1 + sum(differences)),
            "linf": 1 / (1 + max(differences)),
            "cosinesimil": (1 + product / math.hypot(*a) / math.hypot(*b)) / 2,
            "innerproduct": 1 + product if product > 0 else 1 / (1 - product),
        }[space]

    return [(text, pytest.approx(score(text), rel=1e-5)) for text in sorted(texts, key=score, reverse=True)[:count]]


def search(store, **options):
    return [(each.page_content, score) for each, score in store.similarity_search_with_score(QUESTION, **options)]


@pytest.fixture
def create():
    stores = []

    def create(**options):
        stores.append(OpenSearchVectorSearch(os.environ["OPENSEARCH_URL"], uuid.uuid4().hex, HashedWords(), **options))
        assert stores[-1].add_texts(TEXTS, METADATA, IDS, **options) == IDS
        return stores[-1]

    yield create
    for store in stores:
        assert store.delete_index()


def test_default_settings(create):
    store = create()
    assert store.index_exists()
    assert search(store) == nearest(4)
    best = store.similarity_search(QUESTION, k=1)[0]
    assert best.metadata == METADATA[TEXTS.index(best.page_content)]


def test_from_texts():
    store = OpenSearchVectorSearch.from_texts(TEXTS, HashedWords(), opensearch_url=os.environ["OPENSEARCH_URL"])
    try:
        assert [each.page_content for each in store.as_retriever().invoke(QUESTION)] == [text for text, _ in nearest(4)]
    finally:
        store.delete_index()


@pytest.mark.parametrize("engine", ["faiss", "lucene"])
@pytest.mark.parametrize("space", ["l2", "cosinesimil", "innerproduct"])
def test_an_efficient_filter_applies_before_the_search(create, engine, space):
    store = create(engine=engine, space_type=space)
    assert search(store, k=3, efficient_filter=IS_BLUE) == nearest(3, space, BLUE)


def test_a_boolean_filter_applies_after_the_search(create):
    expected = [pair for pair in nearest(12) if pair[0] in BLUE]
    assert 0 < len(expected) < len(BLUE)
    assert search(create(), k=12, boolean_filter=IS_BLUE) == expected


@pytest.mark.parametrize("space", ["l2", "l1", "linf", "cosinesimil", "innerproduct"])
def test_script_scoring(create, space):
    store = create(is_appx_search=False)
    options = {"search_type": "script_scoring", "space_type": space}
    assert search(store, **options) == nearest(4, space)
    assert search(store, pre_filter=IS_BLUE, **options) == nearest(4, space, BLUE)


def test_painless_scripting_is_rejected(create):
    with pytest.raises(Exception, match="Painless"):
        search(create(), search_type="painless_scripting")


def test_maximal_marginal_relevance(create):
    found = [each.page_content for each in create().max_marginal_relevance_search(QUESTION, k=3, fetch_k=8)]
    assert len(set(found)) == 3
    assert found[0] == nearest(1, "cosinesimil", [text for text, _ in nearest(8)])[0][0]
    assert set(found) < {text for text, _ in nearest(8)}


def test_delete(create):
    store = create()
    assert store.delete([str(TEXTS.index(nearest(1)[0][0]))])
    assert search(store) == nearest(5)[1:]


@pytest.mark.parametrize(("strategy", "space"), [("COSINE", "cosinesimil"), ("EUCLIDEAN_DISTANCE", "l2")])
def test_elasticsearch_store(strategy, space):
    url = os.environ["ELASTICSEARCH_URL"]
    name = uuid.uuid4().hex
    store = ElasticsearchStore(name, embedding=HashedWords(), es_url=url, distance_strategy=strategy)
    try:
        assert store.add_texts(TEXTS, METADATA, IDS) == IDS
        assert search(store) == nearest(4, space)
        assert search(store, k=3, filter=[IS_BLUE]) == nearest(3, space, BLUE)
        assert len(store.max_marginal_relevance_search(QUESTION, k=3, fetch_k=8)) == 3
        assert store.delete([str(TEXTS.index(nearest(1, space)[0][0]))])
        assert search(store) == nearest(5, space)[1:]
    finally:
        store.client.options(ignore_status=404).indices.delete(index=name)
