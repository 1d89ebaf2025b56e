"""The blocking API of a graph. The functions that a query receives run in the client's own thread."""

from collections.abc import Iterable
from typing import Any, TypeVar

from orrery_client.graph.client import AsyncGraph, AsyncGraphView
from orrery_client.graph.conversion import from_networkx
from orrery_client.graph.elements import Edge, Node, NodeId
from orrery_client.graph.traversal import Traversal
from orrery_client.portal import Blocking, call
from orrery_client.records import ALWAYS, Condition

ViewT_co = TypeVar("ViewT_co", bound=AsyncGraphView, covariant=True)


class GraphView(Blocking[ViewT_co]):
    """The queries of a graph, as in `AsyncGraphView`."""

    node = call(AsyncGraphView.node)
    edge = call(AsyncGraphView.edge)
    edges = call(AsyncGraphView.edges)
    indexes = call(AsyncGraphView.indexes)
    run = call(AsyncGraphView.run)
    breadth_first = call(AsyncGraphView.breadth_first)
    depth_first = call(AsyncGraphView.depth_first)
    shortest_path = call(AsyncGraphView.shortest_path)
    distances = call(AsyncGraphView.distances)
    to_networkx = call(AsyncGraphView.to_networkx)

    def snapshot(self) -> "GraphView[AsyncGraphView]":
        """Returns a view whose queries all read the current revision, until kv compacts it."""
        return GraphView(self._portal.run(self._wrapped.snapshot()), self._portal)

    def nodes(self, *ids: NodeId) -> Traversal[list[Any]]:
        """Starts a traversal at those of the nodes that exist, or at all nodes if there is no argument."""
        return Traversal(self.run, ids)


class Graph(GraphView[AsyncGraph]):
    """A property graph, from `Kv.graph`, as in `AsyncGraph`. Threads can share it."""

    add_node = call(AsyncGraph.add_node)
    add_edge = call(AsyncGraph.add_edge)
    remove_edge = call(AsyncGraph.remove_edge)
    remove_node = call(AsyncGraph.remove_node)
    vacuum = call(AsyncGraph.vacuum)
    create_index = call(AsyncGraph.create_index)
    drop_index = call(AsyncGraph.drop_index)
    clear = call(AsyncGraph.clear)

    # These three iterate over their arguments in the caller's thread.

    def add(self, elements: Iterable[Node | Edge], *, when: Condition = ALWAYS) -> None:
        """Adds nodes and edges in one transaction. Raises NodeNotFound, or Conflict if `when` does not hold."""
        self._portal.run(self._wrapped.add([*elements], when=when))

    def load(self, elements: Iterable[Node | Edge]) -> None:
        """Adds any number of nodes, and then of edges, in several transactions. After an error, call it again."""
        self._portal.run(self._wrapped.load([*elements]))

    def load_networkx(self, graph: Any, *, label: str = "node", edge_type: str = "edge") -> None:
        """Adds a NetworkX graph, as `AsyncGraph.load_networkx` does."""
        self.load(from_networkx(graph, label, edge_type))
