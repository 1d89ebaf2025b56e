"""Seeded random documents and search requests, for the differential test and the fuzz test."""

import random
from typing import Any

WORDS = "red green blue quick quack fox foxes running runs dog dogs the of don't 3.14 Café search engine tv".split()  # noqa: SIM905
TAGS = ["a", "ab", "abc", "b", "B", "c d", "é", "z"]
ANALYSIS = {
    "analyzer": {
        "grams": {"tokenizer": "standard", "filter": ["asciifolding", "lowercase", "edges"]},
        "synonyms": {"tokenizer": "standard", "filter": ["lowercase", "same"]},
    },
    "filter": {
        "edges": {"type": "edge_ngram", "min_gram": 1, "max_gram": 5},
        "same": {"type": "synonym", "synonyms": ["quick, fast", "telly => tv"]},
    },
}
GRAMS = {"type": "text", "analyzer": "grams", "search_analyzer": "standard"}
PROPERTIES = {
    "number": {"type": "long"},
    "title": {"type": "text", "copy_to": "all", "fields": {"grams": GRAMS}},
    "body": {"type": "text", "copy_to": "all", "fields": {"english": {"type": "text", "analyzer": "english"}}},
    "all": {"type": "text", "analyzer": "standard", "search_analyzer": "synonyms"},
    "tag": {"type": "keyword"},
    "tags": {"type": "keyword"},
    "count": {"type": "integer"},
    "counts": {"type": "long"},
    "price": {"type": "double"},
    "sold": {"type": "boolean"},
    "at": {"type": "date"},
}  # fmt: skip
NESTED = {"parts": {"type": "nested", "properties": {"name": {"type": "keyword"}, "size": {"type": "long"}}}}
TEXT_FIELDS = ["title", "body", "all", "body.english", "title.grams"]
VALUE_FIELDS = ["tag", "tags", "count", "counts", "price", "sold", "at"]


class Generator:
    def __init__(self, seed: int, nested: bool = True) -> None:
        self.random = random.Random(seed)
        self.nested = nested

    def index(self) -> dict[str, Any]:
        properties = PROPERTIES | (NESTED if self.nested else {})
        return {"settings": {"analysis": ANALYSIS}, "mappings": {"properties": properties}}

    def text(self, longest: int) -> str:
        return " ".join(self.random.choices(WORDS, k=self.random.randint(1, longest)))

    def value(self, field: str) -> Any:
        r = self.random
        if field == "at":
            return (
                f"2024-{r.randint(1, 6):02}-{r.randint(1, 28):02}T{r.randint(0, 23):02}:30:00.{r.randint(0, 999):03}Z"
            )
        values = {"tag": r.choice(TAGS), "count": r.randint(-5, 20), "price": r.randint(-40, 400) / 4}
        return values.get(field.removesuffix("s"), r.random() < 0.5)

    def document(self, number: int) -> dict[str, Any]:
        r = self.random
        document: dict[str, Any] = {"number": number, "title": self.text(4), "body": self.text(25)}
        for field in VALUE_FIELDS:
            if r.random() < 0.85:
                many = [self.value(field) for _ in range(r.randint(0, 3))]
                document[field] = many if field.endswith("s") else self.value(field)
        if self.nested:
            document["parts"] = [{"name": r.choice(TAGS), "size": r.randint(0, 9)} for _ in range(r.randint(0, 3))]
        return document

    def query_string(self, depth: int = 0) -> str:
        r = self.random
        word = self.random.choice(WORDS)
        if depth < 2 and r.random() < 0.6:
            joint = r.choice([" AND ", " OR ", " AND NOT ", " +", " -"])
            return f"({self.query_string(depth + 1)}{joint}{self.query_string(depth + 1)})"
        return r.choice(
            [word, f"title:{word}", f'"{self.text(2)}"', "qu*", "count:[2 TO 9}", "price:>=20", "_exists_:tag"]
        )

    def scored_query(self) -> dict[str, Any]:
        """Returns a query whose scores should equal OpenSearch's on an index without nested documents."""
        r = self.random
        field = self.random.choice(["title", "body"])
        kind = r.choice(["best_fields", "most_fields", "phrase"])
        return r.choice([
            {"match": {field: {"query": self.text(3), "operator": r.choice(["and", "or"])}}},
            {"match_phrase": {field: self.text(2)}},
            {"multi_match": {"query": self.text(2), "fields": ["title^3", "body"], "type": kind}},
            {"bool": {"should": [{"term": {"tag": r.choice(TAGS)}}, {"match": {field: self.text(2)}}]}},
        ])  # fmt: skip

    def query(self, depth: int = 0) -> dict[str, Any]:
        r = self.random
        if depth < 2 and r.random() < 0.4:
            occurs = r.sample(["must", "filter", "should", "must_not"], r.randint(1, 3))
            clauses: dict[str, Any] = {key: [self.query(depth + 1) for _ in range(r.randint(1, 2))] for key in occurs}
            if "should" in clauses and r.random() < 0.3:
                clauses["minimum_should_match"] = r.choice([1, 2, "50%", -1])
            return {"bool": clauses} if r.random() < 0.85 else {"dis_max": {"queries": clauses[occurs[0]]}}
        text = r.choice(TEXT_FIELDS)
        field = r.choice(VALUE_FIELDS)
        ordered = r.choice(["tag", "counts", "price", "at"])
        inner = {"bool": {"filter": [{"term": {"parts.name": r.choice(TAGS)}}, {"range": {"parts.size": {"gt": 3}}}]}}
        bounds = {
            r.choice(own): self.value(ordered) for own in r.sample([("gt", "gte"), ("lt", "lte")], r.randint(1, 2))
        }
        return r.choice([
            self.scored_query(),
            {"match_all": {}},
            {"match": {text: {"query": self.text(4), "minimum_should_match": r.choice([1, 2, "75%"])}}},
            {"match": {"all": r.choice(["fast", "telly fox"])}},
            {"match": {"title": {"query": r.choice(["quikc", "fax", "serch engin"]), "fuzziness": "AUTO"}}},
            {"match_phrase": {text: self.text(3)}},
            {"match_phrase_prefix": {"body": f"{r.choice(WORDS)} qu"}},
            {"term": {field: self.value(field)}},
            {"terms": {field: [self.value(field) for _ in range(3)]}},
            {"range": {ordered: bounds}},
            {"range": {"at": {"lte": "2024-02-10||+1M/M", "gt": "2024-01-15", "time_zone": "+02:00"}}},
            {"exists": {"field": r.choice([field, text, "absent"])}},
            {"ids": {"values": [str(r.randrange(100)) for _ in range(5)]}},
            {"prefix": {r.choice(["tags", "title"]): r.choice(["a", "ru", "d"])}},
            {"wildcard": {r.choice(["tag", "body"]): r.choice(["*b*", "qu?ck", "*s"])}},
            {"fuzzy": {"title": {"value": r.choice(["rad", "dgo", "runing"]), "prefix_length": r.randint(0, 1)}}},
            {"query_string": {"query": self.query_string(), "default_field": "body",
                              "default_operator": r.choice(["AND", "OR"])}},
            {"nested": {"path": "parts", "query": inner, "ignore_unmapped": True}},
        ])  # fmt: skip

    def aggregation(self, depth: int = 0) -> dict[str, Any]:
        r = self.random
        field = r.choice(VALUE_FIELDS)
        number = r.choice(["count", "counts", "price"])
        if r.random() < 0.3 + 0.4 * depth:
            kind = r.choice(["min", "max", "sum", "avg", "stats", "value_count", "cardinality"])
            return {kind: {"field": number} | r.choice([{}, {"missing": 2}])}
        order = r.choice([{"_count": "desc"}, {"_key": "asc"}, {"_key": "desc"}])
        interval = r.choice([{"calendar_interval": r.choice(["month", "week", "quarter"])}, {"fixed_interval": "10d"}])
        sources = [
            {"x": {"terms": {"field": "tag", "missing_bucket": True}}},
            {"y": {"histogram": {"field": "count", "interval": 5}}},
        ]
        choices = [
            {"terms": {"field": field, "size": r.randint(1, 8), "order": order, "shard_size": 1000}},
            {"terms": {"field": "count", "missing": 0, "shard_size": 1000}},
            {"range": {"field": number, "ranges": [{"to": 3}, {"from": 3, "to": 10.5}, {"from": 10.5}]}},
            {"histogram": {"field": number, "interval": r.choice([2.5, 7, 20]), "min_doc_count": r.randint(0, 1)}},
            {"date_histogram": {"field": "at", "time_zone": r.choice(["UTC", "Europe/Berlin", "-05:00"])} | interval},
            {"filter": self.query(2)},
            {"missing": {"field": field}},
            {"nested": {"path": "parts"}, "aggs": {"names": {"terms": {"field": "parts.name"}}}},
        ]  # fmt: skip
        if depth == 0:
            choices.append(
                {"composite": {"sources": sources, "size": 6} | r.choice([{}, {"after": {"x": "ab", "y": 5}}])}
            )
        chosen = r.choice(choices)
        return {"aggs": {"inner": self.aggregation(1)}} | chosen if depth == 0 and r.random() < 0.5 else chosen

    def request(self) -> dict[str, Any]:
        """Returns a request whose sort order is total, so that its response does not depend on scores or shards."""
        r = self.random
        fields = r.sample(VALUE_FIELDS, r.randint(0, 2))
        sort = [{f: {"order": r.choice(["asc", "desc"]), "missing": r.choice(["_last", "_first"])}} for f in fields]
        request = {"query": self.query(), "sort": [*sort, "number"], "size": r.randint(0, 15), "_source": ["t*"]}
        if r.random() < 0.3:
            after = [int(self.value(field)) if field == "sold" else self.value(field) for field in fields]
            request["search_after"] = [*after, r.randrange(100)]
        else:
            request["from"] = r.randint(0, 5)
        return request | ({"aggs": {"outer": self.aggregation()}} if r.random() < 0.6 else {})
