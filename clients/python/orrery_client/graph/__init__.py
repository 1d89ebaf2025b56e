"""A property graph in kv: `orrery.kv.graph(name)`. docs/library.md describes it."""

from orrery_client.graph.blocking import Graph, GraphView
from orrery_client.graph.client import ITEMS_MAX, AsyncGraph, AsyncGraphView
from orrery_client.graph.elements import Edge, Node, NodeId, NodeNotFound, Path, QueryTooLarge
from orrery_client.graph.traversal import Traversal

__all__ = [
    "ITEMS_MAX", "AsyncGraph", "AsyncGraphView", "Edge", "Graph", "GraphView", "Node", "NodeId", "NodeNotFound", "Path",
    "QueryTooLarge", "Traversal",
]  # fmt: skip
