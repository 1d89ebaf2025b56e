"""elasticdump saves an index to files and restores it under another name. The suite needs npm.

It starts a cluster with and without `search.elasticsearch_clients`, unless `SEARCH_SUITE_URL` names a disposable
server.
"""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.clusters import OrreryCluster
from tests.conformance.search.applications_suite import call

DEFINITION = {
    "settings": {"number_of_shards": 3, "analysis": {"analyzer": {"words": {"tokenizer": "whitespace"}}}},
    "mappings": {"properties": {"message": {"type": "text", "analyzer": "words"}, "timestamp": {"type": "date"}}},
}
DOCUMENTS = {
    f"id/{number}": {"message": f"Line-{number} é", "timestamp": "2024-01-01T00:00:00Z", "routing": "a", "n": number}
    for number in range(250)
}
"""elasticdump treats the stored fields `timestamp` and `routing` as metadata."""


@pytest.fixture(scope="module")
def elasticdump():
    folder = BUILD_DIR / "elasticdump"
    shutil.copytree(Path(__file__).parent / "elasticdump", folder, dirs_exist_ok=True)
    if not (program := folder / "node_modules/elasticdump/bin/elasticdump").exists():
        build_or_skip("npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", folder=folder)

    def run(source, target, *options):
        command = ["node", program, f"--input={source}", f"--output={target}", *options]
        result = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        assert result.returncode == 0, result.stdout + result.stderr

    return run


@pytest.fixture(scope="module", params=["search", "elasticsearch"])
def address(request, tmp_path_factory):
    with ExitStack() as stack:
        if not (url := os.environ.get("SEARCH_SUITE_URL")):
            cluster = OrreryCluster(tmp_path_factory.mktemp("cluster"), services=request.param)
            url = json.loads(stack.enter_context(closing(cluster)).command("env", "--json"))["OPENSEARCH_URL"]
        own = url.removeprefix("http://")
        call(own, "PUT", "/_cluster/settings", {"transient": {"action.destructive_requires_name": False}})
        stack.callback(call, own, "DELETE", "/dump-*")
        call(own, "PUT", "/dump-source", DEFINITION)
        actions = [{"index": {"_id": key, "routing": key[-1]}} for key in DOCUMENTS]
        lines = [line for pair in zip(actions, DOCUMENTS.values(), strict=True) for line in pair]
        call(own, "POST", "/dump-source/_bulk?refresh=true", lines)
        yield own


def contents(address, index):
    call(address, "POST", f"/{index}/_refresh")
    hits = call(address, "GET", f"/{index}/_search?size=1000")["hits"]["hits"]
    return {each["_id"]: (each["_routing"], each["_source"]) for each in hits}


def test_an_index_is_restored_from_files(elasticdump, address, tmp_path):
    for kind in ("settings", "mapping", "data"):
        elasticdump(f"http://{address}/dump-source", tmp_path / kind, f"--type={kind}")
        elasticdump(tmp_path / kind, f"http://{address}/dump-copy", f"--type={kind}")
    assert contents(address, "dump-copy") == {key: (key[-1], source) for key, source in DOCUMENTS.items()}
    original, copy = (call(address, "GET", f"/{name}")[name] for name in ("dump-source", "dump-copy"))
    assert copy["mappings"] == original["mappings"]
    assert copy["settings"]["index"]["number_of_shards"] == "3"
    assert call(address, "GET", "/dump-copy/_count?q=message:Line-7")["count"] == 1


@pytest.mark.parametrize("paging", [(), ("--searchAfter=true", "--pit=true")])
def test_the_matches_of_a_query_are_saved(elasticdump, address, tmp_path, paging):
    if paging and call(address, "GET", "/")["version"].get("distribution") == "opensearch":
        pytest.skip("elasticdump repeats the index name in the path when it opens a point in time on OpenSearch")
    body = json.dumps({"query": {"range": {"n": {"gte": 30}}}, "sort": ["n"]})
    elasticdump(f"http://{address}/dump-source", path := tmp_path / "data", f"--searchBody={body}", *paging)
    assert [json.loads(line)["_source"]["n"] for line in path.read_text().splitlines()] == [*range(30, 250)]
