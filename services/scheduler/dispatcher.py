"""The leader's work: it starts due runs, delivers pending runs, and records the results.

A run is delivered only after `StartRuns` has committed it, and stays pending until `RecordAttempts` has committed its
result. A new leader delivers all pending runs again, so delivery is at least once.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeAlias

from msgspec.structs import replace

from cluster.delivery import DeliveryFailed, HttpTarget, SnsTarget, TargetSender
from cluster.delivery.sender import duplicate_id
from cluster.delivery.targets import FIELD_CHARACTERS_MAX, ID_HEADER
from cluster.jobs import job_item
from cluster.replica import ReplicaError, ReplicatedState
from cluster.replica.batching import encoded_size, first_batch
from net.resilience.retries import Backoff
from runtime import Randomness
from runtime.clock_offset import ClockOffset, Unfinished, wait_until_delivered
from runtime.tasks import TaskScope, wait_for_event
from services.scheduler.advance_plan import AdvancePlan
from services.scheduler.api.eventbridge_shapes import dead_letter_attributes
from services.scheduler.commands import DueRun, RecordAttempts, StartRuns
from services.scheduler.metrics import SchedulerMetrics
from services.scheduler.pool import WorkerSlots
from services.scheduler.schedule import Run, Schedule
from services.scheduler.state import SchedulerState
from services.scheduler.timing import NEVER, format_time
from structures.deadline_heap import DeadlineHeap

BATCH_RUNS_MAX = 250
START_PAUSE_S = 0.01
RECORD_PAUSE_S = 0.05
"""The minimum intervals between proposals, during which the next batch accumulates."""
RETRY_PAUSE_S = 0.2
WAIT_S_MAX = 1.0
"""The longest sleep before the clock is read again, because the clock can be stepped."""
DEAD_LETTER_ATTEMPTS_MAX = 300
"""The number of attempts to reach a dead-letter target, which takes most of a day."""
MISSING_DEAD_LETTER_ATTEMPTS_MAX = 12
"""The number of attempts if the dead-letter target does not exist, which leaves at least 9 minutes to create it."""
BACKOFF = Backoff(base_delay_s=1.0, delay_s_max=300.0)

RepeatDelivery: TypeAlias = Callable[[Schedule, Callable[[], Awaitable[None]]], Awaitable[None]]
"""Gets each delivered run's schedule, and a function that delivers the run again. Fault rules may call that."""

_log = logging.getLogger(__name__)


class _ScheduleChanged(DeliveryFailed):
    """A schedule was changed while its run waited for a connection."""


class _AttemptResult(NamedTuple):
    """The states of a run before and after an attempt."""

    before: Run
    after: Run


class Dispatcher:
    """The scheduler's tasks during one term as leader."""

    def __init__(
        self,
        replicas: ReplicatedState[SchedulerState],
        state: SchedulerState,
        sender: TargetSender,
        now_ms: Callable[[], int],
        random: Randomness,
        metrics: SchedulerMetrics,
        repeat_delivery: RepeatDelivery | None = None,
        offset: ClockOffset | None = None,
        *,
        holds_http: bool = False,
    ) -> None:
        """Creates a dispatcher. `now_ms` returns 0 while the time is unknown, so that no run is due."""
        self._replicas = replicas
        self._state = state
        self._sender = sender
        self._now_ms = now_ms
        self._random = random
        self._metrics = metrics
        self._repeat_delivery = repeat_delivery
        self._offset = offset or ClockOffset()
        self._holds_http = holds_http
        self._plan = AdvancePlan(state, self._offset, now_ms)
        self._is_starting = False
        """Whether the schedules of a batch are missing from `SchedulerState.due`, because its proposal is pending."""
        self._slots = WorkerSlots()
        self._results: list[_AttemptResult] = []
        self._start_wakeup = asyncio.Event()
        self._deliver_wakeup = asyncio.Event()
        self._has_results = asyncio.Event()

    async def run(self) -> None:
        """Runs until it is cancelled, which also cancels the attempts in progress."""
        self._state.on_change = self._wake
        self._state.index_pending_runs()
        async with TaskScope("dispatcher") as scope:
            scope.spawn(self._start_due_runs(), name="start")
            scope.spawn(self._deliver_pending_runs(scope), name="deliver")
            scope.spawn(self._record_results(), name="record")

    async def catch_up(self) -> Unfinished:
        """Starts the runs that an advance of the clock has made due, and waits for a limited time for their results.

        The remaining runs start afterwards.
        """
        now_ms = self._now_ms()
        self._wake()
        await self._plan.update()
        await wait_until_delivered(lambda: not self._has_work(now_ms))
        pending = [f"schedule {name}" for name in self._unfinished_schedules(now_ms)]
        capped = [f"schedule {name}" for name in self._plan.take_capped() if not self._is_held(name)]
        return Unfinished(pending, capped)

    def _unfinished_schedules(self, now_ms: int) -> list[str]:
        """Returns the schedules with a run or an attempt that was due at `now_ms`, and has no result yet."""
        names = {name for name, cursor in self._state.cursors.items() if NEVER < cursor.due_ms <= now_ms}
        for name, runs in self._state.pending.items():
            is_due = (run.time_ms <= now_ms if run.attempts else run.due_ms <= now_ms for run in runs.values())
            if any(is_due):
                names.add(name)
        return sorted(name for name in names if not self._is_held(name))

    def _has_work(self, now_ms: int) -> bool:
        # The first attempt of a run is due at its start, which is later than `now_ms`.
        has_due = self._state.due.has_due(now_ms) or self._state.attempts.has_due(self._now_ms())
        return has_due or self._is_starting or bool(self._slots.busy or self._results)

    def _wake(self) -> None:
        self._start_wakeup.set()
        self._deliver_wakeup.set()

    async def _wait_for_deadline(self, heap: DeadlineHeap[str], wakeup: asyncio.Event) -> None:
        wakeup.clear()
        deadline_ms = heap.next_deadline()
        if deadline_ms is None:
            await wait_for_event(wakeup, None)
            return
        wait_s = min(WAIT_S_MAX, (deadline_ms - self._now_ms()) / 1000)
        if wait_s <= 0:
            await asyncio.sleep(0)
        else:
            await wait_for_event(wakeup, wait_s)

    async def _start_due_runs(self) -> None:
        state = self._state
        loop = asyncio.get_running_loop()
        while True:
            await self._wait_for_deadline(state.due, self._start_wakeup)
            await self._plan.update()
            now_ms = self._now_ms()
            names = state.due.pop_due(now_ms, BATCH_RUNS_MAX)
            names = [name for name in names if not self._is_held(name)]
            # A schedule that must wait returns to the heap with the result of its pending run.
            names = [name for name in names if not self._plan.must_wait(name)]
            if not names:
                continue
            next_batch_s = loop.time() + START_PAUSE_S
            self._is_starting = True
            try:
                decisions = [self._decide(name, now_ms) for name in names]
                await self._replicas.propose(StartRuns(decisions, now_ms))
            except ReplicaError:
                await asyncio.sleep(RETRY_PAUSE_S)
            finally:
                self._is_starting = False
                for name in names:
                    state.index_schedule(name)
            if len(names) < BATCH_RUNS_MAX and not self._offset.step_s:
                await asyncio.sleep(max(0.0, next_batch_s - loop.time()))

    def _is_held(self, name: str) -> bool:
        """Returns whether a schedule starts no runs. It is indexed again when it changes or the process restarts."""
        schedule = self._state.schedule(name) if self._holds_http else None
        return schedule is not None and isinstance(schedule.target, HttpTarget)

    def _decide(self, name: str, now_ms: int) -> DueRun:
        cursor = self._state.cursors[name]
        schedule = self._state.schedule(name)
        assert schedule is not None, "every cursor has a schedule"
        if self._plan.includes_next_run(name):
            now_ms = cursor.due_ms  # An advance is not an outage.
        try:
            starts, next_due_ms = schedule.advance(cursor.due_ms, now_ms)
        except ValueError as error:  # This member's time zone database lacks the zone.
            _log.error("a schedule has no next due time", extra={"schedule": name, "reason": str(error)})
            starts = True
            next_due_ms = NEVER
        return DueRun(name, cursor.revision, cursor.due_ms, starts, next_due_ms)

    async def _deliver_pending_runs(self, scope: TaskScope) -> None:
        state = self._state
        while True:
            await self._wait_for_deadline(state.attempts, self._deliver_wakeup)
            for run_id in state.attempts.pop_due(self._now_ms(), BATCH_RUNS_MAX):
                if loaded := self._load(run_id):
                    run, schedule = loaded
                    destination = schedule.dead_letter if run.exhausted else schedule.target
                    is_held = self._holds_http and isinstance(destination, HttpTarget)
                    if not is_held:
                        self._slots.add(repr(destination), run_id)
            for target, run_id in self._slots.acquire():
                scope.spawn(self._run_worker(target, run_id), name="attempt")
            self._metrics.workers.set(self._slots.busy)

    def _load(self, run_id: str) -> tuple[Run, Schedule] | None:
        """Returns a pending run and its schedule, or None if either no longer exists."""
        run = self._state.pending_run(run_id)
        if run is None:
            return None
        schedule = self._state.schedule(run.schedule)
        if schedule is None:
            return None
        return run, schedule

    async def _run_worker(self, target: str, run_id: str) -> None:
        # The schedule may have been changed or deleted while the run waited for a worker or a connection.
        while loaded := self._load(run_id):
            run, schedule = loaded
            result = await self._attempt(run, schedule)
            if result is not None:
                self._metrics.attempts[result.state].inc()
                self._results.append(_AttemptResult(run, result))
                self._has_results.set()
                break
        self._slots.release(target)
        self._deliver_wakeup.set()

    async def _attempt(self, run: Run, schedule: Schedule) -> Run | None:
        """Makes one attempt, and returns the new state of the run, or None if the schedule was changed before it."""
        pending = run
        headers = [("Orrery-Due-Time", format_time(run.due_ms))]
        if run.exhausted:
            target = schedule.dead_letter
            run = replace(run, dead_letter_attempts=run.dead_letter_attempts + 1)
            escaped_error = ascii(run.error)[1:-1]  # The slice removes the quotes.
            headers.append(("Orrery-Error", escaped_error))
            if schedule.eventbridge:
                headers += dead_letter_attributes(schedule, run)
        else:
            target = schedule.target
            run = replace(run, attempts=run.attempts + 1)
            if run.attempts == 1:
                self._metrics.delay.observe(max(0, self._now_ms() - run.due_ms) / 1000)
        if target is None:
            return replace(run, state="failed", time_ms=self._now_ms())
        if isinstance(target, SnsTarget):
            # Subscribers see the attributes, and EventBridge Scheduler sets none.
            headers = [] if schedule.eventbridge else [(ID_HEADER, run.id), *headers]
            if target.is_fifo and not target.message_group:
                target = replace(target, message_group=schedule.name[-FIELD_CHARACTERS_MAX:])
        # A schedule that was deleted and created again can repeat a run ID, which a queue must not drop.
        cursor = self._state.cursors[schedule.name]
        deduplication_id = f"{run.id}/{cursor.created_ms}"
        # This failure remains if an unexpected exception occurs, which `job_item` reports and suppresses.
        failure: DeliveryFailed | None = DeliveryFailed("internal error; see the scheduler's log", retryable=True)
        with job_item("dispatcher", f"run {run.id}"):
            try:
                body = schedule.render_body(run)
                sqs_rules = bool(schedule.eventbridge)
                admit = partial(self._require_unchanged, pending, cursor.revision)
                send = partial(
                    self._sender.send,
                    target,
                    run.id,
                    body,
                    schedule.timeout_s,
                    headers,
                    sqs_rules=sqs_rules,
                    admit=admit,
                )
                await send(deduplication_id)
                failure = None
                if self._repeat_delivery is not None and not run.exhausted:
                    await self._repeat_delivery(schedule, partial(send, duplicate_id(deduplication_id)))
            except _ScheduleChanged:
                return None
            except DeliveryFailed as error:
                failure = error
        if failure is not None:
            result = after_failure(run, schedule, failure, self._now_ms(), self._random)
            is_newly_exhausted = result.exhausted != run.exhausted
            if result.state == "failed" or is_newly_exhausted:
                _log.warning("a run failed", extra={"run": run.id, "target": repr(target), "reason": str(failure)})
            return result
        return replace(run, state="dead-lettered" if run.exhausted else "succeeded", time_ms=self._now_ms())

    async def _require_unchanged(self, run: Run, revision: int) -> None:
        if self._state.pending_run(run.id) is not run:
            raise DeliveryFailed("the schedule was deleted while the run waited for a connection", retryable=False)
        if self._state.cursors[run.schedule].revision != revision:
            raise _ScheduleChanged("the schedule was changed while the run waited for a connection", retryable=False)

    async def _record_results(self) -> None:
        while True:
            await self._has_results.wait()
            if len(self._results) < BATCH_RUNS_MAX and not self._offset.step_s:
                await asyncio.sleep(RECORD_PAUSE_S)
            batch = first_batch(self._results, items_max=BATCH_RUNS_MAX, size=lambda result: encoded_size(result.after))
            # A schedule that was deleted and created again can have a run that equals one of the deleted schedule.
            runs = [after for before, after in batch if self._state.pending_run(before.id) is before]
            with suppress(ReplicaError):
                await self._replicas.propose(RecordAttempts(runs))
                del self._results[: len(batch)]
            if not self._results:
                self._has_results.clear()
            elif self._results[0] is batch[0]:  # The proposal failed.
                await asyncio.sleep(RETRY_PAUSE_S)


def after_failure(run: Run, schedule: Schedule, failure: DeliveryFailed, now_ms: int, random: Randomness) -> Run:
    """Returns the state of a run after a failed attempt: a retry with backoff, dead-lettering, or the end."""
    if run.exhausted:
        attempts_max = MISSING_DEAD_LETTER_ATTEMPTS_MAX if failure.is_target_missing else DEAD_LETTER_ATTEMPTS_MAX
        attempts = run.dead_letter_attempts
        has_attempts_left = run.dead_letter_attempts < attempts_max
    else:
        age_ms = now_ms - run.due_ms
        is_too_old = schedule.age_s_max > 0 and age_ms > schedule.age_s_max * 1000
        attempts = run.attempts
        has_attempts_left = run.attempts < schedule.attempts_max and not is_too_old
        run = replace(run, error=str(failure))
    is_dead_letter_target_missing = run.exhausted and failure.is_target_missing
    if has_attempts_left and (failure.retryable or is_dead_letter_target_missing):
        delay_ms = int(BACKOFF.delay_s(attempts - 1, random) * 1000)
        return replace(run, time_ms=now_ms + delay_ms)
    if run.exhausted:
        return replace(run, state="failed", error=f"{run.error}; dead letter: {failure}", time_ms=now_ms)
    if schedule.dead_letter is not None:
        return replace(run, exhausted=True, time_ms=0)
    return replace(run, state="failed", time_ms=now_ms)
