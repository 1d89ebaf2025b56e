"""Runs this process's share of the health checks, and writes their state when it changes.

The design is level-triggered. Changes to the catalogue, membership and the set of processes only select the checks to
reconcile; the action depends only on the current state. A process that starts late, reloads its replica or takes over a
check therefore reaches the same result as one that saw every event. All checks are also reconciled every `sweep_s`.

A change begins when a check is marked in the outbox. `_try_write_check_state` compares the stored state with the latest
result (the last probe that met its threshold, a TTL check's lease, or membership). `results` computes the new state,
and `preservation` may suppress a transition to critical. The write is conditional on the check being unchanged.
"""

import asyncio
import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from cluster.jobs import spawn_job
from cluster.membership.core import EventKind as MemberChange
from cluster.membership.driver import MemberView
from cluster.presence.identity import PEER, is_orrery_process
from runtime import Clock, Net, Randomness
from runtime.clock_offset import ClockOffset, wait_until
from runtime.tasks import TaskScope, wait_for_event
from runtime.timers import aligned_delay_s
from services.registry import domain, interface
from services.registry.catalogue import MemoryCatalogue
from services.registry.checks.metrics import CheckCounters
from services.registry.checks.nodes import Members, is_member_check, membership_check_definition, node_health_result
from services.registry.checks.options import CheckOptions
from services.registry.checks.outbox import CheckOutbox, WriteOutcome
from services.registry.checks.ownership import CheckOwnership, make_check_key, split_check_key
from services.registry.checks.preservation import MassFailureGuard
from services.registry.checks.prober import Prober
from services.registry.checks.probes.dispatch import NetworkProbes, ProbeFunction
from services.registry.checks.results import CheckResult, ResultStreak, deregister_delay_s, next_check_state
from services.registry.registrar import CatalogueRegistrar
from structures.deadline_heap import DeadlineHeap

RECONCILE_BATCH_MAX = 200
"""Checks reconciled per event-loop iteration: a few milliseconds of work."""
DUE_PER_TICK = 1000
DEREGISTER_RETRY_S = 10.0

_NODE_CHECK = domain.fold_case(domain.NODE_CHECK_ID)
"""The case-folded ID of a node's own health check, as used in check keys."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _OwnedCheck:
    """A health check that this process owns."""

    definition: domain.CheckDefinition
    streak: ResultStreak = field(default_factory=ResultStreak)
    verdict: CheckResult | None = None
    """The last probe result that reached the check's threshold of consecutive successes or failures."""
    critical_since_ms: int = 0
    """The time in milliseconds since which the check is critical, if its deregistration is scheduled."""
    reap: bool = False
    """Whether the check has been critical for long enough that its instance is due for deregistration."""


class CheckRunner:
    """Runs the health checks that this process owns. It is active only while its `run` method is running."""

    def __init__(
        self,
        catalogue: MemoryCatalogue,
        registrar: CatalogueRegistrar,
        members: Members | None,
        name: str,
        *,
        clock: Clock,
        random: Randomness,
        net: Net,
        options: CheckOptions | None = None,
        ask: ProbeFunction | None = None,
        offset: ClockOffset | None = None,
    ) -> None:
        """Creates the runner. `name` is this process's name in `CatalogClient.processes`. `members` is None without
        gossip. `ask` overrides the probe function. `offset` moves all timers except those of the probes.
        """
        self._catalogue = catalogue
        self._registrar = registrar
        self._members = members
        self._clock = clock
        self._offset = offset or ClockOffset()
        self._random = random
        options = options or CheckOptions()
        self._options = options
        self.counters = CheckCounters()
        self._probes = None
        if ask is None:
            ask = self._probes = NetworkProbes(
                net,
                random,
                denied=options.networks_denied,
                ca_file=options.probe_ca_file,
                channels_max=options.channels_max,
            )
        self._prober = Prober(ask, random, self.counters, self._on_result, options.probes_max)
        self._outbox = CheckOutbox(
            self._try_write_check_state,
            self._is_catalogue_current,
            writes_max=options.writes_max,
            retry_s=options.retry_s,
            retry_s_max=options.retry_s_max,
        )
        self._preservation = MassFailureGuard(options.allowance, options.nodes_allowance, self.counters)
        self._ownership = CheckOwnership(name)
        self._owned_checks: dict[str, _OwnedCheck] = {}
        self._changed: dict[str, None] = {}
        """The keys of the checks that must be reconciled, as an ordered set."""
        self._all_changed = True
        self._wake = asyncio.Event()
        self._reconcile_deadlines: DeadlineHeap[str] = DeadlineHeap()
        """The times at which flapping checks that are held critical may pass, and at which TTL checks may
        first expire.
        """
        self._serving_since_s = math.inf
        """The time at which this process loaded all checks and began to accept heartbeats."""
        self._deregistration_deadlines: DeadlineHeap[str] = DeadlineHeap()
        self._joined_at_s: float | None = None
        """The time at which this process was first seen to have joined the membership, or None until then."""

    # ---- status

    @property
    def owned_count(self) -> int:
        return len(self._owned_checks)

    @property
    def suppressed_transitions(self) -> int:
        """The number of failing checks that are kept from becoming critical because too many failed at once."""
        return self._preservation.suppressed_count

    @property
    def is_suppressing_failures(self) -> bool:
        return self.suppressed_transitions > 0

    @property
    def pending_writes(self) -> int:
        """The number of checks with a pending write. They accumulate while kv is unavailable."""
        return len(self._outbox)

    # ---- running

    async def run(self) -> None:
        unsubscribe = self._catalogue.subscribe(self._on_changes)
        try:
            async with TaskScope("checks") as scope:
                spawn_job(scope, "check reconciliation", self._reconcile_loop)
                spawn_job(scope, "check results", self._outbox.run)
                scope.spawn(self._prober.run(), name="prober")
                if self._members is not None:
                    scope.spawn(self._watch_members(self._members), name="members")
        finally:
            unsubscribe()
            if self._probes is not None:
                await self._probes.close()

    async def catch_up(self) -> None:
        """Evaluates the checks that have changed or are due, and waits until their states are written."""
        is_settled = False
        while not is_settled:
            now_s = self._now_s()
            self._tick(now_s)
            await self._reconcile_changed()
            await wait_until(lambda: self._outbox.is_idle)
            has_due = self._reconcile_deadlines.has_due(now_s) or self._deregistration_deadlines.has_due(now_s)
            is_settled = not has_due and not self._changed

    def _on_changes(self, changes: Sequence[interface.CatalogueChange]) -> None:
        for kind, node, check_id, _, _ in changes:
            if kind is interface.CatalogueChangeKind.CHECK or kind is interface.CatalogueChangeKind.BEAT:
                self._changed[make_check_key(node, check_id)] = None
            elif kind is interface.CatalogueChangeKind.NODE:
                self._changed[make_check_key(node, domain.NODE_CHECK_ID)] = None
            elif kind is interface.CatalogueChangeKind.RESET:
                self._all_changed = True
        self._wake.set()

    async def _watch_members(self, members: Members) -> None:
        async with members.watch() as changes:
            async for change in changes:
                if change.kind is MemberChange.RESET or change.member is None:
                    self._all_changed = True
                else:
                    self._changed[make_check_key(change.member.name, domain.NODE_CHECK_ID)] = None
                self._wake.set()

    async def _reconcile_loop(self) -> None:
        loop = asyncio.get_running_loop()
        swept_s = loop.time()
        while True:
            if self._catalogue.is_ready:
                self._tick(self._now_s())
                if loop.time() - swept_s >= self._options.sweep_s or self._all_changed:
                    swept_s = loop.time()
                    self._all_changed = False
                    self._changed.update(dict.fromkeys(self._all_check_keys()))
                await self._reconcile_changed()
            await wait_for_event(self._wake, aligned_delay_s(self._options.tick_s))
            self._wake.clear()

    def _all_check_keys(self) -> list[str]:
        """Returns the keys of all checks in the catalogue, and of previously known ones that may have been removed."""
        checks = [make_check_key(check.node, check.definition.id) for check in self._catalogue.checks()]
        nodes = [make_check_key(view.node.name, domain.NODE_CHECK_ID) for view in self._catalogue.nodes()]
        return [*checks, *nodes, *self._ownership.all_keys()]

    async def _reconcile_changed(self) -> None:
        while self._changed:
            keys = list(self._changed)[:RECONCILE_BATCH_MAX]
            for key in keys:
                del self._changed[key]
                self._reconcile(key)
            if self._changed:
                await asyncio.sleep(0)

    def _tick(self, now_s: float) -> None:
        self._serving_since_s = min(self._serving_since_s, now_s)
        processes = self._catalogue.processes()
        moves = self._ownership.set_processes(processes)
        for key in moves.lost:
            self._stop_check(key)
        self._changed.update(dict.fromkeys(moves.gained))
        self._changed.update(dict.fromkeys(self._reconcile_deadlines.pop_due(now_s, DUE_PER_TICK)))
        for key in self._deregistration_deadlines.pop_due(now_s, DUE_PER_TICK):
            if (owned := self._owned_checks.get(key)) is not None:
                owned.reap = True
                self._outbox.enqueue(key)
        for key in self._preservation.checks_to_unsuppress(now_s):
            self._outbox.enqueue(key)
        if self._joined_at_s is None and self._members is not None and self._members.has_joined:
            self._joined_at_s = now_s

    # ---- reconciling

    def _reconcile(self, key: str) -> None:
        """Reconciles a check with the catalogue, and queues a write of its state if one may be needed."""
        node, check_id = split_check_key(key)
        check = self._catalogue.check(node, check_id)
        needs_member_check = check_id == _NODE_CHECK and self._needs_member_check(node, check)
        if check is None and not needs_member_check:
            self._ownership.discard(key)
            self._preservation.remove_node(key)
            self._stop_check(key)
            return
        is_owner = self._ownership.add(key)
        if check_id == _NODE_CHECK:
            self._track_node_failure(key, node, check, is_owner=is_owner)
        if not is_owner or check is None or not _is_evaluated_by_registry(check.definition):
            self._stop_check(key)
            if is_owner and needs_member_check:
                self._outbox.enqueue(key)
            return
        self._reconcile_owned_check(key, check)

    def _track_node_failure(self, key: str, node: str, check: interface.HealthCheck | None, *, is_owner: bool) -> None:
        """Reports a node check's state to self-preservation. `is_owner` is whether this process owns the check."""
        if check is None or not is_member_check(check.definition):
            self._preservation.remove_node(key)
            return
        critical = check.state.health is domain.Health.CRITICAL
        self._preservation.record_node_state(key, critical=critical, own=is_owner)
        latest = self._node_check_result(node)
        if latest is None:
            return
        if latest.health is not domain.Health.CRITICAL:
            self._preservation.record_recovery(key)
        elif not latest.by_itself and not critical and not is_owner:
            # The call records the failure. Its result matters only to the owner, which writes the state.
            self._preservation.may_become_critical(key, self._now_s())

    def _reconcile_owned_check(self, key: str, check: interface.HealthCheck) -> None:
        definition = check.definition
        state = check.state
        owned = self._owned_checks.get(key)
        if owned is None or owned.definition != definition:
            owned = self._start_check(key, check)
        critical = state.health is domain.Health.CRITICAL
        if definition.kind is not domain.CheckKind.NODE:
            self._preservation.record_check_state(key, critical=critical)
        now_s = self._now_s()
        now_ms = self._now_ms()
        earliest_expiry_s = self._earliest_expiry_s(definition)
        if state.held:
            wait_ms = max(0, self._options.damping.held_until_ms(state) - now_ms)
            # Cap the hold, in case the wall clock was set back.
            wait_ms = min(wait_ms, self._options.damping.hold_ms_max)
            self._reconcile_deadlines.set(key, now_s + wait_ms / 1000)
        elif definition.kind is domain.CheckKind.TTL and earliest_expiry_s > now_s:
            self._reconcile_deadlines.set(key, earliest_expiry_s)
        else:
            self._reconcile_deadlines.remove(key)
        since_ms = 0
        if critical and not state.held:
            since_ms = state.critical_since_ms or 1  # 0 would mean that the check is not critical.
        if since_ms != owned.critical_since_ms:
            owned.critical_since_ms = since_ms
            owned.reap = False
            within_s = deregister_delay_s(definition, state)
            if within_s is None:
                self._deregistration_deadlines.remove(key)
            else:
                self._deregistration_deadlines.set(key, now_s + within_s)
        self._enqueue_write_if_changed(key, owned, check)

    def _start_check(self, key: str, check: interface.HealthCheck) -> _OwnedCheck:
        definition = check.definition
        owned = self._owned_checks[key] = _OwnedCheck(definition)
        self._deregistration_deadlines.remove(key)
        self._prober.remove(key)
        if definition.kind in domain.PROBED_KINDS:
            interval_s = definition.interval_ms / 1000
            # Probe a new check soon. One that was taken over already has a result.
            is_new = self._now_ms() - check.state.changed_at_ms < definition.interval_ms
            within_s = min(interval_s, self._options.first_probe_s_max) if is_new else interval_s
            self._prober.add(key, definition, within_s)
        return owned

    def _stop_check(self, key: str) -> None:
        """Stops running a health check that was removed or that another registry process now owns."""
        if self._owned_checks.pop(key, None) is not None:
            self._prober.remove(key)
            self._reconcile_deadlines.remove(key)
            self._deregistration_deadlines.remove(key)
            self._preservation.remove_check(key)

    def _enqueue_write_if_changed(self, key: str, owned: _OwnedCheck, check: interface.HealthCheck) -> None:
        """Queues a write of the check's state if its latest result differs from the stored state."""
        latest = self._latest_result(owned, check)
        if latest is None or latest.health is not domain.Health.CRITICAL:
            self._preservation.record_recovery(key)
        if latest is None:
            return
        # Record why a probed check has never passed. A TTL check awaiting its first heartbeat needs no write.
        is_unexplained = check.state.output == domain.NO_RESULT and owned.definition.kind in domain.PROBED_KINDS
        if latest.health is not check.state.health or check.state.held or is_unexplained:
            self._outbox.enqueue(key)

    def _on_result(self, key: str, result: CheckResult) -> None:
        owned = self._owned_checks.get(key)
        if owned is None or not owned.streak.add(owned.definition, result.health):
            return
        owned.verdict = result
        node, check_id = split_check_key(key)
        check = self._catalogue.check(node, check_id)
        if check is not None:
            self._enqueue_write_if_changed(key, owned, check)

    # ---- evaluating

    def _latest_result(self, owned: _OwnedCheck, check: interface.HealthCheck) -> CheckResult | None:
        """Returns the latest result of a check, or None if this process has none."""
        kind = owned.definition.kind
        if kind is domain.CheckKind.TTL:
            expires_s = self._earliest_expiry_s(owned.definition)
            if expires_s <= self._now_s() and not self._catalogue.has_live_heartbeat(check.node, check.definition.id):
                last = check.state.output
                follows = f" (last output before timeout follows): {last}" if last else ""
                return CheckResult(domain.Health.CRITICAL, f"TTL expired{follows}", by_itself=True)
            # The client reports the status, and the registrar writes it.
            return None
        if kind is domain.CheckKind.NODE:
            return self._node_check_result(check.node)
        return owned.verdict

    def _earliest_expiry_s(self, definition: domain.CheckDefinition) -> float:
        """Returns the earliest time at which a TTL check may expire: one TTL after this process began serving."""
        return self._serving_since_s + definition.ttl_ms / 1000

    def _node_check_result(self, name: str) -> CheckResult | None:
        if self._members is None:
            return None
        view = self._find_member(name)
        joined_for_s = 0.0
        if self._joined_at_s is not None:
            joined_for_s = self._now_s() - self._joined_at_s
        return node_health_result(
            None if view is None else view.status, joined_for_s, self._options.unknown_node_after_s
        )

    def _needs_member_check(self, node: str, check: interface.HealthCheck | None) -> bool:
        """Returns whether a node is a cluster member but has no membership check yet."""
        if check is not None:
            definition = check.definition
            is_replaceable = definition.kind is domain.CheckKind.NODE and not is_member_check(definition)
            if not is_replaceable:
                return False
        return self._find_member(node) is not None and self._catalogue.node(node) is not None

    def _find_member(self, node: str) -> MemberView | None:
        """Looks up a member by the node's registered name, because membership is case-sensitive."""
        view = self._catalogue.node(node)
        if self._members is None:
            return None
        registered_name = node if view is None else view.node.name
        return self._members.member(registered_name)

    # ---- writing

    def _is_catalogue_current(self) -> bool:
        return self._catalogue.is_ready and not self._catalogue.staleness.is_stale

    async def _try_write_check_state(self, key: str) -> WriteOutcome:
        try:
            return await self._write_check_state(key)
        except interface.NotFound:
            return WriteOutcome.DONE
        except interface.StoreUnavailable:
            self.counters.writes_unavailable += 1
            return WriteOutcome.AWAY
        except interface.RegistryError as error:
            # Retrying immediately would not help. The next sweep reconciles the check again.
            _log.warning("check %r cannot be written: %s", key, error)
            return WriteOutcome.DONE

    async def _write_check_state(self, key: str) -> WriteOutcome:
        node, check_id = split_check_key(key)
        check = self._catalogue.check(node, check_id)
        if key in self._ownership and check_id == _NODE_CHECK and self._needs_member_check(node, check):
            return await self._add_member_check(node)
        owned = self._owned_checks.get(key)
        if owned is None or check is None:
            return WriteOutcome.DONE
        if owned.reap:
            return await self._deregister_critical(key, owned, check)
        latest = self._latest_result(owned, check)
        if latest is None:
            return WriteOutcome.DONE
        before = check.state
        now_ms = self._now_ms()
        state = next_check_state(check.definition, before, latest.health, latest.output, now_ms, self._options.damping)
        if state is before:
            return WriteOutcome.DONE
        becomes_critical = state.health is domain.Health.CRITICAL and before.health is not domain.Health.CRITICAL
        if becomes_critical and not self._may_mark_critical(key, check, latest):
            return WriteOutcome.DONE
        # A heartbeat at another process may have renewed only the lease; test_checks.py covers that race.
        expires = becomes_critical and check.definition.kind is domain.CheckKind.TTL
        is_written = await self._registrar.set_check_state(check, state, unless_beating=expires)
        if not is_written:
            self.counters.writes_lost += 1
            return WriteOutcome.AGAIN
        if state.health is not before.health:
            self.counters.flips[check.definition.kind, state.health] += 1
        if state.held:
            self.counters.holds += 1
        return WriteOutcome.DONE

    def _may_mark_critical(self, key: str, check: interface.HealthCheck, verdict: CheckResult) -> bool:
        if verdict.by_itself:
            return True
        if check.definition.instance_id:
            node_check = self._catalogue.check(check.node, domain.NODE_CHECK_ID)
            if (
                node_check is not None
                and node_check.state.health is domain.Health.CRITICAL
                and is_member_check(node_check.definition)
            ):
                return True  # The node's failure has already been counted.
        return self._preservation.may_become_critical(key, self._now_s())

    async def _add_member_check(self, node: str) -> WriteOutcome:
        latest = self._node_check_result(node)
        if latest is None:
            return WriteOutcome.DONE
        now_ms = self._now_ms()
        critical = latest.health is domain.Health.CRITICAL
        state = domain.CheckState(
            latest.health, latest.output, changed_at_ms=now_ms, critical_since_ms=now_ms if critical else 0
        )
        definition = membership_check_definition(int(self._options.node_deregister_after_s * 1000))
        await self._registrar.add_check(node, definition, state)
        return WriteOutcome.DONE

    async def _deregister_critical(self, key: str, owned: _OwnedCheck, check: interface.HealthCheck) -> WriteOutcome:
        """Deregisters an instance or node that has been critical for too long, unless self-preservation is active."""
        retry_at_s = self._now_s() + DEREGISTER_RETRY_S
        owned.reap = False
        if check.state.health is not domain.Health.CRITICAL or check.state.held:
            return WriteOutcome.DONE
        if self.is_suppressing_failures:
            self._deregistration_deadlines.set(key, retry_at_s)
            return WriteOutcome.DONE
        definition = check.definition
        if (check.state.critical_since_ms or 1) != owned.critical_since_ms:
            return WriteOutcome.DONE  # It has registered again; its new deadline is about to be set.
        # Schedule the retry first, so that a lost response from kv does not lose the deadline.
        self._deregistration_deadlines.set(key, retry_at_s)
        if definition.instance_id:
            is_deregistered = await self._registrar.deregister_if_unchanged(check)
        elif any(map(_is_orrery_replica, self._catalogue.instances_on(check.node))):
            is_deregistered = False
        else:
            is_deregistered = await self._registrar.deregister_node_if_unchanged(check)
        if not is_deregistered:
            return WriteOutcome.DONE
        self.counters.reaped += 1
        subject = definition.instance_id or "the node itself"
        _log.info("%s on %s was critical for too long, and is deregistered", subject, check.node)
        return WriteOutcome.DONE

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time() + self._offset.offset_s

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)


def _is_orrery_replica(instance: domain.Instance) -> bool:
    """Returns whether an instance is a member of one of Orrery's replicated services."""
    return PEER in instance.metadata and is_orrery_process(instance.id, instance.node, instance.metadata)


def _is_evaluated_by_registry(definition: domain.CheckDefinition) -> bool:
    return (
        definition.kind is domain.CheckKind.TTL or definition.kind in domain.PROBED_KINDS or is_member_check(definition)
    )
