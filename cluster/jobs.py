"""Background jobs: a job that fails is reported and restarted with backoff, and the process continues.

    spawn_job(scope, "retention", self._run_retention)

    for bucket in buckets:
        with job_item("lifecycle", bucket.name):        # a failure skips only this bucket
            await self._expire(bucket)

A job must be safe to start again after an exception. Errors that make the node's own data unreliable are never caught.
Outside a process of the service framework there is no monitor, and all errors propagate.
Decision: docs/decisions/0109-background-jobs.md.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.raft.driver.errors import HostStopped, ReplicaCorrupted
from cluster.telemetry.series import labelled_metric_family
from net.resilience.retries import Backoff
from runtime import Clock, Randomness
from runtime.disk import SyncFailed
from runtime.tasks import TaskScope
from storage.engine import Corruption
from storage.wal.recovery import WalCorrupted

BACKOFF = Backoff(base_delay_s=1.0, delay_s_max=60.0)
FAILING_S = 300.0
"""The time after its last failure for which a job counts as failing. It exceeds the longest backoff."""
ITEM_LOG_INTERVAL_S = 10.0
"""The minimum time between two log records about the skipped items of one job."""
FATAL_ERRORS = (SyncFailed, Corruption, WalCorrupted, ReplicaCorrupted, HostStopped, MemoryError)

Work = Callable[[], Coroutine[object, None, None]]

_log = logging.getLogger(__name__)


class JobMonitor(Collector):
    """The failures of one process's background jobs, as metrics and as notices for `orrery status`."""

    def __init__(self, clock: Clock, random: Randomness) -> None:
        self.fail_fast = False
        """Whether all errors propagate. The simulator sets it, so that a failing job fails the run."""
        self._clock = clock
        self._random = random
        self._failures = Counter[str]()
        self._failed_s: dict[str, float] = {}
        self._item_logged_s: dict[str, float] = {}

    def install(self) -> None:
        """Monitors the jobs of the current task, and of all tasks that it starts."""
        _MONITOR.set(self)

    def job_failed(self, name: str, item: str, error: Exception, earlier_failures: int) -> float:
        """Reports the failure of a job, and returns the seconds to wait before restarting it."""
        self._count(name)
        delay_s = BACKOFF.delay_s(earlier_failures, self._random)
        fields = {"job": name, "item": item, "retry_s": round(delay_s, 1)}
        _log.error("a background job failed and will be restarted", extra=fields, exc_info=error)
        return delay_s

    def item_failed(self, name: str, item: str, error: Exception) -> None:
        """Reports an item that a job has skipped."""
        self._count(name)
        now_s = self._clock.monotonic_s()
        if name not in self._item_logged_s or now_s - self._item_logged_s[name] >= ITEM_LOG_INTERVAL_S:
            self._item_logged_s[name] = now_s
            _log.error("a background job skipped an item", extra={"job": name, "item": item}, exc_info=error)

    def _count(self, name: str) -> None:
        self._failures[name] += 1
        self._failed_s[name] = self._clock.monotonic_s()

    def _is_failing(self, name: str) -> bool:
        return self._clock.monotonic_s() - self._failed_s[name] < FAILING_S

    def notices(self) -> list[str]:
        """Returns one sentence for each failing job."""
        failing = filter(self._is_failing, sorted(self._failures))
        return [f"The background job '{name}' has failed recently; see the node's log." for name in failing]

    def collect(self) -> Iterator[Metric]:
        yield labelled_metric_family(
            CounterMetricFamily,
            "orrery_background_job_failures",
            "Failures of a background job, including items that it skipped.",
            ("name",),
            list(self._failures.items()),
        )
        yield labelled_metric_family(
            GaugeMetricFamily,
            "orrery_background_job_failing",
            "1 if a background job has failed or skipped an item in the last 5 minutes.",
            ("name",),
            [(name, self._is_failing(name)) for name in self._failures],
        )


_MONITOR: ContextVar[JobMonitor | None] = ContextVar("job monitor", default=None)


def spawn_job(scope: TaskScope, name: str, work: Work) -> asyncio.Task[None]:
    """Starts `run_job` as a task of `scope`."""
    return scope.spawn(run_job(name, work), name=name)


async def run_job(name: str, work: Work, item: str = "") -> None:
    """Calls `work` until it returns, with backoff after each failure.

    `name` is a metric label, so it must not contain user input. `item` names the job's queue or shard in the log.
    """
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    failures = 0
    assert task is not None
    while True:
        began_s = loop.time()
        try:
            # In Python 3.11 a failing task group can leave a cancellation request on its task. A separate task keeps
            # that from looking like the cancellation of the job.
            return await asyncio.create_task(work(), name=task.get_name())
        except Exception as error:
            if (monitor := _monitor_for(error)) is None:
                raise
            if loop.time() - began_s > FAILING_S:
                failures = 0
            delay_s = monitor.job_failed(name, item, error, failures)
        if task.cancelling():  # The job failed while it was being cancelled.
            raise asyncio.CancelledError
        failures += 1
        await asyncio.sleep(delay_s)


@contextmanager
def job_item(name: str, item: str) -> Iterator[None]:
    """Reports and suppresses a failure to process one item, so that the job `name` continues with the next."""
    try:
        yield
    except Exception as error:
        task = asyncio.current_task()
        monitor = _monitor_for(error)
        is_cancelling = task is not None and task.cancelling() > 0
        if monitor is None or is_cancelling:
            raise
        monitor.item_failed(name, item, error)


def _monitor_for(error: Exception) -> JobMonitor | None:
    """Returns the monitor to report an error to, or None if the error must propagate."""
    monitor = _MONITOR.get()
    if monitor is None or monitor.fail_fast or _is_fatal(error):
        return None
    return monitor


def _is_fatal(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_fatal, error.exceptions))
    return isinstance(error, FATAL_ERRORS)
