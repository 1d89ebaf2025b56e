"""OpenSearch: documents, bulk requests, updates, by-query requests, mappings, aliases and templates."""

import json

from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import MIB, Content, assert_same

NDJSON = {"content-type": "application/x-ndjson"}


def write(clients: Clients, content: Content) -> Verify:
    http = clients.http("OPENSEARCH_URL", basic=True)
    index, alias, template = (content.name(255) for _ in range(3))
    fields = {content.name(255): {"type": "keyword"} for _ in range(995)}
    keyword = next(iter(fields))
    fields |= {"state": {"type": "keyword"}, "data": {"type": "binary"}, "text": {"type": "text"}}
    fields["parts"] = {"type": "nested", "properties": {"n": {"type": "long"}}}
    mappings = {"properties": fields}
    http("PUT", f"/_index_template/{template}", {"index_patterns": [index], "template": {"mappings": mappings}})
    http("PUT", f"/{index}", {"settings": {"number_of_shards": 1}}, ignore=[400])
    http("POST", "/_aliases", {"actions": [{"add": {"index": index, "alias": alias}}]})
    sources = {}

    def document(state: str, size: int = 8 * MIB, **source) -> tuple[str, bytes]:
        source |= {"state": state, keyword: content.text(32_766), "data": ""}
        source["data"] = content.text((size - len(json.dumps(source))) // 4 * 4)
        sources[identifier := content.text(512)] = source
        return identifier, json.dumps(source).encode()

    def bulk(documents: list[tuple[str, bytes]]) -> None:
        body = b"".join(b'{"index":{"_id":"%s"}}\n%s\n' % (name.encode(), source) for name, source in documents)

        def is_written() -> bool:
            results = [each["index"] for each in http("POST", f"/{alias}/_bulk", body, headers=NDJSON)["items"]]
            assert not [each["error"] for each in results if each["status"] not in (200, 201, 429, 503)]
            return all(each["status"] < 300 for each in results)

        eventually("the bulk request is applied", is_written)

    def count(state: str) -> int:
        http("POST", f"/{index}/_refresh")
        return http("GET", f"/{index}/_count?q=state:{state}")["count"]

    parts = [{"n": content.getrandbits(63)} for _ in range(10_000)]
    name, source = document("first", text=" ".join(content.text(8) for _ in range(50_000)), parts=parts)
    http("PUT", f"/{index}/_doc/{name}", source)
    sources[name] |= (change := {"state": "large", "data": content.text(len(sources[name]["data"]))})
    http("POST", f"/{index}/_update/{name}", {"doc": change})
    # This request has almost 100 MiB.
    bulk(
        [document("large") for _ in range(2)]
        + [document("extra") for _ in range(10)]
        + [document("extra", 4 * MIB - 8192)]
    )
    eventually("the documents are searchable", lambda: (count("large"), count("extra")) == (3, 11))

    def by_query(operation: str, state: str) -> dict:
        return http("POST", f"/{index}/_{operation}_by_query?conflicts=proceed", {"query": {"term": {"state": state}}})

    eventually("the documents are updated", lambda: by_query("update", "large")["updated"] == 3)
    eventually("the documents are deleted", lambda: by_query("delete", "extra") and not count("extra"))
    kept = {name: source for name, source in sources.items() if source["state"] == "large"}

    def verify() -> None:
        assert_same("documents", {name: http("GET", f"/{alias}/_doc/{name}")["_source"] for name in kept}, kept)
        eventually("the index has the documents", lambda: (count("large"), count("extra")) == (3, 0))
        for name, source in kept.items():
            query = {"query": {"term": {keyword: source[keyword]}}, "_source": False}
            assert_same(
                "hits", {hit["_id"] for hit in http("POST", f"/{index}/_search", query)["hits"]["hits"]}, {name}
            )
        assert_same("the mapping", http("GET", f"/{index}/_mapping")[index]["mappings"]["properties"], fields)
        (stored,) = http("GET", f"/_index_template/{template}")["index_templates"]
        assert_same("the template", stored["index_template"]["template"]["mappings"], mappings)

    return verify
