"""All viewers share one rate-limited poll of the cluster, and nothing is polled when there are no viewers."""

import asyncio

import pytest

from cluster.deployment.topology import Node
from orrery.console import observer as module
from orrery.console.clusters import LocalCluster
from orrery.console.observer import ClusterObserver
from orrery.console.samples import MetricsSample
from orrery.monitoring.registry_health import RegistryHealth
from orrery.monitoring.status import StatusReport
from plugin.local.state import ClusterDirectory


class RecordingObserver(ClusterObserver):
    """An observer that records the times of its polls instead of querying a cluster."""

    def __init__(self) -> None:
        super().__init__(LocalCluster(ClusterDirectory("nowhere")))
        self.asked_s: list[float] = []

    def _query_cluster(self, should_scrape: bool) -> tuple[list[Node], StatusReport, dict[str, MetricsSample]]:
        self.asked_s.append(self._poll_started_s)
        return [], StatusReport([], RegistryHealth()), {}


async def test_concurrent_viewers_share_one_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "INTERVAL_S", 0.1)
    observer = RecordingObserver()
    for _ in range(3):
        pictures = await asyncio.gather(*(observer.next_snapshot() for _ in range(10)))
        assert all(picture is pictures[0] for picture in pictures)
    first, second, third = observer.asked_s
    assert min(second - first, third - second) > 0.09
    assert len(observer.moments) == 3


async def test_forced_refresh_skips_poll_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "INTERVAL_S", 1000.0)
    observer = RecordingObserver()
    observer.poll_now()
    await observer.next_snapshot()
    observer.poll_now()
    async with asyncio.timeout(10):
        await observer.next_snapshot()
    assert len(observer.asked_s) == 2
