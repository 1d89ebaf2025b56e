"""Compares the first hits of the engine and of OpenSearch for seeded queries of the kinds that applications send.

The corpus is the AppStream catalog of the host's Debian release, which `apt-get update` downloads if the package
`appstream` is installed. The authors of the applications wrote its texts, and the Debian project compiles it.

A first hit is `identical` if it is OpenSearch's first hit, and `tied` if it is identical or OpenSearch gives it the
score of its own first hit. A query for which OpenSearch finds nothing is not counted.
"""

import argparse
import asyncio
import gzip
import json
import math
import random
import re
import string
import tempfile
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path
from typing import Any

import yaml

from bench.search.servers import opensearch
from services.search.engine.real.index import TantivyIndexes
from tests.conformance.search.peer import search_engine, search_server
from tests.unit.services.search.local_index import LocalIndex

QUERIES_PER_INDEX = 100
TIED_SHARE_MIN = 0.95
REFERENCE_HITS = 100
"""The number of OpenSearch's hits among which ties are sought."""
TEXT = {"type": "text"}
KEYWORD = {"type": "keyword"}
PROPERTIES = {
    **dict.fromkeys(("name", "summary", "description", "keywords", "developer"), TEXT),
    **dict.fromkeys(("type", "categories"), KEYWORD),
}
NESTED_PROPERTIES = {
    "releases": {"type": "nested", "properties": {"version": KEYWORD, "notes": TEXT}},
    "screenshots": {"type": "nested", "properties": {"caption": TEXT}},
}
FLAT_KINDS = (
    "match", "match_and", "phrase", "best_fields", "most_fields", "cross_fields", "sparse_field", "fuzzy_match",
    "fuzzy_fields", "filtered", "query_string",
)  # fmt: skip
NESTED_KINDS = (*FLAT_KINDS, "nested", "nested_or_root")


def untranslated(texts: Any) -> str | None:
    """Returns the English text of a translated value, without markup."""
    text = (texts or {}).get("C")
    if not text:
        return None
    if isinstance(text, list):
        text = ", ".join(text)
    return " ".join(re.sub("<[^>]*>", " ", text).split())


def read_corpus() -> list[dict[str, Any]]:
    """Returns a document for each component of the catalog."""
    paths = sorted(Path("/var/lib/apt/lists").glob("*_main_dep11_Components-*.yml.gz"))
    if not paths:
        raise SystemExit("the AppStream catalog is missing: run `apt-get install appstream && apt-get update`")
    with gzip.open(max(paths, key=lambda path: path.stat().st_size)) as file:
        _header, *components = yaml.load_all(file, yaml.CBaseLoader)
    return [
        {
            "name": untranslated(each.get("Name")),
            "summary": untranslated(each.get("Summary")),
            "description": untranslated(each.get("Description")),
            "keywords": untranslated(each.get("Keywords")),
            "developer": untranslated(each.get("DeveloperName")),
            "type": each["Type"],
            "categories": each.get("Categories", []),
            "releases": [
                {"version": release.get("version"), "notes": untranslated(release.get("description"))}
                for release in each.get("Releases", [])
            ],
            "screenshots": [{"caption": untranslated(shot.get("caption"))} for shot in each.get("Screenshots", [])],
        }
        for each in components
    ]


class Queries:
    """Generates queries from the words of random documents. Each public method is one kind of query."""

    def __init__(self, seed: int, documents: list[dict[str, Any]]) -> None:
        self._random = random.Random(seed)
        self._documents = documents

    def _pick(self, text: str, count: int) -> list[str]:
        words = re.findall(r"\b[a-z]{3,}\b", text.lower())
        start = self._random.randint(0, max(0, len(words) - count))
        return words[start : start + count]

    def _words(self, **counts: int) -> list[str]:
        """Returns the given number of successive words from each field of one document."""
        while True:
            document = self._random.choice(self._documents)
            words = [word for field, count in counts.items() for word in self._pick(document[field] or "", count)]
            if len(words) == sum(counts.values()):
                return words

    def _text(self, **counts: int) -> str:
        return " ".join(self._words(**counts))

    def _topic(self) -> str:
        field = self._random.choice(["summary", "description"])
        return self._text(**{field: self._random.randint(1, 3)})

    def _nested_text(self, path: str, field: str) -> str:
        texts = [each[field] for document in self._documents for each in document[path] if each[field]]
        return " ".join(self._pick(self._random.choice(texts), 2))

    def _misspelled(self, text: str) -> str:
        """Returns a text whose longest word has one typing error."""
        word = max(text.split(), key=len)
        at = self._random.randrange(1, len(word) - 1)
        letter = self._random.choice(string.ascii_lowercase)
        pair = word[at : at + 2]
        error = self._random.choice([pair[::-1], pair[1], letter + pair[1], letter + pair])
        return text.replace(word, word[:at] + error + word[at + 2 :], 1)

    def _fields(self) -> list[str]:
        return self._random.choice([
            ["name^3", "summary^2", "description"],
            ["name^2", "summary", "keywords", "description"],
            ["name", "summary", "description", "developer"],
        ])  # fmt: skip

    def match(self) -> Any:
        return {"match": {self._random.choice(["summary", "description"]): self._topic()}}

    def match_and(self) -> Any:
        return {"match": {"description": {"query": self._text(description=3), "operator": "and"}}}

    def phrase(self) -> Any:
        slop = self._random.choice([0, 0, 2])
        return {"match_phrase": {"description": {"query": self._text(description=2), "slop": slop}}}

    def best_fields(self) -> Any:
        tie_breaker = self._random.choice([0, 0.3])
        return {"multi_match": {"query": self._topic(), "fields": self._fields(), "tie_breaker": tie_breaker}}

    def most_fields(self) -> Any:
        return {"multi_match": {"query": self._topic(), "fields": self._fields(), "type": "most_fields"}}

    def cross_fields(self) -> Any:
        text = self._random.choice([self._text(name=1, summary=1), self._topic()])
        operator = self._random.choice(["or", "and"])
        return {"multi_match": {"query": text, "fields": self._fields(), "type": "cross_fields", "operator": operator}}

    def sparse_field(self) -> Any:
        field = self._random.choice(["keywords", "developer"])
        text = self._text(**{field: 1, "summary": 1})
        return {"multi_match": {"query": text, "fields": [f"{field}^3", "summary", "description"]}}

    def fuzzy_match(self) -> Any:
        field = self._random.choice(["name", "summary", "description"])
        text = self._misspelled(self._text(**{field: self._random.randint(1, 2)}))
        return {"match": {field: {"query": text, "fuzziness": "AUTO"}}}

    def fuzzy_fields(self) -> Any:
        options = {"fields": self._fields(), "fuzziness": "AUTO", "prefix_length": self._random.choice([0, 1])}
        return {"multi_match": {"query": self._misspelled(self._topic()), **options}}

    def filtered(self) -> Any:
        category = self._random.choice(["Utility", "Game", "AudioVideo", "Office", "Network", "Graphics"])
        clauses = {"must": [self.best_fields()], "filter": [{"term": {"type": "desktop-application"}}]}
        occurrence = self._random.choice(["should", "filter", "must_not"])
        clauses.setdefault(occurrence, []).append({"term": {"categories": category}})
        return {"bool": clauses}

    def query_string(self) -> Any:
        syntax = self._random.choice(
            ["{} {} {}", "{} AND ({} OR {})", '{} "{} {}"', "summary:{} {}^2 {}", "{} {}~1 {}"]
        )
        text = syntax.format(*self._words(summary=1, description=2))
        return {"query_string": {"query": text, "fields": self._fields()}}

    def nested(self) -> Any:
        path, field = self._random.choice([("releases", "notes"), ("screenshots", "caption")])
        query = {"match": {f"{path}.{field}": self._nested_text(path, field)}}
        return {"nested": {"path": path, "query": query, "score_mode": self._random.choice(["avg", "max", "sum"])}}

    def nested_or_root(self) -> Any:
        text = self._nested_text("screenshots", "caption")
        nested = {"nested": {"path": "screenshots", "query": {"match": {"screenshots.caption": text}}}}
        return {"bool": {"should": [nested, {"multi_match": {"query": text, "fields": self._fields()}}]}}


def record(seed: int) -> list[dict[str, Any]]:
    """Returns each index with its documents, and its queries with OpenSearch's hits."""
    corpus = read_corpus()
    queries = Queries(seed, corpus)
    recording = []
    with opensearch() as server:
        for properties, kinds in ((PROPERTIES, FLAT_KINDS), (PROPERTIES | NESTED_PROPERTIES, NESTED_KINDS)):
            definition = {"settings": {"number_of_shards": 1}, "mappings": {"properties": properties}}
            documents = [{field: each[field] for field in properties} for each in corpus]
            cases = [{"kind": kind, "query": getattr(queries, kind)()} for kind in kinds * 20]
            requests = [{"query": each["query"], "size": REFERENCE_HITS, "_source": False} for each in cases]
            responses = search_server("ranking", definition, documents, [], requests, f"http://{server.address}")
            for case, response in zip(cases, responses, strict=True):
                case["scores"] = {hit["_id"]: hit["_score"] for hit in response["hits"]["hits"]}
            answered = [each for each in cases if each["scores"]]
            recording.append({"definition": definition, "documents": documents, "cases": answered[:QUERIES_PER_INDEX]})
    return recording


async def compare(indexes: TantivyIndexes, recording: list[dict[str, Any]]) -> dict[str, Counter[str]]:
    """Returns the numbers of queries, identical first hits and tied first hits of each kind."""
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for number, recorded in enumerate(recording):
        index = await LocalIndex(indexes, str(number), recorded["definition"]).load(recorded["documents"])
        for case in recorded["cases"]:
            response = await search_engine(index, {"query": case["query"], "_source": False})
            first = next((hit["_id"] for hit in response["hits"]["hits"]), None)
            expected, best_score = next(iter(case["scores"].items()))
            is_tied = math.isclose(case["scores"].get(first, -1), best_score, rel_tol=1e-6)
            counts[case["kind"]].update(queries=1, identical=int(first == expected), tied=int(is_tied))
            if not is_tied:
                print(f"{first} here, {expected} in OpenSearch: {json.dumps(case['query'])}")
    return counts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--recordings", type=Path, help="a directory that keeps OpenSearch's responses for each seed")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, closing(TantivyIndexes(lambda name: f"{root}/{name}")) as indexes:
        path = Path(arguments.recordings or root) / f"ranking-{arguments.seed}.json"
        if not path.exists():
            path.write_text(json.dumps(record(arguments.seed)))
        counts = asyncio.run(compare(indexes, json.loads(path.read_text())))
    total = sum(counts.values(), Counter[str]())
    print(f"{'kind':16}{'queries':>10}{'identical':>10}{'tied':>10}")
    for kind, own in (counts | {"all": total}).items():
        print(f"{kind:16}{own['queries']:10}{own['identical']:10}{own['tied']:10}")
    return int(total["tied"] < TIED_SHARE_MIN * total["queries"])


if __name__ == "__main__":
    raise SystemExit(main())
