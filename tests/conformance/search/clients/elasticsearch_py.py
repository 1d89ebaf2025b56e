"""Tests Elasticsearch's Python client. The argument is its major version."""

import json
import os
import sys
from importlib import import_module

MAJOR = sys.argv[1]
INDEX = f"python-{MAJOR}"
URL = os.environ["ELASTICSEARCH_URL"]
package = import_module(f"elasticsearch{MAJOR}")
helpers = import_module(f"elasticsearch{MAJOR}.helpers")
client = package.Elasticsearch(URL, http_compress=True)


def info():
    assert client.ping()
    assert client.info()["version"]["number"].startswith(f"{MAJOR}.")
    assert client.cluster.health(wait_for_status="green")["status"] == "green"


def bulk():
    client.indices.create(index=INDEX, mappings={"properties": {"number": {"type": "integer"}}})
    actions = ({"_index": INDEX, "_id": number, "number": number} for number in range(25))
    assert helpers.bulk(client, actions, refresh=True) == (25, [])
    assert client.cat.indices(index=INDEX, h="docs.count").strip() == "25"


def search():
    found = client.search(index=INDEX, query={"range": {"number": {"gte": 23}}}, sort=["number"], filter_path="**._id")
    assert found["hits"] == {"hits": [{"_id": "23"}, {"_id": "24"}]}
    sniffing = package.Elasticsearch(URL, sniff_on_start=True)
    assert sniffing.get(index=INDEX, id="3")["_source"] == {"number": 3}


def scroll():
    assert len({hit["_id"] for hit in helpers.scan(client, index=INDEX, size=10)}) == 25


def errors():
    client.indices.delete(index=INDEX)
    assert not client.indices.exists(index=INDEX)
    try:
        client.count(index=INDEX)
    except package.NotFoundError:
        return
    raise AssertionError("the deleted index was counted")


def run(check):
    try:
        check()
    except Exception as error:  # noqa: BLE001 - reported as the result
        return repr(error)
    return "ok"


print(json.dumps({check.__name__: run(check) for check in (info, bulk, search, scroll, errors)}))
