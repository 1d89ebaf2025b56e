"""Writes to the registry. Each request becomes a plan, which commits only if the records that it is based on are
unchanged.

This process's replica may lag. A request that appears to be already applied is therefore verified in kv, and one that
appears invalid is planned again after the replica has caught up.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import TypeVar

import msgspec

from runtime import Clock
from services.registry import interface, validation, write_plans
from services.registry.catalogue import MemoryCatalogue
from services.registry.checks.results import next_check_state, truncate_output
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Instance, RegistryNode, fold_case
from services.registry.limits import BEATS_MAX
from services.registry.metrics import RegistryCounters
from services.registry.records import HeartbeatRecord, Key, KeyKind
from services.registry.store import CommitOutcome, LeaseExpired, RegistryStore
from services.registry.write_plans import PlannedKvWrite, WritePlan

ATTEMPTS_MAX = 16
"""Maximum number of attempts to commit a registry write that conflicts with concurrent writes."""
CONCURRENT_WRITES_MAX = 64
"""Maximum number of concurrent writes for the heartbeats of one request, or for the instances of a removed node."""

PlanBuilder = Callable[[], WritePlan]
T = TypeVar("T")


@dataclass(eq=False)
class CatalogueRegistrar:
    """Registers and deregisters nodes, instances and checks through conditional writes to kv."""

    copy: MemoryCatalogue
    """This process's replica of the records in kv."""
    store: RegistryStore
    clock: Clock
    _: KW_ONLY
    shared: RegistryNode
    """The catalogue node for instances registered without a node. The first such registration creates it."""
    counters: RegistryCounters = field(default_factory=RegistryCounters)
    authorize: Callable[[WritePlan], None] = field(default=lambda _: None)
    """Raises PermissionDenied if the client may not change the records that a plan writes or depends on."""

    @property
    def shared_node(self) -> str:
        """The name of the node of instances that are registered without one. This node never fails."""
        return self.shared.name

    # ---- Registrar

    async def register(
        self,
        instance: Instance,
        checks: Sequence[CheckDefinition],
        *,
        node: RegistryNode | None = None,
        keep_other_checks: bool = False,
        take_over: bool = False,
    ) -> int:
        """Creates or updates an instance and its checks. Removes its other checks unless `keep_other_checks` is set.

        An unchanged check keeps its state. `node` is also written if it differs. Raises InvalidRequest, and
        AlreadyExists if the id belongs to another service and `take_over` is not set.
        """
        instance, checks = validation.with_instance_defaults(instance, checks, self.shared_node)
        validation.validate_registration(instance, checks)
        if node is not None:
            validation.validate_node(node)
            if fold_case(node.name) != fold_case(instance.node):
                raise interface.InvalidRequest(f"node: {node.name!r} is not the instance's, {instance.node!r}")

        def build_plan() -> WritePlan:
            return write_plans.plan_registration(
                self.copy,
                instance,
                checks,
                node or self._default_node_if_missing(instance.node),
                keep_other_checks=keep_other_checks,
                take_over=take_over,
                now_ms=self._now_ms(),
            )

        self._authorize_checks(instance.node, (check.id for check in checks))
        await self._renew_ttl_leases(instance.node, checks)
        return await self._plan_and_commit(build_plan, Key(KeyKind.INSTANCE, instance.node, instance.id))

    async def deregister(self, node: str, instance_id: str) -> int:
        """Removes an instance and its checks. Raises NotFound."""
        node = node or self.shared_node
        return await self._plan_and_commit(lambda: write_plans.plan_instance_removal(self.copy, node, instance_id))

    async def deregister_if_unchanged(self, check: interface.HealthCheck) -> bool:
        """Removes a check's instance. Returns False instead if the check has changed since it was read. Raises
        NotFound.

        Re-registration updates an instance's critical checks, which prevents the removal.
        """
        plan = write_plans.plan_instance_removal(self.copy, check.node, check.definition.instance_id)
        plan.guards[Key(KeyKind.CHECK, check.node, check.definition.id)] = check.index
        outcome = await self._commit(plan)
        return outcome is not None and outcome.done

    async def deregister_node_if_unchanged(self, check: interface.HealthCheck) -> bool:
        """Removes a check's node with its current instances. Raises NotFound.

        Returns False, and keeps the node, if the check or an instance changes or an instance is registered meanwhile.
        """
        node = check.node
        instances = self.copy.instances_on(node)
        plans = [write_plans.plan_instance_removal(self.copy, node, instance.id) for instance in instances]
        node_plan = write_plans.plan_node_removal(self.copy, node)

        async def commit(plan: WritePlan) -> bool:
            plan.guards[Key(KeyKind.CHECK, node, check.definition.id)] = check.index
            outcome = await self._commit(plan)
            return outcome is not None and outcome.done

        removed = await _gather_limited(partial(commit, plan) for plan in plans)
        if not all(removed):
            return False
        return await commit(node_plan)

    async def register_node(self, node: RegistryNode) -> int:
        """Creates or updates a node. Raises InvalidRequest."""
        validation.validate_node(node)
        return await self._plan_and_commit(
            lambda: write_plans.plan_node_upsert(self.copy, node), Key(KeyKind.NODE, node.name)
        )

    async def deregister_node(self, name: str) -> int:
        """Removes a node with its instances and checks. Raises NotFound."""

        def build_plan() -> WritePlan:
            if self.copy.instances_on(name):
                raise _NodeNotEmpty
            return write_plans.plan_node_removal(self.copy, name)

        node_key = Key(KeyKind.NODE, name)
        self.authorize(WritePlan(writes={node_key: PlannedKvWrite(node_key, None)}))
        for attempt in range(ATTEMPTS_MAX):
            instances = self.copy.instances_on(name)
            may_have_written = attempt > 0 or bool(instances)
            with interface.after_partial_write(may_have_written), suppress(_NodeNotEmpty):
                await _gather_limited(partial(self._deregister_if_exists, name, instance.id) for instance in instances)
                return await self._plan_and_commit(build_plan)
        raise interface.StoreUnavailable(
            f"instances are being registered on node {name!r} faster than they can be removed", definite=False
        )

    async def add_check(self, node: str, definition: CheckDefinition, state: CheckState | None = None) -> int:
        """Creates or updates a check of an instance or node. Raises InvalidRequest, and NotFound if its owner is
        missing.
        """
        node = node or self.shared_node
        validation.validate_node_name("node", node)
        validation.validate_check_definition(definition, "check")
        validation.validate_probe(definition, "check")
        if state is not None:
            state = msgspec.structs.replace(state, output=truncate_output(state.output))
        if fold_case(node) == fold_case(self.shared_node) and not definition.instance_id:
            await self.register_node(self._default_node_if_missing(node) or self._get_node_or_default(node))
        return await self._plan_and_commit(
            lambda: write_plans.plan_check_upsert(self.copy, node, definition, state, now_ms=self._now_ms()),
            Key(KeyKind.CHECK, node, definition.id),
        )

    async def remove_check(self, node: str, check_id: str) -> int:
        """Removes a check. Raises NotFound."""
        node = node or self.shared_node
        return await self._plan_and_commit(lambda: write_plans.plan_check_removal(self.copy, node, check_id))

    async def handle_heartbeats(
        self, beats: Sequence[interface.TtlHeartbeat]
    ) -> Sequence[interface.RegistryError | None]:
        """Handles heartbeats: renews each TTL and writes changes of health. Returns an error or None for each."""
        if len(beats) > BEATS_MAX:
            raise interface.InvalidRequest(f"beats: {len(beats)} of them; at most {BEATS_MAX}")
        self.counters.beats += len(beats)
        beats = [beat if beat.node else dataclasses.replace(beat, node=self.shared_node) for beat in beats]
        results: list[interface.RegistryError | None] = [None] * len(beats)
        # `valid`, `renewals` and `writes` refer to heartbeats by their index in `beats` and `results`.
        valid: list[int] = []
        for index, beat in enumerate(beats):
            try:
                validation.validate_heartbeat(beat)
                valid.append(index)
            except interface.InvalidRequest as error:
                results[index] = error
        if any(self.copy.check(beats[index].node, beats[index].check_id) is None for index in valid):
            # An unknown check may have been registered at another process just now.
            try:
                await self.store.catch_up()
            except interface.StoreUnavailable as error:
                for index in valid:
                    results[index] = error
                return results
        renewals: list[tuple[int, Awaitable[bool]]] = []
        writes: list[int] = []
        for index in valid:
            try:
                self._authorize_checks(beats[index].node, [beats[index].check_id])
            except interface.PermissionDenied as error:
                results[index] = error
                continue
            lease = self._renewable_lease(beats[index])
            if lease:
                renewals.append((index, self.store.renew_lease(lease)))
            else:
                writes.append(index)
        outcomes = await asyncio.gather(*(renewal for _, renewal in renewals), return_exceptions=True)
        for (index, _), outcome in zip(renewals, outcomes, strict=True):
            if isinstance(outcome, interface.RegistryError):
                results[index] = outcome
            elif isinstance(outcome, BaseException):
                raise outcome
            elif not outcome:
                writes.append(index)  # The lease has expired, so the heartbeat needs a new one.
        failure = next((outcome for outcome in outcomes if isinstance(outcome, interface.StoreUnavailable)), None)

        async def write(index: int) -> None:
            nonlocal failure
            if failure is not None:  # The write would wait for another timeout.
                results[index] = interface.StoreUnavailable(str(failure), definite=True)
                return
            try:
                results[index] = await self._write_heartbeat(beats[index])
            except interface.StoreUnavailable as error:
                results[index] = failure = error

        await _gather_limited(partial(write, index) for index in writes)
        self.counters.beats_failed += sum(result is not None for result in results)
        return results

    async def set_check_state(
        self, check: interface.HealthCheck, state: CheckState, *, unless_beating: bool = False
    ) -> bool:
        """Writes the state of a check. Returns False instead if the check has changed since it was read.

        A heartbeat that only renews the lease does not change the check. A caller that records an expired TTL therefore
        sets `unless_beating`, so that nothing is written if heartbeats have resumed.
        """
        state = msgspec.structs.replace(state, output=truncate_output(state.output))
        plan = write_plans.plan_check_state(
            check.node, check.definition, state, check.index, unless_beating=unless_beating
        )
        outcome = await self.store.commit(plan)
        if outcome.done:
            return True
        if outcome.is_repeated:
            # An earlier attempt of the same transaction may have succeeded.
            current = self.copy.check(check.node, check.definition.id)
            return current is not None and current.state == state and current.definition == check.definition
        return False

    # ---- internals

    def _authorize_checks(self, node: str, check_ids: Iterable[str]) -> None:
        """Authorizes the renewal of the checks' leases, which needs no write plan. Raises PermissionDenied."""
        self.authorize(WritePlan(guards={Key(KeyKind.CHECK, node, check_id): 0 for check_id in check_ids}))

    def _now_ms(self) -> int:
        return int(self.clock.wall_s() * 1000)

    def _default_node_if_missing(self, node: str) -> RegistryNode | None:
        """Returns the default node (for instances that name none) if `node` is its name and it is not stored yet."""
        if fold_case(node) == fold_case(self.shared.name) and self.copy.get_stored(Key(KeyKind.NODE, node)) is None:
            return self.shared
        return None

    def _get_node_or_default(self, name: str) -> RegistryNode:
        view = self.copy.node(name)
        return view.node if view is not None else self.shared

    async def _plan_and_commit(self, build_plan: PlanBuilder, key: Key | None = None) -> int:
        """Commits the write plan that `build_plan` returns, and builds it again after a conflict. Returns the revision
        of the write, or the revision of `key` if nothing was written.
        """
        is_caught_up = False
        may_have_written = False
        attempts = 0
        while attempts < ATTEMPTS_MAX:
            try:
                plan = build_plan()
            except (interface.InvalidRequest, interface.NotFound, interface.AlreadyExists) as error:
                if isinstance(error, interface.NotFound) and may_have_written:
                    # An earlier attempt removed it.
                    return self.copy.revision
                if is_caught_up:
                    raise
                with interface.after_partial_write(may_have_written):
                    await self.store.catch_up()
                is_caught_up = True
                continue
            with interface.after_partial_write(may_have_written):
                outcome = await self._commit(plan)
            if outcome is not None and outcome.done:
                stored = self.copy.get_stored(key) if key is not None else None
                if plan.writes or stored is None:
                    return outcome.revision
                return stored.revision
            # The replica has now reached the revision at which the plan failed.
            is_caught_up = outcome is not None
            if outcome is None or outcome.is_repeated:
                may_have_written = True
            self.counters.conflicts += 1
            attempts += 1
        raise interface.StoreUnavailable("too many conflicts with concurrent writes", definite=not may_have_written)

    async def _commit(self, plan: WritePlan) -> CommitOutcome | None:
        """Commits a plan with new leases for its heartbeats. Returns None if a lease has expired."""
        self.authorize(plan)
        leases: list[int] = []
        for key, ttl_s in plan.beats.items():
            lease = self.store.new_lease_id()
            leases.append(lease)
            plan.writes[key] = PlannedKvWrite(key, HeartbeatRecord(ttl_s), lease)
        try:
            outcome = await self.store.commit(plan)
        except LeaseExpired:
            self._queue_lease_revocation(leases)
            return None
        except interface.StoreUnavailable as error:
            if error.definite:
                self._queue_lease_revocation(leases)
            raise
        if outcome.done:
            self._queue_lease_revocation(plan.freed)
        elif outcome.is_repeated:
            # An earlier attempt may have succeeded. If so, the plan's records no longer have the freed leases.
            records = map(self.copy.get_stored, plan.writes)
            used_leases = {record.lease for record in records if record is not None}
            self._queue_lease_revocation([lease for lease in plan.freed if lease not in used_leases])
        else:
            self._queue_lease_revocation(leases)
        return outcome

    def _queue_lease_revocation(self, leases: Sequence[int]) -> None:
        for lease in leases:
            self.store.revoke_later(lease)

    async def _deregister_if_exists(self, node: str, instance_id: str) -> None:
        with suppress(interface.NotFound):
            await self.deregister(node, instance_id)

    async def _renew_ttl_leases(self, node: str, checks: Sequence[CheckDefinition]) -> None:
        """Renews the leases of the TTL checks of an instance that registers again, as Consul does."""
        keys = (Key(KeyKind.BEAT, node, check.id) for check in checks if check.kind is CheckKind.TTL)
        heartbeats = map(self.copy.get_stored, keys)
        leases = [heartbeat.lease for heartbeat in heartbeats if heartbeat is not None]
        if not leases:
            return
        renewed = await asyncio.gather(*map(self.store.renew_lease, leases))
        if not all(renewed):
            await self.store.catch_up()

    def _renewable_lease(self, beat: interface.TtlHeartbeat) -> int:
        """Returns the lease to renew if the heartbeat changes nothing else, or 0 if a write is needed."""
        check = self.copy.check(beat.node, beat.check_id)
        heartbeat = self.copy.get_stored(Key(KeyKind.BEAT, beat.node, beat.check_id))
        if check is None or heartbeat is None or not isinstance(heartbeat.value, HeartbeatRecord):
            return 0
        definition = check.definition
        if definition.kind is not CheckKind.TTL or heartbeat.value.ttl_s != write_plans.lease_ttl_s(definition):
            return 0
        state = next_check_state(definition, check.state, beat.health, beat.output, self._now_ms())
        return heartbeat.lease if state == check.state else 0

    async def _write_heartbeat(self, beat: interface.TtlHeartbeat) -> interface.RegistryError | None:
        """Writes a heartbeat that changes the health, or whose check has no live lease. Raises StoreUnavailable."""
        output = truncate_output(beat.output)
        key = Key(KeyKind.BEAT, beat.node, beat.check_id)
        expired_leases: set[int] = set()
        """Expired leases that the replica may still list."""
        for _ in range(ATTEMPTS_MAX):
            check = self.copy.check(beat.node, beat.check_id)
            if check is None:
                return interface.NotFound(f"there is no check {beat.check_id!r} on node {beat.node!r}: register again")
            definition = check.definition
            if definition.kind is not CheckKind.TTL:
                return interface.NotTtlCheck(
                    f"check {beat.check_id!r} is of kind {definition.kind.value}: it does not accept heartbeats"
                )
            plan = WritePlan(guards={Key(KeyKind.CHECK, beat.node, beat.check_id): check.index})
            state = next_check_state(definition, check.state, beat.health, output, self._now_ms())
            if state != check.state:
                plan = write_plans.plan_check_state(beat.node, definition, state, check.index)
            ttl_s = write_plans.lease_ttl_s(definition)
            heartbeat = self.copy.get_stored(key)
            if heartbeat is None or heartbeat.value != HeartbeatRecord(ttl_s) or heartbeat.lease in expired_leases:
                plan.beats[key] = ttl_s
                if heartbeat is not None:
                    plan.freed.append(heartbeat.lease)
                outcome = await self._commit(plan)
            else:
                # The two are independent, and running them concurrently saves a round trip.
                renewed, outcome = await asyncio.gather(self.store.renew_lease(heartbeat.lease), self._commit(plan))
                if not renewed:
                    expired_leases.add(heartbeat.lease)
                    continue
            if outcome is not None and outcome.done:
                return None
            self.counters.conflicts += 1
        return interface.StoreUnavailable("too many conflicts with concurrent writes", definite=False)


class _NodeNotEmpty(Exception):
    """The node that is to be removed has instances again."""


async def _gather_limited(work: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Runs all calls, CONCURRENT_WRITES_MAX at a time. No call starts after a failure or a cancellation."""
    semaphore = asyncio.Semaphore(CONCURRENT_WRITES_MAX)
    failures = list[Exception]()

    async def run_one(call: Callable[[], Awaitable[T]]) -> T:
        async with semaphore:
            if failures:
                raise failures[0]
            try:
                return await call()
            except Exception as error:
                failures.append(error)
                raise

    return await asyncio.gather(*map(run_one, work))
