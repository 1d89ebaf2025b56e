"""Data migrates from etcd to Orrery and back with etcdctl's commands.

Method: a store with history, deletions and leases is saved with `etcdctl snapshot save`, restored with the other
system's tool, and compared. `make-mirror` copies later changes.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clusters import ORRERY, Cluster, accepts_connections, etcd_skip_reason, wait_for
from tests.unit.free_ports import free_block

pytestmark = [pytest.mark.usefixtures("etcdctl"), pytest.mark.timeout(240)]
ENVIRONMENT = {key: value for key, value in os.environ.items() if not key.startswith(("ETCD", "ORRERY"))}
START_S_MAX = 60.0


def etcdctl(address: str, *arguments: str) -> str:
    command = ["etcdctl", "--endpoints", address, *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60, env={**ENVIRONMENT, "ETCDCTL_API": "3"}
    ).stdout


def content(address: str) -> list[Any]:
    """Returns all keys with their revisions, versions and leases."""
    found: list[Any] = json.loads(etcdctl(address, "get", "--prefix", "", "-w", "json"))["kvs"]
    return found


def fill(address: str) -> None:
    for number in range(60):
        etcdctl(address, "put", f"key-{number % 25}", "x" * (number % 7) * 2000)
    etcdctl(address, "del", "key-3")
    lease = etcdctl(address, "lease", "grant", "600").split()[1]
    etcdctl(address, "put", "leased", "1", "--lease", lease)


@contextmanager
def restored_etcd(file: Path, folder: Path) -> Iterator[str]:
    """Runs a single-member etcd restored from a snapshot, and yields its address."""
    base = free_block()
    client = f"http://127.0.0.1:{base}"
    peer = f"http://127.0.0.1:{base + 1}"
    members = ["--name", "one", "--initial-cluster", f"one={peer}", "--initial-advertise-peer-urls", peer]
    etcdctl(client, "snapshot", "restore", str(file), "--data-dir", str(folder), *members)
    urls = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            ["etcd", "--data-dir", str(folder), *members, *urls], stdout=log, stderr=log, env=ENVIRONMENT
        )
    try:
        wait_for(
            "the restored etcd accepts connections", partial(accepts_connections, f"127.0.0.1:{base}"), START_S_MAX
        )
        yield f"127.0.0.1:{base}"
    finally:
        process.kill()
        process.wait()


def test_snapshot_migrates_to_etcd_and_back(orrery: Cluster, tmp_path: Path) -> None:
    if reason := etcd_skip_reason():
        pytest.skip(reason)
    [ours, *_] = orrery.client_addresses
    fill(ours)
    before = content(ours)
    there = tmp_path / "there.db"
    back = tmp_path / "back.db"
    etcdctl(ours, "snapshot", "save", str(there))
    revision = json.loads(etcdctl(ours, "get", "leased", "-w", "json"))["header"]["revision"]
    assert json.loads(etcdctl(ours, "snapshot", "status", str(there), "-w", "json"))["revision"] == revision
    with restored_etcd(there, tmp_path / "etcd") as etcd:
        assert content(etcd) == before
        assert etcdctl(etcd, "get", "key-3", "--rev", str(revision - 2)) == etcdctl(
            ours, "get", "key-3", "--rev", str(revision - 2)
        )
        etcdctl(etcd, "put", "made-there", "1")
        after = content(etcd)
        etcdctl(etcd, "snapshot", "save", str(back))
        mirror = subprocess.Popen(
            ["etcdctl", "--endpoints", ours, "make-mirror", etcd, "--prefix", "new/"],
            env={**ENVIRONMENT, "ETCDCTL_API": "3"},
        )
        try:
            etcdctl(ours, "put", "new/one", "1")
            wait_for("the mirror has the key", lambda: "new/one" in etcdctl(etcd, "get", "new/one"), START_S_MAX)
        finally:
            mirror.kill()
            mirror.wait()
    folder = tmp_path / "restored"
    base = free_block()
    command = [str(ORRERY), "restore", str(back), "--exact", "--data-dir", str(folder), "--port-base", str(base)]
    subprocess.run(command, check=True, env=ENVIRONMENT, timeout=60)
    try:
        subprocess.run([str(ORRERY), "up", "--detach", "--data-dir", str(folder)], check=True, env=ENVIRONMENT)
        assert content(f"127.0.0.1:{base}") == after
    finally:
        subprocess.run([str(ORRERY), "down", "--data-dir", str(folder)], check=True, env=ENVIRONMENT)
