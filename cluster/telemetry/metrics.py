"""The metrics registry of a process, and the metrics that all processes have."""

import asyncio

from prometheus_client import CollectorRegistry, GCCollector, Histogram, PlatformCollector, ProcessCollector
from prometheus_client import Info as InfoMetric
from prometheus_client.registry import Collector

from cluster.version import VERSION
from runtime.timers import aligned_delay_s

LAG_SAMPLE_S = 1.0
"""Seconds between samples of the event-loop lag. Longer stalls are always detected, and shorter ones with the same
probability as a request hitting them. More frequent samples would need their own wakeups in an idle process.
"""
_LAG_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)


class ProcessRegistry(CollectorRegistry):
    """A registry that can remove the collectors of a service that restarts inside its process."""

    def __init__(self) -> None:
        self.removable: list[Collector] = []
        """The collectors that were registered since this list was last cleared."""
        super().__init__(auto_describe=False)

    def register(self, collector: Collector) -> None:
        super().register(collector)
        self.removable.append(collector)

    def unregister_removable(self) -> None:
        while self.removable:
            self.unregister(self.removable.pop())


def process_registry(service: str = "", node: str = "") -> ProcessRegistry:
    """Returns a new registry with metrics for CPU, memory, descriptors, start time, garbage collection and the build.

    The global registry of prometheus_client is not used, because tests and simulations run many processes in one
    interpreter. The names follow Prometheus conventions: `process_cpu_seconds_total`, `process_resident_memory_bytes`,
    `process_open_fds`, `process_start_time_seconds`, `python_gc_collections_total`.
    """
    registry = ProcessRegistry()
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    build = InfoMetric("orrery_build", "The version, service and node name of this process.", registry=registry)
    build.info({"version": VERSION, "service": service, "node": node})
    return registry


class LoopLagMonitor:
    """Measures event loop lag by scheduling a callback and recording how late it runs."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._histogram = Histogram(
            "orrery_event_loop_lag_seconds",
            "Event-loop lag: seconds between the time a timer is due and the time it runs.",
            buckets=_LAG_BUCKETS_S,
            registry=registry,
        )
        self._handle: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._schedule_sample(asyncio.get_running_loop())

    def stop(self) -> None:
        """Stops sampling. Safe to call if it never started."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _schedule_sample(self, loop: asyncio.AbstractEventLoop) -> None:
        due_s = loop.time() + aligned_delay_s(LAG_SAMPLE_S)
        self._handle = loop.call_at(due_s, self.sample, loop, due_s)

    def sample(self, loop: asyncio.AbstractEventLoop, due_s: float) -> None:
        """Records a sample that was due at loop time `due_s`, and schedules the next."""
        # Event loops round timers to a millisecond, so one may fire slightly early.
        self._histogram.observe(max(0.0, loop.time() - due_s))
        self._schedule_sample(loop)
