"""Starts the two servers of the search benchmark on loopback, and measures their CPU time and memory."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from bench import prerequisites as needs
from bench.procfs import precise_cpu_seconds, process_stat
from tests.conformance.clusters import ORRERY, OrreryCluster, accepts_connections, wait_for
from tests.unit.free_ports import free_port

START_S_MAX = 240.0
IDLE_SAMPLE_S = 1.2
"""The length of an idle sample. Both systems can pause for a second before they index or commit the last writes."""
IDLE_CPU_SHARE_MAX = 0.1
NOBODY = 65534


def _compiler_s(pid: int) -> float:
    total_ns = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has exited.
            if "CompilerThre" in (task / "comm").read_text():
                total_ns += int((task / "schedstat").read_text().split()[0])
    return total_ns / 1e9


class Server:
    """The address of one node, the address that all nodes share, and the processes of all nodes."""

    def __init__(self, address: str, pids: list[int], shared_address: str = "") -> None:
        self.address = address
        self.shared_address = shared_address or address
        self.pids = pids

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Returns the decoded response. Exits if the request fails."""
        with closing(HTTPConnection(self.address, timeout=START_S_MAX)) as connection:
            content = None if body is None else json.dumps(body)
            connection.request(method, path, content, {"content-type": "application/json"})
            response = connection.getresponse()
            if response.status != 200:
                raise SystemExit(f"{method} {path} failed: {response.read(500)!r}")
            return json.load(response)

    def cpu_s(self) -> list[float]:
        """Returns the CPU time of each process, without the JVM's compiler threads."""
        return [precise_cpu_seconds(pid) - _compiler_s(pid) for pid in self.pids]

    def compiler_s(self) -> float:
        """Returns the CPU time of the JVM's compiler threads."""
        return sum(map(_compiler_s, self.pids))

    def cpu_s_since(self, before: list[float]) -> list[float]:
        """Returns the CPU time that each process has used since `cpu_s` returned `before`."""
        return [now - then for now, then in zip(self.cpu_s(), before, strict=True)]

    def wait_until_idle(self) -> None:
        """Waits until background work, such as merges and indexing on other replicas, has finished."""

        def is_idle() -> bool:
            before = self.cpu_s()
            time.sleep(IDLE_SAMPLE_S)
            return max(self.cpu_s_since(before)) < IDLE_SAMPLE_S * IDLE_CPU_SHARE_MAX

        wait_for("the server is idle", is_idle, START_S_MAX, every=0)

    def memory_mib(self) -> int:
        return sum(process_stat(pid).rss_mib for pid in self.pids)


@contextmanager
def orrery(parent: Path | None = None, executable: Path = ORRERY) -> Iterator[Server]:
    """Runs three search nodes in a temporary directory, optionally within `parent`."""
    with (
        tempfile.TemporaryDirectory(dir=parent) as folder,
        closing(OrreryCluster(Path(folder), services="search", orrery=executable)) as cluster,
    ):
        shared = json.loads(cluster.command("env", "--json"))["OPENSEARCH_URL"].removeprefix("http://")
        nodes = [row for row in cluster.status() if row["service"] == "search"]
        yield Server(nodes[0]["endpoints"]["search"], [row["pid"] for row in nodes], shared)


@contextmanager
def opensearch() -> Iterator[Server]:
    """Runs one node of conda-forge's OpenSearch with its default heap of 1 GiB. That build has no plugins."""
    home = Path(needs.OPENSEARCH.find() or "").resolve().parents[1]
    port = free_port()
    is_root = os.geteuid() == 0
    (home / "plugins").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        shutil.copytree(home / "config", folder / "config")
        options = folder / "config/jvm.options"
        # Compiler threads must not exit, because their CPU time is subtracted.
        text = options.read_text().replace("=logs/", f"={folder}/") + "\n-XX:-UseDynamicNumberOfCompilerThreads\n"
        options.write_text(text)
        if is_root:  # OpenSearch refuses to run as root.
            for path in (folder, *folder.rglob("*")):
                os.chown(path, NOBODY, NOBODY)
        settings = {
            "discovery.type": "single-node",
            "network.host": "127.0.0.1",
            "http.port": port,
            "transport.port": 0,
            "path.data": folder / "data",
            "path.logs": folder / "logs",
            "cluster.routing.allocation.disk.threshold_enabled": "false",
        }
        environment = {
            "PATH": os.environ["PATH"],
            "OPENSEARCH_JAVA_HOME": str(home.parents[1] / "lib/jvm"),
            "OPENSEARCH_PATH_CONF": str(folder / "config"),
            "OPENSEARCH_TMPDIR": name,
        }
        command = [str(home / "bin/opensearch"), *(f"-E{key}={value}" for key, value in settings.items())]
        user = NOBODY if is_root else None
        groups = [NOBODY] if is_root else None
        with subprocess.Popen(
            command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, user=user, group=user, extra_groups=groups
        ) as process:
            try:
                address = f"127.0.0.1:{port}"
                wait_for(
                    "OpenSearch listens",
                    lambda: process.poll() is not None or accepts_connections(address),
                    START_S_MAX,
                )
                if process.returncode is not None:
                    raise SystemExit(f"OpenSearch exited with code {process.returncode}")
                server = Server(address, [process.pid])
                server.request("GET", f"/_cluster/health?wait_for_status=green&timeout={START_S_MAX:.0f}s")
                yield server
            finally:
                process.kill()
