"""The linearizability model of an etcd-style key-value store: values, versions and revisions.

Keys that share a transaction are checked together in one sub-history; other keys are checked separately.
Within a sub-history, revisions must increase in linearization order. Across sub-histories, `revisions.py` checks that
they are unique and increase in real time.

A revision that no response reported has only a lower bound until a get reports it. Versions and revisions that no
operation observes are omitted from the state, so indistinguishable states are equal. Versions are ignored if many
writes are indeterminate, unless a guard needs them: the search would have to try every subset of those writes, and
revisions give nearly the same information.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import TypeAlias, cast

from lab.checkers.history import History, Operation, canonical_json
from lab.checkers.kv_calls import Comparison, GetResult, KvCall, KvStep, accessed_keys, parse_call
from lab.checkers.model_interface import ANY_VALUE, Call, Model, SearchItem, State, StateValue, SubHistory
from lab.checkers.registers import UNOBSERVED_VALUE

ABSENT = "null"
KeyState: TypeAlias = tuple[str, int, int, int]
"""A key's (value, version, create_revision, mod_revision). A revision of -n means unknown but at least n."""
Store: TypeAlias = tuple[int, tuple[KeyState, ...]]
"""The model's state: the highest revision known to have been reached, and each key's state by index."""
INDETERMINATE_WITH_VERSIONS_MAX = 10
"""The most indeterminate writes with which key versions are still checked, unless a guard compares them."""
_EMPTY: KeyState = (ABSENT, 0, 0, 0)
_REVISION_TARGETS = ("create_revision", "mod_revision")


@dataclass(frozen=True, slots=True)
class KvModel:
    """The state machine for the keys of one sub-history. Each call is a 1-tuple `(KvCall,)`."""

    keys: tuple[str, ...]
    versions: bool
    """Whether the model tracks key versions, because a response or a transaction guard observes them."""
    revisions: bool
    """Whether the model's state includes key revisions, because a response or a txn comparison uses them."""

    def initial_state(self) -> State:
        return (0, (_EMPTY,) * len(self.keys))

    def step(self, state: State, call: Call) -> Sequence[State]:
        """Applies etcd's semantics. Returns two states if an indeterminate transaction could take either branch."""
        kv_call = _as_kv_call(call)
        store = cast("Store", state)
        outcomes: list[State] = []
        for branch, steps in ((True, kv_call.then), (False, kv_call.otherwise)):
            if kv_call.succeeded is not None and kv_call.succeeded != branch:
                continue
            guarded = self._evaluate_guards(store, kv_call.compare, succeeded=branch)
            if guarded is None:
                continue
            after = self._apply_steps(guarded, steps, kv_call.revision)
            if after is not None and after not in outcomes:
                outcomes.append(after)
        return outcomes

    def _evaluate_guards(self, store: Store, guards: tuple[Comparison, ...], *, succeeded: bool) -> Store | None:
        """Returns `store` with the revisions that the comparisons imply, or None if they cannot yield `succeeded`."""
        results: set[bool | None] = set()
        store_revision, before = store
        key_states = list(before)
        for guard in guards:
            results.add(_evaluate_guard(key_states[guard.key], guard))
            if succeeded and guard.sign == "=" and guard.target in _REVISION_TARGETS:
                key_states[guard.key] = _resolve_revision(key_states[guard.key], guard.target, int(guard.operand))
        if succeeded:
            return None if False in results else (store_revision, tuple(key_states))
        are_all_true = results <= {True}
        return None if are_all_true else store

    def _apply_steps(self, store: Store, steps: tuple[KvStep, ...], revision: int | None) -> Store | None:
        """Returns the store after a branch's steps, or None if the response contradicts them."""
        revision_min, before = store
        key_states = list(before)
        write_revision = 0
        if self.revisions:
            # An unreported revision is at least the next one, which a negative number encodes.
            write_revision = -(revision_min + 1) if revision is None else revision
        changed = False
        for step in steps:
            key_state = key_states[step.key]
            value, version, create, _ = key_state
            exists = value != ABSENT
            if step.kind == "get":
                refined: KeyState | None = key_state
                if step.seen is not None:
                    refined = _refine_key_state(key_state, step.seen, versions=self.versions)
                if refined is None:
                    return None
                key_states[step.key] = refined
                if self.revisions and not changed:
                    _, _, create, mod = refined
                    revision_min = max(revision_min, create, mod)
            elif step.kind == "put":
                changed = True
                new_version = version + 1 if self.versions else 0
                new_create = create if exists else write_revision
                key_states[step.key] = (step.value, new_version, new_create, write_revision)
            else:
                expected_deleted = 1 if exists else 0
                if step.deleted is not None and step.deleted != expected_deleted:
                    return None
                changed = changed or exists
                key_states[step.key] = _EMPTY
        if not self.revisions:
            return (0, tuple(key_states))
        if changed:
            revision_min += 1
        if revision is None:
            return (revision_min, tuple(key_states))
        if revision < revision_min:
            return None
        return (revision, tuple(key_states))

    def observed_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the (key, value) pairs a call saw, plus ANY_VALUE if it saw versions, revisions or absence."""
        kv_call = _as_kv_call(call)
        observed: list[StateValue] = []
        depends_on_failed_guard = kv_call.compare and (kv_call.succeeded is False or kv_call.otherwise)
        if self.versions or self.revisions or depends_on_failed_guard:
            observed.append(ANY_VALUE)
        for guard in kv_call.compare:
            if guard.sign != "=":
                observed.append(ANY_VALUE)
            observed.append((guard.key, str(guard.operand)))
        for step in kv_call.then + kv_call.otherwise:
            if step.kind == "delete" and step.deleted is not None:
                observed.append(ANY_VALUE)
            if step.kind == "get" and step.seen is not None and step.seen.value is not None:
                observed.append((step.key, step.seen.value))
        return observed

    def required_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the (key, value) pairs that the call observed through its reads and successful equality guards."""
        kv_call = _as_kv_call(call)
        required: list[StateValue] = []
        if kv_call.succeeded:
            equalities = [guard for guard in kv_call.compare if guard.target == "value" and guard.sign == "="]
            required += [(guard.key, str(guard.operand)) for guard in equalities]
        for step in kv_call.taken_branch:
            value = None if step.seen is None else step.seen.value
            if step.kind == "get" and value is not None:
                required.append((step.key, value))
        return [(key, value) for key, value in required if value != ABSENT]

    def possible_writes(self, call: Call) -> Iterable[StateValue]:
        return [
            (step.key, step.value) for branch in _as_kv_call(call).branches for step in branch if step.kind != "get"
        ]

    def as_confirmed_write(self, call: Call, written: StateValue) -> Call | None:
        """Returns the transaction with the branch that wrote `written` marked as taken, or None if both write it."""
        kv_call = _as_kv_call(call)
        then_writes = any((step.key, step.value) == written for step in kv_call.then)
        otherwise_writes = any((step.key, step.value) == written for step in kv_call.otherwise)
        if then_writes and otherwise_writes:
            return None
        return (replace(kv_call, succeeded=then_writes),)

    def anonymize_unobserved(self, call: Call, named: AbstractSet[StateValue]) -> Call:

        def anonymize(step: KvStep) -> KvStep:
            known = step.kind != "put" or (step.key, step.value) in named
            return step if known else replace(step, value=UNOBSERVED_VALUE)

        kv_call = _as_kv_call(call)
        then = tuple(map(anonymize, kv_call.then))
        otherwise = tuple(map(anonymize, kv_call.otherwise))
        return (replace(kv_call, then=then, otherwise=otherwise),)

    def written_value(self, call: Call) -> StateValue | None:
        kv_call = _as_kv_call(call)
        written = [step for branch in kv_call.branches for step in branch if step.kind != "get"]
        if not written:
            return None
        if len(written) > 1 or self.versions or self.revisions:
            return ANY_VALUE
        return (written[0].key, written[0].value)

    def relaxed_histories(self, items: Sequence[SearchItem]) -> Sequence[tuple[tuple[SearchItem, ...], Model]]:
        """Returns weaker sub-histories: first with values only, then with revisions but without versions."""
        calls = [_as_kv_call(item.call) for item in items]
        targets = {guard.target for call in calls for guard in call.compare}
        relaxed: list[tuple[tuple[SearchItem, ...], Model]] = []
        for revisions in (False, True):
            machine = KvModel(self.keys, versions=False, revisions=revisions)
            if machine == self or (revisions and not self.revisions):
                continue
            supported_targets = {"value", *_REVISION_TARGETS} if revisions else {"value"}
            if not targets <= supported_targets:
                continue
            stripped = tuple(
                SearchItem(item.operation, (_strip_metadata(call, revisions),), item.pending)
                for item, call in zip(items, calls, strict=True)
            )
            relaxed.append((stripped, machine))
        return relaxed

    def describe(self, call: Call) -> str:
        kv_call = _as_kv_call(call)
        at = "" if kv_call.revision is None else f" at revision {kv_call.revision}"
        if not kv_call.compare:
            return ", ".join(self._describe_step(step) for step in kv_call.then) + at
        guards = " and ".join(f"{self._key_label(g.key)}{g.target} {g.sign} {g.operand}" for g in kv_call.compare)
        result = {True: "yes", False: "no", None: "?"}[kv_call.succeeded]
        steps = ", ".join(map(self._describe_step, kv_call.taken_branch)) or "nothing"
        return f"if {guards} ({result}): {steps}{at}"

    def _key_label(self, key: int) -> str:
        return f"{self.keys[key]} " if len(self.keys) > 1 else ""

    def _describe_step(self, step: KvStep) -> str:
        key = self._key_label(step.key)
        if step.kind == "put":
            return f"put {key}{step.value}"
        if step.kind == "delete":
            return f"delete {key}".rstrip() + ("" if step.deleted is None else f" ({step.deleted} deleted)")
        if step.seen is None:
            return f"get {key}".rstrip()
        seen = step.seen
        named = (("version", seen.version), ("create", seen.create), ("mod", seen.mod))
        rest = "".join(f" {name} {number}" for name, number in named if number is not None)
        if seen.value is None:
            return f"get {key}?{rest}"
        if seen.value == ABSENT:
            return f"get {key}absent{rest}"
        return f"get {key}{seen.value}{rest}"

    def describe_state(self, state: State) -> str:
        store_revision, key_states = cast("Store", state)
        parts = []
        for index, (value, version, create, mod) in enumerate(key_states):
            text = self._key_label(index) + ("absent" if value == ABSENT else value)
            if self.versions and version:
                text += f" version {version}"
            if self.revisions and mod:
                text += f" mod {_revision_text(mod)} create {_revision_text(create)}"
            parts.append(text)
        suffix = f" (revision {store_revision})" if self.revisions else ""
        return ", ".join(parts) + suffix


def _as_kv_call(call: Call) -> KvCall:
    return cast("KvCall", call[0])


def _strip_metadata(call: KvCall, revisions: bool) -> KvCall:
    """Strips versions from the call's response, and also revisions unless `revisions` is true."""

    def strip_step(step: KvStep) -> KvStep:
        if step.seen is None:
            return step
        seen = replace(step.seen, version=None) if revisions else GetResult(step.seen.value)
        return replace(step, seen=seen)

    then = tuple(map(strip_step, call.then))
    otherwise = tuple(map(strip_step, call.otherwise))
    return replace(call, then=then, otherwise=otherwise, revision=call.revision if revisions else None)


def _resolve_revision(key_state: KeyState, target: str, number: int) -> KeyState:
    """Returns `key_state` with the revision that `target` names set to `number` if it was unknown."""
    value, version, create, mod = key_state
    if target == "create_revision":
        return (value, version, number if create < 0 else create, mod)
    return (value, version, create, number if mod < 0 else mod)


def _refine_key_state(key_state: KeyState, seen: GetResult, *, versions: bool) -> KeyState | None:
    """Returns the key's state updated with a get's result, or None if the two contradict each other."""
    value, version, create, mod = key_state
    if seen.value is not None and seen.value != value:
        return None
    if versions and seen.version is not None and seen.version != version:
        return None
    for target, reported, actual in (("create_revision", seen.create, create), ("mod_revision", seen.mod, mod)):
        if reported is None:
            continue
        is_known = actual >= 0
        is_consistent = reported == actual if is_known else reported >= -actual
        if not is_consistent:
            return None
        key_state = _resolve_revision(key_state, target, reported)
    return key_state


def _evaluate_guard(key_state: KeyState, guard: Comparison) -> bool | None:
    """Evaluates a guard. Returns None if the result depends on an unknown revision."""
    value, version, create, mod = key_state
    if guard.target == "value":
        if guard.sign == "=":
            return value == guard.operand
        if guard.operand == ABSENT:
            return value != ABSENT
        # As in etcd, every value comparison on an absent key is false, including "!=".
        return value not in (ABSENT, guard.operand)
    actual = {"version": version, "create_revision": create, "mod_revision": mod}[guard.target]
    operand = int(guard.operand)
    if actual < 0:
        lower_bound = -actual
        if operand >= lower_bound:
            return None
        return guard.sign in ("!=", ">")
    return {"=": actual == operand, "!=": actual != operand, "<": actual < operand, ">": actual > operand}[guard.sign]


def _revision_text(revision: int) -> str:
    return str(revision) if revision >= 0 else f">={-revision}"


def kv_subhistories(history: History) -> list[SubHistory]:
    """Returns one sub-history for each set of keys connected by transactions. Raises ModelMismatch."""
    parents: dict[str, str] = {}  # A union-find structure over the keys.

    def find_root(key: str) -> str:
        while parents[key] != key:
            parents[key] = parents[parents[key]]
            key = parents[key]
        return key

    first_key: dict[int, str] = {}
    for operation in history.operations:
        if operation.f == "watch":
            # The watch checker handles these operations.
            continue
        keys = [canonical_json(key) for key in accessed_keys(operation)]
        for key in keys:
            parents.setdefault(key, key)
            parents[find_root(key)] = find_root(keys[0])
        if keys:
            first_key[operation.number] = keys[0]
    members: dict[str, list[str]] = defaultdict(list)
    for key in parents:
        members[find_root(key)].append(key)
    grouped: dict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        if operation.number in first_key:
            grouped[find_root(first_key[operation.number])].append(operation)
    return [_build_subhistory(members[group], operations) for group, operations in grouped.items()]


def _build_subhistory(keys: list[str], operations: list[Operation]) -> SubHistory:
    key_indexes = {key: index for index, key in enumerate(keys)}
    items = []
    calls = []
    for operation in operations:
        call = parse_call(operation, key_indexes)
        if call is not None:
            calls.append(call)
            items.append(SearchItem(operation, (call,), pending=operation.outcome == "info"))
    compares_versions = any(guard.target == "version" for call in calls for guard in call.compare)
    has_few_indeterminate = sum(item.pending for item in items) <= INDETERMINATE_WITH_VERSIONS_MAX
    versions = compares_versions or (has_few_indeterminate and _observes_key_versions(calls))
    machine = KvModel(tuple(keys), versions, _observes_revisions(calls))
    name = f"key {keys[0]}" if len(keys) == 1 else f"keys {', '.join(keys)}"
    return SubHistory(name, tuple(items), machine)


def _observes_key_versions(calls: list[KvCall]) -> bool:
    return any(step.seen and step.seen.version is not None for call in calls for step in call.then + call.otherwise)


def _observes_revisions(calls: list[KvCall]) -> bool:
    if any(call.revision is not None for call in calls):
        return True
    if any(guard.target in _REVISION_TARGETS for call in calls for guard in call.compare):
        return True
    steps = [step for call in calls for step in call.then + call.otherwise]
    return any(step.seen and (step.seen.create is not None or step.seen.mod is not None) for step in steps)
