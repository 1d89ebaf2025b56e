"""Injects faults under traffic, waits for recovery after each, and checks the client histories."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path

import grpc.aio

from cluster.deployment.catalog import import_service_module
from cluster.deployment.topology import Node
from cluster.pipeline.faults.messages import RULES_NOTICE
from lab.checkers.check import check_history
from lab.checkers.history import read_history
from lab.checkers.verdict import CheckLimits, Validity
from lab.sim.scenario_config import InvariantViolation
from orrery.chaos.plan import DESTRUCTIVE_FAULTS, FAULTS, KILLS, Fault, choose_targets, fault_rounds, heal_and_restart
from orrery.chaos.resize import additions, during_change, removals
from orrery.monitoring.placement_status import missing_message, unavailable_message
from orrery.monitoring.status import fetch_placement, fetch_process_info
from orrery.supervision.layout import services_with_dependencies
from orrery.supervision.readiness import unready_reason
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic, client_addresses
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory

STEADY_WRITES = 20
"""Writes that each service must acknowledge before the first fault and after each fault."""
STEADY_S_MAX = 60.0
"""Maximum seconds for the clients' setup, and for each write that the run awaits."""
RECOVERY_S_MAX = 60.0
"""Maximum seconds until all processes are ready after a fault is healed."""
AUDIT_S_MAX = 300.0
CLIENT_STOP_TIMEOUT_S = 10.0
"""Maximum seconds to wait for clients to stop if the cluster does not recover."""
CHECK_S_MAX = 120.0
CLEAN_S_MAX = 10.0
FAULT_INTERVAL_S = 2.0
POLL_INTERVAL_S = 0.1
RULES_POLL_S = 1.0
"""Seconds between the checks for fault rules that a user has added during a run."""


@dataclass(slots=True)
class FaultEpisode:
    """One injected fault. Times are seconds since the traffic started."""

    fault: str
    nodes: list[str]
    at_s: float
    healed_s: float = 0.0
    """The time at which the fault was healed, or 0 if it was not."""
    whole_s: float = 0.0
    """The time at which all processes were ready and all services had acknowledged writes again, or 0 if never."""
    unserved_s: dict[str, float] = field(default_factory=dict)
    """Each service's longest interval without an acknowledged write, from the fault until recovery."""
    hits_leader: bool = False
    """Whether the fault's only target was its service's leader."""


@dataclass(slots=True)
class ServiceCheckResult:
    """The checker's result for one service."""

    verdict: Validity
    summary: str
    history: str
    writes: int
    """The number of acknowledged writes."""
    failover_s: float | None = None
    """The longest time without a write after a kill of the leader, if the service has a limit for it."""


@dataclass(slots=True)
class RestoreResult:
    """The result of one service in the cluster that was restored from the run's backup."""

    verdict: Validity
    summary: str


@dataclass(slots=True)
class ChaosOutcome:
    """The result of a chaos run."""

    episodes: list[FaultEpisode] = field(default_factory=list)
    services: dict[str, ServiceCheckResult] = field(default_factory=dict)
    problem: str = ""
    """The reason why the run ended early, if it did."""
    is_steady: bool = False
    """Whether all services acknowledged writes before the first fault. If not, the run proves nothing."""
    restored: dict[str, RestoreResult] = field(default_factory=dict)
    had_fault_rules: bool = False
    """Whether a fault rule was active during the run. A rule can both cause and hide an anomaly."""

    @property
    def verdict(self) -> Validity:
        """The overall result: no if a check failed or the cluster did not recover, yes if all passed, else unknown."""
        if self.had_fault_rules:
            return "unknown"
        answers = {result.verdict for result in self.services.values()}
        answers |= {result.verdict for result in self.restored.values()}
        if "no" in answers or (self.problem and self.is_steady):
            return "no"
        return "yes" if answers == {"yes"} and not self.problem else "unknown"

    def check_failovers(self, service: str, limit_s: float) -> None:
        """Records the longest time without a write after a kill of the service's leader. Fails above the limit."""
        gaps_s = []
        for episode in self.episodes:
            if episode.fault in KILLS and episode.hits_leader:
                killed_service, _, _ = episode.nodes[0].rpartition("-")
                if killed_service == service:
                    gaps_s.append(episode.unserved_s[service])
        result = self.services[service]
        result.failover_s = max(gaps_s, default=None)
        if result.failover_s is not None and result.failover_s > limit_s:
            result.verdict = "no"
            result.summary = f"writes did not resume within {limit_s:g} s of a kill of the leader; {result.summary}"


class RecoveryFailed(Exception):
    """Traffic was not served or the cluster did not recover in time. The message gives the cause."""


class ChaosRun:
    """One chaos run against an initially healthy cluster."""

    def __init__(
        self,
        directory: ClusterDirectory,
        site: ClusterAccess,
        services: Sequence[str],
        histories: Path,
        tell: Callable[[str], None],
    ) -> None:
        """Prepares a run. `histories` is a new directory for history files. `tell` receives each progress line."""
        self.outcome = ChaosOutcome()
        self._directory = directory
        self._site = site
        self._print_line = tell
        self.traffic: list[Traffic] = []
        for name in services:
            traffic_class = import_service_module(name, "operations.traffic").TRAFFIC
            self.traffic.append(traffic_class(site, OperationHistoryFile(histories / f"{name}.jsonl")))
        self.is_growing = False
        """Whether nodes remain to be added."""
        self._began_s = time.monotonic()
        self._first_violations: dict[str, str] = {}
        self._clients: list[asyncio.Task[None]] = []

    async def run_under_traffic(self, work: Callable[[], Awaitable[None]]) -> None:
        """Runs `work` (`inject_faults`, or calls of `inject_and_heal`) under traffic.

        Heals all faults on exit, also if cancelled.
        """
        watch = asyncio.create_task(self._watch_fault_rules())
        try:
            try:
                async with asyncio.timeout(STEADY_S_MAX):
                    await asyncio.gather(*(traffic.prepare() for traffic in self.traffic))
            except TimeoutError:
                self.outcome.problem = f"client setup did not finish within {STEADY_S_MAX:g} s"
                return
            self._began_s = time.monotonic()
            self._clients = [
                asyncio.create_task(self._record_violation(traffic, client))
                for traffic in self.traffic
                for client in traffic.clients()
            ]
            try:
                await self._wait_for_writes()
                self.outcome.is_steady = True
                self.log_progress("traffic is steady")
                await work()
            except RecoveryFailed as error:
                self.outcome.problem = str(error)
                self.log_progress(f"aborted: {error}")
            for traffic in self.traffic:
                traffic.stop()
            await self._finish_and_audit()
        finally:
            for task in (watch, *self._clients):
                task.cancel()
            await asyncio.gather(watch, *self._clients, return_exceptions=True)
            try:
                await asyncio.to_thread(heal_and_restart, self._directory)
            except OperatorError as error:
                self.outcome.problem = self.outcome.problem or str(error)
            await asyncio.gather(*map(self._clean_up_traffic, self.traffic))

    async def _watch_fault_rules(self) -> None:
        while True:
            nodes = await asyncio.to_thread(nodes_with_fault_rules, self._directory)
            if nodes:
                break
            await asyncio.sleep(RULES_POLL_S)
        self.outcome.had_fault_rules = True
        self.log_progress(f"fault rules are active on {', '.join(nodes)}; the verdict will be unknown")

    async def _record_violation(self, traffic: Traffic, work: Awaitable[None]) -> None:
        """Awaits `work`, and records an InvariantViolation from it without stopping the other clients."""
        try:
            await work
        except InvariantViolation as error:
            self._first_violations.setdefault(traffic.service, str(error))
            self.log_progress(f"{traffic.service}: {error}")

    async def inject_faults(
        self,
        names: Sequence[str],
        duration_s: float,
        hold_s: float | None,
        seed: int,
        resized: Sequence[str] = (),
        size: int = 0,
    ) -> None:
        """Injects faults one at a time for `duration_s`, and at least one round. `hold_s` overrides their durations.

        The `resized` services grow to `size` nodes, by one node before each of the first faults. At the end, they lose
        one node during each further fault.
        """
        source = random.Random(seed)
        growing = additions(resized, size)
        shrinking = removals(resized, size, source)
        self.is_growing = bool(growing)
        kinds = {**FAULTS, **DESTRUCTIVE_FAULTS}
        end_s = time.monotonic() + duration_s
        # A service with one node may run without its dependencies.
        needed = services_with_dependencies([traffic.service for traffic in self.traffic])
        targets = [service for service in needed if service in self._directory.require_state().services]
        rounds = fault_rounds(targets, names, self._failover_limits_s(), source)
        first_round = next(rounds)
        steps = chain(first_round, chain.from_iterable(rounds))
        for number, step in enumerate(steps):
            change = growing.pop(0) if growing else None
            is_over = change is None and time.monotonic() > end_s and number >= len(first_round)
            if is_over:
                change = next(shrinking, None)
                if change is None:
                    return
            await asyncio.sleep(FAULT_INTERVAL_S)
            state = self._directory.require_state()
            leaders = await asyncio.to_thread(_leader_names, cluster_nodes(state))
            nodes = [name for name, node in state.nodes.items() if node.service == step.service]
            fault = replace(kinds[step.fault], hits="leader") if step.hits_leader else kinds[step.fault]
            if change is not None:
                self.log_progress(str(change))
                nodes = [node for node in nodes if node != change.leaving]
                fault = during_change(fault, change)
            target_nodes = list(choose_targets(nodes, leaders, fault, source))
            hits_leader = target_nodes[0] in leaders and len(target_nodes) == 1
            suffix = " (leader)" if hits_leader else ""
            self.log_progress(f"{step.fault} {' '.join(target_nodes)}{suffix}")
            step_hold_s = step.hold_s if hold_s is None else hold_s
            await self.inject_and_heal(step.fault, fault, target_nodes, step_hold_s, hits_leader=hits_leader)
            self.is_growing = bool(growing)

    def _failover_limits_s(self) -> dict[str, float]:
        """Returns the limit of each service that has one, and has a second node to fail over to."""
        node_services = [node.service for node in self._directory.require_state().nodes.values()]
        limits_s = {}
        for traffic in self.traffic:
            if traffic.failover_s_max and node_services.count(traffic.service) > 1:
                limits_s[traffic.service] = traffic.failover_s_max
        return limits_s

    async def inject_and_heal(
        self, name: str, fault: Fault, nodes: list[str], hold_s: float, *, hits_leader: bool = False
    ) -> None:
        """Injects and heals one fault, then waits for recovery. Raises RecoveryFailed."""
        episode = FaultEpisode(name, nodes, self._now_s(), hits_leader=hits_leader)
        began_ns = time.monotonic_ns()
        targets = " ".join(nodes)
        self.outcome.episodes.append(episode)
        try:
            self._record_nemesis_event(name, targets)
            await asyncio.to_thread(fault.strike, self._directory, nodes)
            await asyncio.sleep(hold_s)
            await asyncio.to_thread(fault.heal, self._directory, nodes)
            self._record_nemesis_event("healed", targets)
            episode.healed_s = self._now_s()
            await self._wait_for_recovery()
            episode.whole_s = self._now_s()
        except OperatorError as error:
            raise RecoveryFailed(str(error)) from error
        finally:
            now_ns = time.monotonic_ns()
            episode.unserved_s = {
                traffic.service: round(traffic.history.longest_write_gap_s(began_ns, now_ns), 2)
                for traffic in self.traffic
            }
        unserved = ", ".join(f"{service} {gap_s:.1f} s" for service, gap_s in episode.unserved_s.items())
        self.log_progress(
            f"recovered {episode.whole_s - episode.healed_s:.1f} s after healing; time without writes: {unserved}"
        )

    def _record_nemesis_event(self, what: str, targets: str) -> None:
        for traffic in self.traffic:
            traffic.history.record_fault(what, targets)

    async def _wait_for_recovery(self) -> None:
        """Waits until all processes are ready, no shard lacks a replica, and all services acknowledge writes.

        The next fault then takes at most one replica of each shard, unless it hits all nodes. Raises RecoveryFailed.
        """
        began_s = time.monotonic()
        nodes = cluster_nodes(self._directory.require_state())
        for service, addresses in client_addresses(nodes).items():
            self._site.addresses[service][:] = addresses
        while True:
            missing = await asyncio.to_thread(lambda: unready_reasons(nodes) or _degraded_shards(nodes))
            if not missing:
                break
            if time.monotonic() > began_s + RECOVERY_S_MAX:
                raise RecoveryFailed(f"not recovered {RECOVERY_S_MAX:g} s after the fault: {missing}")
            await asyncio.sleep(POLL_INTERVAL_S)
        await self._wait_for_writes()

    async def _wait_for_writes(self) -> None:
        """Waits until each service has acknowledged STEADY_WRITES more writes. Raises RecoveryFailed.

        A slow machine only prolongs the wait, because the time limit applies to each write.
        """
        wanted = {traffic: len(traffic.history.acknowledged_ns) + STEADY_WRITES for traffic in self.traffic}
        began_ns = time.monotonic_ns()
        while True:
            missing = [traffic for traffic, count in wanted.items() if len(traffic.history.acknowledged_ns) < count]
            if not missing:
                return
            broken = [traffic.service for traffic in missing if traffic.service in self._first_violations]
            if broken:
                raise RecoveryFailed(f"clients of {', '.join(broken)} have failed")
            self._reraise_client_error()
            now_ns = time.monotonic_ns()
            for traffic in missing:
                if traffic.history.longest_write_gap_s(began_ns, now_ns) > STEADY_S_MAX:
                    raise RecoveryFailed(f"{traffic.service} did not acknowledge a write for {STEADY_S_MAX:g} s")
            await asyncio.sleep(POLL_INTERVAL_S)

    def _reraise_client_error(self) -> None:
        """Re-raises the exception of a crashed client. It indicates a bug in the client, not in the cluster."""
        for client in self._clients:
            if client.done():
                client.result()

    async def _finish_and_audit(self) -> None:
        timeout_s = CLIENT_STOP_TIMEOUT_S if self.outcome.problem else AUDIT_S_MAX
        _, late = await asyncio.wait(self._clients, timeout=timeout_s)
        self._reraise_client_error()
        if late and not self.outcome.problem:
            self.outcome.problem = f"{len(late)} clients are still waiting for a response after {AUDIT_S_MAX:g} s"
        if self.outcome.problem:
            return
        self.log_progress("running the final writes and reading all data back")
        await asyncio.gather(*(self._audit_stored_data(traffic) for traffic in self.traffic))

    async def _clean_up_traffic(self, traffic: Traffic) -> None:
        # Cleanup is best effort and does not affect the result.
        with suppress(OSError, grpc.aio.AioRpcError):
            async with asyncio.timeout(CLEAN_S_MAX):
                await traffic.clean_up()

    async def _audit_stored_data(self, traffic: Traffic) -> None:
        try:
            async with asyncio.timeout(AUDIT_S_MAX):
                await self._record_violation(traffic, traffic.audit())
        except TimeoutError:
            self.outcome.problem = f"{traffic.service} could not be read back within {AUDIT_S_MAX:g} s"

    def check_histories(self) -> ChaosOutcome:
        for traffic in self.traffic:
            traffic.history.close()
            self.log_progress(f"checking the history of {traffic.service}")
            path = traffic.history.path
            check = check_history(traffic.model, read_history(path), CheckLimits(seconds_max=CHECK_S_MAX))
            answer = check.answer
            summary = check.summary
            if check.anomalies:
                summary += f"; {check.anomalies[0].text}"
            if traffic.service in self._first_violations:
                answer = "no"
                summary = self._first_violations[traffic.service]
            result = ServiceCheckResult(answer, summary, str(path), len(traffic.history.acknowledged_ns))
            self.outcome.services[traffic.service] = result
        for service, limit_s in self._failover_limits_s().items():
            self.outcome.check_failovers(service, limit_s)
        return self.outcome

    def _now_s(self) -> float:
        return round(time.monotonic() - self._began_s, 1)

    def log_progress(self, what: str) -> None:
        self._print_line(f"{self._now_s():6.1f} s  {what}")


def _leader_names(nodes: Sequence[Node]) -> list[str]:
    return [node.name for node in nodes if fetch_process_info(node).role == "leader"]


def nodes_with_fault_rules(directory: ClusterDirectory) -> list[str]:
    """Returns the nodes that report fault rules. Paused nodes are skipped."""
    state = directory.require_state()
    active = (node for node in cluster_nodes(state) if state.nodes[node.name].is_active)
    return [node.name for node in active if RULES_NOTICE in fetch_process_info(node).notices]


def _degraded_shards(nodes: Sequence[Node]) -> str:
    """Returns a description of the shards that lack a leader or a replica, or an empty string."""
    placed_services = dict.fromkeys(node.service.name for node in nodes if node.service.has_placement)
    for service in placed_services:
        service_nodes = [node for node in nodes if node.service.name == service]
        placement = fetch_placement(service_nodes)
        if placement is None:
            continue
        if not placement.is_current:
            return f"no node of {service} runs the allocator"
        message = unavailable_message(service, placement) or missing_message(service, placement)
        if message:
            return message
    return ""


def unready_reasons(nodes: Sequence[Node]) -> str:
    """Returns the reasons why processes are not ready, or an empty string if all are ready."""
    reasons = []
    for node in nodes:
        reason = unready_reason(node)
        if reason is not None:
            reasons.append(f"{node.name}: {reason}")
    return "; ".join(reasons)
