"""Pure functions that plan the writes for a request from this process's replica.

A plan lists the revisions of the records that it is based on (`guards`), and commits only if they are unchanged in kv.
Otherwise the replica was stale or another writer won, and the request is planned again from a newer replica. A plan
that is sent twice is therefore applied once. An already applied request yields a plan without writes, which only checks
the guards.

Two rules keep the guards few and the indexes of all replicas equal:

- Adding, changing or removing a check also rewrites its owner, the instance or the node. The guard of an instance
  therefore covers its set of checks. A change of health writes only the check.
- A removal writes tombstones for its service and its node. The tombstone's revision becomes their index.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import (
    CheckDefinition,
    CheckKind,
    CheckState,
    Health,
    Instance,
    RegistryNode,
    fold_case,
    initial_check_state,
)
from services.registry.interface import AlreadyExists, InvalidRequest, NotFound
from services.registry.limits import CHECK_DEFINITION_BYTES_MAX, RECORD_BYTES_MAX
from services.registry.records import CheckRecord, Key, KeyKind, Record, Tombstone, encode_value

TOMBSTONE = Tombstone()


@dataclass(frozen=True, slots=True)
class PlannedKvWrite:
    """A planned kv write: a put of `value`, or a deletion if `value` is None."""

    key: Key
    value: Record | None
    lease: int = 0


@dataclass(slots=True)
class WritePlan:
    """A set of writes that is conditional on other records being unchanged."""

    guards: dict[Key, int] = field(default_factory=dict)
    """The revision of each record that the plan is based on. 0 means that the record must not exist."""
    writes: dict[Key, PlannedKvWrite] = field(default_factory=dict)
    """The writes in order. A kv transaction can write each key only once, so the first write of a key wins."""
    empty_nodes: list[str] = field(default_factory=list)
    """The nodes that must have no instances in kv for the plan to commit, even ones not yet mirrored locally."""
    beats: dict[Key, int] = field(default_factory=dict)
    """The lease TTL in seconds of each heartbeat record that needs a new lease, by key."""

    freed: list[int] = field(default_factory=list)
    """The IDs of the kv leases that are no longer needed once the write plan is committed."""

    def put(self, key: Key, value: Record) -> None:
        self.writes.setdefault(key, PlannedKvWrite(key, value))

    def remove(self, key: Key) -> None:
        self.writes.setdefault(key, PlannedKvWrite(key, None))


def lease_ttl_s(definition: CheckDefinition) -> int:
    """Returns the TTL of a check's lease, rounded up to whole seconds as kv requires."""
    return -(-definition.ttl_ms // 1000)


def add_revision_guard(plan: WritePlan, catalogue: MemoryCatalogue, key: Key) -> None:
    """Adds the condition that a record has the same revision in kv as in the replica."""
    stored = catalogue.get_stored(key)
    plan.guards[key] = stored.revision if stored is not None else 0


def plan_registration(
    catalogue: MemoryCatalogue,
    instance: Instance,
    checks: Sequence[CheckDefinition],
    node: RegistryNode | None,
    *,
    keep_other_checks: bool,
    take_over: bool,
    now_ms: int,
) -> WritePlan:
    """Plans to create or update an instance and its checks.

    Raises AlreadyExists, and InvalidRequest for an unknown node.
    """
    plan = WritePlan()
    node_name = _add_node_writes(plan, catalogue, instance.node, node)
    instance = msgspec.structs.replace(instance, node=node_name)
    instance_key = Key(KeyKind.INSTANCE, instance.node, instance.id)
    add_revision_guard(plan, catalogue, instance_key)
    before = catalogue.get_record(instance_key, Instance)
    changed = before != instance
    service = instance.service if before is None else before.service
    is_moved = fold_case(service) != fold_case(instance.service)
    if is_moved and not take_over:
        raise AlreadyExists(f"id: {instance.id!r} on node {instance.node!r} is an instance of {service!r}")
    check_plan = WritePlan()
    for definition in checks:
        changed |= _add_check_writes(
            check_plan, catalogue, instance.node, definition, None, take_over=take_over, now_ms=now_ms
        )
    if not keep_other_checks:
        requested_ids = {fold_case(definition.id) for definition in checks}
        for key in catalogue.get_health_check_keys(instance.node, instance.id):
            if key.id not in requested_ids:
                changed = True
                _plan_check_removal(check_plan, catalogue, key)
    if changed:
        # Write the instance first, so that watchers see it before its checks.
        plan.put(instance_key, instance)
    _merge_plan(plan, check_plan)
    if is_moved:
        plan.put(Key(KeyKind.SERVICE_TOMBSTONE, service), TOMBSTONE)
    return plan


def plan_instance_removal(catalogue: MemoryCatalogue, node: str, instance_id: str) -> WritePlan:
    """Returns the write plan that removes an instance and its checks. Raises NotFound."""
    instance_key = Key(KeyKind.INSTANCE, node, instance_id)
    stored = catalogue.get_stored(instance_key)
    if stored is None:
        raise NotFound(f"there is no instance {instance_id!r} on node {node!r}")
    plan = WritePlan()
    add_revision_guard(plan, catalogue, instance_key)
    for key in catalogue.get_health_check_keys(node, instance_id):
        _plan_check_removal(plan, catalogue, key)
    plan.remove(instance_key)
    if isinstance(stored.value, Instance):
        plan.put(Key(KeyKind.SERVICE_TOMBSTONE, stored.value.service), TOMBSTONE)
    plan.put(Key(KeyKind.NODE_TOMBSTONE, node), TOMBSTONE)
    return plan


def plan_node_upsert(catalogue: MemoryCatalogue, node: RegistryNode) -> WritePlan:
    """Returns the write plan that creates or updates a node."""
    plan = WritePlan()
    _add_node_writes(plan, catalogue, node.name, node)
    return plan


def plan_node_removal(catalogue: MemoryCatalogue, name: str) -> WritePlan:
    """Plans to remove a node that has no instances. Raises NotFound."""
    node_key = Key(KeyKind.NODE, name)
    if catalogue.get_stored(node_key) is None:
        raise NotFound(f"there is no node {name!r}")
    plan = WritePlan(empty_nodes=[name])
    add_revision_guard(plan, catalogue, node_key)
    for key in catalogue.get_health_check_keys(name, ""):
        _plan_check_removal(plan, catalogue, key)
    plan.remove(node_key)
    plan.put(Key(KeyKind.NODE_TOMBSTONE, name), TOMBSTONE)
    return plan


def plan_check_upsert(
    catalogue: MemoryCatalogue, node: str, definition: CheckDefinition, state: CheckState | None, *, now_ms: int
) -> WritePlan:
    """Plans to create or update a check.

    Raises NotFound if its owner is missing, and AlreadyExists if another owner has a check with this ID.
    """
    plan = WritePlan()
    owner, value = _require_node_or_instance(catalogue, node, definition.instance_id)
    add_revision_guard(plan, catalogue, owner)
    check_plan = WritePlan()
    changed = _add_check_writes(check_plan, catalogue, node, definition, state, take_over=False, now_ms=now_ms)
    if changed:
        plan.put(owner, value)
    _merge_plan(plan, check_plan)
    return plan


def plan_check_removal(catalogue: MemoryCatalogue, node: str, check_id: str) -> WritePlan:
    """Returns the write plan that removes a health check. Raises NotFound."""
    key = Key(KeyKind.CHECK, node, check_id)
    stored = catalogue.get_stored(key)
    if stored is None:
        raise NotFound(f"there is no check {check_id!r} on node {node!r}")
    plan = WritePlan()
    add_revision_guard(plan, catalogue, key)
    _plan_check_removal(plan, catalogue, key)
    if isinstance(stored.value, CheckRecord):
        try:
            owner, value = _require_node_or_instance(catalogue, node, stored.value.definition.instance_id)
        except NotFound:
            return plan
        add_revision_guard(plan, catalogue, owner)
        plan.put(owner, value)
    return plan


def plan_check_state(
    node: str, definition: CheckDefinition, state: CheckState, index: int, *, unless_beating: bool = False
) -> WritePlan:
    """Returns a plan that writes a check's state if the check is unchanged since `index`. With `unless_beating`, the
    plan also requires that the check's heartbeat has expired.
    """
    key = Key(KeyKind.CHECK, node, definition.id)
    plan = WritePlan(guards={key: index})
    if unless_beating:
        plan.guards[Key(KeyKind.BEAT, node, definition.id)] = 0
    plan.put(key, _check_record(definition, state))
    return plan


def _check_record(definition: CheckDefinition, state: CheckState) -> CheckRecord:
    """Returns a check's record, with its output shortened if the record would otherwise be too large to write."""
    record = CheckRecord(definition, state)
    while record.state.output and len(encode_value(record)) > RECORD_BYTES_MAX:
        output = record.state.output
        record = CheckRecord(definition, msgspec.structs.replace(state, output=output[: len(output) // 2]))
    return record


def _add_node_writes(plan: WritePlan, catalogue: MemoryCatalogue, name: str, node: RegistryNode | None) -> str:
    """Adds a node's writes to the plan. Returns the node's name as it was first registered."""
    key = Key(KeyKind.NODE, name)
    add_revision_guard(plan, catalogue, key)
    existing = catalogue.get_record(key, RegistryNode)
    if existing is not None:
        name = existing.name
    if node is not None:
        node = msgspec.structs.replace(node, name=name)
        if node != existing:
            plan.put(key, node)
    elif catalogue.get_stored(key) is None:
        raise InvalidRequest(f"node: {name!r} is not known; its address is needed")
    return name


def _require_node_or_instance(catalogue: MemoryCatalogue, node: str, instance_id: str) -> tuple[Key, Record]:
    key = Key(KeyKind.INSTANCE, node, instance_id) if instance_id else Key(KeyKind.NODE, node)
    stored = catalogue.get_stored(key)
    if stored is None or not isinstance(stored.value, Instance | RegistryNode):
        what = f"no instance {instance_id!r} on node {node!r}" if instance_id else f"no node {node!r}"
        raise NotFound(f"there is {what}")
    return key, stored.value


def _add_check_writes(
    plan: WritePlan,
    catalogue: MemoryCatalogue,
    node: str,
    definition: CheckDefinition,
    state: CheckState | None,
    *,
    take_over: bool,
    now_ms: int,
) -> bool:
    """Adds a check's writes to the plan. Returns whether the check is new or its definition has changed."""
    key = Key(KeyKind.CHECK, node, definition.id)
    size = len(msgspec.json.encode(definition))
    if size > CHECK_DEFINITION_BYTES_MAX:
        raise InvalidRequest(f"the check {definition.id!r} takes {size} bytes; at most {CHECK_DEFINITION_BYTES_MAX}")
    before = catalogue.get_record(key, CheckRecord)
    if before is not None and fold_case(before.definition.instance_id) != fold_case(definition.instance_id):
        if not take_over:
            owner_name = before.definition.instance_id or "the node itself"
            raise AlreadyExists(f"check id: {definition.id!r} on node {node!r} belongs to {owner_name!r}")
        # The previous owner loses the check, so it is rewritten too.
        with contextlib.suppress(NotFound):
            owner, value = _require_node_or_instance(catalogue, node, before.definition.instance_id)
            add_revision_guard(plan, catalogue, owner)
            plan.put(owner, value)
        before = None
    if state is not None:
        if not state.changed_at_ms:
            state = _with_change_time(state, before.state if before is not None else None, now_ms)
    elif before is not None and _probe_identity(before.definition) == _probe_identity(definition):
        state = _state_after_reregistration(definition, before.state, now_ms)
    else:
        state = initial_check_state(definition, now_ms)
    is_redefined = before is None or before.definition != definition
    has_new_state = before is not None and before.state != state
    if is_redefined or has_new_state:
        add_revision_guard(plan, catalogue, key)
        plan.put(key, _check_record(definition, state))
    beat = Key(KeyKind.BEAT, node, definition.id)
    if definition.kind is CheckKind.TTL:
        # Start the TTL now, unless the check is critical: then it waits for its first heartbeat.
        if state.health is not Health.CRITICAL and catalogue.get_stored(beat) is None:
            plan.beats[beat] = lease_ttl_s(definition)
    elif catalogue.get_stored(beat) is not None:
        _plan_heartbeat_removal(plan, catalogue, beat)
    return is_redefined


def _state_after_reregistration(definition: CheckDefinition, state: CheckState, now_ms: int) -> CheckState:
    """Returns a check's state after re-registration, which only restarts the critical deregistration timer."""
    if state.health is Health.CRITICAL and definition.deregister_critical_after_ms:
        return msgspec.structs.replace(state, critical_since_ms=now_ms)
    return state


def _with_change_time(state: CheckState, before: CheckState | None, now_ms: int) -> CheckState:
    """Returns `before` if health and output are unchanged, otherwise `state` with its change time `now_ms`."""
    if before is not None and (before.health, before.output) == (state.health, state.output):
        return before
    since_ms = now_ms if state.health is Health.CRITICAL else 0
    return msgspec.structs.replace(state, changed_at_ms=now_ms, critical_since_ms=since_ms)


def _probe_identity(definition: CheckDefinition) -> tuple[object, ...]:
    """Returns the fields that define a probe's request. Earlier results stay valid while they are unchanged."""
    return definition.kind, definition.target, definition.method, definition.headers, definition.body


def _plan_check_removal(plan: WritePlan, catalogue: MemoryCatalogue, key: Key) -> None:
    plan.remove(key)
    record = catalogue.get_record(key, CheckRecord)
    if record is None or record.definition.kind is CheckKind.TTL:
        _plan_heartbeat_removal(plan, catalogue, Key(KeyKind.BEAT, key.name, key.id))


def _plan_heartbeat_removal(plan: WritePlan, catalogue: MemoryCatalogue, key: Key) -> None:
    # Without the guard, a lease unknown to this replica would survive, and heartbeats that renew it would succeed.
    add_revision_guard(plan, catalogue, key)
    plan.remove(key)
    stored = catalogue.get_stored(key)
    if stored is not None and stored.lease:
        plan.freed.append(stored.lease)


def _merge_plan(plan: WritePlan, other: WritePlan) -> None:
    plan.guards.update(other.guards)
    for key, write in other.writes.items():
        plan.writes.setdefault(key, write)
    plan.beats.update(other.beats)
    plan.freed += other.freed
