"""Seeded random documents, scoring queries and sorts."""

import random
from typing import Any

TYPES = {"id": "long", "text": "text", "tag": "keyword", "count": "long", "price": "double", "day": "date"}
PROPERTIES = {name: {"type": kind} for name, kind in (TYPES | {"place": "geo_point", "tick": "date_nanos"}).items()}
PARTS = {"type": "nested", "properties": {"size": {"type": "long"}, "kind": {"type": "keyword"}}}
DEFINITION = {"mappings": {"properties": PROPERTIES | {"parts": PARTS}}}
WORDS = ("red", "green", "blue", "black")
MODES = ("multiply", "sum", "avg", "max", "min")
MODIFIERS = ("none", "log", "log1p", "log2p", "ln", "ln1p", "ln2p", "square", "sqrt", "reciprocal")


class ScoringGenerator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def value(self, name: str) -> Any:
        r = self.random
        return {
            "tag": r.choice(WORDS),
            "count": r.randint(1, 12),
            "price": round(r.uniform(1, 50), 2),
            "day": f"2024-01-{r.randint(1, 28):02}",
            "tick": f"2024-01-01T00:00:0{r.randint(0, 9)}.{r.randrange(10**9):09}Z",
            "place": {"lat": round(r.uniform(48, 52), 3), "lon": round(r.uniform(-2, 6), 3)},
        }[name]

    def document(self, number: int, counts: tuple[int, ...] = (0, 1, 1, 1, 2, 3)) -> dict[str, Any]:
        r = self.random
        names = ("tag", "count", "price", "day", "tick", "place")
        values = {name: [self.value(name) for _ in range(r.choice(counts))] for name in names}
        parts = [{"size": r.randint(1, 9), "kind": r.choice(WORDS)} for _ in range(r.randrange(4))]
        return {"id": number, "text": " ".join(r.choices(WORDS, k=r.randint(1, 4))), "parts": parts, **values}

    def some(self, **options: Any) -> dict[str, Any]:
        return {key: value for key, value in options.items() if self.random.random() < 0.5}

    def filter(self) -> dict[str, Any]:
        return self.random.choice([
            {"match_all": {}},
            {"terms": {"tag": [self.value("tag")]}},
            {"range": {"count": {"gte": self.value("count")}}},
            {"exists": {"field": "price"}},
        ])  # fmt: skip

    def distance(self, name: str) -> Any:
        unit = {"day": "d", "tick": "s", "place": "0km"}.get(name)
        return f"{self.random.randint(1, 9)}{unit}" if unit else self.random.randint(1, 9)

    def function(self) -> dict[str, Any]:
        """Returns a score function. None decays on `date_nanos`, for which OpenSearch confuses the units."""
        r = self.random
        name = self.random.choice(("count", "price", "day", "place"))
        decay = {"origin": self.value(name), "scale": self.distance(name)}
        decay |= self.some(offset=self.distance(name), decay=0.3)
        factor = {"field": r.choice(("count", "price")), "missing": 2, "modifier": r.choice(MODIFIERS)}
        return r.choice([
            {"weight": r.choice((0, 0.5, 3))},
            {"field_value_factor": factor | self.some(factor=1.5)},
            {r.choice(("gauss", "exp", "linear")): {name: decay} | self.some(multi_value_mode=r.choice(MODES[1:]))},
        ])  # fmt: skip

    def query(self, depth: int = 2) -> dict[str, Any]:
        r = self.random
        boost = self.some(boost=2)
        if not depth:
            return r.choice([self.filter(), {"match": {"text": r.choice(WORDS)}}])
        first = self.query(depth - 1)
        second = self.query(r.randrange(depth))
        name = r.choice(("day", "tick", "place"))
        functions = [self.function() | self.some(filter=self.filter(), weight=2.5) for _ in range(r.randrange(4))]
        modes = self.some(score_mode=r.choice((*MODES, "first")), boost_mode=r.choice((*MODES, "replace")))
        options = modes | boost | self.some(query=first, max_boost=2.2) | self.some(**self.some(min_score=0.777))
        return r.choice([
            {"function_score": {"functions": functions} | options},
            {"function_score": self.function() | options},
            {"boosting": {"positive": first, "negative": second, "negative_boost": 0.2} | boost},
            {"distance_feature": {"field": name, "origin": self.value(name), "pivot": self.distance(name)} | boost},
            {"bool": {r.choice(("must", "should")): first, r.choice(("should", "filter", "must_not")): second} | boost},
            {"dis_max": {"queries": [first, second], "tie_breaker": 0.3}},
        ])  # fmt: skip

    def scored_request(self) -> dict[str, Any]:
        return {"query": self.query(), "size": 1000} | self.some(**self.some(min_score=0.555))

    def rescored_request(self) -> dict[str, Any]:
        r = self.random
        options = self.some(query_weight=0.7, rescore_query_weight=1.2, score_mode=r.choice(("total", *MODES[2:])))
        step = {"query": {"rescore_query": self.query(1)} | options} | self.some(window_size=r.choice((0, 3, 40)))
        query = {"function_score": {"field_value_factor": {"field": "id", "modifier": "ln2p"}}}
        return {"query": query, "size": r.choice((20, 1000)), "rescore": [step] * r.randint(1, 2)}

    def sort_key(self) -> dict[str, Any]:
        r = self.random
        name = self.random.choice(("tag", "count", "price", "day"))
        order = {"order": r.choice(("asc", "desc"))}
        modes = ("min", "max") if name == "tag" else ("min", "max", "sum", "avg", "median")
        missing = r.choice(("_first", "_last", self.value("count" if name == "day" else name)))
        plain = {name: order | self.some(mode=r.choice(modes), missing=missing)}
        points = {"place": [self.value("place") for _ in range(r.randint(1, 2))]}
        # OpenSearch ignores `distance_type` in a sort that has default options otherwise.
        geo = r.choice([{}, {"unit": "km"}, {"unit": "mi", "distance_type": "plane"}])
        geo |= self.some(mode=r.choice(("min", "max", "avg", "median")))
        nested = {"nested": {"path": "parts"} | self.some(filter={"term": {"parts.kind": self.value("tag")}})}
        parts = {"parts.size": order | nested | self.some(mode=r.choice(("min", "max", "sum", "avg")))}
        return r.choice([plain, plain, plain, {"_score": order}, {"_geo_distance": points | order | geo}, parts])

    def sorted_request(self) -> dict[str, Any]:
        sort = [*(self.sort_key() for _ in range(self.random.randint(1, 2))), "id"]
        return {"query": self.filter(), "size": self.random.choice((5, 1000)), "sort": sort}
