"""The operations on schedules that all APIs share. Any member serves them, and reads are linearizable.

The methods raise ValueError for invalid input, CommandRefused, and ReplicaError if the request can be retried.
"""

from collections.abc import Awaitable, Callable, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from cluster.replica import CommandRefused, NoLeader, Overloaded
from cluster.replica.state import ReplicatedState, StateReplica
from cluster.service.cluster_clocks import RetentionClock
from runtime import Randomness
from runtime.clock_offset import ClockOffset
from services.scheduler.commands import (
    EXPECTED_DUE_TIME,
    EXPECTED_GROUP,
    REGIONS,
    SNS_TARGETS,
    DeleteGroup,
    PutSchedule,
    StartManualRun,
)
from services.scheduler.schedule import Progress, Run, Schedule
from services.scheduler.state import HISTORY_RUNS, SCHEDULE, Cursor, SchedulerState, decode_record

PAGE_SCHEDULES_MAX = 100
PUT_ATTEMPTS_MAX = 20


class ScheduleStore:
    """Reads and changes schedules through the local replica."""

    def __init__(
        self,
        shard: StateReplica[SchedulerState],
        clock: RetentionClock,
        random: Randomness,
        reject_reason: Callable[[], str],
        is_supported: Callable[[str], Awaitable[bool]],
        offset: ClockOffset | None = None,
    ) -> None:
        """Creates the store. `reject_reason` returns a message while the disks are too full for new schedules, and
        `is_supported` returns whether all members support a feature.
        """
        self._is_supported = is_supported
        self.shard = shard
        self.replicas: ReplicatedState[SchedulerState] = shard
        self.read = shard.read
        self._clock = clock
        self._offset = offset or ClockOffset()
        self._random = random
        self._reject_reason = reject_reason

    async def now_ms(self) -> int:
        """Returns the time that a majority of the members' clocks has reached."""
        await self._clock.resync_if_clock_jumped()
        if not self._clock.majority_wall_s():
            await self._clock.responsive_members()
        now_s = self._clock.majority_wall_s()
        if not now_s:
            raise NoLeader("a majority of the members is not reachable")
        return int((now_s + self._offset.offset_s) * 1000)

    def require_free_space(self) -> None:
        if reason := self._reject_reason():
            raise Overloaded(reason)

    async def storable_region(self, region: str) -> str:
        """Returns the region to store in a new schedule or group: none while an older member would drop it."""
        return region if await self._is_supported(REGIONS) else ""

    async def put(self, schedule: Schedule, expected_revision: int | None = None) -> int:
        """Creates or replaces a schedule, and returns its next due time."""
        schedule.validate()
        if schedule.has_sns_target:
            is_supported = await self._is_supported(SNS_TARGETS)
            if not is_supported:
                raise ValueError("SNS targets are available once all members of the scheduler have been upgraded")
        self.require_free_space()
        return await self._replace(schedule, expected_revision)

    async def _replace(self, schedule: Schedule, expected_revision: int | None, *, resuming: bool = False) -> int:
        """Stores a schedule. The due time depends on the schedule's runs, so it is computed again if one starts."""
        name = schedule.name
        state = self.shard.state
        for attempt in range(PUT_ATTEMPTS_MAX):
            now_ms = await self.now_ms()
            checks_due_time = False
            # A new schedule needs no read barrier: the revision 0 is rejected if this replica is stale.
            if attempt or expected_revision or name in state.cursors:
                checks_due_time = await self._is_supported(EXPECTED_DUE_TIME)
                state = await self.read()
            previous = _progress(state, name, now_ms)
            revision = state.cursors[name].revision if previous else 0
            if expected_revision not in (None, revision):
                reason = "was changed concurrently" if expected_revision else "already exists"
                raise CommandRefused("Conflict", f"schedule {name!r} {reason}")
            expected_due_ms = None
            stored = schedule
            if previous:
                needs_new_due_time = not schedule.paused and not schedule.has_same_timing(previous.schedule)
                if checks_due_time and needs_new_due_time:
                    expected_due_ms = previous.next_due_ms
                stored = replace(schedule, region=previous.schedule.region)
            first_due_ms = schedule.first_due_ms(now_ms, previous, resuming=resuming)
            try:
                return await self.replicas.propose(PutSchedule(stored, first_due_ms, now_ms, revision, expected_due_ms))
            except CommandRefused as refused:
                if refused.code != "Conflict":
                    raise
        raise Overloaded(f"schedule {name!r} changes too often; retry, or pause it first")

    async def get(self, name: str) -> tuple[Schedule, Cursor]:
        state = await self.read()
        cursor = state.require_cursor(name)
        schedule = state.schedule(name)
        assert schedule is not None, "every cursor has a schedule"
        return schedule, replace(cursor)  # A copy, because commands change the cursor in place.

    async def page(
        self, prefix: str, start: str, limit: int, ranges: Sequence[tuple[bytes, bytes]] = ((b"", b""),)
    ) -> tuple[list[tuple[Schedule, Cursor]], str]:
        """Returns the schedules from the name `start` on, and the name at which the next page starts, if any.

        Both are within `ranges`, which are in ascending order. An empty end means no upper bound.
        """
        state = await self.read()
        limit = min(limit or PAGE_SCHEDULES_MAX, PAGE_SCHEDULES_MAX)
        scan_start = max(prefix.encode(), start.encode())
        scan_end = prefix.encode() + b"\xff"
        bounds = []
        for range_start, range_end in ranges:
            low = max(range_start, scan_start)
            high = min(range_end, scan_end) if range_end else scan_end
            if low < high:
                bounds.append((low, high))
        scans = (state.scan(SCHEDULE + low, SCHEDULE + high) for low, high in bounds)
        rows = islice(chain.from_iterable(scans), limit + 1)
        schedules = [decode_record(value, Schedule) for _, value in rows]
        next_name = ""
        if len(schedules) > limit:
            next_name = schedules.pop().name
        page = [(schedule, replace(state.cursors[schedule.name])) for schedule in schedules]
        return page, next_name

    async def set_paused(self, name: str, *, paused: bool) -> tuple[Schedule, int]:
        """Pauses or resumes a schedule, and returns it with its next due time. It also works on a full disk."""
        old, cursor = await self.get(name)
        schedule = replace(old, paused=paused)
        return schedule, await self._replace(schedule, cursor.revision, resuming=True)

    async def run_now(self, name: str) -> Run:
        await self.get(name)
        run_id = f"{name}@manual-{self._random.bytes(8).hex()}"
        run = Run(run_id, await self.now_ms())
        await self.replicas.propose(StartManualRun(run))
        return run

    async def delete_group(self, name: str) -> None:
        """Deletes a schedule group with its schedules, in batches."""
        state = await self.read()
        group = state.require_group(name)
        expected_created_ms = group.created_ms if await self._is_supported(EXPECTED_GROUP) else None
        command = DeleteGroup(name, expected_created_ms)
        while not await self.replicas.propose(command):
            pass


def _progress(state: SchedulerState, name: str, now_ms: int) -> Progress | None:
    """Returns the progress of a schedule, or None if it does not exist."""
    if (schedule := state.schedule(name)) is None:
        return None
    cursor = state.cursors[name]
    runs = [*state.pending.get(name, {}).values(), *state.history(name)]
    started_ms = frozenset(run.due_ms for run in runs if not run.is_manual)
    if started_ms:
        last_started_ms = max(started_ms)
    elif cursor.finished_runs > HISTORY_RUNS:
        # Manual runs have displaced the others from the history, so any past due time may have had its run.
        last_started_ms = min(now_ms, cursor.due_ms or now_ms) - 1
    else:
        last_started_ms = 0
    return Progress(schedule, cursor.due_ms, last_started_ms, started_ms)
