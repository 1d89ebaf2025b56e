"""The values and the errors of a graph."""

from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from cluster.clients.errors import ClientError

NodeId: TypeAlias = str | int
Direction: TypeAlias = Literal["out", "in", "both"]


@dataclass(frozen=True, slots=True)
class Node:
    """A node. Its properties are JSON values."""

    id: NodeId
    label: str
    properties: dict[str, Any] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class Edge:
    """A directed edge. A graph has at most one edge of each type from one node to another."""

    source: NodeId
    type: str
    target: NodeId
    properties: dict[str, Any] = field(default_factory=dict, hash=False)


class ReverseEdge(Edge):
    """The second direction of an undirected edge. A query in both directions skips it."""


@dataclass(frozen=True, slots=True)
class Path:
    """The IDs of a path's nodes, and the sum of the weights of its edges."""

    nodes: list[NodeId]
    cost: float


class NodeNotFound(ClientError):
    """A call needs a node that does not exist."""

    definite = True


class QueryTooLarge(ClientError):
    """A query has exceeded its graph's `items_max`."""

    definite = True
