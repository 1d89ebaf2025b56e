"""The systems under test: three telemetry replicas, and Jaeger with its in-memory store."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from bench.objects.stores import START_S_MAX, SingleProcess
from bench.prerequisites import JAEGER
from bench.procfs import cpu_seconds
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.conformance.telemetry.prometheus import http_request
from tests.unit.free_ports import free_port

CPU_S_MIN = 0.01
"""The resolution of CPU times. Shorter measurements are rounded up to it."""


class System(Protocol):
    urls: Sequence[str]
    """The URL of each process's HTTP API."""

    @property
    def pids(self) -> list[int]: ...


class CpuMeter:
    """Measures the CPU time of all processes of a system, from the meter's creation."""

    def __init__(self, system: System) -> None:
        self._start_s = {pid: cpu_seconds(pid) for pid in system.pids}

    def elapsed_s(self) -> float:
        return max(CPU_S_MIN, sum(cpu_seconds(pid) - start_s for pid, start_s in self._start_s.items()))


def read_metric(url: str, prefix: str) -> float:
    """Returns the sum of the samples at `url`/metrics whose line starts with `prefix`."""
    lines = http_request(f"{url}/metrics").decode().splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(prefix))


class Orrery:
    """A cluster started with `orrery up`. `urls`, `pids` and `admin_urls` cover only its telemetry processes."""

    def __init__(self, folder: Path, services: str = "telemetry", settings: Sequence[str] = ()) -> None:
        self._cluster = OrreryCluster(folder, services=services, options=[f"--set={each}" for each in settings])
        try:
            self.processes = self._cluster.status()
        except BaseException:
            self.close()
            raise
        replicas = [row for row in self.processes if row["service"] == "telemetry"]
        self.urls = [row["endpoints"]["prometheus"] for row in replicas]
        self.admin_urls = [row["endpoints"]["admin"] for row in replicas]
        self.grpc_addresses = [row["endpoints"]["telemetry"] for row in replicas]
        self.pids = [row["pid"] for row in replicas]

    def close(self) -> None:
        self._cluster.close()


class Jaeger(SingleProcess):
    """Jaeger's all-in-one process, with every port on loopback and its own tracing disabled."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        servers = ["admin.http.", "collector.grpc-server.", "collector.http-server.", "http-server."]
        servers += ["query.grpc-server.", "query.http-server."]
        servers += [f"processor.{each}.server-" for each in ("jaeger-binary", "jaeger-compact", "zipkin-compact")]
        ports = {server: free_port() for server in servers}
        collector = f"127.0.0.1:{ports['collector.grpc-server.']}"
        command = [os.path.abspath(JAEGER.location), f"--reporter.grpc.host-port={collector}"]
        command += [f"--{server}host-port=127.0.0.1:{port}" for server, port in ports.items()]
        # Jaeger acknowledges spans when it queues them, and drops spans if its default queue of 2,000 is full.
        command.append("--collector.queue-size=1000000")
        self.admin_url = f"http://127.0.0.1:{ports['admin.http.']}"
        self.grpc_addresses = [collector]
        super().__init__(folder, command, ports["query.http-server."], JAEGER_DISABLED="true")
        try:
            wait_for("Jaeger's collector accepts connections", partial(accepts_connections, collector), START_S_MAX)
        except BaseException:
            self.close()
            raise
