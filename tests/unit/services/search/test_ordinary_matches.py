"""Sloppy phrases, prefixes, synonyms and epoch ranges match the documents that OpenSearch 3.5 matches."""

from services.search.engine.real.index import TantivyIndexes
from tests.unit.services.search.local_index import LocalIndex

INDEX = {
    "settings": {
        "analysis": {
            "filter": {"cities": {"type": "synonym_graph", "synonyms": ["ny, new york", "flat, apartment"]}},
            "analyzer": {"cities": {"tokenizer": "standard", "filter": ["lowercase", "cities", "stop"]}},
        }
    },
    "mappings": {"properties": {"text": {"type": "text"}, "at": {"type": "date"}}},
}
TEXTS = [
    "payment has failed",
    ["late payment", "failed login"],
    ["other", "payment just failed"],
    "very good",
    "very very good",
    "a c b",
    "b a c",
    "quick brown",
    "quicker brown",
    "new york flat",
    "york has a new apartment",
    "NY hotel",
]
NOON_MS = 1_705_320_000_000
DOCUMENTS = [{"text": text} for text in TEXTS]
DOCUMENTS += [{"at": f"2024-01-15T{hour}:00:00Z"} for hour in (11, 12, 13)]


def phrase(text, slop):
    return {"match_phrase": {"text": {"query": text, "slop": slop}}}


def cities(text, **options):
    return {"match": {"text": {"query": text, "analyzer": "cities", **options}}}


CASES = [
    (phrase("payment failed", 1), [0, 2]),
    (phrase("very very", 2), [4]),
    (phrase("a b c", 1), []),
    (phrase("a b c", 2), [5, 6]),
    ({"match_bool_prefix": {"text": "quick"}}, [7, 8]),
    ({"match_bool_prefix": {"text": "quick "}}, [7]),
    ({"query_string": {"query": "text:quick*", "analyze_wildcard": True}}, [7, 8]),
    (cities("ny"), [9, 11]),
    (cities("new york"), [9, 11]),
    (cities("the ny apartment", operator="and"), [9]),
    (cities("ny apartment", minimum_should_match=2), [9]),
    (cities("ny", auto_generate_synonyms_phrase_query=False), [9, 10, 11]),
    ({"query_string": {"query": "new york", "analyzer": "cities", "default_field": "text"}}, [9, 11]),
    ({"range": {"at": {"gte": NOON_MS}}}, [13, 14]),
    ({"range": {"at": {"lte": NOON_MS, "time_zone": "+01:00"}}}, [12]),
    ({"range": {"at": {"gte": NOON_MS, "format": "epoch_millis", "time_zone": "Atlantic/Azores"}}}, [14]),
    ({"range": {"at": {"gt": str(NOON_MS // 1000), "format": "epoch_second", "time_zone": "+01:00"}}}, [13, 14]),
]


async def test_the_matches_are_those_of_opensearch(tmp_path, request):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    request.addfinalizer(indexes.close)
    index = await LocalIndex(indexes, "a", INDEX).load(DOCUMENTS)
    for query, expected in CASES:
        for own in (query, {"bool": {"filter": query}}):
            hits = (await index.search({"query": own}))["hits"]["hits"]
            assert sorted(int(hit["_id"]) for hit in hits) == expected, own
