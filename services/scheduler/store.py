"""The operations on schedules that all APIs share. Any member serves them, and reads are linearizable.

The methods raise ValueError for invalid input, CommandRefused, and ReplicaError if the request can be retried.
"""

from collections.abc import Callable, Sequence
from itertools import chain

from msgspec.structs import replace

from cluster.aws.regions import UPGRADE_REQUIRED, Regions, describe_other_regions, plain_name
from cluster.replica import CommandRefused, NoLeader, Overloaded
from cluster.replica.record_format import decode_record
from cluster.replica.state import ReplicatedState, StateReplica
from cluster.service.cluster_clocks import RetentionClock
from runtime import Randomness
from runtime.clock_offset import ClockOffset
from services.scheduler.commands import DeleteGroup, PutSchedule, StartManualRun
from services.scheduler.schedule import Progress, Run, Schedule
from services.scheduler.state import HISTORY_RUNS, SCHEDULE, Cursor, Group, SchedulerState

PAGE_SCHEDULES_MAX = 100
SCANNED_SCHEDULES_MAX = 2000
PUT_ATTEMPTS_MAX = 20


class ScheduleStore:
    """Reads and changes schedules through the local replica."""

    def __init__(
        self,
        shard: StateReplica[SchedulerState],
        clock: RetentionClock,
        random: Randomness,
        reject_reason: Callable[[], str],
        regions: Regions,
        offset: ClockOffset | None = None,
    ) -> None:
        """Creates the store. `reject_reason` returns a message while the disks are too full for new schedules."""
        self.regions = regions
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

    async def locate(self, reference: str) -> str:
        """Returns the stored name of an existing schedule."""
        state = await self.read()
        name = self.regions.find(reference, state.schedule_region)
        if name not in state.cursors:
            elsewhere = describe_other_regions(reference, state.schedule_region, state.cursors)
            raise CommandRefused("NotFound", f"schedule {plain_name(reference)!r} does not exist{elsewhere}")
        return name

    async def find_group(self, reference: str) -> Group:
        state = await self.read()
        group = state.groups.get(self.regions.find(reference, state.group_region))
        if group is None:
            elsewhere = describe_other_regions(reference, state.group_region, state.groups)
            raise CommandRefused("NotFound", f"schedule group {plain_name(reference)[:64]!r} does not exist{elsewhere}")
        return group

    async def place(self, reference: str) -> str:
        """Returns the stored name of a schedule, or the one to create. That starts with its group's stored name."""
        state = await self.read()
        stored = self.regions.place(reference, state.schedule_region)
        group_reference, is_in_group, name = reference.partition("/")
        if is_in_group and stored not in state.cursors:
            group = await self.find_group(group_reference)
            stored = f"{group.name}/{name}"
        return await self._require_storable(stored)

    async def place_group(self, reference: str) -> str:
        """Returns the stored name of a group, or the one to create."""
        state = await self.read()
        return await self._require_storable(self.regions.place(reference, state.group_region))

    async def _require_storable(self, name: str) -> str:
        if name != plain_name(name) and not await self.regions.are_supported():
            raise ValueError(UPGRADE_REQUIRED)
        return name

    async def put(self, schedule: Schedule, expected_revision: int | None = None) -> int:
        """Creates or replaces a schedule, and returns its next due time."""
        schedule.validate()
        self.require_free_space()
        return await self._replace(schedule, expected_revision)

    async def _replace(self, schedule: Schedule, expected_revision: int | None, *, resuming: bool = False) -> int:
        """Stores a schedule. The due time depends on the schedule's runs, so it is computed again if one starts."""
        name = schedule.name
        state = self.shard.state
        for attempt in range(PUT_ATTEMPTS_MAX):
            now_ms = await self.now_ms()
            # A new schedule needs no read barrier: the revision 0 is rejected if this replica is stale.
            if attempt or expected_revision or name in state.cursors:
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
                if needs_new_due_time:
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
        self,
        prefix: str,
        start: str,
        limit: int,
        ranges: Sequence[tuple[bytes, bytes]] = ((b"", b""),),
        region: str = "",
        is_readable: Callable[[str], bool] = lambda _: True,
    ) -> tuple[list[tuple[Schedule, Cursor]], str]:
        """Returns the schedules from the name `start` on, and the name at which the next page starts, if any.

        Both are within `ranges`, in which an empty end means no upper bound, and have readable plain names. A page
        ends early after many schedules that are not in `region`.
        """
        state = await self.read()
        limit = min(limit or PAGE_SCHEDULES_MAX, PAGE_SCHEDULES_MAX)
        scan_start = max(prefix.encode(), start.encode())
        scan_end = prefix.encode() + b"\xff"
        bounds = []
        for range_start, range_end in sorted(ranges):
            low = max(range_start, scan_start)
            high = min(range_end, scan_end) if range_end else scan_end
            if low < high:
                bounds.append((low, high))
                scan_start = high  # The ranges may overlap.
        scans = (state.scan(SCHEDULE + low, SCHEDULE + high) for low, high in bounds)
        schedules: list[Schedule] = []
        next_name = ""
        for scanned, (_, value) in enumerate(chain.from_iterable(scans)):
            schedule = decode_record(value, Schedule)
            if not is_readable(plain_name(schedule.name)):
                continue
            is_accepted = self.regions.lists(region, schedule.region)
            is_full = is_accepted and len(schedules) == limit
            if is_full or scanned >= SCANNED_SCHEDULES_MAX:
                next_name = schedule.name
                break
            if is_accepted:
                schedules.append(schedule)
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
        command = DeleteGroup(name, group.created_ms)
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
