"""Breadth-first and depth-first search, Dijkstra's algorithm and A* on a stored graph."""

from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import count
from math import inf

from orrery_client.graph.elements import Direction, Node, NodeId, Path
from orrery_client.graph.layout import decode, require_text
from orrery_client.graph.reader import Link, Reader

READ_AHEAD = 32
"""The waiting nodes whose edges are read together with those of the next node, in searches that have no levels."""
_OPPOSITE: dict[Direction, Direction] = {"out": "in", "in": "out", "both": "both"}


class Search:
    """One search along the edges of some types in one direction."""

    def __init__(self, reader: Reader, direction: Direction, types: Sequence[str]) -> None:
        self._reader = reader
        self._direction = direction
        self._types = [types] if isinstance(types, str) else [*types]
        self._links: dict[NodeId, list[Link]] = {}

    async def breadth_first(self, start: NodeId, depth_max: float) -> dict[NodeId, int]:
        await self._reader.require_nodes(start)
        depths = {start: 0}
        level = [start]
        depth = 0
        parents: dict[NodeId, NodeId | None] = {start: None}
        while level and (depth := depth + 1) <= depth_max:
            level = await self._next_level(level, self._direction, parents)
            depths |= dict.fromkeys(level, depth)
        return depths

    async def depth_first(self, start: NodeId) -> list[NodeId]:
        await self._reader.require_nodes(start)
        visited = dict[NodeId, None]()
        stack = [start]
        while stack:
            if (node := stack.pop()) not in visited:
                visited[node] = None
                if node not in self._links:
                    await self._read_links([node, *stack[-READ_AHEAD:]], keys_only=True)
                stack += [each.neighbor for each in reversed(self._links[node]) if each.neighbor not in visited]
        return [*visited]

    async def fewest_edges(self, source: NodeId, target: NodeId, cost_max: float) -> Path | None:
        """Searches from both ends, and extends the smaller level first."""
        await self._reader.require_nodes(source, target)
        parents: list[dict[NodeId, NodeId | None]] = [{source: None}, {target: None}]
        levels = [[source], [target]]
        met = [source] if source == target else []
        length = 0
        while not met:
            if not all(levels) or (length := length + 1) > cost_max:
                return None
            side = int(len(levels[1]) < len(levels[0]))
            direction = _OPPOSITE[self._direction] if side else self._direction
            levels[side] = await self._next_level(levels[side], direction, parents[side])
            met = [each for each in levels[side] if each in parents[1 - side]]
        return Path([*reversed(_ancestors(parents[0], met[0])), *_ancestors(parents[1], met[0])[1:]], length)

    async def least_weight(
        self,
        source: NodeId,
        target: NodeId | None,
        weight: str | None,
        heuristic: Callable[[Node, Node], float] | None,
        cost_max: float,
    ) -> tuple[dict[NodeId, float], list[NodeId]]:
        """Returns the costs of the reached nodes, and the path to `target`. All costs are final only without one."""
        await self._reader.require_nodes(source, source if target is None else target)
        costs: dict[NodeId, float] = {source: 0}
        parents: dict[NodeId, NodeId | None] = {source: None}
        order = count()
        heap: list[tuple[float, int, float, NodeId]] = [(0, next(order), 0, source)]
        nodes = await self._reader.nodes([])
        while heap:
            _, _, cost, node = heappop(heap)
            if node == target:
                return costs, _ancestors(parents, node)[::-1]
            if cost > costs[node]:
                continue
            if node in self._links:
                self._reader.count(1)  # A heuristic that is not consistent can reopen a node many times.
            else:
                read = await self._read_links(
                    [node, *(each[3] for each in heap[:READ_AHEAD])], keys_only=weight is None
                )
                if heuristic is not None:
                    nodes = await self._reader.nodes(each.neighbor for each in read)
            for link in self._links[node]:
                total = cost + _weight(link, weight)
                neighbor = link.neighbor
                if total < costs.get(neighbor, inf) and total <= cost_max:
                    costs[neighbor] = total
                    parents[neighbor] = node
                    rest = heuristic(nodes[neighbor], nodes[target]) if heuristic and target is not None else 0
                    if (estimate := total + (max(0, rest))) <= cost_max:  # NaN counts as 0 too.
                        heappush(heap, (estimate, next(order), total, neighbor))
        return costs, []

    async def _next_level(
        self, level: list[NodeId], direction: Direction, parents: dict[NodeId, NodeId | None]
    ) -> list[NodeId]:
        following = []
        async for links in self._reader.links(level, direction, self._types, keys_only=True):
            for link in links:
                if link.neighbor not in parents:
                    parents[link.neighbor] = link.node
                    following.append(link.neighbor)
        return following

    async def _read_links(self, nodes: Iterable[NodeId], *, keys_only: bool) -> list[Link]:
        """Caches the edges of nodes, and returns the newly read ones."""
        unread = {each: list[Link]() for each in nodes if each not in self._links}
        pages = self._reader.links(unread, self._direction, self._types, keys_only=keys_only)
        read = [each async for links in pages for each in links]
        for link in read:
            unread[link.node].append(link)
        self._links |= unread
        return read


def _ancestors(parents: dict[NodeId, NodeId | None], node: NodeId) -> list[NodeId]:
    path = [node]
    while (parent := parents[path[-1]]) is not None:
        path.append(parent)
    return path


def _weight(link: Link, name: str | None) -> float:
    weight = 1 if name is None else decode(link.record).get(require_text(name), 1)
    if not isinstance(weight, int | float) or weight < 0:
        edge = link.to_edge()
        raise ValueError(f"{name!r} of the edge from {edge.source!r} to {edge.target!r} is negative or not a number")
    return weight
