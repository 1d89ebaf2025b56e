"""The cluster view that the console builds from process status and metrics."""

import json
from dataclasses import replace

import msgspec

from cluster.deployment.topology import Node
from orrery.console.samples import MetricsSample, ProcessRates
from orrery.console.snapshot import build_snapshot
from orrery.monitoring.registry_health import RegistryHealth
from orrery.monitoring.status import InjectedFaults, StatusReport, StatusRow

NODES = [Node.on_shared_host(f"kv-{number}", "kv", "127.0.0.1", 20_000) for number in (1, 2, 3)]


def row(node: Node, role: str = "follower", faults: InjectedFaults | None = None) -> StatusRow:
    return StatusRow(
        service="kv",
        node=node.name,
        pid=7,
        state="running",
        role=role,
        endpoints=dict(node.endpoints),
        data_dir="",
        uptime_s=1.0,
        health="passing",
        health_age_s=0.0,
        problem="",
        notices=[],
        majority=True,
        faults=faults or InjectedFaults(paused=False, cut_to=[]),
    )


def test_missing_leader_is_distinguished_from_lost_quorum() -> None:
    def lacks(*roles: str) -> object:
        rows = [replace(row(node, role), majority=False) for node, role in zip(NODES, roles, strict=True)]
        return build_snapshot(NODES, StatusReport(rows, RegistryHealth()), {}, {}, 5.0).lacks

    assert lacks("", "follower", "follower") == {"kv": "leader"}
    assert lacks("", "", "follower") == {"kv": "majority"}


def test_replica_of_a_removed_node_is_reported() -> None:
    def degraded(*missing: str) -> object:
        rows = [replace(row(node), replicas=["kv-1", "kv-2", "kv-4"], missing_replicas=[*missing]) for node in NODES]
        return msgspec.to_builtins(build_snapshot(NODES, StatusReport(rows, RegistryHealth()), {}, {}, 5.0).degraded)

    message = (
        "kv has 2 of 3 replicas; missing: kv-4 (removed). "
        "To regain the replicas of a removed node, restore a backup into a new cluster."
    )
    assert degraded() == {}
    assert degraded("kv-4") == {"kv": {"available": 2, "expected": 3, "message": message}}


def rates(sent: dict[str, float], received: dict[str, float]) -> ProcessRates:
    return ProcessRates(cpu=0.5, requests=10.0, took={0.01: 100.0, float("inf"): 100.0}, sent=sent, received=received)


def test_link_traffic_sums_connections_from_both_ends() -> None:
    first, second, third = NODES
    cut = InjectedFaults(paused=True, cut_to=["kv-1"])
    report = StatusReport([row(first, "leader"), row(second), row(third, faults=cut)], RegistryHealth())
    measured = {
        "kv-1": rates({second.address("peer"): 100.0, "10.0.0.1:80": 5.0}, {second.address("peer"): 20.0}),
        "kv-2": rates({first.address("client"): 3.0}, {first.address("client"): 4.0}),
    }
    samples = {"kv-1": MetricsSample(0.0, groups={"leader": 2, "follower": 1}, memory_bytes=9.0)}
    picture = json.loads(msgspec.json.encode(build_snapshot(NODES, report, samples, measured, 5.0)))
    links = {(link["source"], link["target"]): link["bytes"] for link in picture["links"]}
    assert links == {("kv-1", "kv-2"): 104.0, ("kv-2", "kv-1"): 23.0}
    assert picture["moment"]["requests"] == {"kv": 20.0}
    assert 0.009 < picture["moment"]["latency_s"]["kv"] < 0.01
    assert picture["cuts"] == [["kv-3", "kv-1"]]
    leader, follower, paused = picture["processes"]
    assert (leader["led"], leader["groups"], leader["requests"]) == (2, 3, 10.0)
    assert follower["groups"] == 0
    assert (paused["state"], paused["requests"]) == ("paused", None)
