"""Seeded random trees of aggregations whose results OpenSearch computes exactly."""

from typing import Any

from services.search.options import as_list
from tests.unit.services.search.generator import VALUE_FIELDS, Generator

PROPERTIES = {
    "address": {"type": "ip"},
    "place": {"type": "geo_point"},
    "exact": {"type": "date_nanos"},
    "distinct": {"type": "long"},
    "span": {"type": "integer_range"},
    "parts": {
        "type": "nested",
        "properties": {
            "name": {"type": "keyword"},
            "size": {"type": "long"},
            "screws": {"type": "nested", "properties": {"length": {"type": "long"}}},
        },
    },
}
ALL_TERMS = {"shard_size": 1000}
Body = dict[str, Any]


class AggregationGenerator(Generator):
    def index(self) -> Body:
        index = super().index()
        return index | {"mappings": {"properties": index["mappings"]["properties"] | PROPERTIES}}

    def document(self, number: int) -> Body:
        r = self.random
        document = super().document(number)
        for part in document["parts"]:
            part["screws"] = [{"length": r.randint(1, 4)} for _ in range(r.randint(0, 2))]
        values = {
            "address": f"10.0.{r.randint(0, 3)}.{r.randint(0, 3)}",
            "place": [[r.uniform(-180, 180), r.uniform(-80, 80)] for _ in range(r.randint(1, 2))],
            "exact": f"2024-03-{r.randint(28, 31)}T0{r.randint(0, 3)}:00:00.{r.randint(0, 2999):06}Z",
            "distinct": sorted(set(as_list(document.get("counts")))),
            "span": {"gte": (lower := r.randint(-9, 30)), "lte": lower + r.randint(0, 12)},
        }
        return document | {name: value for name, value in values.items() if r.random() < 0.85}

    def request(self) -> Body:
        query = self.query(1) if self.random.random() < 0.5 else {"match_all": {}}
        return {"query": query, "size": 0, "aggs": self.level(0)}

    def some(self, **options: Any) -> Body:
        return {name: value for name, value in options.items() if self.random.random() < 0.3}

    def level(self, depth: int) -> Body:
        """Returns sibling aggregations. The one named `m` is a metric with one value."""
        r = self.random
        kind = r.choice(["min", "max", "sum", "avg", "value_count", "cardinality"])
        level = {"m": {kind: {"field": r.choice(["count", "counts", "price"])} | self.some(missing=2)}}
        if depth > 1 or r.random() < 0.15 + 0.45 * depth:
            return level | {"b": self.metric()}
        if r.random() < 0.25:
            return level | {"b": self.single_bucket(depth)}
        children = self.level(depth + 1)
        bucket = r.choice([self.terms, self.histogram, self.listed])(depth, children)
        if "rare_terms" in bucket:  # OpenSearch gives its sub-aggregations the documents of other buckets.
            return level | {"b": bucket}
        level["b"] = bucket | {"aggs": children}
        if "composite" not in bucket and r.random() < 0.3:
            kind = r.choice(["min", "max", "sum", "avg", "stats", "percentiles"])
            path = {"buckets_path": r.choice(["b>m", "b>_count"])}
            level["p"] = {f"{kind}_bucket": path | self.some(gap_policy="insert_zeros")}
        return level

    def metric(self) -> Body:
        r = self.random
        number = self.random.choice(["count", "counts", "price", "absent"])
        return r.choice([
            {"stats": {"field": number} | self.some(missing=1)},
            {"stats": {"field": "price", "format": "0.0"}},
            {r.choice(["min", "max"]): {"field": r.choice(["at", "exact"])}},
            {"extended_stats": {"field": number} | self.some(sigma=1.5, missing=0.5)},
            {r.choice(["cardinality", "value_count"]): {"field": r.choice([*VALUE_FIELDS, "address", "absent"])}},
            {"weighted_avg": {"value": {"field": number}, "weight": {"field": "number"}}},
            {"geo_bounds": {"field": "place"} | self.some(wrap_longitude=False)},
            {"top_hits": {"size": 2, "sort": [{"count": "desc"}, "number"], "_source": ["number"]}},
        ])  # fmt: skip

    def single_bucket(self, depth: int) -> Body:
        r = self.random
        back = {"reverse_nested": {}, "aggs": self.level(2)}
        part = {"reverse_nested": {"path": "parts"}, "aggs": {"m": {"sum": {"field": "parts.size"}}}}
        lengths = {"terms": {"field": "parts.screws.length"}, "aggs": {"part": part, "back": back}}
        screws = {"nested": {"path": "parts.screws"}, "aggs": {"lengths": lengths}}
        names = {"terms": {"field": "parts.name"} | self.some(order={"back": "asc"}), "aggs": {"back": back}}
        return r.choice([
            {"filter": self.query(2), "aggs": self.level(depth + 1)},
            {"missing": {"field": r.choice(VALUE_FIELDS)}, "aggs": self.level(depth + 1)},
            {"nested": {"path": "parts"}, "aggs": {"names": names} | self.some(screws=screws)},
            screws,
        ])  # fmt: skip

    def terms(self, depth: int, children: Body) -> Body:
        r = self.random
        field = self.random.choice([*VALUE_FIELDS, "address", "exact"])
        order = {r.choice(["_count", "_key", "m"]): r.choice(["asc", "desc"])}
        limits = {"size": r.randint(1, 6)} | ALL_TERMS | self.some(order=order)
        include = r.choice(["a.*", ["a", "z"], {"partition": r.randrange(3), "num_partitions": 3}])
        exclude = {"exclude": ".b|B"} if isinstance(include, str) else {}
        partition = {"partition": r.randrange(2), "num_partitions": 2}
        sources = [
            {name: {kind: options | self.some(missing_bucket=True, order="desc")}}
            for name, kind, options in (
                ("x", "terms", {"field": r.choice(["tag", "tags"])}),
                r.choice([("y", "histogram", {"field": "count", "interval": 5}), ("y", "terms", {"field": "count"})]),
            )
        ]
        after = {"x": r.choice(["ab", "aa"]), "y": r.choice([5, 10])}
        return r.choice([
            {"terms": {"field": field} | limits | self.some(min_doc_count=2)},
            {"terms": {"field": "tags", "missing": r.choice(["b", "none"])} | limits},
            {"terms": {"field": "tags", "include": include} | exclude | limits},
            {"terms": {"field": r.choice(["counts", "price"]), "include": partition} | limits},
            {"multi_terms": {"terms": [{"field": "tags"}, {"field": r.choice(["counts", "sold"])}]} | limits},
            {"geohash_grid": {"field": "place", "precision": 1, "size": 5} | ALL_TERMS},
            {"geotile_grid": {"field": "place", "precision": r.randint(0, 3), "size": 5} | ALL_TERMS},
            # The `rare_terms` of OpenSearch counts a document twice if it repeats a number, as `counts` does.
            {"rare_terms": {"field": r.choice(["distinct", "count", "tags"]), "max_doc_count": r.randint(1, 3)}},
            *[
                {"terms": {"field": r.choice(["tag", "count"]), "min_doc_count": 0} | limits},
                {"composite": {"sources": sources, "size": 6} | self.some(after=after)},
            ] * (depth == 0),
        ])  # fmt: skip

    def histogram(self, _: int, children: Body) -> Body:
        r = self.random
        zone = {"time_zone": self.random.choice(["UTC", "Europe/Berlin", "-05:00"])}
        dates = r.choice([{"calendar_interval": r.choice(["month", "week", "quarter"])}, {"fixed_interval": "10d"}])
        dates |= r.choice([{}, {"extended_bounds": {"min": "2023-12-05", "max": "2024-08-01"}}, {"offset": "+6h"},
                           {"hard_bounds": {"min": "2024-02-05", "max": "2024-05-01"}}])  # fmt: skip
        numbers = {"field": r.choice(["count", "counts", "price"]), "interval": r.choice([7.5, 20])}
        numbers |= self.some(missing=3, keyed=True) | r.choice(
            [{}, {"offset": 2}, {"hard_bounds": {"min": 1, "max": 40}}]
        )
        path = {"buckets_path": r.choice(["m", "_count"])}
        if r.random() < 0.5:
            gaps = path | self.some(gap_policy="insert_zeros")
            script = f"MovingFunctions.{r.choice(['min', 'max', 'sum', 'unweightedAvg', 'linearWeightedAvg'])}(values)"
            children["q"] = r.choice([
                {"derivative": gaps},
                {"cumulative_sum": path},
                {"serial_diff": gaps | self.some(lag=2)},
                {"moving_avg": gaps | {"window": 3, "model": r.choice(["simple", "linear", "ewma"])}},
                {"moving_fn": gaps | {"window": 2, "script": script} | self.some(shift=1)},
                {"bucket_sort": {"sort": [{"_key": "desc"}], "size": 3} | self.some(**{"from": 1})},
            ])  # fmt: skip
        return r.choice([
            {"histogram": numbers},
            {"histogram": {"field": "span", "interval": 10}},
            {"date_histogram": {"field": "at"} | dates | zone},
            {"date_histogram": {"field": "exact", "calendar_interval": "day"} | zone},
            {"auto_date_histogram": {"field": "at", "buckets": r.randint(2, 12)} | zone},
        ])  # fmt: skip

    def listed(self, *_: Any) -> Body:
        r = self.random
        filters = {name: self.query(2) for name in "xyz"}
        ranges = {"ranges": [{"to": 3}, {"from": 2, "to": 10.5}, {"from": 10.5, "key": "rest"}]} | self.some(keyed=True)
        distances = [{"to": 5000}, {"from": 5000, "to": 9000}]
        return r.choice([
            {"range": {"field": r.choice(["count", "counts", "price"])} | ranges | self.some(missing=2)},
            {"date_range": {"field": "at", "ranges": [{"to": "2024-03-01"}, {"from": "2024-02-10||+1M/M"}]}},
            {"ip_range": {"field": "address", "ranges": [{"to": "10.0.1.2"}, {"mask": "10.0.2.0/23"}]}},
            {"geo_distance": {"field": "place", "origin": "10,20", "unit": "km", "ranges": distances}},
            {"filters": {"filters": filters} | self.some(other_bucket=True)},
            {"adjacency_matrix": {"filters": filters}},
        ])  # fmt: skip
