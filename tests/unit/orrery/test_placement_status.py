"""`orrery status`, rolling restarts and the console judge majorities by shard."""

import json
from dataclasses import asdict, fields, replace

import msgspec
import pytest

from cluster.placement.summary import PlacementSummary, ShardSummary
from orrery.console.snapshot import build_snapshot
from orrery.maintenance import rolling
from orrery.monitoring.placement_status import ShardStatus
from orrery.monitoring.registry_health import RegistryHealth
from orrery.monitoring.status import ProcessInfo, StatusReport, format_status, with_health_and_quorum, with_placement
from plugin.errors import OperatorError
from plugin.local.state import ClusterState, NodeState
from tests.unit.orrery.console.test_snapshot import NODES, row

NAMES = [f"objects-{number}" for number in range(1, 7)]


def shard(group: int, *numbers: int, **changes: object) -> ShardSummary:
    nodes = [f"objects-{number}" for number in numbers]
    return msgspec.structs.replace(ShardSummary(group, nodes, [], 0, nodes[0], 1000, "", [], ""), **changes)


def report(*shards: ShardSummary, down: tuple[int, ...] = (), has_allocator: bool = True) -> StatusReport:
    """Returns the status of six nodes. The first Raft group moves too, so no group is on all of them."""
    summary = PlacementSummary(3, dict.fromkeys(NAMES, ""), list(shards))
    reports = []
    for number, name in enumerate(NAMES, 1):
        is_leader = has_allocator and number == 1
        sections = {"placement": summary} if is_leader else {"placement_table": {"version": 1, "placement": summary}}
        info = msgspec.json.decode(msgspec.json.encode({"pid": 7, **sections}), type=ProcessInfo)
        own = replace(row(NODES[0], role="leader" if is_leader else ""), service="objects", node=name)
        reports.append((replace(own, state="killed", pid=None), ProcessInfo()) if number in down else (own, info))
    return with_health_and_quorum(with_placement(reports), RegistryHealth())


def test_json_has_the_fields_of_the_allocators_summary() -> None:
    assert tuple(each.name for each in fields(ShardStatus)) == ShardSummary.__struct_fields__
    placement = json.loads(json.dumps(asdict(report(shard(1, 1, 2, 3)).rows[0])))["placement"]
    assert (placement["replicas"], placement["shards"][0]["nodes"]) == (3, NAMES[:3])


def test_two_of_six_nodes_can_be_the_majority_of_a_shard() -> None:
    status = report(shard(1, 1, 2, 3), shard(2, 4, 5, 6), down=(5, 6))
    assert [each.majority for each in status.rows] == [False] * 6
    assert "no majority in 1 of 2 shards (2); unavailable: objects-5, objects-6." in format_status(status)
    assert build_snapshot([], status, {}, {}, 5.0).lacks == {"objects": "majority"}


def test_half_of_the_nodes_can_be_down_while_every_shard_has_a_majority() -> None:
    status = report(shard(1, 1, 2, 4), shard(2, 2, 3, 5), shard(3, 3, 1, 6), down=(4, 5, 6))
    assert [each.majority for each in status.rows] == [True] * 6
    assert "objects lacks replicas of 3 of 3 shards (1, 2, 3); down or catching up: objects-4," in format_status(status)
    degraded = build_snapshot([], status, {}, {}, 5.0).degraded["objects"]
    assert (degraded.available, degraded.expected) == (6, 9)


def test_shard_without_a_leader_is_named() -> None:
    status = report(shard(1, 1, 2, 3), shard(2, 4, 5, 6), down=(4,))
    assert "objects has no leader now in 1 of 2 shards (2)" in format_status(status)
    assert build_snapshot([], status, {}, {}, 5.0).lacks == {"objects": "leader"}


def test_copy_of_the_table_names_the_lost_shards_while_no_allocator_runs() -> None:
    status = report(shard(1, 1, 2, 3), shard(2, 4, 5, 6), down=(1, 2), has_allocator=False)
    assert "no majority in 1 of 2 shards (1); unavailable: objects-1, objects-2." in format_status(status)
    assert "no node that responds can read the placement" in format_status(report(has_allocator=False))


def test_moves_and_declined_moves_are_shown() -> None:
    moving = shard(1, 1, 2, 3, moving_to="objects-4", moving_from=["objects-3"])
    status = report(moving, shard(2, 1, 2, 3, declined="no node has room"))
    notes = [
        "objects is moving a replica of shard 1 from objects-3 to objects-4.",
        "objects is not moving 1 of 2 shards (2): no node has room.",
    ]
    assert format_status(status).endswith("\n".join(notes))
    table = build_snapshot([], status, {}, {}, 5.0).placement["objects"]
    assert table.notes == notes
    assert [(cells[2], cells[5]) for cells in table.rows[2:5]] == [("2", "1 out"), ("0", "1 in"), ("0", "-")]


@pytest.mark.parametrize(
    ("summary", "unready", "needed"),
    [
        (shard(2, 2, 3, 4), "", []),
        (shard(2, 2, 3, 4), "objects-5", []),
        (shard(2, 2, 3, 4), "objects-3", ["objects-3"]),
        (shard(2, 2, 3, 4, unavailable=["objects-4"]), "", ["objects-4"]),
        (shard(2, 2, 3, 4, unavailable=["objects-2"]), "", []),
        (shard(2, 2, 3, 4, unavailable=["objects-3", "objects-4"]), "", []),
        (shard(2, 2, 3, 4, moving_to="objects-5", moving_from=["objects-4"]), "objects-5", ["objects-5"]),
    ],
)
def test_restart_waits_for_the_other_replicas_of_its_shards(summary, unready, needed, monkeypatch) -> None:
    state = ClusterState("127.0.0.1", 20000, "standard", "token", {name: NodeState("objects") for name in NAMES})
    monkeypatch.setattr(NodeState, "is_active", True)
    monkeypatch.setattr(rolling, "fetch_placement", lambda nodes: report(summary).rows[0].placement)
    monkeypatch.setattr(rolling, "unready_reason", lambda node: "catching up" if node.name == unready else None)
    assert rolling._peers_needed_by_shards(state, "objects-2") == needed
    if needed:
        monkeypatch.setattr(NodeState, "is_active", property(lambda node: node is not state.nodes[needed[0]]))
        with pytest.raises(OperatorError, match=f"shard 2 has a replica on {needed[0]}, which is not running"):
            rolling._peers_needed_by_shards(state, "objects-2")
