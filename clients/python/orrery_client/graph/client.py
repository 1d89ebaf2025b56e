"""The asyncio API of a graph."""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from math import inf
from typing import Any

from cluster.clients.kv import KvClient
from orrery_client.graph.conversion import from_networkx, to_networkx
from orrery_client.graph.elements import Direction, Edge, Node, NodeId, Path
from orrery_client.graph.layout import Keys, decode_properties
from orrery_client.graph.reader import Reader
from orrery_client.graph.search import Search
from orrery_client.graph.traversal import Traversal, run_traversal
from orrery_client.graph.writer import Transact, Writer
from orrery_client.records import ALWAYS, Condition
from runtime import Randomness

ITEMS_MAX = 100_000
"""The default limit on the nodes and edges that one query reads, and on the paths that it produces."""


class AsyncGraphView:
    """The queries of a graph. Each reads one revision, and can raise QueryTooLarge, Refused and Unavailable.

    `types` selects edges by type; the default is all. A search raises NodeNotFound for a missing start or target.
    """

    def __init__(self, client: KvClient, keys: Keys, items_max: int, revision: int = 0) -> None:
        self._client = client
        self._keys = keys
        self._items_max = items_max
        self._revision = revision

    async def snapshot(self) -> "AsyncGraphView":
        """Returns a view whose queries all read the current revision, until kv compacts it."""
        reader = await self._open()
        return AsyncGraphView(self._client, self._keys, self._items_max, reader.revision)

    async def node(self, node: NodeId) -> Node | None:
        """Returns a node, or None if it does not exist."""
        nodes = await Reader(self._client, self._keys, self._revision).nodes([node])
        return nodes.get(node)

    async def edge(self, source: NodeId, edge_type: str, target: NodeId) -> Edge | None:
        """Returns an edge, or None if it does not exist."""
        key, _ = self._keys.edge(source, edge_type, target)
        markers = [self._keys.marker(source), self._keys.marker(target)]
        records = await Reader(self._client, self._keys, self._revision).get([key, *markers])
        if records.keys() != {key}:  # The edge is missing, or one of its nodes is marked as removed.
            return None
        return Edge(source, edge_type, target, decode_properties(records[key]))

    async def edges(self, node: NodeId, *, direction: Direction = "out", types: Sequence[str] = ()) -> list[Edge]:
        """Returns the edges of a node."""
        reader = await self._open()
        edges: list[Edge] = []
        async for links in reader.links([node], direction, types):
            edges += [link.to_edge() for link in links]
        return list(dict.fromkeys(edges))  # A self-loop is read twice, once in each direction.

    async def indexes(self) -> list[str]:
        """Returns the names of the properties whose indexes are complete."""
        reader = await self._open()
        return [name for name, index in reader.indexes.items() if index["is_ready"]]

    def nodes(self, *ids: NodeId) -> Traversal[Coroutine[Any, Any, list[Any]]]:
        """Starts a traversal at those of the nodes that exist, or at all nodes if there is no argument."""
        return Traversal(self.run, ids)

    async def run(self, traversal: Traversal[Any]) -> list[Any]:
        """Runs a traversal on this view, even if it was started on another."""
        return await run_traversal(traversal, await self._open())

    async def breadth_first(
        self, start: NodeId, *, direction: Direction = "out", types: Sequence[str] = (), depth_max: float = inf
    ) -> dict[NodeId, int]:
        """Returns the depth of each reachable node, in breadth-first order."""
        return await Search(await self._open(), direction, types).breadth_first(start, depth_max)

    async def depth_first(
        self, start: NodeId, *, direction: Direction = "out", types: Sequence[str] = ()
    ) -> list[NodeId]:
        """Returns the reachable nodes in depth-first preorder."""
        return await Search(await self._open(), direction, types).depth_first(start)

    async def shortest_path(
        self,
        source: NodeId,
        target: NodeId,
        *,
        weight: str | None = None,
        heuristic: Callable[[Node, Node], float] | None = None,
        direction: Direction = "out",
        types: Sequence[str] = (),
        cost_max: float = inf,
    ) -> Path | None:
        """Returns a path with the least cost, or None if there is none within `cost_max`.

        An edge costs its property `weight`, or 1. With a weight, this is Dijkstra's algorithm. With a heuristic, it is
        A*: the function receives a node and the target, and must not overestimate the cost between them.
        """
        search = Search(await self._open(), direction, types)
        if weight is None and heuristic is None:
            return await search.fewest_edges(source, target, cost_max)
        costs, path = await search.least_weight(source, target, weight, heuristic, cost_max)
        return Path(path, costs[target]) if path else None

    async def distances(
        self,
        source: NodeId,
        *,
        weight: str | None = None,
        direction: Direction = "out",
        types: Sequence[str] = (),
        cost_max: float = inf,
    ) -> dict[NodeId, float]:
        """Returns the least cost to each node within `cost_max`, by Dijkstra's algorithm."""
        search = Search(await self._open(), direction, types)
        costs, _ = await search.least_weight(source, None, weight, None, cost_max)
        return costs

    async def to_networkx(self) -> Any:
        """Returns the whole graph as a `MultiDiGraph`, regardless of `items_max`.

        The key of an edge is its type, and a node's attribute `@label` is its label.
        """
        reader = await Reader(self._client, self._keys, self._revision).open()
        return await to_networkx(reader)

    async def _open(self) -> Reader:
        return await Reader(self._client, self._keys, self._revision, self._items_max).open()


class AsyncGraph(AsyncGraphView):
    """A property graph, from `AsyncKv.graph`. Each change is atomic, and raises TypeError or ValueError if invalid.

    Adding a node or an edge that exists updates the given properties. The value None removes a property.
    """

    def __init__(self, client: KvClient, transact: Transact, random: Randomness, name: str, items_max: int) -> None:
        super().__init__(client, Keys(name), items_max)
        self._writer = Writer(client, transact, random, self._keys)

    async def add_node(self, node: NodeId, label: str, /, **properties: Any) -> None:
        """Adds a node, or updates its label and properties."""
        await self.add([Node(node, label, properties)])

    async def add_edge(self, source: NodeId, edge_type: str, target: NodeId, /, **properties: Any) -> None:
        """Adds an edge, or updates its properties. Raises NodeNotFound."""
        await self.add([Edge(source, edge_type, target, properties)])

    async def add(self, elements: Iterable[Node | Edge], *, when: Condition = ALWAYS) -> None:
        """Adds nodes and edges in one transaction. Raises NodeNotFound, or Conflict if `when` does not hold."""
        await self._writer.add([*elements], when)

    async def load(self, elements: Iterable[Node | Edge]) -> None:
        """Adds any number of nodes, and then of edges, in several transactions. After an error, call it again."""
        await self._writer.load([*elements])

    async def load_networkx(self, graph: Any, *, label: str = "node", edge_type: str = "edge") -> None:
        """Adds a NetworkX graph, like `load`. An undirected edge is stored in both directions.

        The label is a node's attribute `@label`, and the type is a multigraph's edge key if that is a string.
        """
        await self.load(from_networkx(graph, label, edge_type))

    async def remove_edge(self, source: NodeId, edge_type: str, target: NodeId) -> None:
        """Removes an edge if it exists. An undirected edge is removed in both directions."""
        await self._writer.remove_edge(source, edge_type, target)

    async def remove_node(self, node: NodeId) -> None:
        """Removes a node and all its edges, if it exists."""
        await self._writer.remove_node(node)

    async def vacuum(self) -> None:
        """Deletes the hidden edges that interrupted calls of `remove_node` have left."""
        reader = await Reader(self._client, self._keys).open()
        for node in reader.removed:
            await self._writer.delete_edges(node)

    async def create_index(self, name: str) -> None:
        """Indexes a property of the nodes, without blocking writers. If it is interrupted, call it again."""
        await self._writer.create_index(name)

    async def drop_index(self, name: str) -> None:
        """Removes an index if it exists."""
        await self._writer.drop_index(name)

    async def clear(self) -> None:
        """Removes all nodes, edges and indexes."""
        await self._writer.clear()
