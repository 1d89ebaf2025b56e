"""Reads a graph at one revision, with many keys or ranges in each request."""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple, Self, TypeVar

from cluster.clients.kv import KvClient, prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest, RangeResponse
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from orrery_client.graph.elements import Direction, Edge, Node, NodeId, NodeNotFound, QueryTooLarge
from orrery_client.graph.layout import (
    Indexes,
    Keys,
    decode,
    decode_node,
    decode_properties,
    is_reverse,
    last_part,
    require_text,
    unescape,
)

T = TypeVar("T")

OPERATIONS_MAX = 128
"""The default limit of kv and etcd on the operations of a transaction."""
FIRST_RECORDS = 64
"""The records that a batch reads from each range. The rest of a longer range is read in pages."""
ITEM_BYTES = 1024
"""A record counts as one more item for each multiple of this size."""
_DIRECTIONS = {"out": ["out"], "in": ["in"], "both": ["out", "in"]}


def batches(items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yields consecutive slices."""
    return (items[at : at + size] for at in range(0, len(items), size))


class Link(NamedTuple):
    """An edge as seen from one of its nodes. Most queries never decode its properties."""

    node: NodeId
    neighbor: NodeId
    is_outgoing: bool
    type: str
    record: KeyValue

    def to_edge(self) -> Edge:
        source, target = (self.node, self.neighbor) if self.is_outgoing else (self.neighbor, self.node)
        return Edge(source, self.type, target, decode_properties(self.record))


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
            for record in records:
                if record.key.decode() == self.keys.indexes:
                    self.indexes = decode(record)
                else:
                    self.removed.add(last_part(record))
        self._items = 0  # The metadata does not count toward the query's limit.
        return self

    def count(self, items: int) -> None:
        """Counts records or paths. Raises QueryTooLarge."""
        self._items += items
        if self._items > self._items_max:
            reason = f"the query needs more than {self._items_max} nodes, edges and paths"
            raise QueryTooLarge(reason + "; narrow it, index a property, or raise the graph's items_max")

    async def get(self, keys: Iterable[str], *, keys_only: bool = False) -> dict[str, KeyValue]:
        """Returns those keys that exist."""
        requests = [RangeRequest(key=key.encode(), keys_only=keys_only) for key in dict.fromkeys(keys)]
        records = {}
        async for batch in self._read(requests):
            for _, response in batch:
                for record in response.kvs:
                    records[record.key.decode()] = record
        return records

    async def first(self, prefix: str, limit: int, after: bytes = b"") -> Sequence[KeyValue]:
        """Returns up to `limit` of the first records with a prefix, and at least one if there is any."""
        request = _range(prefix, limit)
        if after:
            request.key = after + b"\0"
        records: list[KeyValue] = []
        async for batch in self._read([request]):
            _, response = batch[0]
            records += response.kvs
        return records

    async def scan(self, prefixes: Sequence[str], *, keys_only: bool = False) -> AsyncIterator[Sequence[KeyValue]]:
        """Yields the records with the prefixes. Those of one prefix are in key order."""
        requests = [_range(prefix, FIRST_RECORDS, keys_only=keys_only) for prefix in prefixes]
        async for batch in self._read(requests):
            yield [pair for _, response in batch for pair in response.kvs]
            for request, response in batch:
                if response.more:
                    request.key = response.kvs[-1].key + b"\0"
                    request.limit = 0
                    request.revision = self.revision
                    async for page in self._client.pages(request):
                        self._count_response(page)
                        yield page.kvs

    async def nodes(self, ids: Iterable[NodeId]) -> dict[NodeId, Node]:
        """Returns a dictionary that includes those of the nodes that exist."""
        keys = [self.keys.key("node", node) for node in ids if node not in self._nodes]
        records = await self.get(keys)
        self.decode_nodes(records.values())
        return self._nodes

    async def require_nodes(self, *ids: NodeId) -> None:
        existing = await self.nodes(ids)
        for node in ids:
            if node not in existing:
                raise NodeNotFound(f"the node {node!r} does not exist")

    def decode_nodes(self, records: Iterable[KeyValue]) -> list[Node]:
        """Returns the nodes in `records`, and caches them for `nodes`."""
        nodes = [*map(decode_node, records)]
        self._nodes |= {node.id: node for node in nodes}
        return nodes

    def links(
        self, nodes: Iterable[NodeId], direction: Direction, types: Sequence[str], *, keys_only: bool = False
    ) -> AsyncIterator[list[Link]]:
        """Yields the edges of nodes. No types selects all. `keys_only` can omit their properties."""
        if direction not in _DIRECTIONS:
            raise ValueError(f"the direction must be out, in or both, not {direction!r}")
        type_names = [types] if isinstance(types, str) else types
        type_parts = [[require_text(name)] for name in dict.fromkeys(type_names)]
        if not type_parts:
            type_parts = [[]]  # A prefix without a type matches all types.
        prefixes = []
        for node in nodes:
            for side in _DIRECTIONS[direction]:
                prefixes += [self.keys.prefix(side, node, *type_part) for type_part in type_parts]
        if direction == "both":
            return self._links_without_reverses(prefixes)
        return self.scan_links(prefixes, keys_only=keys_only)

    async def _links_without_reverses(self, prefixes: Sequence[str]) -> AsyncIterator[list[Link]]:
        async for links in self.scan_links(prefixes):
            yield [link for link in links if not is_reverse(link.record)]

    async def scan_links(self, prefixes: Sequence[str], *, keys_only: bool = False) -> AsyncIterator[list[Link]]:
        """Yields the edges with the prefixes, except those of removed nodes."""
        start = len(self.keys.root)
        removed = self.removed
        async for records in self.scan(prefixes, keys_only=keys_only):
            links = []
            for record in records:
                side, node, edge_type, neighbor = record.key.decode()[start:].split("/")
                links.append(Link(unescape(node), unescape(neighbor), side == "out", str(unescape(edge_type)), record))
            yield [link for link in links if link.node not in removed and link.neighbor not in removed]

    def _count_response(self, response: RangeResponse) -> None:
        self.count(len(response.kvs) + response.ByteSize() // ITEM_BYTES)

    async def _read(self, requests: list[RangeRequest]) -> AsyncIterator[list[tuple[RangeRequest, RangeResponse]]]:
        """Yields batches of requests with their responses. The next batch shrinks if only a part was answered."""
        done = 0
        size = OPERATIONS_MAX
        while batch := requests[done : done + size]:
            for request in batch:
                request.revision = self.revision
            responses = await self._client.ranges(batch)
            self.revision = self.revision or responses[0].header.revision
            for response in responses:
                self._count_response(response)
            yield [*zip(batch, responses, strict=False)]
            done = done + len(responses)
            size = len(responses)


def _range(prefix: str, limit: int, *, keys_only: bool = False) -> RangeRequest:
    return RangeRequest(key=prefix.encode(), range_end=prefix_end(prefix.encode()), limit=limit, keys_only=keys_only)
