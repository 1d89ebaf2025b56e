"""A member whose data is lost or corrupt recovers automatically.

Method: as in `test_chaos`. Under load, a member is stopped, its data directory is removed or its log is corrupted, and
it is restarted under the same name. Once it reports that it votes again, another member is killed, so every later write
needs the recovered member for a quorum.
"""

import asyncio
import json
import shutil
import time
import urllib.request
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.fault_harness import FaultContext, run_with_fault
from tests.chaos.test_chaos import GAP_SECONDS_MAX
from tests.conformance.clusters import NODES, Cluster, ClusterFailed, OrreryCluster, wait_for

SETTLED_SECONDS_MAX = 30.0
DAMAGED_BYTES = 64

pytestmark = pytest.mark.timeout(240)


def remove_data(folder: Path) -> None:
    """Simulates disk loss."""
    shutil.rmtree(folder)


def corrupt_log(folder: Path) -> None:
    """Corrupts synced bytes in the middle of the log."""
    segment = min((folder / "raft" / "wal").iterdir())
    content = bytearray(segment.read_bytes())
    middle = len(content.rstrip(b"\0")) // 2  # The active segment may end with padding.
    for place in range(middle, middle + DAMAGED_BYTES):
        content[place] ^= 0xFF
    segment.write_bytes(content)


async def wait_until_voting(cluster: OrreryCluster, node: str) -> None:
    deadline = time.monotonic() + SETTLED_SECONDS_MAX
    while (role := await asyncio.to_thread(cluster.role, node)) not in ("leader", "follower"):
        assert time.monotonic() < deadline, f"{node} is still {role!r}"
        await asyncio.sleep(0.1)


async def damage_and_recover(context: FaultContext, strike: Callable[[Path], None], *, leader: bool) -> None:
    cluster = context.cluster
    assert isinstance(cluster, OrreryCluster)
    first = await context.leader()
    followers = [node for node in NODES if node != first]
    struck, other = (first, followers[0]) if leader else followers
    folder = await asyncio.to_thread(cluster.data_folder, struck)
    await context.run_action("stop", cluster.stop, struck)
    context.record_event(f"{strike.__name__} {struck}")
    strike(folder)
    await context.run_action("start", cluster.start, struck)
    await wait_until_voting(cluster, struck)
    await context.wait_for_writes()
    await context.run_action("kill", cluster.kill, other)
    await context.wait_for_writes()
    await context.run_action("start", cluster.start, other)
    await context.wait_for_writes()


async def test_follower_recovers_from_disk_loss(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(
        orrery, partial(damage_and_recover, strike=remove_data, leader=False), tmp_path / "history.jsonl"
    )
    assert unserved_s < GAP_SECONDS_MAX


async def test_leader_recovers_from_disk_loss(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(
        orrery, partial(damage_and_recover, strike=remove_data, leader=True), tmp_path / "history.jsonl"
    )
    assert unserved_s < GAP_SECONDS_MAX


async def test_corrupt_log_is_quarantined_and_rebuilt(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(
        orrery, partial(damage_and_recover, strike=corrupt_log, leader=False), tmp_path / "history.jsonl"
    )
    assert unserved_s < GAP_SECONDS_MAX
    assert isinstance(orrery, OrreryCluster)
    kept = [orrery.data_folder(node) / "raft" / "quarantined-1" / "reason" for node in NODES]
    assert sum(path.exists() for path in kept) == 1, "the damaged log is kept for the operator"


@pytest.mark.parametrize("survivor", ["kv-1", "kv-4"], ids=["initial member", "added member"])
def test_recovery_of_four_members_needs_a_single_survivor(tmp_path: Path, survivor: str) -> None:
    def put(node: str, key: str) -> None:
        call(node, "put", {"key": b64encode(key.encode()).decode()})

    def call(node: str, method: str, body: dict) -> dict:
        url = f"http://{addresses[node]}/v3/kv/{method}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), 10) as response:
            return json.load(response)

    with closing(OrreryCluster(tmp_path)) as cluster:
        cluster.command("add", "kv")
        status = json.loads(cluster.command("status", "--json"))
        addresses = {each["node"]: each["endpoints"]["etcd"].removeprefix("http://") for each in status}
        put(survivor, "before")
        cluster.command("down")
        for node in addresses.keys() - {survivor, "kv-2"}:
            shutil.rmtree(tmp_path / "data" / node)
        with pytest.raises(ClusterFailed, match="several members have data"):
            cluster.command("recover", survivor, "--yes")
        shutil.rmtree(tmp_path / "data" / "kv-2")
        cluster.command("start", "kv-2", "--wait", "0")  # An empty log does not prevent the recovery.
        wait_for("an empty log", (tmp_path / "data" / "kv-2" / "raft" / "incarnation").exists, 30)
        cluster.command("recover", survivor, "--yes")
        put("kv-2", "after")
        for node in addresses:
            found = call(node, "range", {"key": "AA==", "range_end": "AA=="})
            assert [b64decode(each["key"]) for each in found["kvs"]] == [b"after", b"before"]
