"""Redis Sentinel and Redis Cluster clients find the new primary after a failover.

Method: each client writes keys continuously while the primary is killed. After the failover, it must resume writing and
find every acknowledged key. The same must hold when all nodes are masters and a node other than the primary is killed.
Clients whose toolchain is not installed are skipped.
"""

import json
import os
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from services.cache.keyspace.slots import SHARDS
from tests.conformance.clients import BUILD_DIR, BUILD_S_MAX, ROOT, build_or_skip, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, refuses_connections, wait_for

HERE = Path(__file__).parent
ROTATING_CLIENTS = ("ioredis", "go-redis")
TAKEOVER_S_MAX = 30
DELEGATION_S_MAX = 60
"""Time limit for shard delegation. Shards that a Sentinel client used stay on the primary for 30 seconds."""
pytestmark = pytest.mark.timeout(BUILD_S_MAX + 120)


def session(client: str) -> list[str]:
    """Returns the command that runs a client's session. Skips the test if the client is unavailable."""
    if client == "go-redis":
        build_or_skip("go", "build", "-o", str(BUILD_DIR / client), ".", folder=HERE / "go")
        return [str(BUILD_DIR / client)]
    if client in {"ioredis", "node-redis"}:
        shutil.copytree(HERE / "js", BUILD_DIR / client, dirs_exist_ok=True)
        build_or_skip("npm", "ci", "--no-audit", "--no-fund", folder=BUILD_DIR / client)
        return ["node", str(BUILD_DIR / client / ("session.js" if client == "ioredis" else "node_redis_session.js"))]
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return python_session("tests.conformance.cache.failover_session")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    cluster = OrreryCluster(tmp_path_factory.mktemp("cache"), services="cache", options=["--set", "cache.lend_at=1"])
    yield cluster
    cluster.close()


def served_shard_count(row: dict[str, Any]) -> float:
    """Returns the number of shards that a node serves."""
    with urllib.request.urlopen(f"{row['endpoints']['admin']}/metrics", timeout=5) as page:
        return float(page.read().partition(b"\norrery_cache_shards ")[2].split()[0])


@pytest.mark.parametrize(
    ("client", "role", "modes"),
    [
        ("redis-py", "follower", ["cluster"]),
        ("redis-py", "leader", ["sentinel", "cluster"]),
        *(pytest.param(client, "follower", ["cluster"], marks=pytest.mark.rotating) for client in ROTATING_CLIENTS),
        *(
            pytest.param(client, "leader", ["sentinel", "cluster"], marks=pytest.mark.rotating)
            for client in ROTATING_CLIENTS
        ),
        # In cluster mode, node-redis 5 does not replace a dead master until another one sends MOVED, as with Redis.
        pytest.param("node-redis", "leader", ["sentinel"], marks=pytest.mark.rotating),
    ],
)
def test_master_kill_loses_no_acknowledged_write(
    cluster: OrreryCluster, client: str, role: str, modes: list[str]
) -> None:
    command = session(client)
    node = cluster.wait_for_role("cache", role)["node"]
    rows = cluster.status()
    master = next(row for row in rows if row["node"] == node)
    if client == "node-redis":  # It uses the first Sentinel. Losing that one together with the master is the hard case.
        rows.sort(key=lambda row: row is not master)
    running = [
        subprocess.Popen(
            [*command, mode, *(row["endpoints"][mode] for row in rows)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for mode in modes
    ]
    try:
        for each in running:
            assert each.stdout is not None
            assert each.stdout.readline() == "writes\n"
        wait_for("the node is a master", lambda: served_shard_count(master) > 0, DELEGATION_S_MAX)
        os.kill(master["pid"], signal.SIGKILL)
        others = [row for row in rows if row is not master]
        wait_for("the others serve all keys", lambda: sum(map(served_shard_count, others)) == SHARDS, TAKEOVER_S_MAX)
        for each in running:
            found = json.loads(each.communicate("\n", timeout=TAKEOVER_S_MAX)[0])
            assert found["written"] >= 20
            assert found["lost"] == 0
    finally:
        for each in running:
            each.kill()
            each.communicate()
        if refuses_connections(master["endpoints"]["cluster"]):
            cluster.command("start", master["node"])
