"""The choice of ports for test clusters."""

import pytest

from cluster.deployment.catalog import SERVICES
from orrery.supervision.layout import PORT_SPAN
from tests.conformance.clusters import port_offsets
from tests.unit import free_ports


@pytest.mark.parametrize("services", ["telemetry", "kv,telemetry", "all"])
def test_a_block_is_skipped_if_a_port_of_an_optional_service_is_taken(
    services: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken = 12_000 + SERVICES["telemetry"].first_port
    monkeypatch.setattr(free_ports, "OWN_CLUSTER_PORTS", range(12_000, 20_000))
    monkeypatch.setattr(free_ports, "_blocks", iter([12_000, 19_750, 13_000]))
    monkeypatch.setattr(free_ports, "_is_free", lambda port: port != taken)
    # The ports of telemetry in the second block would lie outside the worker's share.
    assert free_ports.free_block(port_offsets(services)) == 13_000


@pytest.mark.parametrize("workers", range(1, 9))
def test_workers_have_separate_ports_for_a_whole_cluster(workers: int) -> None:
    shares = [free_ports._cluster_ports_of(worker, workers) for worker in range(workers)]
    assert min(map(len, shares)) >= PORT_SPAN
    assert len(set().union(*shares)) == sum(map(len, shares))
