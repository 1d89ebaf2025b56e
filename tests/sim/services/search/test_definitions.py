"""Changes of settings, and definitions that consist of several layers."""

from tests.sim.services.search.test_api import assert_rejected, succeed
from tests.sim.services.search.test_requests import run_client, run_with_disk


def test_settings_that_decide_which_values_are_indexed_cannot_change():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"knn": True}})
        await succeed(call, "POST", "/a/_close")
        await succeed(call, "PUT", "/a/_settings", {"mapping.coerce": True, "mapping.ignore_malformed": True})
        for change in ({"mapping.coerce": False}, {"mapping.ignore_malformed": None}, {"knn.space_type": "l1"}):
            await assert_rejected(call, "cannot be changed", "PUT", "/a/_settings", change)

    run_client(steps)


def test_a_field_alias_can_refer_to_another_layer():
    async def steps(call):
        alias = {"mappings": {"properties": {"other": {"type": "alias", "path": "year"}}}}
        target = {"mappings": {"properties": {"year": {"type": "long"}}}}
        await succeed(call, "PUT", "/_template/a", {"index_patterns": "a", **target})
        await succeed(call, "PUT", "/a", alias)
        await succeed(call, "PUT", "/_component_template/alias", {"template": alias})
        composed = {"index_patterns": "b", "composed_of": ["alias"], "template": target}
        await succeed(call, "PUT", "/_index_template/b", composed)
        for name in "ab":
            await succeed(call, "PUT", f"/{name}/_doc/1?refresh", {"year": 5})
        assert (await succeed(call, "GET", "/_count?q=other:5"))["count"] == 2
        await assert_rejected(call, "field alias", "PUT", "/c", alias)

    run_client(steps)


def test_the_first_valid_vector_sets_the_dimension():
    async def steps(call):
        field = {"type": "dense_vector", "index": True, "similarity": "cosine", "meta": {"model": "a"}}
        definition = {"mappings": {"dynamic": "strict", "properties": {"v": field}}}
        search = ("POST", "/a/_search", {"knn": {"field": "v", "query_vector": [1, 0], "k": 5}})
        await succeed(call, "PUT", "/a", definition)
        await succeed(call, "PUT", "/a/_doc/none?refresh", {"v": None})
        assert (await succeed(call, *search))["hits"]["hits"] == []
        vectors = [[], 1, ["x"], [0, 1], [1, 2, 3], [1, 0]]
        lines = [line for at, each in enumerate(vectors) for line in ({"index": {"_id": str(at)}}, {"v": each})]
        items = (await succeed(call, "POST", "/a/_bulk?refresh", *lines))["items"]
        assert [each["index"]["status"] for each in items] == [400, 400, 400, 201, 400, 201]
        assert [hit["_id"] for hit in (await succeed(call, *search))["hits"]["hits"]] == ["5", "3"]
        await succeed(call, "PUT", "/a/_mapping", definition["mappings"])
        assert (await succeed(call, "GET", "/a"))["a"]["mappings"]["properties"] == {"v": field | {"dims": 2}}
        for dims in (3, None):
            await assert_rejected(call, "[dims]", "PUT", "/a/_mappings", {"properties": {"v": field | {"dims": dims}}})

    run_client(steps)


def test_a_prefix_of_search_as_you_type_can_span_words():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"mappings": {"properties": {"text": {"type": "search_as_you_type"}}}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {"text": "The quick fox"})
        for prefix, count in (("qui", 1), ("quick f", 1), ("the quick fo", 1), ("quick t", 0)):
            assert (await succeed(call, "POST", "/a/_count", {"query": {"prefix": {"text": prefix}}}))["count"] == count
        text = {"query": r"quick\ f*", "fields": ["text"]}
        for query in ({"prefix": {"text": "quick f"}}, {"query_string": text}, {"simple_query_string": text}):
            body = {"query": {"bool": {"must_not": query}}}
            assert (await succeed(call, "POST", "/a/_delete_by_query", body))["deleted"] == 0

    run_client(steps)


def test_the_subfields_of_search_as_you_type_share_its_prefixes():
    async def steps(call):
        field = {"type": "search_as_you_type"}
        await succeed(call, "PUT", "/a", {"mappings": {"properties": {"s": field, "e": field | {"analyzer": "stop"}}}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {"s": "quick fox", "e": "fox of"})
        for prefix in ({"s._3gram": "quick f"}, {"s._2gram": "fox"}, {"s._3gram": ""}, {"e": "fo"}):
            body = {"query": {"bool": {"must_not": {"prefix": prefix}}}}
            assert (await succeed(call, "POST", "/a/_delete_by_query", body))["deleted"] == 0
        assert (await succeed(call, "POST", "/a/_delete_by_query?q=s:fox"))["deleted"] == 1

    run_client(steps)


def test_a_field_can_name_a_similarity_of_its_index():
    async def steps(call):
        body = {"mappings": {"properties": {"text": {"type": "text", "similarity": "Own"}}}}
        await assert_rejected(call, "similarity", "PUT", "/a", body)
        await succeed(call, "PUT", "/a", body | {"settings": {"similarity": {"Own": {"type": "BM25"}}}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {"text": "fox", "new": 1})
        assert (await succeed(call, "GET", "/a/_count?q=text:fox"))["count"] == 1
        await succeed(call, "POST", "/a/_close")
        await assert_rejected(call, "similarity", "PUT", "/a/_settings", {"similarity.Own.type": None})

    run_client(steps)


def test_elasticsearch_clients_can_put_a_mapping_with_a_type():
    async def steps(call, _):
        await succeed(call, "PUT", "/a")
        first, second = ({"properties": {name: {"type": "long"}}} for name in "xy")
        await succeed(call, "PUT", "/a/_doc/_mapping?include_type_name=true", first)
        await succeed(call, "PUT", "/a/_mapping/_doc?include_type_name=true", {"_doc": second})
        await assert_rejected(call, "_doc", "PUT", "/a/_mapping/_doc?include_type_name=true", {"_doc": 1})
        assert [*(await succeed(call, "GET", "/a/_mapping"))["a"]["mappings"]["properties"]] == ["x", "y"]
        assert (await succeed(call, "PUT", "/a/_doc/_mapping", {"x": 1}))["result"] == "created"

    run_with_disk(steps, {"search": {"search.elasticsearch_clients": "true"}})


def test_the_prometheus_exporter_can_read_mappings_and_disk_space():
    async def steps(call):
        await succeed(call, "PUT", "/a")
        assert await succeed(call, "GET", "/_all/_mappings") == {"a": {"mappings": {}}}
        [node] = (await succeed(call, "GET", "/_nodes/stats"))["nodes"].values()
        assert node["fs"]["data"] == [node["fs"]["total"]]

    run_client(steps)


def test_default_search_overrides_the_analyzer_of_a_field():
    async def steps(call):
        analyzers = {"grams": {"tokenizer": "edge_ngram"}, "default_search": {"type": "standard"}}
        mappings = {"properties": {"t": {"type": "text", "analyzer": "grams"}}}
        await succeed(call, "PUT", "/a", {"settings": {"analysis": {"analyzer": analyzers}}, "mappings": mappings})
        quoted = {"properties": {"u": mappings["properties"]["t"] | {"search_quote_analyzer": "grams"}}}
        await assert_rejected(call, "search_quote_analyzer", "PUT", "/a/_mapping", quoted)
        for word in ("fox", "fig"):
            await succeed(call, "PUT", f"/a/_doc/{word}?refresh", {"t": word})
        assert (await succeed(call, "POST", "/a/_delete_by_query", {"query": {"match": {"t": "fo"}}}))["deleted"] == 1

    run_client(steps)


def test_a_list_setting_can_be_one_string_with_commas():
    async def steps(call):
        analysis = {"analyzer": {"default": {"type": "standard", "stopwords": "a, the"}}}
        await succeed(call, "PUT", "/a", {"settings": {"query.default_field": "t, u", "analysis": analysis}})
        await succeed(call, "PUT", "/a/_doc/1?refresh", {"u": "the dog"})
        for query in ({"query_string": {"query": "NOT dog"}}, {"match": {"u": "the fox"}}):
            assert (await succeed(call, "POST", "/a/_delete_by_query", {"query": query}))["deleted"] == 0

    run_client(steps)
