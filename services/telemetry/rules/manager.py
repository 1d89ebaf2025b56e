"""Schedules rule evaluation and alert delivery on the leader of the rules' Raft group.

Every evaluation ends with one Raft command. Any member can therefore report alerts, and a new leader continues the
schedule and the `for` durations.
"""

import asyncio
import logging
import zlib
from dataclasses import dataclass
from functools import partial

from prometheus_client import CollectorRegistry

from cluster.jobs import job_item, spawn_job
from cluster.replica import CommandRefused, ReplicaError
from cluster.replica.state import StateReplica
from cluster.telemetry.samples import COUNTER, GAUGE, Sample, ScrapeTimeCollector, counter
from runtime import Clock, Net
from runtime.tasks import TaskScope
from services.telemetry.promql import Engine, QueryError, QueryLimits
from services.telemetry.rules.catalog import DEFAULT_RULES_FILE, RuleCatalog
from services.telemetry.rules.config import RulesSection
from services.telemetry.rules.evaluation import GroupEvaluator, RuleStore
from services.telemetry.rules.files import RuleGroup
from services.telemetry.rules.notifier import Notifier
from services.telemetry.rules.state import NOT_EVALUATED, RecordEvaluation, RulesState

GROUP_ALERT_BYTES_MAX = 1 << 20
TOTAL_ALERT_BYTES_MAX = 4 << 20
CONCURRENT_GROUPS_MAX = 4
POLL_S = 1.0
"""Seconds between the leader's checks for changed rule files and retries of evaluations without a quorum."""
TICK_S_MIN = 0.2
"""The minimum seconds between scans for due rule groups. A late evaluation keeps its scheduled time."""
BARRIER_TIMEOUT_S = 2.0
CLOCK_SKEW_MS_MAX = 60_000
"""The maximum milliseconds that a leader waits for its lagging clock to reach the last evaluation time."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class EvaluationCounters:
    """The counters of the rule evaluations that this process has run."""

    evaluations: int = counter("Rule evaluations.")
    evaluation_failures: int = counter("Rule evaluations that ended with an error.")


class RuleManager:
    """Runs rule evaluation and alert delivery while this member is the Raft leader."""

    def __init__(
        self,
        shard: StateReplica[RulesState],
        catalog: RuleCatalog,
        store: RuleStore,
        config: RulesSection,
        *,
        net: Net,
        clock: Clock,
        external_url: str,
        registry: CollectorRegistry,
    ) -> None:
        self.shard = shard
        self.replica = shard.replica
        self.catalog = catalog
        self.notifier = Notifier(shard, config, net, clock, external_url)
        self.counters = EvaluationCounters()
        self.application_changes = 0
        """The number of changes and evaluations of rule files other than Orrery's own."""
        self._store = store
        self._external_url = external_url
        self._clock = clock
        # Rules have their own engine, so that clients' queries cannot occupy all of its slots.
        self._engine = Engine(store, clock, QueryLimits(concurrent_max=CONCURRENT_GROUPS_MAX))
        self._slots = asyncio.Semaphore(CONCURRENT_GROUPS_MAX)
        ScrapeTimeCollector(registry, "orrery_telemetry_rules_", self.counters)
        ScrapeTimeCollector(
            registry,
            "orrery_telemetry_rules_",
            self.notifier.counters,
            Sample(GAUGE, "notifications_queued", "Notifications in the queue.", lambda: len(self.state.queue)),
            Sample(COUNTER, "notifications_dropped", "Notifications lost to a full queue.", lambda: self.state.dropped),
        )

    @property
    def state(self) -> RulesState:
        """This replica's rule state. A snapshot install replaces it, so do not keep it across an `await`."""
        return self.shard.state

    async def read_barrier(self) -> list[str]:
        """Waits until the local replica has all committed writes. Returns a warning if no quorum is reachable."""
        try:
            await self.replica.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
        except ReplicaError:
            return ["a quorum of the telemetry members is unreachable, so rules are not being evaluated"]
        return []

    async def run(self) -> None:
        """Evaluates rules and delivers alerts until it is cancelled. It runs only on the leader."""
        async with TaskScope("rules") as scope:
            await self._schedule(scope)

    async def _schedule(self, scope: TaskScope) -> None:
        # The barrier returns a warning as long as there is no quorum.
        while await self.read_barrier():  # noqa: ASYNC110 - a retry, not a wait for a local event
            await asyncio.sleep(POLL_S)
        for receiver in self.notifier.receivers.values():
            spawn_job(scope, "alert delivery", partial(self.notifier.deliver, receiver))
        evaluators: dict[tuple[str, str], GroupEvaluator] = {}
        running: dict[tuple[str, str], asyncio.Task[None]] = {}
        while True:
            groups = await self._groups_to_evaluate()
            running = {key: task for key, task in running.items() if not task.done()}
            evaluators = {key: evaluator for key, evaluator in evaluators.items() if key in groups or key in running}
            now_ms = int(self._clock.wall_s() * 1000)
            for key, group in groups.items():
                if key not in running and self._due_time_ms(group, now_ms) is not None:
                    if key not in evaluators:
                        evaluators[key] = GroupEvaluator(self._engine, self._store, self._clock, self._external_url)
                    running[key] = scope.spawn(self._try_evaluate(group, evaluators[key]), name="evaluate")
            waits_s = [
                (group.interval_ms - _time_since_scheduled_ms(group, now_ms)) / 1000
                for group in groups.values()
                if group.rules
            ]
            next_wait_s = min([POLL_S, *waits_s])
            await asyncio.sleep(max(TICK_S_MIN, next_wait_s))

    async def _groups_to_evaluate(self) -> dict[tuple[str, str], RuleGroup]:
        loaded = await self.catalog.groups(self.state.files)
        groups = {group.key: group for group in loaded if group.rules}
        # A deleted group is evaluated once more without rules, which resolves its alerts and ends its series.
        for file, name in self.state.groups:
            if (file, name) not in groups:
                groups[file, name] = RuleGroup(file, name, interval_ms=1)
        return groups

    def _due_time_ms(self, group: RuleGroup, now_ms: int) -> int | None:
        """Returns the timestamp of a rule group's due evaluation, or None if none is due. Skips missed ones."""
        previous = self.state.groups.get(group.key)
        if previous is None:
            return now_ms
        scheduled_ms = now_ms - _time_since_scheduled_ms(group, now_ms)
        is_clock_far_behind = previous.time_ms - now_ms > CLOCK_SKEW_MS_MAX
        is_due = scheduled_ms > previous.time_ms or is_clock_far_behind
        return scheduled_ms if is_due else None

    async def _try_evaluate(self, group: RuleGroup, evaluator: GroupEvaluator) -> None:
        with job_item("rules", f"group {group.name} of {group.file}"):
            await self._evaluate(group, evaluator)

    async def _evaluate(self, group: RuleGroup, evaluator: GroupEvaluator) -> None:
        async with self._slots:
            time_ms = self._due_time_ms(group, int(self._clock.wall_s() * 1000))
            if time_ms is None:
                return
            barrier_warnings = await self._store.read_barrier()
            if barrier_warnings:  # Without a quorum, missing samples would resolve alerts.
                return
            if group.file != DEFAULT_RULES_FILE:
                self.application_changes += 1
            previous = self.state.groups.get(group.key, NOT_EVALUATED)
            other_bytes = sum(status.alert_bytes for status in self.state.groups.values()) - previous.alert_bytes
            available_bytes = max(previous.alert_bytes, TOTAL_ALERT_BYTES_MAX - other_bytes)
            bytes_max = min(GROUP_ALERT_BYTES_MAX, available_bytes)
            try:
                status = await evaluator.evaluate(group, previous, time_ms, bytes_max)
                receivers = tuple(self.notifier.receivers)
                await self.shard.propose(RecordEvaluation(group.key, previous.time_ms, status, receivers))
            except (ReplicaError, CommandRefused, QueryError) as error:
                _log.warning("cannot record a rule evaluation", extra={"rule_group": group.name, "error": str(error)})
                return
        self.counters.evaluations += len(status.rules)
        self.counters.evaluation_failures += sum(1 for rule in status.rules.values() if rule.error)
        self.notifier.wake()


def _time_since_scheduled_ms(group: RuleGroup, now_ms: int) -> int:
    """Returns the milliseconds since a rule group's last scheduled evaluation, which is offset by a hash."""
    offset_ms = zlib.crc32(f"{group.file};{group.name}".encode())
    return (now_ms - offset_ms) % group.interval_ms
