"""Evaluates conditions, updates and projections. The results depend only on the arguments, which stay unmodified."""

import operator
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain, pairwise
from typing import Any

import msgspec

from services.documents.expressions.program import Action, Path, Program, Step
from services.documents.model.errors import invalid
from services.documents.model.numbers import add_numbers
from services.documents.model.values import (
    DEPTH_MAX,
    ITEM_BYTES_MAX,
    SCALAR_TYPES,
    TOO_DEEP,
    Item,
    Value,
    binary_size,
    make_set,
    ordered,
    type_of,
    value_depth,
    value_size,
)

UPDATE_TOO_LARGE = "Item size to update has exceeded the maximum allowed size"
SHORT_CONDITION_STEPS_MAX = 32
"""The length up to which a condition compares lists, maps and sets directly, without a `_ComparisonCache`."""
_encode = msgspec.json.Encoder(order="deterministic").encode
_EMPTY_LIST_BYTES = value_size({"L": []})
_WRONG_TYPE = "An operand in the update expression has an incorrect data type"
_MISSING = "The provided expression refers to an attribute that does not exist in the item"
_INVALID_PATH = "The document path provided in the update expression is invalid for update"


def resolve(item: Item, path: Path) -> Value | None:
    """Returns the value at a path, or None if there is none."""
    value: Value | None = {"M": item}
    for part in path:
        if value is None:
            break
        if isinstance(part, str):
            value = value["M"].get(part) if "M" in value else None
        else:
            value = value["L"][part] if part < len(value.get("L", ())) else None
    return value


def _comparison(test: Callable[[Any, Any], Any], types: tuple[str, ...] = SCALAR_TYPES) -> Callable[..., bool]:
    def compare(left: Value | None, right: Value | None) -> bool:
        if left is None or right is None:
            return False
        kind = type_of(left)
        if kind not in types or kind not in right:
            return False
        return bool(test(ordered(left), ordered(right)))

    return compare


_at_most = _comparison(operator.le)
_has_substring = _comparison(operator.contains, ("S", "B"))


def _contains(whole: Value | None, part: Value | None) -> bool:
    if whole is None or part is None:
        return False
    if "L" in whole:
        return part in whole["L"]
    kind = type_of(part)
    set_kind = kind + "S"
    if set_kind in whole:
        return part[kind] in whole[set_kind]
    return _has_substring(whole, part)


def _size(value: Value | None) -> Value | None:
    if value is None:
        return None
    kind = type_of(value)
    if kind in ("N", "BOOL", "NULL"):
        return None
    if kind == "S":
        size = len(value["S"].encode("utf-16-le")) // 2  # The number of UTF-16 code units.
    elif kind == "B":
        size = binary_size(value["B"])
    else:
        size = len(value[kind])
    return {"N": str(size)}


def _content(value: Value | None, kind: str) -> Any:
    if value is None:
        raise invalid(_MISSING)
    if kind not in value:
        raise invalid(_WRONG_TYPE)
    return value[kind]


class _Concatenation:
    """The elements of a `list_append` result. `_SizeBudget.admit` copies them into a list if they fit in an item."""

    def __init__(self, *operands: "list[Value] | _Concatenation") -> None:
        self.lists: list[list[Value]] = []
        """The concatenated lists. Each belongs to the item or to the expression."""
        for operand in operands:
            self.lists += operand.lists if isinstance(operand, _Concatenation) else [operand]
        self._length = sum(map(len, operands))

    def __len__(self) -> int:
        return self._length


def _list_append(left: Value | None, right: Value | None) -> Value:
    elements = _Concatenation(_content(left, "L"), _content(right, "L"))
    if len(elements) > ITEM_BYTES_MAX:
        raise invalid(UPDATE_TOO_LARGE)
    return {"L": elements}


def _is_member(value: Value | None, constants: dict[str, frozenset[str]]) -> bool:
    if value is None:
        return False
    ((kind, content),) = value.items()
    return kind in constants and content in constants[kind]


_OPERATORS: dict[str, Callable[..., Any]] = {
    "=": lambda left, right: left is not None and left == right,
    "<>": lambda left, right: left is None or left != right,
    "<": _comparison(operator.lt),
    "<=": _at_most,
    ">": _comparison(operator.gt),
    ">=": _comparison(operator.ge),
    "BETWEEN": lambda value, low, high: _at_most(low, value) and _at_most(value, high),
    "IN": lambda value, *candidates: value is not None and value in candidates,
    "member": _is_member,
    "AND": operator.and_,
    "OR": operator.or_,
    "NOT": operator.not_,
    "attribute_exists": lambda value: value is not None,
    "attribute_not_exists": lambda value: value is None,
    "attribute_type": lambda value, kind: value is not None and kind == {"S": type_of(value)},
    "begins_with": _comparison(lambda whole, prefix: whole.startswith(prefix), ("S", "B")),
    "contains": _contains,
    "size": _size,
    "if_not_exists": lambda value, default: default if value is None else value,
    "list_append": _list_append,
    "+": lambda left, right: {"N": add_numbers(_content(left, "N"), _content(right, "N"))},
    "-": lambda left, right: {"N": add_numbers(_content(left, "N"), _content(right, "N"), subtract=True)},
}


class _ComparisonCache:
    """Equality, `contains` and `size` for one evaluation of a long condition. They traverse each container only once.

    A condition can otherwise search a list of 100,000 elements hundreds of times. The keys are object IDs, which are
    stable because every cached value belongs to the item or to the condition. Numbers are not cached, because `size`
    creates temporary ones.
    """

    def __init__(self) -> None:
        self._encoded: dict[int, bytes] = {}
        self._members: dict[int, set[bytes]] = {}
        self._sizes: dict[int, Value | None] = {}

    def operators(self) -> dict[str, Callable[..., Any]]:
        equality = {name: partial(self._compare, _OPERATORS[name]) for name in ("=", "<>", "IN")}
        return {**_OPERATORS, **equality, "contains": self._contains, "size": self._size}

    def _size(self, value: Value | None) -> Value | None:
        if value is None or "S" not in value:
            return _size(value)
        if id(value) not in self._sizes:
            self._sizes[id(value)] = _size(value)
        return self._sizes[id(value)]

    def _compare(self, test: Callable[..., Any], *operands: Value | None) -> Any:
        return test(*map(self._comparable, operands))

    def _comparable(self, value: Value | None) -> object:
        if value is None or type(value[type_of(value)]) not in (list, dict):
            return value
        return self._encode_once(value)

    def _encode_once(self, data: Value | str) -> bytes:
        if id(data) not in self._encoded:
            self._encoded[id(data)] = _encode(data)
        return self._encoded[id(data)]

    def _contains(self, whole: Value | None, part: Value | None) -> bool:
        if whole is None or part is None:
            return False
        kind = type_of(whole)
        part_kind = type_of(part)
        if kind not in ("L", part_kind + "S"):  # Only searches in lists and sets are cached.
            return _contains(whole, part)
        if id(whole) not in self._members:
            self._members[id(whole)] = set(map(_encode, whole[kind]))
        encode = _encode if "N" in part else self._encode_once
        member = part if kind == "L" else part[part_kind]  # The members of a set have no type descriptor.
        return encode(member) in self._members[id(whole)]


def _run(program: Program, item: Item, operators: dict[str, Callable[..., Any]] = _OPERATORS) -> Any:
    stack: list[Any] = []
    for step in program:
        if step.arity:
            result = operators[step.op](*stack[-step.arity :])
            stack[-step.arity :] = (result,)
        else:
            stack.append(step.value or resolve(item, step.path))
    return stack[0]


def matches(condition: Program, item: Item) -> bool:
    """Returns whether the item satisfies the condition. Pass an empty dictionary for a missing item."""
    if len(condition) > SHORT_CONDITION_STEPS_MAX:
        return bool(_run(condition, item, _ComparisonCache().operators()))
    return not condition or bool(_run(condition, item))


def optimize_filter(condition: Program) -> Program:
    """Replaces each IN of constant scalars with a set lookup. The result is for reads, and must not enter the log."""
    steps: list[Step] = []
    for step in condition:
        if step.op != "IN":
            steps.append(step)
            continue
        candidate_count = step.arity - 1  # The first operand is the value that is looked up.
        candidates = [operand.value or {} for operand in steps[-candidate_count:]]
        are_constant_scalars = all(value and type_of(value) in SCALAR_TYPES for value in candidates)
        if not candidates or not are_constant_scalars:
            steps.append(step)
            continue
        constants = {kind: frozenset(value[kind] for value in candidates if kind in value) for kind in SCALAR_TYPES}
        steps[-candidate_count:] = Step("value", value=constants), Step("member", 2)
    return tuple(steps)


def constant_bytes(program: Program) -> int:
    """Returns the encoded size of the constants that each evaluation may traverse."""
    # The operand of `member` is a set, which a lookup does not traverse.
    constants = [step.value for step, next_step in pairwise(program) if step.value and next_step.op != "member"]
    return len(msgspec.json.encode(constants))


def evaluation_cost_us(steps: int, data_bytes: int) -> int:
    """Returns the estimated time to decode `data_bytes` of JSON, and to evaluate `steps` instructions on them."""
    return 2 + data_bytes // 32 + steps * (1 + data_bytes // 2048)


def _new_value(action: Action, item: Item) -> Value | None:
    """Returns the value that the action leaves at its path, or None if it leaves none."""
    if action.op == "REMOVE":
        return None
    operand: Value | None = _run(action.operand, item)
    if operand is None:
        raise invalid(_MISSING)
    current = None if action.op == "SET" else resolve(item, action.path)
    if current is None:
        return None if action.op == "DELETE" else operand
    kind = type_of(operand)
    content = _content(current, kind)
    if kind == "N":
        return {"N": add_numbers(content, operand["N"])}
    if kind == "L":  # Only the legacy AttributeUpdates parameter can add to a list.
        return _list_append(current, operand)
    members = set(content).union(operand[kind]) if action.op == "ADD" else set(content).difference(operand[kind])
    return make_set(kind, members) if members else None


class _SizeBudget:
    """The size limit of the values that one update assigns.

    A concatenation can repeat a large list hundreds of times. Each list is therefore measured once, and the limit is
    checked after each list.
    """

    def __init__(self) -> None:
        self._remaining_bytes = ITEM_BYTES_MAX
        self._element_bytes: dict[int, int] = {}
        """The size of each list without its overhead, by object ID."""

    def admit(self, value: Value) -> Value:
        """Counts a value, and returns it in canonical form. Raises RequestError if it exceeds the limit."""
        if "L" not in value:
            self._count(value_size(value))
            return value
        lists = _Concatenation(value["L"]).lists
        self._count(_EMPTY_LIST_BYTES)
        for elements in lists:
            if id(elements) not in self._element_bytes:
                self._element_bytes[id(elements)] = value_size({"L": elements}) - _EMPTY_LIST_BYTES
            self._count(self._element_bytes[id(elements)])
        return value if len(lists) == 1 else {"L": [*chain.from_iterable(lists)]}

    def _count(self, size_bytes: int) -> None:
        self._remaining_bytes -= size_bytes
        if self._remaining_bytes < 0:
            raise invalid(UPDATE_TOO_LARGE)


def _parent(root: Value, path: Path, copied: set[Path]) -> Any:
    """Returns the container of the path's last element, and copies each container on the path at its first use."""
    container = root["M"]
    for length in range(1, len(path)):
        part = path[length - 1]
        kind = "M" if isinstance(path[length], str) else "L"
        if path[:length] not in copied:
            copied.add(path[:length])
            container[part] = {kind: container[part][kind].copy()}
        container = container[part][kind]
    return container


def apply_update(actions: tuple[Action, ...], item: Item) -> Item:
    """Returns the updated item. All operands and list indexes refer to the item before the update."""
    assignments: list[tuple[Path, Value]] = []
    removals: list[Path] = []
    budget = _SizeBudget()
    for action in actions:
        path = action.path
        parent_kind = "M" if isinstance(path[-1], str) else "L"
        parent = resolve(item, path[:-1])
        if parent is None or parent_kind not in parent:
            raise invalid(_INVALID_PATH)
        value = _new_value(action, item)
        if value is not None:
            value = budget.admit(value)
            parent_depth = len(path) - 1
            if parent_depth > 0 and parent_depth + value_depth(value) > DEPTH_MAX:
                raise invalid(TOO_DEEP)
            assignments.append((path, value))
        elif resolve(item, path) is not None:
            removals.append(path)
    updated = dict(item)
    copied: set[Path] = set()
    # Paths are comparable because `check_paths` has rejected those that use one attribute as a map and as a list.
    for path, value in sorted(assignments, key=operator.itemgetter(0)):
        container = _parent({"M": updated}, path, copied)
        if isinstance(path[-1], int) and path[-1] >= len(container):
            container.append(value)
        else:
            container[path[-1]] = value
    for path in sorted(removals, reverse=True):  # Descending order keeps the remaining list indexes valid.
        container = _parent({"M": updated}, path, copied)
        del container[path[-1]]
    return updated


def select_columns(item: Item, paths: Iterable[Path]) -> Item:
    """Returns PartiQL's projection, which names each value by the last attribute of its path and any list indexes."""
    columns: Item = {}
    for path in paths:
        if (value := resolve(item, path)) is not None:
            name = ""
            for part in path:
                name = part if isinstance(part, str) else f"{name}[{part}]"
            columns[name] = value
    return columns


def project(item: Item, paths: Iterable[Path]) -> Item:
    """Returns the parts of the item that the paths select. Selected list elements keep their order."""
    projected: Item = {}
    containers: dict[Path, Any] = {}
    for path in sorted(paths):
        value = resolve(item, path)
        if value is None:
            continue
        container: Any = projected
        for length in range(1, len(path) + 1):
            prefix = path[:length]
            if prefix not in containers:
                if length == len(path):
                    child = value
                elif isinstance(path[length], str):
                    child = {"M": {}}
                else:
                    child = {"L": []}
                if isinstance(prefix[-1], int):
                    container.append(child)
                else:
                    container[prefix[-1]] = child
                containers[prefix] = child[type_of(child)]
            container = containers[prefix]
    return projected
