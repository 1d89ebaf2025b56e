"""The registry tracks processes of a real cluster that crash, hang, stop, are deregistered and return.

Goal: HTTP and DNS lookups do not return unavailable processes. Method: processes are killed, paused, stopped or
externally deregistered, one at a time. After each step, all running registry processes are polled until they agree.
"""

import json
import os
import shutil
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for

NODES = {
    "kv": ("kv-1", "kv-2", "kv-3"),
    "lock": ("lock-1", "lock-2"),
    "registry": ("registry-1", "registry-2", "registry-3"),
}
REGISTERED_SECONDS_MAX = 60.0
CRITICAL_SECONDS_MAX = 60.0
"""With eight members, failure detection takes about 6 s, plus the registry's delay. A busy machine takes longer."""
GONE_SECONDS_MAX = 20.0

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    made = OrreryCluster(tmp_path / "orrery", services="lock,registry")
    yield made
    made.close()


class CatalogClient:
    """HTTP and DNS client for the registry's processes."""

    def __init__(self, cluster: OrreryCluster) -> None:
        rows = json.loads(cluster.command("status", "--json"))
        self.addresses = {row["node"]: row["endpoints"]["consul"] for row in rows if row["service"] == "registry"}
        self.dns = {row["node"]: row["endpoints"]["dns"] for row in rows if row["service"] == "registry"}

    def request(self, registry: str, path: str, body: dict[str, Any] | None = None) -> Any:
        data = json.dumps(body).encode() if body is not None else None
        method = "GET" if body is None else "PUT"
        request = urllib.request.Request(f"{self.addresses[registry]}{path}", data=data, method=method)
        with urllib.request.urlopen(request, timeout=5) as answer:
            return json.load(answer)

    def health(self, registry: str, service: str) -> dict[str, str]:
        """Returns the worst check status of each instance, by node."""
        order = ("passing", "warning", "critical")
        return {
            entry["Node"]["Node"]: max((check["Status"] for check in entry["Checks"]), key=order.index)
            for entry in self.request(registry, f"/v1/health/service/{service}")
        }

    def all_report(self, service: str, health: dict[str, str], *, but: str = "") -> bool:
        """Returns whether every registry process except `but` reports exactly `health`."""
        try:
            return all(self.health(registry, service) == health for registry in self.addresses if registry != but)
        except urllib.error.HTTPError as error:
            if error.code not in (500, 503):
                raise
            return False
        except TimeoutError:  # A read can wait for an election in kv.
            return False

    def ports_by_dns(self, registry: str, service: str) -> set[int]:
        """Returns the ports in the service's SRV records."""
        host, port = self.dns[registry].rsplit(":", 1)
        question = ("dig", f"@{host}", "-p", port, "+short", f"{service}.service.consul", "SRV")
        done = subprocess.run(question, capture_output=True, text=True, check=True, timeout=20)
        return {int(line.split()[2]) for line in done.stdout.splitlines()}


def expected_health(service: str, **others: str) -> dict[str, str]:
    """Returns the expected health: all instances pass, except for `others` (spelled like `kv_1`)."""
    return dict.fromkeys(NODES[service], "passing") | {node.replace("_", "-"): said for node, said in others.items()}


def test_registry_tracks_process_health(cluster: OrreryCluster) -> None:
    catalogue = CatalogClient(cluster)

    def wait(what: str, service: str, health: dict[str, str], seconds_max: float, *, but: str = "") -> None:
        begun_s = time.monotonic()
        wait_for(what, partial(catalogue.all_report, service, health, but=but), seconds_max, every=0.1)
        print(f"{what}: {time.monotonic() - begun_s:.1f} s")

    for service in NODES:
        wait(f"all of {service} are registered", service, expected_health(service), REGISTERED_SECONDS_MAX)

    # Gossip membership detects a killed process.
    for victim, service in (("lock-1", "lock"), ("kv-2", "kv")):
        cluster.kill_processes(victim)
        dead = expected_health(service, **{victim.replace("-", "_"): "critical"})
        wait(f"{victim} was killed", service, dead, CRITICAL_SECONDS_MAX)
        if shutil.which("dig"):
            living = len(NODES[service]) - 1
            assert len(catalogue.ports_by_dns("registry-1", service)) == living
        cluster.command("start", victim)
        wait(f"{victim} is back", service, expected_health(service), REGISTERED_SECONDS_MAX)

    # When a registry process is killed, its clients fail over to another.
    cluster.kill_processes("registry-1")
    dead = expected_health("registry", registry_1="critical")
    wait("registry-1 was killed", "registry", dead, CRITICAL_SECONDS_MAX, but="registry-1")
    for service in ("kv", "lock"):
        wait(
            f"{service} reports to others", service, expected_health(service), REGISTERED_SECONDS_MAX, but="registry-1"
        )
    cluster.command("start", "registry-1")
    wait("registry-1 is back", "registry", expected_health("registry"), REGISTERED_SECONDS_MAX)

    # A hung process keeps its sockets open but does not respond.
    pid = cluster.pid("lock-2")
    os.kill(pid, signal.SIGSTOP)
    try:
        wait("lock-2 hangs", "lock", expected_health("lock", lock_2="critical"), CRITICAL_SECONDS_MAX)
    finally:
        os.kill(pid, signal.SIGCONT)
    wait("lock-2 resumes", "lock", expected_health("lock"), REGISTERED_SECONDS_MAX)

    # An externally deregistered process registers again.
    assert catalogue.request("registry-2", "/v1/catalog/deregister", {"Node": "kv-1", "ServiceID": "kv-1"}) is True
    wait("kv-1 was forgotten", "kv", expected_health("kv"), REGISTERED_SECONDS_MAX)

    # A gracefully stopped process is deregistered, not marked critical.
    cluster.command("stop", "lock-2")
    wait("lock-2 was stopped", "lock", {"lock-1": "passing"}, GONE_SECONDS_MAX)
