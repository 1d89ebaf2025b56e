"""The operations on schedules that all APIs share. Any member serves them, and reads are linearizable.

The methods raise ValueError for invalid input, CommandRefused, and ReplicaError if the request can be retried.
"""

from collections.abc import Callable, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from cluster.replica import NoLeader, Overloaded, Replicated
from cluster.replica.record_machine import RecordStateMachine
from cluster.replica.state import QUERY_TIMEOUT_S, LocalReplicatedState, StateReplica
from cluster.service.cluster_clocks import RetentionClock
from runtime import Randomness
from services.scheduler.commands import PutSchedule, StartManualRun
from services.scheduler.schedule import Run, Schedule
from services.scheduler.state import SCHEDULE, Cursor, SchedulerState, decode_record

PAGE_SCHEDULES_MAX = 100


class ScheduleStore:
    """Reads and changes schedules through the local replica."""

    def __init__(
        self,
        replica: Replicated[object],
        machine: RecordStateMachine[SchedulerState],
        clock: RetentionClock,
        random: Randomness,
        reject_reason: Callable[[], str],
    ) -> None:
        """Creates the store. `reject_reason` returns a message while the disks are too full for new schedules."""
        self.replica, self.machine = replica, machine
        self.replicas = LocalReplicatedState([StateReplica(replica, machine)])
        self._clock, self._random, self._reject_reason = clock, random, reject_reason

    async def read(self) -> SchedulerState:
        """Returns the state once it contains all acknowledged changes."""
        await self.replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
        return self.machine.state

    async def now_ms(self) -> int:
        """Returns the time that a majority of the members' clocks has reached."""
        await self._clock.resync_if_clock_jumped()
        if not self._clock.majority_wall_s():
            await self._clock.responsive_members()
        if not (now_s := self._clock.majority_wall_s()):
            raise NoLeader("a majority of the members is not reachable")
        return int(now_s * 1000)

    def require_free_space(self) -> None:
        if reason := self._reject_reason():
            raise Overloaded(reason)

    async def put(self, schedule: Schedule, expected_revision: int | None = None) -> int:
        """Creates or replaces a schedule, and returns its next due time."""
        schedule.validate()
        self.require_free_space()
        now_ms = await self.now_ms()
        return await self.replicas.propose(
            PutSchedule(schedule, schedule.first_due_ms(now_ms), now_ms, expected_revision)
        )

    async def get(self, name: str) -> tuple[Schedule, Cursor]:
        state = await self.read()
        cursor, schedule = state.require_cursor(name), state.schedule(name)
        assert schedule is not None, "every cursor has a schedule"
        return schedule, replace(cursor)

    async def page(
        self, prefix: str, start: str, limit: int, ranges: Sequence[tuple[bytes, bytes]] = ((b"", b""),)
    ) -> tuple[list[tuple[Schedule, Cursor]], str]:
        """Returns the schedules from the name `start` on, and the name at which the next page starts, if any.

        Both are within `ranges`, which are in ascending order. An empty end means no upper bound.
        """
        state, limit = await self.read(), min(limit or PAGE_SCHEDULES_MAX, PAGE_SCHEDULES_MAX)
        first, last = max(prefix.encode(), start.encode()), prefix.encode() + b"\xff"
        bounds = ((max(low, first), min(high or last, last)) for low, high in ranges)
        scans = (state.scan(SCHEDULE + low, SCHEDULE + high) for low, high in bounds if low < high)
        rows = islice(chain.from_iterable(scans), limit + 1)
        schedules = [decode_record(value, Schedule) for _, value in rows]
        next_name = schedules.pop().name if len(schedules) > limit else ""
        return [(each, replace(state.cursors[each.name])) for each in schedules], next_name

    async def set_paused(self, name: str, *, paused: bool) -> tuple[Schedule, int]:
        """Pauses or resumes a schedule, and returns it with its next due time. It also works on a full disk."""
        old, cursor = await self.get(name)
        schedule, now_ms = replace(old, paused=paused), await self.now_ms()
        command = PutSchedule(schedule, schedule.first_due_ms(now_ms, resuming=True), now_ms, cursor.revision)
        return schedule, await self.replicas.propose(command)

    async def run_now(self, name: str) -> Run:
        await self.get(name)
        run = Run(f"{name}@manual-{self._random.bytes(8).hex()}", await self.now_ms())
        await self.replicas.propose(StartManualRun(run))
        return run
