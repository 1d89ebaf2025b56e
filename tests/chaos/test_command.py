"""End-to-end tests of `orrery chaos`: it passes a correct cluster and fails one that violates its guarantees."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clusters import ORRERY, OrreryCluster, orrery_skip_reason

RUN_SECONDS_MAX = 200.0

pytestmark = pytest.mark.timeout(240)


def chaos(directory: Path, *arguments: str) -> tuple[int, dict[str, Any]]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    command = [str(ORRERY), "chaos", *arguments, "--hold", "2", "--json", "--data-dir", str(directory)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    print(done.stderr)
    assert done.stdout, f"exit code {done.returncode}: {done.stderr[-1500:]}"
    return done.returncode, json.loads(done.stdout)


@pytest.mark.rotating
def test_existing_cluster_passes_and_is_left_healthy(tmp_path: Path) -> None:
    """Runs all services under faults that no other whole-cluster test covers."""
    cluster = OrreryCluster(tmp_path / "orrery", services="lock,registry,broker,objects")
    try:
        faults = "partition,one-way,pause,full-disks"
        code, report = chaos(tmp_path / "orrery", "--faults", faults, "--duration", "1", "--seed", "3")
        assert (code, report["verdict"]) == (0, "yes"), report
        assert {each["fault"] for each in report["episodes"]} == set(faults.split(","))
        assert set(report["services"]) == {"kv", "lock", "registry", "broker", "objects"}
        assert set(report["restored"]) == set(report["services"])
        assert all(row["state"] == "running" for row in cluster.status())
        assert not any(row["faults"]["paused"] or row["faults"]["cut_to"] for row in cluster.status())
    finally:
        cluster.close()


def test_loss_of_acknowledged_data_is_detected(tmp_path: Path) -> None:
    code, report = chaos(tmp_path, "kv", "--faults", "wipe", "--duration", "1")
    assert (code, report["verdict"]) == (1, "no"), report


@pytest.mark.rotating
def test_cache_with_delegated_shards_passes(tmp_path: Path) -> None:
    cluster = OrreryCluster(tmp_path, services="cache", options=["--set", "cache.lend_at=1"])
    try:
        code, report = chaos(tmp_path, "cache", "--faults", "kill,pause,partition", "--duration", "1")
        assert (code, report["verdict"]) == (0, "yes"), report
    finally:
        cluster.close()


def test_membership_changes_and_restarts_pass(tmp_path: Path) -> None:
    code, report = chaos(tmp_path, "cache", "--faults", "members,restarts", "--duration", "1", "--no-backup")
    assert (code, report["verdict"]) == (0, "yes"), report
    assert {each["fault"] for each in report["episodes"]} == {"members", "restarts"}
