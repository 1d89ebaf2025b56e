"""The transaction dependency graph and its cycles.

An edge means that its source precedes its target in every order consistent with the responses. A cycle proves that no
such order exists, and its edge kinds identify the anomaly (Adya, "Weak Consistency", MIT 1999; Kingsbury and Alvaro,
"Elle: Inferring Isolation Anomalies from Experimental Observations", VLDB 2020).

Each search uses the fewest edge kinds that can show its anomaly, so a cycle is reported under its strongest name: G0
needs only writes, G1c writes and reads, G-single one anti-dependency, G2 several. The searches are repeated with
process order, and then with real-time order.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, TypeAlias

Kind: TypeAlias = Literal["ww", "wr", "rw", "process", "realtime"]
SEARCHES_MAX = 2_000
"""Maximum shortest-cycle searches per anomaly. A few examples suffice for a history with many violations."""


@dataclass(frozen=True, slots=True)
class Dependency:
    """An edge of the dependency graph: transaction `source` precedes transaction `target`."""

    source: int
    target: int
    kind: Kind
    why: str
    """Human-readable reason, such as `2 appended 5 to "x" after 4`."""


Cycle: TypeAlias = tuple[Dependency, ...]
"""A closed path: each edge starts at the target of the previous edge."""


class DependencyGraph:
    """Dependencies indexed by source. Of edges with the same source, target and kind, only the first is kept."""

    def __init__(self) -> None:
        self._edges: dict[int, dict[tuple[int, Kind], Dependency]] = {}

    def add(self, source: int, target: int, kind: Kind, why: str) -> None:
        """Adds an edge. Ignores a transaction's dependency on itself."""
        if source != target:
            outgoing = self._edges.setdefault(source, {})
            outgoing.setdefault((target, kind), Dependency(source, target, kind, why))
            self._edges.setdefault(target, {})

    def edges(self, kinds: frozenset[Kind]) -> dict[int, list[Dependency]]:
        return {
            source: [edge for (_, kind), edge in edges.items() if kind in kinds]
            for source, edges in self._edges.items()
        }


def strongly_connected_components(edges: Mapping[int, Sequence[Dependency]]) -> list[set[int]]:
    """Returns the strongly connected components of two or more nodes (iterative Tarjan, O(nodes + edges))."""
    index: dict[int, int] = {}
    low_link: dict[int, int] = {}
    on_stack: set[int] = set()
    stack: list[int] = []
    components: list[set[int]] = []
    for start in edges:
        if start in index:
            continue
        index[start] = low_link[start] = len(index)
        stack.append(start)
        on_stack.add(start)
        call_stack = [(start, iter(edges[start]))]
        while call_stack:
            node, unvisited_edges = call_stack[-1]
            for edge in unvisited_edges:
                target = edge.target
                if target not in index:
                    index[target] = low_link[target] = len(index)
                    stack.append(target)
                    on_stack.add(target)
                    call_stack.append((target, iter(edges[target])))
                    break
                if target in on_stack:
                    low_link[node] = min(low_link[node], index[target])
            else:
                call_stack.pop()
                if call_stack:
                    parent, _ = call_stack[-1]
                    low_link[parent] = min(low_link[parent], low_link[node])
                if low_link[node] == index[node]:
                    component = _pop_component(stack, node)
                    on_stack -= component
                    if len(component) > 1:
                        components.append(component)
    return components


def _pop_component(stack: list[int], root: int) -> set[int]:
    """Pops and returns the nodes from the top of the stack down to `root`."""
    component: set[int] = set()
    while root not in component:
        component.add(stack.pop())
    return component


def shortest_path(
    edges: Mapping[int, Sequence[Dependency]], source: int, target: int, within: Iterable[int]
) -> list[Dependency] | None:
    """Returns the shortest path from `source` to `target` through the nodes `within`, or None. Breadth-first."""
    allowed = set(within)
    incoming: dict[int, Dependency] = {}
    queue = deque([source])
    seen = {source}
    while queue:
        node = queue.popleft()
        for edge in edges.get(node, ()):
            if edge.target in seen or edge.target not in allowed:
                continue
            incoming[edge.target] = edge
            if edge.target == target:
                path: list[Dependency] = []
                while target != source:
                    path.append(incoming[target])
                    target = incoming[target].source
                return path[::-1]
            seen.add(edge.target)
            queue.append(edge.target)
    return None


def find_cycles(graph: DependencyGraph) -> list[tuple[str, Cycle]]:
    """Returns each anomaly's name and shortest cycle, omitting anomalies already reported under a stronger name."""
    cycles: list[tuple[str, Cycle]] = []
    reported: set[str] = set()
    for suffix, order in _ORDERS:
        for name, first_kind, path_kinds in _ANOMALIES:
            if name in reported:
                continue
            cycle = _shortest_cycle(graph, first_kind, path_kinds | order, needs_second_rw=name == "G2")
            if cycle is None:
                continue
            # A cycle without process or real-time edges was already found by an earlier search.
            if not order or any(edge.kind in order for edge in cycle):
                reported.add(name)
                cycles.append((name + suffix, cycle))
    return cycles


_ORDERS: tuple[tuple[str, frozenset[Kind]], ...] = (
    ("", frozenset()),
    ("-process", frozenset({"process"})),
    ("-realtime", frozenset({"process", "realtime"})),
)
"""The suffix of the anomaly's name and the additional edge kinds, for each round of searches."""
_ANOMALIES: tuple[tuple[str, Kind, frozenset[Kind]], ...] = (
    ("G0", "ww", frozenset({"ww"})),
    ("G1c", "wr", frozenset({"ww", "wr"})),
    ("G-single", "rw", frozenset({"ww", "wr"})),
    ("G2", "rw", frozenset({"ww", "wr", "rw"})),
)
"""Each anomaly's name, the kind of its cycle's first edge, and the kinds allowed on the path back."""


def _shortest_cycle(
    graph: DependencyGraph, first_kind: Kind, path_kinds: frozenset[Kind], *, needs_second_rw: bool
) -> Cycle | None:
    """Returns the shortest cycle made of one `first_kind` edge and a return path of `path_kinds` edges, or None."""
    all_edges = graph.edges(path_kinds | {first_kind})
    path_edges = graph.edges(path_kinds)
    best: Cycle | None = None
    searches = 0
    for component in strongly_connected_components(all_edges):
        for node in sorted(component):
            for edge in all_edges[node]:
                if edge.kind != first_kind or edge.target not in component:
                    continue
                searches += 1
                if searches > SEARCHES_MAX:
                    return best
                path = shortest_path(path_edges, edge.target, edge.source, component)
                if path is None:
                    continue
                if needs_second_rw and not any(step.kind == "rw" for step in path):
                    continue
                if best is None or len(path) + 1 < len(best):
                    best = (edge, *path)
                    if len(best) == 2:  # No cycle is shorter.
                        return best
    return best
