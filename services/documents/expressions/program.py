"""The compiled form of expressions. The Raft log stores it, so field order and operator names must not change."""

from msgspec import Struct

from services.documents.model.values import Value

Path = tuple[str | int, ...]
"""A document path: map keys and list indexes, starting with the name of a top-level attribute."""

COMPARATORS = ("=", "<>", "<", "<=", ">", ">=")


class Step(Struct, frozen=True, array_like=True, omit_defaults=True):
    """One instruction of a postfix program.

    "path" and "value" push an operand. Any other `op` is an operator or a function name: it replaces the top `arity`
    entries of the stack with its result.
    """

    op: str
    arity: int = 0
    path: Path = ()
    value: Value | None = None


Program = tuple[Step, ...]


class Action(Struct, frozen=True, array_like=True):
    """One SET, REMOVE, ADD or DELETE action of an update."""

    op: str
    path: Path
    operand: Program = ()


def path_step(*path: str | int) -> Step:
    """Returns the instruction that pushes the attribute at a path."""
    return Step("path", path=path)


def value_step(value: Value) -> Step:
    """Returns the instruction that pushes a constant."""
    return Step("value", value=value)


def count_copies(action: Action) -> int:
    """Returns how many stored values an action copies, apart from the value that it replaces and from numbers."""
    if not action.operand or action.operand[-1].op in ("+", "-"):
        return 0
    paths = [step.path for step in action.operand if step.op == "path"]
    if action.path in paths:
        return len(paths) - 1
    return len(paths)


def join(op: str, programs: list[Program]) -> Program:
    """Combines conditions with AND or OR. The empty program is the condition that is always true."""
    steps = [step for program in programs for step in program]
    operators = [Step(op, 2)] * (len(programs) - 1)
    return (*steps, *operators)


def conjuncts(program: Program) -> list[Program]:
    """Splits a condition at its outermost AND operators."""
    if not program:
        return []
    if program[-1].op != "AND":
        return [program]
    # Each entry describes a subexpression: the position of its first step, and the bounds of its conjuncts.
    stack: list[tuple[int, list[tuple[int, int]]]] = []
    for position, step in enumerate(program):
        first_operand = len(stack) - step.arity
        operands = stack[first_operand:]
        del stack[first_operand:]
        start = position
        if operands:
            start, _ = operands[0]
        if step.op == "AND":
            (_, left_bounds), (_, right_bounds) = operands
            bounds = left_bounds + right_bounds
        else:
            bounds = [(start, position + 1)]
        stack.append((start, bounds))
    _, bounds = stack[0]
    return [program[start:end] for start, end in bounds]
