"""A real search node under a memory cap, and a client that gives each request a time cap."""

import json
import re
import resource
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from services.search.config import SearchSection
from services.search.indexing.local_shard import DIRECTORY
from services.search.work_budget import STEP_S_MAX
from tests.conformance.clusters import OrreryCluster, wait_for

RESIDENT_BYTES_MAX = SearchSection().memory_bytes_max
"""A test fails if the node ever has more resident memory."""
ALLOCATED_BYTES_MAX = 2 * RESIDENT_BYTES_MAX
"""The kernel refuses larger allocations, so that a failing test cannot exhaust the machine."""
REQUEST_S_MAX = STEP_S_MAX + 60
SEARCH_TIMEOUT_MS = 5000


class Node:
    def __init__(self, cluster: OrreryCluster) -> None:
        (status,) = [row for row in cluster.status() if row["service"] == "search"]
        self._cluster = cluster
        self._name = status["node"]
        self._address = status["endpoints"]["search"]
        self._pid = self._cap_memory()

    def _cap_memory(self) -> int:
        """Limits the allocations of the node's process, and returns its ID."""
        pid = self._cluster.pids()[self._name]
        resource.prlimit(pid, resource.RLIMIT_DATA, (ALLOCATED_BYTES_MAX, ALLOCATED_BYTES_MAX))
        return pid

    def _send(self, method: str, path: str, lines: tuple[Any, ...]) -> tuple[int, bytes]:
        body = "".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines).encode()
        with closing(HTTPConnection(self._address, timeout=REQUEST_S_MAX)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read()

    def succeed(self, method: str, path: str, *lines: Any) -> Any:
        """Sends a request that must succeed, and returns the decoded response."""
        status, body = self._send(method, path, lines)
        assert status < 300, body[:500]
        return json.loads(body)

    def survive(self, method: str, path: str, *lines: Any) -> bool:
        """Sends a request that must end with a result, a client error or a timeout. Returns whether it succeeded."""
        started_s = time.monotonic()
        status, body = self._send(method, path, lines)
        summary = f"{method} {path[:40]}: {status} after {time.monotonic() - started_s:.1f} s"
        if status < 300:
            print(summary)
            return True
        error = json.loads(body)["error"]
        print(summary, error["root_cause"][0]["reason"][:200])
        assert status < 500 or status == 504, error
        assert error["type"], error
        return False

    def wait_for_count(self, index: str, expected: int) -> None:
        """Waits until the index has the acknowledged documents."""

        def is_indexed() -> bool:
            _, body = self._send("GET", f"/{index}/_count", ())
            return json.loads(body).get("count") == expected

        wait_for(f"{index} has {expected} documents", is_indexed, REQUEST_S_MAX)

    def rebuild_indexes(self) -> None:
        """Restarts the node without its full-text indexes."""
        directory = self._cluster.data_folder(self._name) / DIRECTORY
        self._cluster.command("down")
        shutil.rmtree(directory)
        self._cluster.command("up", "--detach")
        self._pid = self._cap_memory()

    def check_health(self) -> None:
        """Checks that the same process still indexes and searches, and has stayed within the memory cap."""
        assert self._cluster.pids().get(self._name) == self._pid, self._cluster.logs()
        self.succeed("PUT", "/ordinary/_doc/1?refresh", {"title": "still alive"})
        assert self.succeed("GET", "/ordinary/_count?q=title:alive")["count"] == 1
        status = Path(f"/proc/{self._pid}/status").read_text()
        peak_bytes = 1024 * int(re.search(r"VmHWM:\s*(\d+)", status)[1])
        print(f"peak memory: {peak_bytes >> 20} MiB")
        assert peak_bytes <= RESIDENT_BYTES_MAX


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """A new node, whose health is checked after the test."""
    if not hasattr(resource, "prlimit"):
        pytest.skip("the memory cap needs Linux")
    options = ["--profile=small", f"--set=search.timeout_ms={SEARCH_TIMEOUT_MS}"]
    with closing(OrreryCluster(tmp_path, services="search", options=options)) as cluster:
        node = Node(cluster)
        yield node
        node.check_health()
