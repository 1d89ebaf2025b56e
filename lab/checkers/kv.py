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
            after = None if guarded is None else self._apply_steps(guarded, steps, kv_call.revision)
            if after is not None and after not in outcomes:
                outcomes.append(after)
        return outcomes

    def _evaluate_guards(self, store: Store, guards: tuple[Comparison, ...], *, succeeded: bool) -> Store | None:
        """Returns `store` with the revisions that the comparisons imply, or None if they cannot yield `succeeded`."""
        results: set[bool | None] = set()
        cells = list(store[1])
        for guard in guards:
            results.add(_evaluate_guard(cells[guard.key], guard))
            if succeeded and guard.sign == "=" and guard.target in ("create_revision", "mod_revision"):
                index = 2 if guard.target == "create_revision" else 3
                cells[guard.key] = _resolve_revision(cells[guard.key], index, int(guard.operand))
        if succeeded:
            return None if False in results else (store[0], tuple(cells))
        return None if results <= {True} else store

    def _apply_steps(self, store: Store, steps: tuple[KvStep, ...], revision: int | None) -> Store | None:
        floor, before = store
        cells = list(before)
        given = 0
        if self.revisions:
            given = -floor - 1 if revision is None else revision
        changed = False
        for step in steps:
            cell = cells[step.key]
            if step.kind == "get":
                seen = cell if step.seen is None else _refine_key_state(cell, step.seen, versions=self.versions)
                if seen is None:
                    return None
                cells[step.key] = seen
                if self.revisions and not changed:
                    floor = max(floor, seen[2], seen[3])
            elif step.kind == "put":
                changed = True
                version = cell[1] + 1 if self.versions else 0
                cells[step.key] = (step.value, version, given if cell[0] == ABSENT else cell[2], given)
            else:
                exists = int(cell[0] != ABSENT)
                if step.deleted is not None and step.deleted != exists:
                    return None
                changed = changed or bool(exists)
                cells[step.key] = _EMPTY
        if not self.revisions:
            return (0, tuple(cells))
        if revision is None:
            return (floor + int(changed), tuple(cells))
        if revision < floor + int(changed):
            return None
        return (revision, tuple(cells))

    def observed_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the (key, value) pairs a call saw, plus ANY_VALUE if it saw versions, revisions or absence."""
        kv_call = _as_kv_call(call)
        observed: list[StateValue] = []
        if self.versions or self.revisions or (kv_call.compare and (kv_call.succeeded is False or kv_call.otherwise)):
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
        guards = kv_call.compare if kv_call.succeeded else ()
        required = [(guard.key, str(guard.operand)) for guard in guards if (guard.target, guard.sign) == ("value", "=")]
        seen = [
            (step.key, step.seen.value) for step in kv_call.taken_branch if step.kind == "get" and step.seen is not None
        ]
        required += [(key, value) for key, value in seen if value is not None]
        return [token for token in required if token[1] != ABSENT]

    def possible_writes(self, call: Call) -> Iterable[StateValue]:
        return [
            (step.key, step.value) for branch in _as_kv_call(call).branches for step in branch if step.kind != "get"
        ]

    def as_confirmed_write(self, call: Call, written: StateValue) -> Call | None:
        """Returns the transaction with the branch that wrote `written` marked as taken, or None if both write it."""
        kv_call = _as_kv_call(call)
        wrote = [
            any((step.key, step.value) == written for step in branch) for branch in (kv_call.then, kv_call.otherwise)
        ]
        return None if all(wrote) else (replace(kv_call, succeeded=wrote[0]),)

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
            wanted = {"value"} | ({"create_revision", "mod_revision"} if revisions else set())
            if machine == self or not targets <= wanted or (revisions and not self.revisions):
                continue
            kept = (
                SearchItem(item.operation, (_strip_metadata(_as_kv_call(item.call), revisions),), item.pending)
                for item in items
            )
            relaxed.append((tuple(kept), machine))
        return relaxed

    def describe(self, call: Call) -> str:
        kv_call = _as_kv_call(call)
        at = "" if kv_call.revision is None else f" at revision {kv_call.revision}"
        if not kv_call.compare:
            return ", ".join(self._describe_step(step) for step in kv_call.then) + at
        guards = " and ".join(f"{self._key_label(g.key)}{g.target} {g.sign} {g.operand}" for g in kv_call.compare)
        result = {True: "yes", False: "no", None: "?"}[kv_call.succeeded]
        return (
            f"if {guards} ({result}): " + (", ".join(map(self._describe_step, kv_call.taken_branch)) or "nothing") + at
        )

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
        store = cast("Store", state)
        parts = []
        for index, (value, version, create, mod) in enumerate(store[1]):
            text = self._key_label(index) + ("absent" if value == ABSENT else value)
            if self.versions and version:
                text += f" version {version}"
            if self.revisions and mod:
                text += f" mod {_revision_text(mod)} create {_revision_text(create)}"
            parts.append(text)
        return ", ".join(parts) + (f" (revision {store[0]})" if self.revisions else "")


def _as_kv_call(call: Call) -> KvCall:
    return cast("KvCall", call[0])


def _strip_metadata(call: KvCall, revisions: bool) -> KvCall:
    """Strips versions from the call's response, and also revisions unless `revisions` is true."""

    def strip_step(step: KvStep) -> KvStep:
        if step.seen is None:
            return step
        seen = (
            GetResult(step.seen.value, None, step.seen.create, step.seen.mod)
            if revisions
            else GetResult(step.seen.value)
        )
        return replace(step, seen=seen)

    then = tuple(map(strip_step, call.then))
    otherwise = tuple(map(strip_step, call.otherwise))
    return replace(call, then=then, otherwise=otherwise, revision=call.revision if revisions else None)


def _resolve_revision(cell: KeyState, place: int, number: int) -> KeyState:
    """Returns `cell` with create_revision (`place` 2) or mod_revision (3) set to `number` if it was unknown."""
    value, version, create, mod = cell
    if place == 2:
        return (value, version, number if create < 0 else create, mod)
    return (value, version, create, number if mod < 0 else mod)


def _refine_key_state(cell: KeyState, seen: GetResult, *, versions: bool) -> KeyState | None:
    """Returns the key's state updated with a get's result, or None if the two contradict each other."""
    value, version, create, mod = cell
    if seen.value is not None and seen.value != value:
        return None
    if versions and seen.version is not None and seen.version != version:
        return None
    for index, reported, held in ((2, seen.create, create), (3, seen.mod, mod)):
        if reported is None:
            continue
        if reported != held if held >= 0 else reported < -held:
            return None
        cell = _resolve_revision(cell, index, reported)
    return cell


def _evaluate_guard(cell: KeyState, guard: Comparison) -> bool | None:
    """Evaluates a guard. Returns None if the result depends on an unknown revision."""
    value, version, create, mod = cell
    held = {"value": 0, "version": version, "create_revision": create, "mod_revision": mod}[guard.target]
    if guard.target == "value":
        if guard.sign == "=" or guard.operand == ABSENT:
            return (value == guard.operand) == (guard.sign == "=")
        # As in etcd, every value comparison on an absent key is false, including "!=".
        return value not in (ABSENT, guard.operand)
    operand = int(guard.operand)
    if held < 0:
        below = operand < -held
        return {"=": False, "!=": True, "<": False, ">": True}[guard.sign] if below else None
    return {"=": held == operand, "!=": held != operand, "<": held < operand, ">": held > operand}[guard.sign]


def _revision_text(revision: int) -> str:
    return str(revision) if revision >= 0 else f">={-revision}"


def kv_subhistories(history: History) -> list[SubHistory]:
    """Returns one sub-history for each set of keys connected by transactions. Raises ModelMismatch."""
    parents: dict[str, str] = {}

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
    parsed = [(operation, parse_call(operation, key_indexes)) for operation in operations]
    calls = [call for _, call in parsed if call is not None]
    guards = any(guard.target == "version" for call in calls for guard in call.compare)
    lost = sum(operation.outcome == "info" for operation, call in parsed if call is not None)
    versions = guards or (lost <= INDETERMINATE_WITH_VERSIONS_MAX and _observes_key_versions(calls))
    machine = KvModel(tuple(keys), versions, _observes_revisions(calls))
    items = [
        SearchItem(operation, (call,), operation.outcome == "info") for operation, call in parsed if call is not None
    ]
    name = f"key {keys[0]}" if len(keys) == 1 else f"keys {', '.join(keys)}"
    return SubHistory(name, tuple(items), machine)


def _observes_key_versions(calls: list[KvCall]) -> bool:
    return any(step.seen and step.seen.version is not None for call in calls for step in call.then + call.otherwise)


def _observes_revisions(calls: list[KvCall]) -> bool:
    if any(call.revision is not None for call in calls):
        return True
    if any(guard.target in ("create_revision", "mod_revision") for call in calls for guard in call.compare):
        return True
    steps = [step for call in calls for step in call.then + call.otherwise]
    return any(step.seen and (step.seen.create is not None or step.seen.mod is not None) for step in steps)
