"""The summary that `orrery status` derives from its rows."""

from dataclasses import replace

import pytest

from orrery.monitoring.registry_health import RegistryHealth
from orrery.monitoring.status import StatusReport, StatusRow, format_status, with_health_and_quorum
from tests.unit.orrery.console.test_snapshot import NODES, row


@pytest.mark.parametrize("service", ["kv", "broker", "objects"])
def test_stale_registry_warning_appears_only_for_kv(service: str) -> None:
    rows = [replace(row(node, role=""), service=service, majority=False) for node in NODES]
    text = format_status(StatusReport(rows, RegistryHealth()))
    assert f"{service} has no majority: 0 of 3 members are available, 2 required. It rejects writes" in text
    assert ("the registry receives no updates" in text) is (service == "kv")


METADATA_NODES = ["objects-1", "objects-2", "objects-3"]


def objects_row(number: int, role: str, *, state: str = "running", missing: tuple[str, ...] = ()) -> StatusRow:
    """Returns a node's own report. A node without a role has no replicas, or does not respond."""
    return replace(
        row(NODES[0], role=role),
        service="objects",
        node=f"objects-{number}",
        state=state,
        replicas=METADATA_NODES if role else [],
        missing_replicas=list(missing),
    )


def test_nodes_without_replicas_are_not_missing_and_not_part_of_the_quorum() -> None:
    rows = [objects_row(number, role) for number, role in enumerate(["leader", "follower", "follower", "", "", ""], 1)]
    report = with_health_and_quorum(rows, RegistryHealth())
    assert [(each.majority, each.replicas, each.missing_replicas) for each in report.rows] == [
        (True, METADATA_NODES, [])
    ] * 6
    assert "replicas" not in format_status(report)


def test_replicas_of_killed_and_removed_nodes_are_missing() -> None:
    rows = [objects_row(2, "leader", missing=("objects-1",)), objects_row(3, "", state="killed"), objects_row(4, "")]
    report = with_health_and_quorum(rows, RegistryHealth())
    assert [each.missing_replicas for each in report.rows] == [["objects-1", "objects-3"]] * 3
    text = format_status(report)
    assert "objects has 1 of 3 replicas; missing: objects-1 (removed), objects-3 (killed). To regain" in text


def test_leader_reports_missing_replicas_instead_of_a_partitioned_member() -> None:
    stale = objects_row(1, "follower", state="unready", missing=("objects-3",))
    report = with_health_and_quorum([stale, objects_row(2, "leader"), objects_row(3, "follower")], RegistryHealth())
    assert [each.missing_replicas for each in report.rows] == [[]] * 3
