"""Runs the worker process while this member leads and a mirror is active, and replicates the worker's reports.

Correctness does not depend on there being one worker: the catalog rejects the commits of a stale one.
"""

import asyncio
import logging
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.tables.catalog import Catalog
from services.tables.client.connection import Connection
from services.tables.config import TablesSection
from services.tables.errors import CatalogError
from services.tables.mirror.authorization import check_owner
from services.tables.mirror.commands import SetMirrorStatus
from services.tables.mirror.definition import Mirror, MirrorStatus
from services.tables.mirror.extra import missing_extra_message
from services.tables.mirror.protocol import COPYING, Assignment, Report
from services.tables.state import CatalogState

if TYPE_CHECKING:
    from cluster.users.access import AccessControl

WORKER_COMMAND = (sys.executable, "-P", "-m", f"{__package__}.worker")
POLL_INTERVAL_S = 0.5
RESTART_PAUSE_S = 2.0
SILENCE_S_MAX = 900.0
"""The time without a report after which the worker is replaced. It exceeds the duration of a maintenance run."""

_log = logging.getLogger(__name__)


class MirrorSupervisor:
    """Starts, feeds and replaces the worker process."""

    def __init__(
        self,
        catalog: Catalog,
        leader_state: Callable[[], CatalogState | None],
        connection: Callable[[], Connection],
        access: "AccessControl | None",
        settings: TablesSection,
        command: Sequence[str] = WORKER_COMMAND,
    ) -> None:
        """Creates a supervisor. `leader_state` returns the local state, or None unless this member leads."""
        self._catalog = catalog
        self._leader_state = leader_state
        self._connection = connection
        self._access = access
        self._settings = settings
        self._command = command
        self._reports: dict[str, Report] = {}
        """The latest report for each table that is not yet replicated."""
        self._overruns = Counter[tuple[str, str]]()
        """How often the worker has exceeded its memory limit, by mirror ID and running action."""
        self._last_overrun = ("", "")
        """The mirror ID and the action of the latest overrun, or empty strings."""

    async def run(self) -> None:
        """Runs until it is cancelled."""
        async with TaskScope("mirrors") as scope:
            scope.spawn(self._replicate_reports(), name="reports")
            while True:
                if not self._active_mirrors():
                    await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
                    continue
                problem = missing_extra_message()
                if not problem:
                    problem = await self._run_worker()
                if problem:
                    _log.warning("the mirror worker is not running", extra={"reason": problem})
                    for mirror in self._active_mirrors():
                        self._override_status(mirror, state="retrying", error=problem)
                    await asyncio.sleep(RESTART_PAUSE_S)

    def _active_mirrors(self) -> tuple[Mirror, ...]:
        """Returns the mirrors that this member must run, and fails those whose owner has lost a grant."""
        state = self._leader_state()
        if state is None:
            return ()
        access = self._access
        active = []
        for mirror, status in state.mirrors.values():
            if status.state == "failed":
                continue
            if access is not None:
                if mirror.owner and access.directory is None:
                    continue  # The owner's grants cannot be checked without the user directory.
                if reason := check_owner(access, mirror):
                    self._override_status(mirror, state="failed", error=f"{reason}; start the mirror again")
                    continue
            active.append(mirror)
        return tuple(active)

    async def _run_worker(self) -> str:
        """Runs one worker. Returns why it ended, or an empty string if it did not fail."""
        pipe = asyncio.subprocess.PIPE
        try:
            process = await asyncio.create_subprocess_exec(*self._command, stdin=pipe, stdout=pipe)
        except OSError as error:
            return f"cannot start the worker process: {error}"
        assert process.stdin is not None
        assert process.stdout is not None
        _log.info("started the mirror worker", extra={"worker_pid": process.pid})
        try:
            async with TaskScope("worker") as scope:
                reading = scope.spawn(self._read_reports(process.stdout), name="reports")
                sent = None
                while not reading.done():
                    mirrors = self._active_mirrors()
                    if not mirrors:
                        break
                    assignment = self._assignment(mirrors)
                    if assignment != sent and not process.stdin.is_closing():
                        sent = assignment
                        process.stdin.write(msgspec.json.encode(assignment) + b"\n")
                    await asyncio.wait([reading], timeout=POLL_INTERVAL_S)
                problem = reading.result() if reading.done() else ""
                scope.cancel()
        finally:
            process.stdin.close()
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        if not problem:
            return ""
        return f"the worker process {problem} (exit code {process.returncode})"

    def _assignment(self, mirrors: tuple[Mirror, ...]) -> Assignment:
        interval_s = self._settings.maintenance_interval_s
        bytes_max = self._settings.worker_memory_bytes_max
        # Other mirrors may have held the memory, so copying gets a second attempt, as a new worker's first step.
        skipped = frozenset(
            (mirror_id, action)
            for (mirror_id, action), count in self._overruns.items()
            if count > 1 or action != COPYING
        )
        # The mirror whose copying caused the last overrun sorts first.
        mirrors = tuple(sorted(mirrors, key=lambda mirror: (mirror.id, COPYING) != self._last_overrun))
        is_maintenance_overdue = bool(self._overruns)
        return Assignment(self._connection(), mirrors, interval_s, bytes_max, skipped, is_maintenance_overdue)

    async def _read_reports(self, stream: asyncio.StreamReader) -> str:
        """Collects reports until the worker fails, and returns how. Returns an empty string at the memory limit."""
        try:
            while True:
                # Python 3.11's wait_for ignores a cancellation that coincides with the arrival of a line.
                async with asyncio.timeout(SILENCE_S_MAX):
                    line = await stream.readline()
                if not line:
                    break
                report = msgspec.json.decode(line, type=Report)
                if report.over_limit:
                    self._record_over_limit(report)
                    return ""
                self._reports[report.table] = report
        except TimeoutError:
            return "stopped responding"
        except ValueError:
            return "sent an invalid report"
        return "exited"

    def _record_over_limit(self, report: Report) -> None:
        _log.warning("a mirror exceeded the memory limit", extra={"table": report.table, "action": report.over_limit})
        active_ids = {mirror.id for mirror in self._active_mirrors()}
        for mirror_id, action in list(self._overruns):
            if mirror_id not in active_ids:
                del self._overruns[mirror_id, action]
        self._last_overrun = report.mirror_id, report.over_limit
        self._overruns[self._last_overrun] += 1

    def _override_status(self, mirror: Mirror, **changes: object) -> None:
        status = self._stored_status(mirror.table) or MirrorStatus()
        self._reports[mirror.table] = Report(mirror.table, mirror.id, replace(status, **changes))

    def _stored_status(self, table: str) -> MirrorStatus | None:
        state = self._leader_state()
        if state is None or table not in state.mirrors:
            return None
        _, status = state.mirrors[table]
        return status

    async def _replicate_reports(self) -> None:
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            for table in list(self._reports):
                report = self._reports.pop(table)
                if self._stored_status(table) in (None, report.status):
                    continue
                try:
                    await self._catalog.propose(SetMirrorStatus(table, report.mirror_id, report.status))
                except CatalogError:
                    self._reports.setdefault(table, report)
                    break
                if report.status.state == "failed":
                    _log.error("a mirror has failed", extra={"table": table, "reason": report.status.error})
