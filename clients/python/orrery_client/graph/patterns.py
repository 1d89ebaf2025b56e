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
    direction: Direction
    types: Sequence[str]
    binds: str
    """The new variable, or an empty string if the edge must lead to the variable at `end`."""
    end: int

    def select(self, rows: list[tuple[NodeId, ...]]) -> list[tuple[NodeId, ...]]:
        """Returns the rows that still match after the edge's other node has been appended."""
        if self.binds:
            return [row for row in rows if row[-1] not in row[:-1]]
        return [row[:-1] for row in rows if row[-1] == row[self.end]]


def plan_pattern(edges: Sequence[PatternEdge], constrained: Iterable[str]) -> tuple[list[str], list[Join]]:
    """Returns the variables and the joins. Edges between bound variables come first, because they only remove rows."""
    if not edges or {*map(len, edges)} != {3} or not all(each[0] and each[2] for each in edges):
        raise ValueError("a pattern needs one or more edges of the form (variable, type, variable)")
    variables = [edges[0][0]]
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
        variables += [end] if binds else []
        direction: Direction = "out" if start == source else "in"
        joins.append(
            Join(
                variables.index(start),
                direction,
                () if edge_type is None else (edge_type,),
                binds,
                variables.index(end),
            )
        )
    if unknown := {*constrained} - {*variables}:
        raise ValueError(f"the pattern has no variable {min(unknown)!r}")
    return variables, joins
