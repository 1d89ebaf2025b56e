"""Parses the operations of an etcd-style key-value store from a history.

| f | value of the invocation | value of the completion |
|---|---|---|
| `put` | the new value | `{"revision": r}` |
| `get` | null | null for an absent key, or `{"value", "version", "create_revision", "mod_revision", "revision"}` |
| `delete` | null | `{"deleted": 0 or 1, "revision": r}` |
| `cas` | `[old, new]`, old null for "absent" | `{"succeeded": bool, "revision": r}` |
| `txn` | `{"compare": [...], "then": [...], "else": [...]}` | `{"succeeded": bool, "revision": r, "results": [...]}` |

In a `txn` a comparison is `[key, target, sign, operand]` with the targets `value`, `version`, `create_revision` and
`mod_revision` and the signs `= != < >`; the operations are `["put", key, value]`, `["get", key]`, `["delete", key]`. A
field omitted from a completion was not observed. A value is any JSON except null, which means an absent key. `revision`
is the store revision in the response header.
"""

from dataclasses import dataclass
from typing import Literal, TypeAlias, cast

from lab.checkers.history import Json, Key, Operation, canonical_json
from lab.checkers.model_interface import ModelMismatch

TXN_OPERATIONS_MAX = 128
"""Maximum operations per transaction branch (etcd's default)."""
_TARGETS = ("value", "version", "create_revision", "mod_revision")
_SIGNS = ("=", "!=", "<", ">")
_SHAPE_ERROR = "compare is [key, target, sign, operand], an operation [name, key, ...]"
_Kind: TypeAlias = Literal["put", "get", "delete"]


@dataclass(frozen=True, slots=True)
class GetResult:
    """The result of a get. A field is None if the response omitted it."""

    value: str | None = None
    """The value that was read, as canonical JSON, or `null` for an absent key."""
    version: int | None = None
    create: int | None = None
    mod: int | None = None


@dataclass(frozen=True, slots=True)
class KvStep:
    """One operation on one key. `key` is the key's index in its sub-history."""

    kind: _Kind
    key: int
    value: str = "null"
    seen: GetResult | None = None
    """The value and metadata that the step returned, if it is a get."""
    deleted: int | None = None


@dataclass(frozen=True, slots=True)
class Comparison:
    """One comparison (condition) of a kv transaction."""

    key: int
    target: str
    sign: str
    operand: str | int


@dataclass(frozen=True, slots=True)
class KvCall:
    """A kv transaction. A single put, get or delete has no comparisons. Equal calls are interchangeable."""

    compare: tuple[Comparison, ...]
    then: tuple[KvStep, ...]
    otherwise: tuple[KvStep, ...]
    succeeded: bool | None
    """Whether the transaction's comparisons were all true, or None if there was no response."""
    revision: int | None
    """The store revision that the call's response reported."""

    @property
    def branches(self) -> tuple[tuple[KvStep, ...], ...]:
        """The branches that the transaction may have taken."""
        if self.succeeded is None:
            return (self.then, self.otherwise)
        return (self.taken_branch,)

    @property
    def taken_branch(self) -> tuple[KvStep, ...]:
        """The branch that the response reports, or `then` if there was no response."""
        return self.otherwise if self.succeeded is False else self.then

    @property
    def modifies_store(self) -> bool:
        """Whether the transaction definitely modified the store, and therefore created its revision."""
        return any(step.kind == "put" or step.deleted for step in self.taken_branch)


def accessed_keys(operation: Operation) -> list[Key]:
    """Returns the keys that the operation accesses. Raises ModelMismatch."""
    if operation.f != "txn":
        return [operation.key]
    request = as_json_object(operation, operation.input)
    keys = [_parse_comparison_key(operation, guard) for guard in _as_list(operation, request.get("compare"))]
    for branch in ("then", "else"):
        keys += [_parse_step_key(operation, step) for step in _as_list(operation, request.get(branch))]
    return keys


def parse_call(operation: Operation, places: dict[str, int]) -> KvCall | None:
    """Parses a kv operation, mapping keys to indexes with `places`; None if irrelevant. Raises ModelMismatch."""
    if operation.outcome == "fail":
        return None
    completed = operation.outcome == "ok"
    if operation.f == "txn":
        return _parse_txn(operation, places)
    index = places[canonical_json(operation.key)]
    output = operation.output if completed else None
    if operation.f == "get":
        if not completed:
            return None
        return _single_step_call(operation, KvStep("get", index, seen=_parse_get_result(operation, output)))
    response = as_json_object(operation, output)
    if operation.f == "put":
        return _single_step_call(operation, KvStep("put", index, _parse_put_value(operation, operation.input)))
    if operation.f == "delete":
        deleted = get_integer_field(operation, response, "deleted")
        return _single_step_call(operation, KvStep("delete", index, deleted=deleted))
    if operation.f != "cas":
        raise ModelMismatch(operation, "a key-value store supports only put, get, delete, cas and txn")
    if not isinstance(operation.input, list) or len(operation.input) != 2:
        raise ModelMismatch(operation, "the value of cas must be [old, new]")
    old, new = operation.input
    guard = Comparison(index, "value", "=", canonical_json(old))
    then = (KvStep("put", index, _parse_put_value(operation, new)),)
    succeeded = _parse_succeeded(operation, response) if completed else None
    return KvCall(compare=(guard,), then=then, otherwise=(), succeeded=succeeded, revision=_parse_revision(operation))


def _single_step_call(operation: Operation, step: KvStep) -> KvCall:
    return KvCall(compare=(), then=(step,), otherwise=(), succeeded=True, revision=_parse_revision(operation))


def parse_call_with_keys(operation: Operation) -> tuple[KvCall | None, list[str]]:
    """Returns the parsed call and the list of keys that its indexes refer to. Raises ModelMismatch."""
    keys = list(dict.fromkeys(map(canonical_json, accessed_keys(operation))))
    return parse_call(operation, {key: index for index, key in enumerate(keys)}), keys


def _parse_txn(operation: Operation, key_indexes: dict[str, int]) -> KvCall | None:
    completed = operation.outcome == "ok"
    request = as_json_object(operation, operation.input)
    response = as_json_object(operation, operation.output) if completed else {}
    succeeded = _parse_succeeded(operation, response) if completed else None
    results = _as_list(operation, response.get("results"))
    then = _parse_branch(operation, request.get("then"), results if succeeded is True else [], key_indexes)
    otherwise = _parse_branch(operation, request.get("else"), results if succeeded is False else [], key_indexes)
    comparisons = _as_list(operation, request.get("compare"))
    guards = tuple(_parse_comparison(operation, guard, key_indexes) for guard in comparisons)
    is_read_only = all(step.kind == "get" for step in then + otherwise)
    if is_read_only and not completed:
        return None
    return KvCall(guards, then, otherwise, succeeded, _parse_revision(operation))


def _parse_branch(
    operation: Operation, branch: Json, results: list[Json], key_indexes: dict[str, int]
) -> tuple[KvStep, ...]:
    """Parses one branch of a transaction. `results` is empty if the response has none for this branch."""
    steps = _as_list(operation, branch)
    if len(steps) > TXN_OPERATIONS_MAX:
        raise ModelMismatch(operation, f"more than {TXN_OPERATIONS_MAX} operations in a branch")
    if not results:
        return tuple(_parse_step(operation, step, None, key_indexes, has_result=False) for step in steps)
    if len(results) != len(steps):
        raise ModelMismatch(operation, f"{len(results)} results for {len(steps)} operations")
    return tuple(
        _parse_step(operation, step, result, key_indexes, has_result=True)
        for step, result in zip(steps, results, strict=True)
    )


def _parse_step(
    operation: Operation, step: Json, result: Json, key_indexes: dict[str, int], *, has_result: bool
) -> KvStep:
    index = key_indexes[canonical_json(_parse_step_key(operation, step))]
    kind, _, *arguments = cast("list[Json]", step)
    if kind == "put" and len(arguments) == 1:
        return KvStep("put", index, _parse_put_value(operation, arguments[0]))
    if kind == "get" and not arguments:
        return KvStep("get", index, seen=_parse_get_result(operation, result) if has_result else None)
    if kind == "delete" and not arguments:
        deleted = get_integer_field(operation, as_json_object(operation, result), "deleted") if has_result else None
        return KvStep("delete", index, deleted=deleted)
    raise ModelMismatch(operation, 'expected ["put", key, value], ["get", key] or ["delete", key]')


def _parse_comparison(operation: Operation, guard: Json, key_indexes: dict[str, int]) -> Comparison:
    index = key_indexes[canonical_json(_parse_comparison_key(operation, guard))]
    _, target, sign, operand = cast("list[Json]", guard)
    if target not in _TARGETS or sign not in _SIGNS:
        raise ModelMismatch(operation, f"compare by {_TARGETS} with {_SIGNS}, not {target!r} {sign!r}")
    if target == "value":
        if sign not in ("=", "!="):
            raise ModelMismatch(operation, "values are compared with = and != only: their order as bytes is not known")
        return Comparison(index, "value", str(sign), canonical_json(operand))
    if type(operand) is not int:
        raise ModelMismatch(operation, f"{target} is compared with an integer")
    return Comparison(index, str(target), str(sign), operand)


def _parse_get_result(operation: Operation, output: Json) -> GetResult:
    if output is None:
        return GetResult("null")
    response = as_json_object(operation, output)
    value = canonical_json(response["value"]) if "value" in response else None
    numbers = (get_integer_field(operation, response, name) for name in ("version", "create_revision", "mod_revision"))
    return GetResult(value, *numbers)


def _parse_revision(operation: Operation) -> int | None:
    if operation.outcome != "ok" or not isinstance(operation.output, dict):
        return None
    return get_integer_field(operation, operation.output, "revision")


def _parse_succeeded(operation: Operation, answer: dict[str, Json]) -> bool:
    succeeded = answer.get("succeeded")
    if not isinstance(succeeded, bool):
        raise ModelMismatch(operation, 'the response must have a boolean "succeeded" field')
    return succeeded


def _parse_put_value(operation: Operation, value: Json) -> str:
    if value is None:
        raise ModelMismatch(operation, "null cannot be written: it stands for an absent key")
    return canonical_json(value)


def get_integer_field(operation: Operation, answer: dict[str, Json], name: str) -> int | None:
    """Returns the integer field `name` of a response, or None if it is missing. Raises ModelMismatch."""
    value = answer.get(name)
    if value is not None and type(value) is not int:
        raise ModelMismatch(operation, f"{name} must be an integer")
    return value


def as_json_object(operation: Operation, value: Json) -> dict[str, Json]:
    """Returns the value as a JSON object, treating null as empty. Raises ModelMismatch for other types."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise ModelMismatch(operation, "expected an object")
    return value


def _as_list(operation: Operation, value: Json) -> list[Json]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise ModelMismatch(operation, "expected a list")
    return value


def _parse_comparison_key(operation: Operation, guard: Json) -> Key:
    parts = _as_list(operation, guard)
    if len(parts) != 4:
        raise ModelMismatch(operation, _SHAPE_ERROR)
    key, *_ = parts
    return _as_key(operation, key)


def _parse_step_key(operation: Operation, step: Json) -> Key:
    parts = _as_list(operation, step)
    if len(parts) < 2:
        raise ModelMismatch(operation, _SHAPE_ERROR)
    _, key, *_ = parts
    return _as_key(operation, key)


def _as_key(operation: Operation, key: Json) -> Key:
    if type(key) is not str and type(key) is not int:
        raise ModelMismatch(operation, "a key must be a string or an integer")
    return key
