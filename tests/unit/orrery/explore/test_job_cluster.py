"""Tests which of the logged faults are attributed to the explorer's rule."""

from types import SimpleNamespace

import pytest

from orrery.explore import job_cluster
from tests.unit.orrery.explore.observations import request


@pytest.mark.parametrize(
    ("logged", "counted", "faults", "hits"),
    [
        (["SET:a drop-response", "INCR:a drop-response"], 1, [1], 1),
        (["INCR:a drop-request", "INCR:a drop-response"], 1, [1], 1),
        (["INCR:a drop-response", "INCR:a drop-response"], 1, [1], 1),
        (["SET:a drop-response"], 0, [], 0),
        (["INCR:a ", "INCR:a drop-response"], 0, [1], 1),
    ],
    ids=["other request", "other fault", "other number", "not reached", "counts lost in a reset"],
)
def test_a_tests_own_rule_is_not_taken_for_the_explorers(monkeypatch, logged, counted, faults, hits):
    pairs = [each.split(" ") for each in logged]
    pages = [[request(f"redis:{name}", fault=fault, time=1e12) for name, fault in pairs]]
    node = SimpleNamespace(skip=lambda _: None, read=lambda _: pages.pop() if pages else [], overwritten=hits)
    response = SimpleNamespace(rules=[SimpleNamespace(id="1", hits=counted)])
    client = SimpleNamespace(add=lambda _: response, clear=lambda: response)
    monkeypatch.setattr(job_cluster, "ControllerProcess", lambda *_: SimpleNamespace(data_dir="", close=lambda: None))
    monkeypatch.setattr(job_cluster, "local_nodes", lambda _: [node])
    monkeypatch.setattr(job_cluster, "FaultClient", lambda _: client)
    cluster = job_cluster.JobCluster()
    cluster.start_recording("redis:INCR:a#2 drop-response")
    entries, found = cluster.stop_recording()
    cluster.close()
    assert cluster.has_lost_requests == bool(node.overwritten)
    assert ([position for position, entry in enumerate(entries) if entry.fault], found) == (faults, hits)
