"""An Elle-style checker for list transactions: verifies strict serializability and names each anomaly.

A transaction is `f` "txn" with a list of `["append", key, element]` and `["r", key, null]`. Its `ok` completion has the
same list with the read results filled in. Each element is appended to a key at most once, so a read reveals the key's
entire history. The longest read of a key orders its writers, which gives the dependencies (see `dependencies.py`).
Reference: Kingsbury and Alvaro, "Elle", VLDB 2020, sections 4 and 5.

One extension to Elle: an element that no read returns is ordered after the longest read if its transaction committed,
meaning that it was acknowledged or another of its elements was read. This detects a lost append that was never read.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TypeAlias

from lab.checkers.dependencies import Cycle, DependencyGraph, find_cycles
from lab.checkers.history import NEVER, History, Json, Operation, canonical_json
from lab.checkers.model_interface import ModelMismatch
from lab.checkers.verdict import Anomaly, CheckLimits, Edge, Verdict, build_anomaly, verdict_from_anomalies

Element: TypeAlias = str
"""A value that a transaction appended to a list, as canonical JSON."""
MICRO_OPERATIONS_MAX = 4096


@dataclass(slots=True)
class Txn:
    """A parsed transaction."""

    operation: Operation
    label: str
    appends: dict[str, list[Element]] = field(default_factory=dict)
    """Appended elements by key, in the order of the transaction."""
    reads: dict[str, tuple[Element, ...]] = field(default_factory=dict)
    """The first value that the transaction read from each key, excluding its own appends."""
    contradiction: str | None = None
    """A description of an inconsistency among the transaction's own reads, or None."""

    @property
    def name(self) -> str:
        """A description for messages, such as `T4 of process 2 (lines 5-9)`."""
        return f"T{self.operation.number} of process {self.operation.process} ({self.operation.line_range})"


class _ListAppendAnalysis:
    def __init__(self, history: History) -> None:
        self.txns: dict[int, Txn] = {}
        self.writers: dict[tuple[str, Element], Txn] = {}
        """The transaction that appended each (key, element), regardless of its outcome."""
        self.failed: set[int] = set()
        for operation in history.operations:
            txn = _parse_txn(operation)
            self.txns[operation.number] = txn
            if operation.outcome == "fail":
                self.failed.add(operation.number)
            for key, elements in txn.appends.items():
                for element in elements:
                    other = self.writers.setdefault((key, element), txn)
                    if other is not txn or elements.count(element) > 1:
                        raise ModelMismatch(
                            operation, f"appends {element} to {key} a second time; elements must be unique"
                        )
        self.ok = [txn for txn in self.txns.values() if txn.operation.outcome == "ok"]
        """The acknowledged transactions."""
        self.longest: dict[str, tuple[Element, ...]] = {}
        """The longest read of each key, which defines the order of its elements."""
        self.longest_reader: dict[str, Txn] = {}
        self.anomalies: list[Anomaly] = []

    def report_anomaly(self, name: str, text: str, culprit: Txn, *others: Txn) -> None:
        self.anomalies.append(
            build_anomaly(self._operation_label, name, text, *(txn.operation for txn in (culprit, *others)))
        )

    def _operation_label(self, operation: Operation) -> str:
        return self.txns[operation.number].label


def check_list_append(history: History, limits: CheckLimits) -> Verdict:
    """Checks a history for strict serializability. Raises ModelMismatch."""
    analysis = _ListAppendAnalysis(history)
    _check_reads(analysis)
    _order_versions(analysis)
    _check_lost_updates(analysis)
    for name, cycle in find_cycles(_build_dependency_graph(analysis)):
        analysis.anomalies.append(_build_cycle_anomaly(analysis, name, cycle))
    analysis.anomalies.sort(key=lambda anomaly: len(anomaly.operations))
    success_summary = f"strictly serializable: no cycle among {len(analysis.ok)} transactions"
    return verdict_from_anomalies("list-append", analysis.anomalies, len(analysis.ok), success_summary, limits)


def _parse_txn(operation: Operation) -> Txn:
    if operation.f != "txn":
        raise ModelMismatch(operation, "list-append supports only txn")
    is_ok = operation.outcome == "ok"
    steps = operation.output if is_ok else operation.input
    if not isinstance(steps, list) or not isinstance(operation.input, list) or len(steps) != len(operation.input):
        raise ModelMismatch(
            operation, "expected a list of operations of the same length in the invocation and the completion"
        )
    if len(steps) > MICRO_OPERATIONS_MAX:
        raise ModelMismatch(operation, f"more than {MICRO_OPERATIONS_MAX} operations in a transaction")
    txn = Txn(operation, "")
    state: dict[str, tuple[Element, ...]] = {}
    labels = []
    for step, requested_step in zip(steps, operation.input, strict=True):
        kind, key, value = _parse_micro_operation(operation, step)
        requested_kind, requested_key, _ = _parse_micro_operation(operation, requested_step)
        if (kind, key) != (requested_kind, requested_key):
            raise ModelMismatch(operation, "the completion's operations are not those of the invocation")
        if kind == "append":
            element = canonical_json(value)
            labels.append(f"append {key} {element}")
            txn.appends.setdefault(key, []).append(element)
            if key in state:
                state[key] = (*state[key], element)
        elif is_ok:
            seen = _parse_elements(operation, value)
            labels.append(f"r {key} [{' '.join(seen)}]")
            _record_read(txn, state, key, seen)
        else:
            labels.append(f"r {key}")
    txn.label = ", ".join(labels)
    return txn


def _parse_micro_operation(operation: Operation, step: Json) -> tuple[str, str, Json]:
    if not isinstance(step, list) or len(step) != 3 or step[0] not in ("append", "r"):
        raise ModelMismatch(operation, 'expected ["append", key, element] or ["r", key, list]')
    kind, key, value = step
    return str(kind), canonical_json(key), value


def _parse_elements(operation: Operation, value: Json) -> tuple[Element, ...]:
    if value is None:
        return ()
    if not isinstance(value, list):
        raise ModelMismatch(operation, "a read must return a list")
    return tuple(canonical_json(element) for element in value)


def _record_read(txn: Txn, state: dict[str, tuple[Element, ...]], key: str, seen: tuple[Element, ...]) -> None:
    """Checks a read against the transaction's earlier operations, and records the part written by others."""
    own_appends = tuple(txn.appends.get(key, ()))
    if key in state:
        if seen != state[key]:
            txn.contradiction = (
                f"reads [{' '.join(seen)}] of {key}, but its earlier operations imply [{' '.join(state[key])}]"
            )
        return
    if own_appends and seen[-len(own_appends) :] != own_appends:
        txn.contradiction = f"reads [{' '.join(seen)}] of {key} and misses its own append of {' '.join(own_appends)}"
    else:
        txn.reads[key] = seen[: len(seen) - len(own_appends)]
    state[key] = seen


def _check_reads(analysis: _ListAppendAnalysis) -> None:
    for txn in analysis.ok:
        if txn.contradiction is not None:
            analysis.report_anomaly("internal", f"{txn.name} {txn.contradiction}", txn)
        for key, seen in txn.reads.items():
            if len(set(seen)) < len(seen):
                twice = next(element for element in seen if seen.count(element) > 1)
                analysis.report_anomaly("duplicate-elements", f"{txn.name} reads {twice} twice in {key}", txn)
            for element in seen:
                writer = analysis.writers.get((key, element))
                if writer is None:
                    analysis.report_anomaly(
                        "unwritten", f"{txn.name} reads {element} in {key}, which was never appended", txn
                    )
                elif writer.operation.number in analysis.failed:
                    text = f"{txn.name} reads {element} in {key}, which the aborted {writer.name} appended"
                    analysis.report_anomaly("G1a", text, txn, writer)
            if seen:
                _check_intermediate_read(analysis, txn, key, seen[-1])


def _check_intermediate_read(analysis: _ListAppendAnalysis, txn: Txn, key: str, last: Element) -> None:
    writer = analysis.writers.get((key, last))
    if writer is None or writer is txn:
        return
    final = writer.appends[key][-1]
    if final != last:
        text = f"{txn.name} reads {key} up to {last}, in the middle of {writer.name}, which then appended {final}"
        analysis.report_anomaly("G1b", text, txn, writer)


def _order_versions(analysis: _ListAppendAnalysis) -> None:
    """Orders each key's elements by its longest read, and checks that every other read is a prefix of it."""
    for txn in analysis.ok:
        for key, seen in txn.reads.items():
            if key not in analysis.longest or len(seen) > len(analysis.longest[key]):
                analysis.longest[key] = seen
                analysis.longest_reader[key] = txn
    for txn in analysis.ok:
        for key, seen in txn.reads.items():
            longest = analysis.longest[key]
            if longest[: len(seen)] != seen:
                other = analysis.longest_reader[key]
                both = f"[{' '.join(seen)}] of {key} and {other.name} [{' '.join(longest)}]"
                text = f"{txn.name} reads {both}: no order has both"
                analysis.report_anomaly("incompatible-order", text, txn, other)


def _check_lost_updates(analysis: _ListAppendAnalysis) -> None:
    """Reports lost updates: transactions that read the same version of a key and all appended to it."""
    groups: dict[tuple[str, tuple[Element, ...]], list[Txn]] = defaultdict(list)
    for txn in analysis.ok:
        for key in txn.reads.keys() & txn.appends.keys():
            groups[key, txn.reads[key]].append(txn)
    for (key, seen), txns in groups.items():
        if len(txns) > 1:
            names = " and ".join(txn.name for txn in txns[:3])
            text = f"{names} all read [{' '.join(seen)}] of {key} and appended to it: an update is lost"
            analysis.report_anomaly("lost-update", text, txns[1], *txns)


def _build_dependency_graph(analysis: _ListAppendAnalysis) -> DependencyGraph:
    graph = DependencyGraph()
    unseen: dict[str, list[tuple[Element, Txn]]] = defaultdict(list)
    read_elements = {key: set(longest) for key, longest in analysis.longest.items()}
    committed = {txn.operation.number for txn in analysis.ok}
    for (key, element), writer in analysis.writers.items():
        if element in read_elements.get(key, ()):
            committed.add(writer.operation.number)
    for (key, element), writer in analysis.writers.items():
        if writer.operation.number in committed and element not in read_elements.get(key, ()):
            unseen[key].append((element, writer))
    for key, longest in analysis.longest.items():
        for before, after in pairwise(longest):
            _add_write_edge(graph, analysis, key, before, after)
        last_writer = analysis.writers.get((key, longest[-1])) if longest else None
        if last_writer is not None:
            for element, writer in unseen[key]:
                why = f"{element} in {key}, which no read shows, comes after {longest[-1]}"
                graph.add(last_writer.operation.number, writer.operation.number, "ww", why)
    for txn in analysis.ok:
        for key, seen in txn.reads.items():
            _add_read_edges(graph, analysis, txn, key, seen, unseen[key])
    _add_process_order(graph, analysis)
    _add_real_time_order(graph, analysis)
    return graph


def _add_write_edge(
    graph: DependencyGraph, analysis: _ListAppendAnalysis, key: str, before: Element, after: Element
) -> None:
    first = analysis.writers.get((key, before))
    second = analysis.writers.get((key, after))
    if first is not None and second is not None:
        why = f"{after} follows {before} in {key}"
        graph.add(first.operation.number, second.operation.number, "ww", why)


def _add_read_edges(
    graph: DependencyGraph,
    analysis: _ListAppendAnalysis,
    txn: Txn,
    key: str,
    seen: tuple[Element, ...],
    unseen: list[tuple[Element, Txn]],
) -> None:
    number = txn.operation.number
    longest = analysis.longest[key]
    writer = analysis.writers.get((key, seen[-1])) if seen else None
    if writer is not None:
        graph.add(writer.operation.number, number, "wr", f"it read {seen[-1]} in {key}")
    if longest[: len(seen)] != seen:
        return
    if len(seen) < len(longest):
        element = longest[len(seen)]
        if (writer := analysis.writers.get((key, element))) is not None:
            graph.add(number, writer.operation.number, "rw", f"it read {key} without {element}")
    else:
        for element, writer in unseen:
            graph.add(number, writer.operation.number, "rw", f"it read {key} without {element}")


def _add_process_order(graph: DependencyGraph, analysis: _ListAppendAnalysis) -> None:
    last: dict[str, Txn] = {}
    for txn in analysis.ok:
        process = canonical_json(txn.operation.process)
        if process in last:
            why = f"process {txn.operation.process} ran them in this order"
            graph.add(last[process].operation.number, txn.operation.number, "process", why)
        last[process] = txn


def _add_real_time_order(graph: DependencyGraph, analysis: _ListAppendAnalysis) -> None:
    """Adds the transitive reduction of real-time order, so that edges per node are bounded by the concurrency."""
    not_failed = [txn for txn in analysis.txns.values() if txn.operation.number not in analysis.failed]
    events = [(txn.operation.invoked, False, txn) for txn in not_failed]
    events += [(txn.operation.completed, True, txn) for txn in not_failed if txn.operation.completed != NEVER]
    events.sort(key=lambda event: event[0])
    # The frontier holds the completed transactions that precede no other completed transaction.
    frontier: dict[int, Txn] = {}
    frontier_at_invocation: dict[int, list[int]] = {}
    for _, completes, txn in events:
        number = txn.operation.number
        if not completes:
            frontier_at_invocation[number] = list(frontier)
            for other in frontier.values():
                why = f"it completed in line {other.operation.completed}, before line {txn.operation.invoked}"
                graph.add(other.operation.number, number, "realtime", why)
        else:
            for other_number in frontier_at_invocation[number]:
                frontier.pop(other_number, None)
            frontier[number] = txn


def _build_cycle_anomaly(analysis: _ListAppendAnalysis, name: str, cycle: Cycle) -> Anomaly:
    txns = [analysis.txns[edge.source] for edge in cycle]
    steps = [f"T{edge.source} before T{edge.target} ({edge.kind}: {edge.why})" for edge in cycle]
    text = f"{name}: a cycle of {len(cycle)}: {'; '.join(steps)}"
    operations = sorted((txn.operation for txn in txns), key=lambda operation: operation.invoked)
    edges = tuple(Edge(edge.source, edge.target, edge.kind) for edge in cycle)
    numbers = frozenset(edge.source for edge in cycle)
    labels = {txn.operation.number: f"T{txn.operation.number}: {txn.label}" for txn in txns}
    return Anomaly(name, text, tuple(operations), numbers, edges=edges, labels=labels)
