"""Orders the edges of a pattern, so that each starts at a variable that already has a node."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from orrery_client.graph.elements import Direction, NodeId

PatternEdge: TypeAlias = tuple[str, str | None, str]


@dataclass(frozen=True)
class Join:
    """Follows one edge of a pattern. A row has the nodes of the variables, in the order in which they were bound."""

    start: int
    """The position in a row of the variable at which the edge is followed."""
    direction: Direction
    types: Sequence[str]
    binds: str
    """The new variable, or an empty string if the edge must lead to the variable at `end`."""
    end: int
    """The position in a row of the variable at the edge's other end."""

    def select(self, rows: list[tuple[NodeId, ...]]) -> list[tuple[NodeId, ...]]:
        """Returns the rows that still match after the edge's other node has been appended."""
        if self.binds:  # Different variables must have different nodes.
            return [row for row in rows if row[-1] not in row[:-1]]
        return [row[:-1] for row in rows if row[-1] == row[self.end]]


def plan_pattern(edges: Sequence[PatternEdge], constrained: Iterable[str]) -> tuple[list[str], list[Join]]:
    """Returns the variables and the joins. Edges between bound variables come first, because they only remove rows."""
    has_triples = bool(edges) and all(len(edge) == 3 for edge in edges)
    if not has_triples or not all(source and target for source, _, target in edges):
        raise ValueError("a pattern needs one or more edges of the form (variable, type, variable)")
    first_variable, _, _ = edges[0]
    variables = [first_variable]
    remaining = [*edges]
    joins = []

    def bound_ends(edge: PatternEdge) -> int:
        source, _, target = edge
        return sum(end in variables for end in (source, target))

    while remaining:
        edge = max(remaining, key=bound_ends)
        remaining.remove(edge)
        source, edge_type, target = edge
        start, end = (source, target) if source in variables else (target, source)
        if start not in variables:
            raise ValueError(f"the edge {edge} is not connected to the variable {variables[0]!r}")
        binds = "" if end in variables else end
        if binds:
            variables.append(end)
        direction: Direction = "out" if start == source else "in"
        types = () if edge_type is None else (edge_type,)
        joins.append(Join(variables.index(start), direction, types, binds, variables.index(end)))
    if unknown := {*constrained} - {*variables}:
        raise ValueError(f"the pattern has no variable {min(unknown)!r}")
    return variables, joins
