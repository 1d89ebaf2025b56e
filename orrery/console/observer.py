"""Polls the cluster: at most once a second while browsers are connected, and less often to record history."""

import asyncio
import math
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.deployment.topology import Node
from orrery.console.clusters import LocalCluster
from orrery.console.history import HistoryWriter
from orrery.console.registered_applications import registered_applications
from orrery.console.samples import MetricsSample, ProcessRates, compute_rates, scrape_metrics
from orrery.console.snapshot import ApplicationStatus, ClusterSnapshot, HistoryEntry, PlotPoint, build_snapshot
from orrery.console.waiting import EVERY_S
from orrery.monitoring.status import StatusReport
from plugin.errors import OperatorError
from runtime.decode_errors import DECODE_ERRORS
from runtime.tasks import wait_for_event

INTERVAL_S = 1.0
PLOT_POINTS_MAX = 300
"""Maximum number of one-second plot points: five minutes of continuous polling."""
CONCURRENT_REQUESTS_MAX = 16
CHANGES_MAX = 100
SCRAPE_INTERVAL_S_MIN = 1.5 * INTERVAL_S
"""Minimum seconds between metric scrapes. Rendering its metrics takes a process several milliseconds."""
SAMPLE_AGE_S_MAX = 2 * EVERY_S
"""Samples older than this many seconds are discarded, because rates would be averaged over the gap."""


class ClusterObserver:
    """Polls the cluster on demand. It is idle unless `next_snapshot` or `record_history` is awaited."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._history = HistoryWriter(cluster.directory.console_history)
        self._samples: dict[str, MetricsSample] = {}
        self._rates: dict[str, ProcessRates] = {}
        self._applications: list[ApplicationStatus] = []
        self._poll_task: asyncio.Task[ClusterSnapshot] | None = None
        self._poll_started_s = 0.0
        self._last_scrape_s = 0.0
        self._poll_requested = asyncio.Event()
        self.moments: deque[PlotPoint] = deque(maxlen=PLOT_POINTS_MAX)
        self._changes: deque[HistoryEntry] = deque(maxlen=CHANGES_MAX)
        """The history entries of the polls in which the cluster's state changed."""

    async def next_snapshot(self) -> ClusterSnapshot:
        """Returns the result of the next poll. Concurrent callers share one poll. Raises OperatorError."""
        if self._poll_task is None or self._poll_task.done():
            self._poll_task = asyncio.create_task(self._poll())
        return await asyncio.shield(self._poll_task)

    def poll_now(self) -> None:
        """Starts the next poll immediately, so that the result of a user's action appears promptly."""
        self._poll_requested.set()

    def fault_count(self, node: str) -> int:
        """Returns the number of the node's cut links in the last poll, plus one if the node was not ready."""
        if not self._changes:
            return 0
        latest = self._changes[-1]
        count = sum(1 for link in latest.cuts if node in link)
        if any(process.node == node and process.state != "running" for process in latest.processes):
            count += 1
        return count

    async def record_history(self) -> None:
        while True:
            with suppress(OperatorError, OSError):  # No cluster exists, or the disk is full.
                snapshot = await self.next_snapshot()
                entry = snapshot.history_entry
                self._history.append(msgspec.to_builtins(entry.moment), entry.state_fields)
            await asyncio.sleep(EVERY_S)

    def load_history(self) -> tuple[list[PlotPoint], list[HistoryEntry]]:
        """Returns the recorded plot points and process state changes with which a new console page starts."""
        stored = [entry for file in self._history.files for entry in _read_history_entries(file)]
        # Stored entries cover only the time before the oldest entry in memory.
        oldest_point_s = self.moments[0].at_s if self.moments else math.inf
        oldest_change_s = self._changes[0].moment.at_s if self._changes else math.inf
        stored_points = [entry.moment for entry in stored if entry.moment.at_s < oldest_point_s]
        stored_changes = [entry for entry in stored if entry.processes and entry.moment.at_s < oldest_change_s]
        return [*stored_points, *self.moments], [*stored_changes, *self._changes]

    async def _poll(self) -> ClusterSnapshot:
        await wait_for_event(self._poll_requested, self._poll_started_s + INTERVAL_S - time.monotonic())
        self._poll_requested.clear()
        self._poll_started_s = time.monotonic()
        sample_age_s = self._poll_started_s - self._last_scrape_s
        if sample_age_s > SAMPLE_AGE_S_MAX:
            self._samples = {}
            self._rates = {}
        should_scrape = not self._rates or sample_age_s > SCRAPE_INTERVAL_S_MIN
        loop = asyncio.get_running_loop()
        nodes, report, samples = await loop.run_in_executor(None, self._query_cluster, should_scrape)
        if should_scrape:
            rates = {
                name: compute_rates(self._samples[name], new) for name, new in samples.items() if name in self._samples
            }
            self._rates = {name: node_rates for name, node_rates in rates.items() if node_rates is not None}
            self._samples = samples
            self._last_scrape_s = self._poll_started_s
        snapshot = build_snapshot(nodes, report, self._samples, self._rates, time.time())
        snapshot = msgspec.structs.replace(snapshot, applications=self._applications)
        self.moments.append(snapshot.moment)
        entry = snapshot.history_entry
        if not self._changes or entry.state_fields != self._changes[-1].state_fields:
            self._changes.append(entry)
        return snapshot

    def _query_cluster(self, should_scrape: bool) -> tuple[list[Node], StatusReport, dict[str, MetricsSample]]:
        nodes = self._cluster.nodes()
        with ThreadPoolExecutor(CONCURRENT_REQUESTS_MAX) as pool:
            pending_report = pool.submit(self._cluster.status_report, nodes)
            samples = {}
            if should_scrape:
                for node, sample in zip(nodes, pool.map(_scrape_node, nodes), strict=True):
                    if sample is not None:
                        samples[node.name] = sample
            report = pending_report.result()
        if should_scrape:
            self._applications = registered_applications(nodes, report.registry.source)
        return nodes, report, samples


def _read_history_entries(history: Path) -> Iterator[HistoryEntry]:
    with suppress(OSError):
        for line in history.read_bytes().splitlines():
            with suppress(*DECODE_ERRORS):  # A full disk can leave a partial line.
                yield msgspec.json.decode(line, type=HistoryEntry)


def _scrape_node(node: Node) -> MetricsSample | None:
    return scrape_metrics(node.host, node.ports["admin"], node.client_certificate)
