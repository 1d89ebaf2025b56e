"""Kills real search processes during bulk writes. The simulator cannot test tantivy's own files."""

import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException
from itertools import count
from pathlib import Path

import pytest

from services.search.indexing.local_shard import DIRECTORY
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, refuses_connections, wait_for
from tests.conformance.search.peer import send

pytestmark = pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")
WAIT_S_MAX = 100
SHARDS = 2


@contextmanager
def bulk_writer(url: str) -> Iterator[set[str]]:
    """Writes documents in the background, and yields the growing set of acknowledged IDs."""
    acknowledged = set()
    stop = threading.Event()

    def write() -> None:
        for batch in count():
            lines = [line for at in range(5) for line in ({"index": {"_id": f"{batch}-{at}"}}, {"text": "word"})]
            with suppress(OSError, HTTPException):  # Every other batch forces a commit of the indexes.
                response = send("POST", f"/notes/_bulk{'?refresh' * (batch % 2)}", *lines, server=url)
                items = [each["index"] for each in response.get("items", [])]
                acknowledged.update([each["_id"] for each in items if each["status"] in (200, 201)])
            if stop.wait(0.05):
                return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            stop.set()
            writer.result()


def test_acknowledged_documents_survive_kills_and_a_deleted_index_directory(tmp_path: Path) -> None:
    with closing(OrreryCluster(tmp_path, services="search")) as cluster:
        addresses = {row["node"]: row["endpoints"]["search"] for row in cluster.status() if row["service"] == "search"}
        urls = [f"http://{address}" for address in addresses.values()]
        indexes = cluster.data_folder("search-2") / DIRECTORY
        assert send("PUT", "/notes", {"settings": {"number_of_shards": SHARDS}}, server=urls[0])["acknowledged"]

        def wait_for_writes() -> None:
            wanted = len(acknowledged) + 30
            wait_for("more writes are acknowledged", lambda: len(acknowledged) >= wanted, WAIT_S_MAX)

        def kill(*nodes: str) -> None:
            cluster.kill_processes(*nodes)
            wait_for("the nodes are gone", lambda: all(refuses_connections(addresses[n]) for n in nodes), WAIT_S_MAX)

        with bulk_writer(urls[0]) as acknowledged:
            wait_for_writes()
            kill("search-2")
            shutil.rmtree(indexes)
            wait_for_writes()
            cluster.command("start", "search-2")
            wait_for_writes()
            kill(*addresses)
            cluster.command("up", "--detach")
            wait_for_writes()

        wait_for(
            "the refresh succeeds",
            lambda: send("POST", "/notes/_refresh", server=urls[0]).get("_shards", {}).get("failed") == 0,
            WAIT_S_MAX,
        )
        for url in urls:
            # A scroll reads only the node's own indexes, whereas other searches can fall back to another replica.
            request = {"query": {"term": {"text": "word"}}, "size": 10_000, "_source": False}
            hits = send("POST", "/notes/_search?scroll=1m", request, server=url)["hits"]["hits"]
            found = {hit["_id"] for hit in hits}
            assert (acknowledged - found, len(hits)) == (set(), len(found)), url
        assert len([*indexes.glob("*/state.json")]) == SHARDS
