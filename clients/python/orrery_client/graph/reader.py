"""Reads a graph at one revision, with many keys or ranges in each request."""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple, Self, TypeVar

from cluster.clients.kv import KvClient, prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest, RangeResponse
from orrery_client.graph.elements import Direction, Edge, Node, NodeId, NodeNotFound, QueryTooLarge
from orrery_client.graph.layout import Indexes, Keys, decode, decode_node, last_part, require_text, unescape
from orrery_client.records import Record, to_record

T = TypeVar("T")

OPERATIONS_MAX = 128
"""The default limit of kv and etcd on the operations of a transaction."""
FIRST_RECORDS = 64
"""The records that a batch reads from each range. The rest of a longer range is read in pages."""
ITEM_BYTES = 1024
"""A record counts as one more item for each multiple of this size."""
_DIRECTIONS = {"out": ["out"], "in": ["in"], "both": ["out", "in"]}


def batches(items: Sequence[T], size: int = OPERATIONS_MAX) -> Iterator[Sequence[T]]:
    """Yields consecutive slices."""
    return (items[at : at + size] for at in range(0, len(items), size))


class Link(NamedTuple):
    """An edge as seen from one of its nodes. Most queries never decode its properties."""

    node: NodeId
    neighbor: NodeId
    is_outgoing: bool
    type: str
    record: Record

    def to_edge(self) -> Edge:
        source, target = (self.node, self.neighbor) if self.is_outgoing else (self.neighbor, self.node)
        return Edge(source, self.type, target, decode(self.record))


class Reader:
    """The reads of one query, or of one attempt of a change. The first read sets the revision if it is 0."""

    def __init__(self, client: KvClient, keys: Keys, revision: int = 0, items_max: float = inf) -> None:
        self.keys = keys
        self.revision = revision
        self.indexes: Indexes = {}
        self.removed: set[NodeId] = set()
        """The removed nodes whose edges are still stored."""
        self._client = client
        self._items_max = items_max
        self._items = 0
        self._nodes: dict[NodeId, Node] = {}

    async def open(self) -> Self:
        """Reads `indexes` and `removed`, which every query needs."""
        async for records in self.scan([self.keys.prefix("meta")]):
            for each in records:
                if each.key == self.keys.indexes:
                    self.indexes = decode(each)
                else:
                    self.removed.add(last_part(each))
        self._items = 0
        return self

    def count(self, items: int) -> None:
        """Counts records or paths. Raises QueryTooLarge."""
        self._items += items
        if self._items > self._items_max:
            reason = f"the query needs more than {self._items_max} nodes, edges and paths"
            raise QueryTooLarge(reason + "; narrow it, index a property, or raise the graph's items_max")

    async def get(self, keys: Iterable[str]) -> dict[str, Record]:
        """Returns the records of those keys that exist."""
        found: dict[str, Record] = {}
        for batch in batches([*dict.fromkeys(keys)]):
            for response in await self._read([RangeRequest(key=each.encode()) for each in batch]):
                found |= {each.key: each for each in self._records(response)}
        return found

    async def first(self, prefix: str, limit: int, after: str = "") -> list[Record]:
        """Returns up to `limit` of the first records with a prefix, and at least one if there is any."""
        request = _range(prefix, limit)
        request.key = after.encode() + b"\0" if after else request.key
        return self._records((await self._read([request]))[0])

    async def scan(self, prefixes: Sequence[str]) -> AsyncIterator[list[Record]]:
        """Yields the records with the prefixes. Those of one prefix are in key order."""
        for batch in batches(prefixes):
            requests = [_range(each, FIRST_RECORDS) for each in batch]
            responses = await self._read(requests)
            yield [each for response in responses for each in self._records(response)]
            for request, response in zip(requests, responses, strict=True):
                if response.more:
                    request.key, request.limit, request.revision = response.kvs[-1].key + b"\0", 0, self.revision
                    async for page in self._client.pages(request):
                        yield self._records(page)

    async def nodes(self, ids: Iterable[NodeId]) -> dict[NodeId, Node]:
        """Returns a dictionary that includes those of the nodes that exist."""
        keys = [self.keys.key("node", each) for each in ids if each not in self._nodes]
        self.decode_nodes((await self.get(keys)).values())
        return self._nodes

    async def require_nodes(self, *ids: NodeId) -> None:
        found = await self.nodes(ids)
        for each in ids:
            if each not in found:
                raise NodeNotFound(f"the node {each!r} does not exist")

    def decode_nodes(self, records: Iterable[Record]) -> list[Node]:
        nodes = [*map(decode_node, records)]
        self._nodes |= {each.id: each for each in nodes}
        return nodes

    def links(self, nodes: Iterable[NodeId], direction: Direction, types: Sequence[str]) -> AsyncIterator[list[Link]]:
        """Yields the edges of nodes. No types selects all."""
        if direction not in _DIRECTIONS:
            raise ValueError(f"the direction must be out, in or both, not {direction!r}")
        parts = [[require_text(each)] for each in dict.fromkeys([types] if isinstance(types, str) else types)] or [[]]
        sides = _DIRECTIONS[direction]
        return self.scan_links([self.keys.prefix(s, node, *each) for node in nodes for s in sides for each in parts])

    async def scan_links(self, prefixes: Sequence[str]) -> AsyncIterator[list[Link]]:
        """Yields the edges with the prefixes, except those of removed nodes."""
        start, removed = len(self.keys.root), self.removed
        async for records in self.scan(prefixes):
            links = []
            for record in records:
                side, node, kind, neighbor = record.key[start:].split("/")
                links.append(Link(unescape(node), unescape(neighbor), side == "out", str(unescape(kind)), record))
            yield [each for each in links if each.node not in removed and each.neighbor not in removed]

    def _records(self, response: RangeResponse) -> list[Record]:
        self.count(len(response.kvs) + response.ByteSize() // ITEM_BYTES)
        return [*map(to_record, response.kvs)]

    async def _read(self, requests: list[RangeRequest]) -> list[RangeResponse]:
        for each in requests:
            each.revision = self.revision
        responses = await self._client.ranges(requests)
        self.revision = self.revision or responses[0].header.revision
        return responses


def _range(prefix: str, limit: int) -> RangeRequest:
    return RangeRequest(key=prefix.encode(), range_end=prefix_end(prefix.encode()), limit=limit)
