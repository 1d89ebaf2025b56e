"""Checker results: yes (valid), no (invalid) or unknown, with the smallest failing part of an invalid history."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol, TypeAlias, TypeVar

from lab.checkers.history import NEVER, Json, Operation

Validity: TypeAlias = Literal["yes", "no", "unknown"]
EXIT_CODES: Mapping[Validity, int] = {"yes": 0, "no": 1, "unknown": 2}
SEVERITY_ORDER: Sequence[Validity] = ("yes", "unknown", "no")
"""The checker results from best to worst. A proven violation is worse than an unknown result."""


@dataclass(frozen=True, slots=True)
class CheckLimits:
    """Search limits, beyond which a checker returns unknown."""

    steps_max: int = 20_000_000
    seconds_max: float = 120.0
    """The maximum wall-clock seconds for checking all sub-histories, excluding the shrinking of an anomaly."""
    configurations_max: int = 4_000_000
    """The maximum number of search states cached per sub-history, at about 200 bytes each."""
    shrink_seconds_max: float = 10.0
    """The real-time limit in seconds for shrinking. The smallest failing sub-history so far is then reported."""
    anomalies_max: int = 20
    """Maximum anomalies reported. One is enough to fail the check."""


@dataclass(frozen=True, slots=True)
class LinearizationPoint:
    """An operation's linearization point."""

    operation: int
    state: str
    """A description of the object's state after the operation."""


@dataclass(frozen=True, slots=True)
class Edge:
    """A dependency: `source` must precede `target` for the reason in `label`."""

    source: int
    target: int
    label: str


@dataclass(frozen=True, slots=True)
class Anomaly:
    """One consistency violation, with only the operations that demonstrate it."""

    name: str
    """The standard name, such as `not-linearizable`, `G1c` or `lost`."""
    text: str
    operations: tuple[Operation, ...]
    """The smallest set of operations that shows the violation, in invocation order."""
    culprits: frozenset[int] = frozenset()
    """Numbers of the operations that cannot be explained."""
    order: tuple[LinearizationPoint, ...] = ()
    """The longest partial linearization."""
    edges: tuple[Edge, ...] = ()
    labels: Mapping[int, str] = field(default_factory=dict)
    """The model's description of each operation, by operation number."""

    def as_json(self) -> dict[str, Json]:
        operations: list[Json] = [_operation_as_json(operation, self.labels) for operation in self.operations]
        order: list[Json] = [{"operation": point.operation, "state": point.state} for point in self.order]
        edges: list[Json] = [{"source": edge.source, "target": edge.target, "label": edge.label} for edge in self.edges]
        culprits: list[Json] = [*sorted(self.culprits)]
        return {
            "name": self.name,
            "text": self.text,
            "operations": operations,
            "culprits": culprits,
            "order": order,
            "edges": edges,
        }


@dataclass(frozen=True, slots=True)
class Verdict:
    """A checker's result: whether a correct system could have produced the history."""

    answer: Validity
    model: str
    summary: str
    operations: int
    steps: int = 0
    """Number of search steps, or 0 for checkers that do not search."""
    elapsed_s: float = 0.0
    anomalies: tuple[Anomaly, ...] = ()

    def as_json(self) -> dict[str, Json]:
        """Returns the verdict in the format of `orrery check --json`."""
        anomalies: list[Json] = [anomaly.as_json() for anomaly in self.anomalies]
        return {
            "verdict": self.answer,
            "model": self.model,
            "summary": self.summary,
            "operations": self.operations,
            "steps": self.steps,
            "elapsed_s": round(self.elapsed_s, 6),
            "anomalies": anomalies,
        }


class _HasOperation(Protocol):
    @property
    def operation(self) -> Operation: ...


HasOperationT = TypeVar("HasOperationT", bound=_HasOperation)


def pair_with_highest_preceding(
    found: Sequence[HasOperationT], number: Callable[[HasOperationT], int]
) -> Iterator[tuple[HasOperationT, HasOperationT]]:
    """Pairs each item with the highest-numbered item that completed before it began, if any. O(n log n)."""
    # An event is (line, whether it is a completion, index of the item).
    events = [(item.operation.invoked, False, index) for index, item in enumerate(found)]
    events += [(item.operation.completed, True, index) for index, item in enumerate(found)]
    highest: HasOperationT | None = None
    for _, is_completion, index in sorted(events):
        item = found[index]
        if is_completion:
            if highest is None or number(item) > number(highest):
                highest = item
        elif highest is not None:
            yield item, highest


def build_anomaly(
    label: Callable[[Operation], str], name: str, text: str, culprit: Operation, *others: Operation
) -> Anomaly:
    """Builds an anomaly from a culprit and related operations. `label` describes each operation."""
    unique = {operation.number: operation for operation in (culprit, *others)}
    operations = tuple(sorted(unique.values(), key=lambda operation: operation.invoked))
    labels = {operation.number: label(operation) for operation in operations}
    return Anomaly(name, text, operations, frozenset({culprit.number}), labels=labels)


def worst_result(verdicts: Iterable[Verdict]) -> Validity:
    """Returns the worst result among one or more verdicts."""
    return max((verdict.answer for verdict in verdicts), key=SEVERITY_ORDER.index)


def verdict_from_anomalies(
    model: str, anomalies: list[Anomaly], operations: int, good: str, limits: CheckLimits
) -> Verdict:
    """Returns the verdict: "no" if there are anomalies, "unknown" if nothing was checked, otherwise "yes"."""
    if anomalies:
        names = ", ".join(dict.fromkeys(anomaly.name for anomaly in anomalies))
        summary = f"{len(anomalies)} {'anomaly' if len(anomalies) == 1 else 'anomalies'}: {names}"
        return Verdict("no", model, summary, operations, anomalies=tuple(anomalies[: limits.anomalies_max]))
    if not operations:
        return Verdict("unknown", model, "nothing to check: no operation completed", 0)
    return Verdict("yes", model, good, operations)


def _operation_as_json(operation: Operation, labels: Mapping[int, str]) -> Json:
    return {
        "number": operation.number,
        "process": operation.process,
        "f": operation.f,
        "key": operation.key,
        "value": operation.input,
        "result": operation.output,
        "outcome": operation.outcome,
        "invoked_line": operation.invoked,
        "completed_line": None if operation.completed == NEVER else operation.completed,
        "label": labels.get(operation.number),
    }
