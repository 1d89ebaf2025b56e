"""A consistent hash ring: each key maps to a node, and few keys move when nodes join or leave.

Every node has many points on a 64-bit ring, and a key belongs to the node with the first point at or after the key's
hash (Karger et al., "Consistent Hashing and Random Trees", STOC 1997). A node's points depend only on its name, and a
smaller point count selects a prefix of the same sequence. Adding, removing or reweighting a node therefore moves keys
only to or from that node, never between other nodes.

With p points per node, a node's load deviates from its share by about 1 / sqrt(p). With 160 points and 100 equally
weighted nodes, the most loaded node has about 1.2 times its share. For a hard bound, choose the first node from
`iter_nodes_from` that is below a load limit. This is consistent hashing with bounded loads (Mirrokni, Thorup and
Zadimoghaddam, SODA 2018), where a limit of c times the mean moves O(1 / (c - 1)^2) keys per added node.

`iter_nodes_from` yields all nodes in failover order. Choose a key's replicas from the first of them.

Stored data depends on the positions of keys and nodes, so they must never change. `set_node` and `remove` move O(ring
points) memory per point of the node. `lookup` is O(log points). Each point takes 16 bytes.
"""

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from itertools import repeat

POINTS = 160
"""Recommended number of virtual nodes for a node of default weight. Loads then deviate by about 8%."""
POINTS_MAX = 1 << 16
INSERTED_SHARE_MIN = 8
"""The minimum ratio of existing to new ring points at which points are inserted instead of re-sorted."""
_BLOCK_POINTS = 8
_BLOCK_BYTES = 64
_HASH_BYTES = 8
_block = struct.Struct("<8Q")


def ring_hash(key: bytes) -> int:
    """Returns a key's ring position: 64 bits of BLAKE2b, stable across processes and releases."""
    return int.from_bytes(blake2b(key, digest_size=_HASH_BYTES).digest(), "little")


def ring_positions(node: str, count: int) -> list[int]:
    """Returns the first `count` points of a node, unsorted. A smaller count gives a prefix of a larger one."""
    name = node.encode()
    points: list[int] = []
    for number in range(-(-count // _BLOCK_POINTS)):
        salt = number.to_bytes(4, "little")
        points.extend(_block.unpack(blake2b(name, digest_size=_BLOCK_BYTES, salt=salt).digest()))
    del points[count:]
    return points


class HashRing:
    """A ring of named nodes. A node's share of the keys is its share of the points."""

    def __init__(self, points: Mapping[str, int] | None = None) -> None:
        """Builds a ring from point counts by node. Raises ValueError for a count outside 1..POINTS_MAX."""
        self._counts: dict[str, int] = {}
        self._positions = array("Q")
        self._owners: list[str] = []
        if points:
            for count in points.values():
                _validate_point_count(count)
            self._counts.update(points)
            self._insert_points(
                [pair for node, count in points.items() for pair in zip(ring_positions(node, count), repeat(node))]
            )

    def __len__(self) -> int:
        return len(self._counts)

    def __contains__(self, node: str) -> bool:
        return node in self._counts

    @property
    def nodes(self) -> Mapping[str, int]:
        """The number of points (virtual nodes) that each node has on the ring."""
        return self._counts

    def set_node(self, node: str, count: int) -> None:
        """Adds a node or changes its point count. Raises ValueError for a count outside 1..POINTS_MAX."""
        _validate_point_count(count)
        before = self._counts.get(node, 0)
        if count == before:
            return
        if count < before:
            self._remove_points(node, ring_positions(node, before)[count:])
        else:
            self._insert_points(list(zip(ring_positions(node, count)[before:], repeat(node))))
        self._counts[node] = count

    def remove(self, node: str) -> None:
        """Removes a node. Raises KeyError if it is absent."""
        self._remove_points(node, ring_positions(node, self._counts.pop(node)))

    def lookup(self, key: int) -> str:
        """Returns the node for a 64-bit key hash. Raises LookupError if the ring is empty. O(log points)."""
        owners = self._owners
        if not owners:
            raise LookupError("the ring has no nodes")
        at = bisect_left(self._positions, key)
        return owners[at] if at < len(owners) else owners[0]

    def iter_nodes_from(self, key: int) -> Iterator[str]:
        """Yields each node once, in ring order from `key`. The ring must not change during iteration."""
        owners = self._owners
        points = len(owners)
        start = bisect_left(self._positions, key)
        nodes = len(self._counts)
        seen: set[str] = set()
        for offset in range(points):
            owner = owners[(start + offset) % points]
            if owner not in seen:
                yield owner
                seen.add(owner)
                if len(seen) == nodes:
                    return

    def _insert_points(self, fresh: list[tuple[int, str]]) -> None:
        # Equal points are ordered by name, so the ring does not depend on insertion order.
        positions = self._positions
        owners = self._owners
        if len(fresh) * INSERTED_SHARE_MIN < len(owners):
            for position, node in fresh:
                at = bisect_left(positions, position)
                while at < len(owners) and positions[at] == position and owners[at] < node:
                    at += 1
                positions.insert(at, position)
                owners.insert(at, node)
            return
        merged = [*zip(positions, owners, strict=True), *fresh]
        merged.sort()
        self._positions = array("Q", [position for position, _ in merged])
        self._owners = [owner for _, owner in merged]

    def _remove_points(self, node: str, removed: Iterable[int]) -> None:
        positions = self._positions
        owners = self._owners
        for position in removed:
            at = bisect_left(positions, position)
            while owners[at] != node:
                at += 1
            del positions[at]
            del owners[at]


def _validate_point_count(count: int) -> None:
    if not 1 <= count <= POINTS_MAX:
        raise ValueError(f"a node has 1..{POINTS_MAX} points, not {count}")
