"""The object store survives killed processes and lost, corrupt, full or stale drives.

Goal: every read returns the complete latest write, and the service recovers within seconds. Method:
`objects_traffic.py` reads and writes continuously through boto3. Each test injects and heals a fault. Finally every
object is read again, and the history is checked as a set of linearizable registers.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.checkers.check import check_history
from tests.chaos.traffic import Traffic
from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for
from tests.conformance.s3.conftest import env_variables

NODES = ("objects-1", "objects-2", "objects-3")
DRIVES = 2
"""Number of drives per process."""
UNSERVED_S_MAX = 15.0
DAMAGED_EVERY_BYTES = 64 << 10
FULL_BYTES = 36 << 20
RESERVED_BYTES = FULL_BYTES // 10
"""Free space that a drive of FULL_BYTES reserves."""

AT_FAILPOINTS = Path(__file__).with_name("at_failpoints")
FAILPOINTS = ("objects.stripe.stored", "objects.keep.after", "objects.complete.after", "objects.delete.after")

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    made = OrreryCluster(tmp_path / "objects", services="objects")
    yield made
    made.close()


@pytest.fixture
def traffic(cluster: OrreryCluster, tmp_path: Path) -> Iterator[Traffic]:
    made = start_traffic(cluster, tmp_path / "history.jsonl")
    made.wait("served")
    yield made
    made.close()


def start_traffic(cluster: OrreryCluster, path: Path) -> Traffic:
    urls = ",".join(row["endpoints"]["s3"] for row in cluster.status())
    return Traffic("tests.chaos.objects_traffic", urls, path, {**env_variables(cluster), "PYTHONPATH": ""})


def assert_history_valid(traffic: Traffic) -> None:
    verdict = check_history("register", traffic.end())
    print(verdict.summary)
    assert verdict.answer == "yes", verdict


def drive(cluster: OrreryCluster, node: str, number: int) -> Path:
    return cluster.data_folder(node) / "drives" / str(number)


def test_survives_kill_of_all_nodes(cluster: OrreryCluster, traffic: Traffic) -> None:
    cluster.kill_processes(*NODES)
    cluster.command("start", *NODES)
    assert traffic.wait("served") < UNSERVED_S_MAX
    assert_history_valid(traffic)


def test_survives_kill_at_each_failpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """For each failpoint in put, complete and delete, kills the first process that reaches it."""
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    armed = tmp_path / "armed"
    armed.mkdir()
    settings = {"PYTHONPATH": AT_FAILPOINTS, "FAILPOINTS": armed, "FAILPOINT_NAMES": " ".join(FAILPOINTS)}
    for name, value in settings.items():
        monkeypatch.setenv(name, str(value))
    cluster = OrreryCluster(tmp_path / "objects", services="objects")
    traffic = start_traffic(cluster, tmp_path / "history.jsonl")
    try:
        traffic.wait("served")
        for name in FAILPOINTS:
            (armed / name).touch()
            wait_for(f"a process is killed at {name}", lambda: not all(row["pid"] for row in cluster.status()), 20, 0.5)
            cluster.command("start", next(row["node"] for row in cluster.status() if not row["pid"]))
            assert traffic.wait("served") < UNSERVED_S_MAX
        assert_history_valid(traffic)
    finally:
        traffic.close()
        cluster.close()


@pytest.mark.rotating
def test_loss_of_two_drives(cluster: OrreryCluster, traffic: Traffic) -> None:
    """Removes two drive directories during writes, then restarts their processes with empty drives."""
    lost = {"objects-1": 0, "objects-3": 1}
    for node, number in lost.items():
        shutil.rmtree(drive(cluster, node, number))
    assert traffic.wait("served") < UNSERVED_S_MAX
    for node in lost:
        cluster.command("stop", node)
        cluster.command("start", node)
        assert traffic.wait("served") < UNSERVED_S_MAX
    assert_history_valid(traffic)


def test_flipped_bits(cluster: OrreryCluster, traffic: Traffic) -> None:
    """Flips bits throughout all files of two drives while they are being read."""
    for node in ("objects-1", "objects-2"):
        flipped = sum(flip_bits(path) for path in drive(cluster, node, 0).rglob("*") if path.is_file())
        assert flipped, f"nothing was damaged on {node}"
    assert traffic.wait("served") < UNSERVED_S_MAX
    assert_history_valid(traffic)


def flip_bits(path: Path) -> int:
    """Flips bits in a file and returns their number."""
    places = range(DAMAGED_EVERY_BYTES // 2, path.stat().st_size, DAMAGED_EVERY_BYTES)
    with path.open("r+b") as file:
        for place in places:
            file.seek(place)
            byte = file.read(1)[0]
            file.seek(place)
            file.write(bytes([byte ^ 0x10]))
    return len(places)


@pytest.mark.rotating
def test_survives_drive_rollback(cluster: OrreryCluster, traffic: Traffic, tmp_path: Path) -> None:
    """A drive is rolled back: recent writes are missing and deleted data reappears."""
    node = "objects-2"
    old = drive(cluster, node, 0)
    cluster.command("stop", node)
    shutil.copytree(old, tmp_path / "old")
    cluster.command("start", node)
    traffic.wait("served")
    traffic.wait("much_written")
    cluster.command("stop", node)
    shutil.rmtree(old)
    shutil.copytree(tmp_path / "old", old)
    cluster.command("start", node)
    assert traffic.wait("served") < UNSERVED_S_MAX
    assert_history_valid(traffic)


@pytest.mark.rotating
def test_survives_a_full_drive(tmp_path: Path) -> None:
    """One drive is on a small file system that fills up. The other drives take the writes, and no data is lost."""
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    folder = tmp_path / "objects"
    small = folder / "data" / "objects-1" / "drives" / "0"
    small.mkdir(parents=True)
    mounting = ("mount", "-t", "tmpfs", "-o", f"size={FULL_BYTES}", "orrery-test", str(small))
    if os.geteuid() != 0 or subprocess.run(mounting, capture_output=True, check=False).returncode != 0:
        pytest.skip("a small disk cannot be mounted here: root is needed")
    try:
        cluster = OrreryCluster(folder, services="objects")
        try:
            traffic = start_traffic(cluster, tmp_path / "history.jsonl")
            try:
                traffic.wait("served")
                traffic.wait("much_written")
                assert shutil.disk_usage(small).free < RESERVED_BYTES + (4 << 20)
                assert traffic.wait("served") < UNSERVED_S_MAX
                assert_history_valid(traffic)
            finally:
                traffic.close()
        finally:
            cluster.close()
    finally:
        subprocess.run(("umount", str(small)), check=True)
