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
    return (*steps, *[Step(op, 2)] * (len(programs) - 1))


def conjuncts(program: Program) -> list[Program]:
    """Splits a condition at its outermost AND operators."""
    if program and program[-1].op != "AND":
        return [program]
    stack: list[tuple[int, list[tuple[int, int]]]] = []
    for position, step in enumerate(program):
        operands = stack[len(stack) - step.arity :]
        del stack[len(stack) - step.arity :]
        start = operands[0][0] if operands else position
        stack.append((start, operands[0][1] + operands[1][1] if step.op == "AND" else [(start, position + 1)]))
    return [program[start:end] for start, end in stack[0][1]] if stack else []
