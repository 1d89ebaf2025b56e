"""`redis-cli` works through any node of a cluster, and recovers quickly when a node fails."""

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.clusters import OrreryCluster, wait_for

if shutil.which("redis-cli") is None:
    pytest.skip("redis-cli is not on this machine", allow_module_level=True)

ELECTED_S_MAX = 2.5


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    cluster = OrreryCluster(tmp_path_factory.mktemp("cache"), services="cache")
    yield cluster
    cluster.close()


@pytest.fixture
def lending(tmp_path: Path) -> Iterator[OrreryCluster]:
    cluster = OrreryCluster(tmp_path, services="cache", options=["--set", "cache.lend_at=1"])
    yield cluster
    cluster.close()


def redis_cli(url: str, *words: str) -> str:
    return subprocess.run(
        ["redis-cli", "-u", url, *words], capture_output=True, text=True, timeout=30, check=False
    ).stdout.strip()


def test_primary_kill_loses_no_data(cluster: OrreryCluster) -> None:
    urls = {row["node"]: row["endpoints"]["redis"] for row in cluster.status()}
    assert redis_cli(re.search(r"^export REDIS_URL=(.*)$", cluster.command("env"), re.MULTILINE)[1], "ping") == "PONG"
    assert [redis_cli(url, "incr", "visits") for url in urls.values()] == ["1", "2", "3"]
    primary = cluster.wait_for_role("cache")
    os.kill(primary["pid"], signal.SIGKILL)
    others = [url for node, url in urls.items() if node != primary["node"]]
    wait_for("another node owns the keys", lambda: redis_cli(others[0], "get", "visits") == "3", 60)
    assert redis_cli(others[1], "incr", "visits") == "4"
    cluster.command("start", primary["node"])
    assert redis_cli(urls[primary["node"]], "incr", "visits") == "5"


def test_any_node_accepts_large_pipelined_values(cluster: OrreryCluster) -> None:
    for url in (row["endpoints"]["redis"] for row in cluster.status()):
        value = url * 200_000
        piped = b"".join(
            b"*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$%d\r\n%b\r\n" % (len(value), value.encode()) for _ in range(3)
        )
        done = subprocess.run(
            ["redis-cli", "-u", url, "--pipe"], input=piped, capture_output=True, timeout=60, check=False
        )
        assert b"errors: 0, replies: 3" in done.stdout
        assert redis_cli(url, "strlen", "big") == str(len(value))


def test_slow_command_does_not_cause_failover(cluster: OrreryCluster) -> None:
    primary = cluster.wait_for_role("cache")
    url = primary["endpoints"]["redis"]
    count = 600
    took_s = 0.0
    redis_cli(url, "zadd", "ranks", *(str(number // 2) for number in range(2000)))
    while took_s < ELECTED_S_MAX:
        count += count // 2
        began_s = time.monotonic()
        assert redis_cli(url, "zunionstore", "sums", str(count), *["ranks"] * count) == "1000"
        took_s = time.monotonic() - began_s
        assert redis_cli(url, "del", "sums") == "1"  # This waits for a replica, which is blocked for just as long.
    assert cluster.wait_for_role("cache")["pid"] == primary["pid"]


def test_cluster_mode_redirects_redis_cli(cluster: OrreryCluster) -> None:
    for number, row in enumerate(cluster.status()):
        url = f"redis://{row['endpoints']['cluster']}"
        assert redis_cli(url, "-c", "set", "slotted", str(number)) == "OK"
        assert redis_cli(url, "-c", "get", "slotted") == str(number)
        assert redis_cli(url, "set", "slotted", "1").startswith("OK" if row["role"] == "leader" else "MOVED ")
        assert redis_cli(url, "mset", "a", "1", "b", "2").startswith("CROSSSLOT ")


def test_cluster_mode_spreads_keys_over_all_nodes(lending: OrreryCluster) -> None:
    endpoints = [row["endpoints"] for row in sorted(lending.status(), key=lambda row: row["role"] != "leader")]
    urls = [f"redis://{each['cluster']}" for each in endpoints]
    wait_for(
        "all nodes are masters",
        lambda: all(redis_cli(url, "cluster", "nodes").count("master") == 3 for url in urls),
        30,
    )
    for number in range(12):
        assert redis_cli(urls[number % 3], "-c", "set", f"key-{number}", str(number)) == "OK"
    assert redis_cli(urls[2], "config", "set", "hz", "20") == "OK"
    wait_for("all nodes know it", lambda: all(redis_cli(url, "config", "get", "hz") == "hz\n20" for url in urls), 30)
    assert sum(int(redis_cli(url, "dbsize")) for url in urls) == 12
    for each in endpoints:  # A multi-key command makes the primary reclaim delegated shards.
        assert redis_cli(each["redis"], "mget", "key-1", "key-2", "key-3") == "1\n2\n3"
    assert redis_cli(endpoints[0]["redis"], "dbsize") == "12"
    assert [redis_cli(urls[1], "flushall"), redis_cli(urls[0], "dbsize")] == ["OK", "0"]


def test_tls_requires_client_certificate_from_env(tmp_path: Path) -> None:
    cluster = OrreryCluster(tmp_path, services="cache", options=["--secure"])
    try:
        variables = dict(re.findall(r"^export REDIS_(\w+)=(.*)$", cluster.command("env"), re.MULTILINE))
        trust = ["--cacert", variables["CA_FILE"]]
        assert (
            redis_cli(
                variables["URL"],
                *trust,
                "--cert",
                variables["CERTIFICATE_FILE"],
                "--key",
                variables["KEY_FILE"],
                "ping",
            )
            == "PONG"
        )
        assert redis_cli(variables["URL"], *trust, "ping") != "PONG"
    finally:
        cluster.close()
