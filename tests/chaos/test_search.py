"""Kills real search processes and fills their disks. The simulator cannot test tantivy's own files."""

import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException
from itertools import count
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from services.search.engine.real.merges import MERGED_SEGMENTS_MIN
from services.search.indexing.local_shard import DIRECTORY
from services.search.indexing.writers import IDLE_S
from tests.conformance.clusters import ORRERY, OrreryCluster, orrery_skip_reason, refuses_connections, wait_for
from tests.conformance.search.peer import send
from tests.unit.free_ports import free_port

pytestmark = pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")
WAIT_S_MAX = 100
SHARDS = 2
DISK_BYTES = 128 << 20
RESERVE_BYTES = DISK_BYTES // 10
FILLER = "filler"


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


@contextmanager
def node_on_small_disk(folder: Path) -> Iterator[tuple[str, str, Path]]:
    """Runs one node on a tmpfs in its own mount namespace. Yields its URL, its metrics' URL and a path to the tmpfs."""
    disk = folder / "disk"
    disk.mkdir()
    script = f'mount -t tmpfs -o size={DISK_BYTES} orrery-test "$0" && exec "$@"'
    on_small_disk = ["unshare", "--mount", "sh", "-c", script, disk]
    if not shutil.which("unshare") or subprocess.run([*on_small_disk, "true"], check=False).returncode:
        pytest.skip("a small disk cannot be mounted here: `unshare --mount` and root are needed")
    address = f"127.0.0.1:{free_port()}"
    admin_address = f"127.0.0.1:{free_port()}"
    config = folder / "search.toml"
    config.write_text(
        f'[admin]\nlisten = "{admin_address}"\n'
        f'[search]\nlisten = "{address}"\nmembers = ["search-1=127.0.0.1:{free_port()}"]\n'
    )
    serve = [ORRERY, "serve", "search", "--config", config, "--data-dir", disk / "data"]
    with subprocess.Popen([*on_small_disk, *serve]) as node:
        try:
            wait_for("the node listens", lambda: not refuses_connections(address), WAIT_S_MAX)
            yield f"http://{address}", f"http://{admin_address}/metrics", Path(f"/proc/{node.pid}/root{disk}")
        finally:
            node.kill()


def leave_free(disk: Path, free_bytes: int) -> None:
    """Takes all other space, as another program would."""
    with (disk / FILLER).open("ab") as file:
        os.posix_fallocate(file.fileno(), file.tell(), shutil.disk_usage(disk).free - free_bytes)


def wait_until_node_sees(metrics_url: str, *, free_bytes_below: int) -> None:
    """Waits for the node's periodic check of the free space."""

    def is_seen() -> bool:
        with urlopen(metrics_url) as response:
            free_bytes = re.search(r"^orrery_disk_free_bytes\S* (\S+)", response.read().decode(), re.MULTILINE)[1]
        return float(free_bytes) < free_bytes_below

    wait_for("the node has checked the free space", is_seen, WAIT_S_MAX)


def test_a_full_disk_rejects_writes_and_allows_searches_and_deletions(tmp_path: Path) -> None:
    with node_on_small_disk(tmp_path) as (url, metrics_url, disk):
        acknowledged = set()

        def call(method: str, path: str, *lines: object) -> Any:
            return send(method, path, *lines, server=url)

        def write_batch() -> dict[str, Any] | None:
            """Writes 100 KB to the index `notes`. Returns the first item that failed, if any."""
            lines = [{"index": {}}, {"text": f"word {os.urandom(500).hex()}"}] * 100
            items = [item["index"] for item in call("POST", "/notes/_bulk", *lines)["items"]]
            acknowledged.update(item["_id"] for item in items if item["status"] == 201)
            return next((item for item in items if item["status"] != 201), None)

        def wait_until_searchable() -> None:
            call("POST", "/notes/_refresh")
            wait_for(
                "the acknowledged writes are searchable",
                lambda: call("GET", "/notes/_count?q=text:word").get("count") == len(acknowledged),
                WAIT_S_MAX,
            )

        wait_for("the node accepts writes", lambda: "_id" in call("PUT", "/old/_doc/1?refresh", {}), WAIT_S_MAX)
        assert write_batch() is None
        wait_until_searchable()

        # The node's own writes take the last space above the reserve.
        leave_free(disk, RESERVE_BYTES + 300_000)
        while (rejected := write_batch()) is None:
            time.sleep(0.05)
        assert rejected["status"] == 429
        assert "the disk is full" in rejected["error"]["reason"]
        wait_until_searchable()

        # Another program takes more than half of the reserve.
        leave_free(disk, RESERVE_BYTES * 45 // 100)
        wait_until_node_sees(metrics_url, free_bytes_below=RESERVE_BYTES * 3 // 4)
        assert call("DELETE", f"/notes/_doc/{acknowledged.pop()}")["result"] == "deleted"
        wait_until_searchable()
        assert call("DELETE", "/old")["acknowledged"]
        indexes = disk / "data" / DIRECTORY
        wait_for("the files of the index are deleted", lambda: len([*indexes.iterdir()]) == 1, WAIT_S_MAX)

        leave_free(disk, 0)
        assert call("GET", "/notes/_count?q=text:word")["count"] == len(acknowledged)

        (disk / FILLER).unlink()
        wait_for("the node accepts writes again", lambda: write_batch() is None, WAIT_S_MAX)
        wait_until_searchable()


def test_a_merge_does_not_take_the_space_that_deletions_need(tmp_path: Path) -> None:
    with node_on_small_disk(tmp_path) as (url, metrics_url, disk):

        def call(method: str, path: str, *lines: object) -> Any:
            return send(method, path, *lines, server=url)

        def wait_for_count(expected: int) -> None:
            wait_for("the count is right", lambda: call("GET", "/notes/_count").get("count") == expected, WAIT_S_MAX)

        # The subfields make the index much larger than the records. The next segment starts a merge that does not fit.
        subfields = {f"copy{number}": {"type": "text"} for number in range(5)}
        body = {"mappings": {"properties": {"text": {"type": "text", "fields": subfields}}}}
        wait_for("the node accepts writes", lambda: call("PUT", "/notes", body).get("acknowledged"), WAIT_S_MAX)
        segments = MERGED_SEGMENTS_MIN - 1
        for number in range(segments):
            call("PUT", f"/notes/_doc/{number}?refresh", {"text": os.urandom(256 << 10).hex(" ", 16)})
            wait_for_count(number + 1)
        time.sleep(2 * IDLE_S)  # The node flushes its records and drops its log.
        leave_free(disk, RESERVE_BYTES * 3 // 2)
        wait_until_node_sees(metrics_url, free_bytes_below=RESERVE_BYTES * 3)

        assert call("PUT", "/notes/_doc/last", {"text": "word"})["result"] == "created"
        end_s = time.monotonic() + 2 * IDLE_S
        while time.monotonic() < end_s:
            assert shutil.disk_usage(disk).free > RESERVE_BYTES // 2
            time.sleep(0.005)
        assert call("DELETE", "/notes/_doc/0")["result"] == "deleted"

        (disk / FILLER).unlink()
        call("POST", "/notes/_refresh")
        wait_for_count(segments)
