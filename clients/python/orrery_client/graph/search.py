"""Breadth-first and depth-first search, Dijkstra's algorithm and A* on a stored graph."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Self

from orrery_client.graph.elements import Direction, Node, NodeId, Path
from orrery_client.graph.layout import decode, require_text
from orrery_client.graph.reader import Link, Reader

READ_AHEAD = 32
"""The waiting nodes whose edges are read together with those of the next node, in searches that have no levels."""
_OPPOSITE: dict[Direction, Direction] = {"out": "in", "in": "out", "both": "both"}

_Parents = dict[NodeId, NodeId | None]
"""The node from which each visited node was reached, or None for the start."""


@dataclass(slots=True)
class _Frontier:
    """The state of a breadth-first search."""

    direction: Direction
    level: list[NodeId]
    """The nodes that were reached last. Each of them is in `parents`."""
    parents: _Parents

    @classmethod
    def starting_at(cls, node: NodeId, direction: Direction) -> Self:
        return cls(direction, [node], {node: None})


class Search:
    """One search along the edges of some types in one direction."""

    def __init__(self, reader: Reader, direction: Direction, types: Sequence[str]) -> None:
        self._reader = reader
        self._direction = direction
        self._types = [types] if isinstance(types, str) else [*types]
        self._links: dict[NodeId, list[Link]] = {}

    async def breadth_first(self, start: NodeId, depth_max: float) -> dict[NodeId, int]:
        """Returns the depth of each node within `depth_max` edges of `start`."""
        await self._reader.require_nodes(start)
        frontier = _Frontier.starting_at(start, self._direction)
        depths = {start: 0}
        depth = 1
        while frontier.level and depth <= depth_max:
            await self._advance(frontier)
            depths |= dict.fromkeys(frontier.level, depth)
            depth += 1
        return depths

    async def depth_first(self, start: NodeId) -> list[NodeId]:
        """Returns the reachable nodes in preorder."""
        await self._reader.require_nodes(start)
        visited = dict[NodeId, None]()  # An ordered set.
        stack = [start]
        while stack:
            node = stack.pop()
            if node in visited:
                continue
            visited[node] = None
            if node not in self._links:
                await self._read_links([node, *stack[-READ_AHEAD:]], keys_only=True)
            stack += [link.neighbor for link in reversed(self._links[node]) if link.neighbor not in visited]
        return list(visited)

    async def fewest_edges(self, source: NodeId, target: NodeId, cost_max: float) -> Path | None:
        """Searches from both ends, and extends the smaller level first."""
        await self._reader.require_nodes(source, target)
        forward = _Frontier.starting_at(source, self._direction)
        backward = _Frontier.starting_at(target, _OPPOSITE[self._direction])
        common_nodes = [source] if source == target else []
        length = 0
        while not common_nodes:
            length += 1
            if not forward.level or not backward.level or length > cost_max:
                return None
            if len(backward.level) < len(forward.level):
                await self._advance(backward)
                common_nodes = [node for node in backward.level if node in forward.parents]
            else:
                await self._advance(forward)
                common_nodes = [node for node in forward.level if node in backward.parents]
        middle = common_nodes[0]
        to_source = _ancestors(forward.parents, middle)
        to_target = _ancestors(backward.parents, middle)
        return Path([*reversed(to_source), *to_target[1:]], length)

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
        parents: _Parents = {source: None}
        order = count()
        # An entry has the estimated cost of the whole path, a number that breaks ties, the cost so far, and the node.
        heap: list[tuple[float, int, float, NodeId]] = [(0, next(order), 0, source)]
        nodes = await self._reader.nodes([])
        while heap:
            _, _, cost, node = heappop(heap)
            if node == target:
                return costs, _ancestors(parents, node)[::-1]
            if cost > costs[node]:
                continue  # A cheaper path to the node has replaced this entry.
            if node in self._links:
                self._reader.count(1)  # A heuristic that is not consistent can reopen a node many times.
            else:
                waiting = [waiting_node for _, _, _, waiting_node in heap[:READ_AHEAD]]
                new_links = await self._read_links([node, *waiting], keys_only=weight is None)
                if heuristic is not None:
                    nodes = await self._reader.nodes(link.neighbor for link in new_links)
            for link in self._links[node]:
                total = cost + _weight(link, weight)
                neighbor = link.neighbor
                is_cheaper = total < costs.get(neighbor, inf)
                if not (is_cheaper and total <= cost_max):
                    continue
                costs[neighbor] = total
                parents[neighbor] = node
                estimate = total
                if heuristic and target is not None:
                    remaining = heuristic(nodes[neighbor], nodes[target])
                    estimate += max(0, remaining)  # NaN counts as 0 too.
                if estimate <= cost_max:
                    heappush(heap, (estimate, next(order), total, neighbor))
        return costs, []

    async def _advance(self, frontier: _Frontier) -> None:
        """Replaces the frontier's level with the neighbors of its nodes that are not yet visited."""
        parents = frontier.parents
        next_level = []
        async for links in self._reader.links(frontier.level, frontier.direction, self._types, keys_only=True):
            for link in links:
                if link.neighbor not in parents:
                    parents[link.neighbor] = link.node
                    next_level.append(link.neighbor)
        frontier.level = next_level

    async def _read_links(self, nodes: Iterable[NodeId], *, keys_only: bool) -> list[Link]:
        """Caches the edges of nodes, and returns the newly read ones."""
        unread = {node: list[Link]() for node in nodes if node not in self._links}
        new_links: list[Link] = []
        async for links in self._reader.links(unread, self._direction, self._types, keys_only=keys_only):
            new_links += links
        for link in new_links:
            unread[link.node].append(link)
        self._links |= unread
        return new_links


def _ancestors(parents: _Parents, node: NodeId) -> list[NodeId]:
    """Returns the path from a node back to the start of the search."""
    path = [node]
    while (parent := parents[path[-1]]) is not None:
        path.append(parent)
    return path


def _weight(link: Link, name: str | None) -> float:
    if name is None:
        return 1
    weight = decode(link.record).get(require_text(name), 1)
    if not isinstance(weight, int | float) or weight < 0:
        edge = link.to_edge()
        raise ValueError(f"{name!r} of the edge from {edge.source!r} to {edge.target!r} is negative or not a number")
    return weight
