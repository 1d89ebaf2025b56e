"""The worker process, which runs all mirrors in turn and maintains their tables.

It reads assignments from standard input and writes reports to standard output. It exits when its input ends, which
also happens when the service is killed. It is safe to kill at any time, and to run beside another worker.
It is killed above its memory limit, and the next worker skips the action that was running.
"""

import gc
import os
import signal
import sys
import threading  # noqa: TID251 - the worker is a blocking program that never runs in the simulator
import time  # noqa: TID251
from collections.abc import Callable, Iterator
from functools import partial
from queue import SimpleQueue

import msgspec
import pyarrow as pa
from confluent_kafka import KafkaException
from msgspec.structs import replace
from requests import RequestException

from runtime import Clock
from runtime.real import SystemClock
from runtime.real.memory_limit import MemoryLimit
from services.tables.client.catalog import CatalogClient
from services.tables.client.errors import UnsupportedTableError
from services.tables.maintenance.run import maintain
from services.tables.mirror.copier import Copier, Observations
from services.tables.mirror.definition import (
    COMPACTION_SKIPPED,
    ERROR_CHARACTERS_MAX,
    Mirror,
    MirrorFailed,
    MirrorStatus,
)
from services.tables.mirror.protocol import COPYING, Assignment, Report
from services.tables.mirror.topics import TopicNotFoundError, TopicReader

POLL_INTERVAL_S = 1.0
RETRY_PAUSE_S_MAX = 8.0
RETRY_PAUSE_STEP_S = 0.5
OVERDUE_MAINTENANCE_DELAY_S = 10.0
"""The time in which a new worker only copies, because maintenance may exceed the memory limit again."""
ORPHAN_INTERVAL_S = 3600.0
ORPHAN_SEARCH_S_MAX = 120.0
ORPHAN_TIME_SHARE_MAX = 0.05
"""Orphan removal reads the manifests of all tables. These limit one run, and the share of the worker's time."""
NICENESS = 5


class MirrorTask:
    """Decides when a mirror polls, commits and runs maintenance, and converts its errors to a status."""

    def __init__(
        self,
        mirror: Mirror,
        assignment: Assignment,
        reader: TopicReader,
        clock: Clock,
        send: Callable[[Report], None],
        set_limit_report: Callable[[Report], None] = lambda _: None,
    ) -> None:
        """Creates the task. `set_limit_report` sets the report that is sent if the worker exceeds its memory limit."""
        self._set_limit_report = set_limit_report
        self._mirror = mirror
        self.assignment = assignment
        self._reader = reader
        self._clock = clock
        self._send = send
        self._session: tuple[CatalogClient, Copier] | None = None
        """The catalog client and the copier, or None before the first step and after an error."""
        self._status = MirrorStatus()
        self._observed = Observations()
        self._failures = 0
        """The number of consecutive steps that have failed."""
        self._connections = 0
        """The number of catalog clients created so far. Each uses the next node of the object store."""
        now_s = clock.monotonic_s()
        self.due_s = now_s
        self._commit_due_s = now_s
        self._orphans_due_s = now_s
        delay_s = assignment.maintenance_interval_s
        if assignment.is_maintenance_overdue:
            delay_s = min(OVERDUE_MAINTENANCE_DELAY_S, delay_s)
        self._maintenance_due_s = now_s + delay_s
        self._maintenance_error = ""
        self._orphans_error = ""

    def step(self) -> None:
        """Does the work that is due, and sets `due_s`."""
        try:
            self._run()
            self._failures = 0
        except MirrorFailed as error:
            self._report(replace(self._status, state="failed", error=str(error)))
            self.due_s = float("inf")
        except Exception as error:  # noqa: BLE001 - the libraries share no base class, and other mirrors must continue
            self._report(replace(self._status, state="retrying", error=_describe(error)))
            self._session = None
            self._failures += 1
            pause_s = min(RETRY_PAUSE_S_MAX, RETRY_PAUSE_STEP_S * self._failures)
            self.due_s = self._clock.monotonic_s() + pause_s

    def _run(self) -> None:
        if self._session is None:
            self._begin_loading()
            self._connections += 1
            catalog = CatalogClient(self.assignment.connection, self._connections, is_internal=True)
            self._session = catalog, Copier(self._mirror, catalog, self._reader, self._clock, self._observed)
        catalog, copier = self._session
        copier.poll_topic(partial(self._begin, COPYING))
        has_backlog = False
        now_s = self._clock.monotonic_s()
        status = copier.status()
        if status.lag and now_s >= self._commit_due_s:
            if self._failures:  # The last error stays visible until a batch has been committed.
                status = replace(status, state="retrying", error=self._status.error)
            self._report(status)
            self._begin(COPYING)
            copier.copy_batch()
            has_backlog = copier.status().lag > 0
            self._commit_due_s = now_s + (0 if has_backlog else self._mirror.interval_s)
        if now_s >= self._maintenance_due_s:
            self._maintain(catalog, copier)
        self._report(copier.status())
        self.due_s = now_s + (0 if has_backlog else POLL_INTERVAL_S)

    def _maintain(self, catalog: CatalogClient, copier: Copier) -> None:
        self._begin_loading()
        start_s = self._clock.monotonic_s()
        with_orphans = start_s >= self._orphans_due_s

        def list_tables() -> Iterator[str]:
            for location in catalog.metadata_locations():
                if self._clock.monotonic_s() > start_s + ORPHAN_SEARCH_S_MAX:
                    raise TimeoutError(
                        "reading all tables takes too long; remove orphans with `orrery tables maintain`"
                    )
                yield location

        try:
            now_ms = int(self._clock.wall_s() * 1000)
            table = copier.table.refresh()
            result = maintain(table, catalog.io, list_tables if with_orphans else None, now_ms, self._begin)
            error = ""
            if result.compaction_skipped:
                error = _shorten(COMPACTION_SKIPPED + result.compaction_skipped)
            orphans_error = ""
            if directories := ", ".join(result.unsearched_directories):
                orphans_error = _shorten(f"skipped orphan removal in {directories}: outside the table's directory")
            elif result.orphan_removal_skipped:
                orphans_error = _shorten(f"skipped orphan removal: {result.orphan_removal_skipped}")
        except Exception as failure:  # noqa: BLE001 - the mirror continues without maintenance
            error = orphans_error = _describe(failure)
        end_s = self._clock.monotonic_s()
        self._maintenance_error = error
        self._maintenance_due_s = end_s + self.assignment.maintenance_interval_s
        if with_orphans:
            pause_s = (end_s - start_s) * len(self.assignment.mirrors) / ORPHAN_TIME_SHARE_MAX
            self._orphans_due_s = end_s + max(ORPHAN_INTERVAL_S, pause_s)
            self._orphans_error = orphans_error

    def _begin(self, action: str) -> None:
        """Records the running action. Raises an error if it has exceeded the memory limit in an earlier worker."""
        if (self._mirror.id, action) in self.assignment.skipped:
            error_type = MirrorFailed if action == COPYING else UnsupportedTableError
            raise error_type(
                f"more than {self.assignment.memory_bytes_max >> 20} MiB of memory is needed for {action} "
                "(tables.worker_memory_bytes_max); start the mirror again to retry"
            )
        self._set_limit_report(Report(self._mirror.table, self._mirror.id, MirrorStatus(), action))

    def _begin_loading(self) -> None:
        self._reader.close_consumer()  # It prefetches in the background, possibly for another mirror.
        self._begin(COPYING)

    def _report(self, status: MirrorStatus) -> None:
        self._status = replace(status, maintenance_error=self._maintenance_error or self._orphans_error)
        self._send(Report(self._mirror.table, self._mirror.id, self._status))


def _describe(error: Exception) -> str:
    if isinstance(error, KafkaException):
        text = f"broker: {error.args[0].str()}"
    elif isinstance(error, RequestException):
        text = f"the catalog is unreachable ({type(error).__name__})"
    elif type(error) in (LookupError, TopicNotFoundError, TimeoutError, UnsupportedTableError):
        text = str(error)
    else:
        text = f"{type(error).__name__}: {error}"
    return _shorten(text)


def _shorten(text: str) -> str:
    return text[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()


def _read_assignments(assignments: SimpleQueue[Assignment]) -> None:
    try:
        for line in sys.stdin.buffer:
            assignments.put(msgspec.json.decode(line, type=Assignment))
    finally:
        os._exit(0)  # The main thread may be blocked in a library.


def _send_report(report: Report) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
    sys.stdout.buffer.flush()


def main() -> None:
    """Runs the assigned mirrors until standard input ends."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C also reaches the service, which then stops the worker.
    os.nice(NICENESS)
    gc.freeze()  # Each batch triggers collections, which need not visit the libraries' objects.
    assignments = SimpleQueue[Assignment]()
    clock = SystemClock()
    threading.Thread(target=_read_assignments, args=(assignments,), daemon=True).start()
    assignment = assignments.get()
    reader = TopicReader(assignment.connection, clock)
    limit = MemoryLimit(assignment.memory_bytes_max, sys.stdout, "")

    def set_limit_report(report: Report) -> None:
        try:
            limit.set_message(msgspec.json.encode(report))
        except BrokenPipeError:
            sys.exit("the memory monitor has exited")

    tasks: dict[Mirror, MirrorTask] = {}
    while True:
        while not assignments.empty():
            assignment = assignments.get()
        reader.set_brokers(assignment.connection.brokers)
        tasks = {
            mirror: tasks.get(mirror) or MirrorTask(mirror, assignment, reader, clock, _send_report, set_limit_report)
            for mirror in assignment.mirrors
        }
        task = min(tasks.values(), key=lambda task: task.due_s, default=None)
        if task is not None and task.due_s <= clock.monotonic_s():
            task.assignment = assignment
            task.step()
            pa.default_memory_pool().release_unused()
        else:
            time.sleep(POLL_INTERVAL_S / 10)


if __name__ == "__main__":
    try:
        main()
    except BaseException as failure:  # noqa: BLE001 - finalization would wait for the thread that reads the input
        sys.excepthook(type(failure), failure, failure.__traceback__)
        os._exit(1)
