"""An indexable skip list: a sorted set of keys with the interface of `RankedKeys`.

Each link stores its span, the number of keys that it advances, so the spans along a search path add up to a rank (Pugh,
"Skip Lists: A Probabilistic Alternative to Balanced Trees", CACM 1990; "A Skip List Cookbook", 1990, section 3.4). As
in Redis, a node reaches the next level with probability 1/4.

`add`, `remove` and `rank` take expected O(log n) time, and operations on a range of k keys take O(log n + k).
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Self

LEVELS_MAX = 16
"""Maximum number of levels in a skip list, which is sufficient for 4 ** 16 keys."""
_PROMOTION_PROBABILITY = 0.25


class _Node:
    __slots__ = ("key", "links", "spans")

    def __init__(self, key: bytes, height: int) -> None:
        self.key = key
        self.links: list[_Node | None] = [None] * height
        self.spans = [0] * height
        """The rank distance of each link. It is unused where the link is None."""


class SkipList:
    """A sorted set of byte strings with lookup by rank and rank by key."""

    __slots__ = ("_count", "_head", "_levels", "_random")

    def __init__(self, keys: Iterable[bytes], random: Callable[[], float]) -> None:
        """Builds a skip list of distinct `keys`. `random` returns uniform numbers in [0, 1) for the node heights."""
        self._random = random
        self._head = _Node(b"", LEVELS_MAX)
        self._levels = 1
        self._count = 0
        for key in keys:
            self.add(key)

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: bytes) -> bool:
        previous, _ = self._path_to_key(key)[0]
        following = previous.links[0]
        return following is not None and following.key == key

    def __iter__(self) -> Iterator[bytes]:
        """Iterates over a snapshot of the keys in ascending order."""
        return iter(self.slice_by_rank(0, self._count))

    def add(self, key: bytes) -> None:
        """Adds a key. Raises ValueError if it is present."""
        height = 1
        while height < LEVELS_MAX and self._random() < _PROMOTION_PROBABILITY:
            height += 1
        self._levels = max(self._levels, height)
        path = self._path_to_key(key)
        previous, rank = path[0]
        following = previous.links[0]
        if following is not None and following.key == key:
            raise ValueError(f"the key {key!r} is already present")
        added = _Node(key, height)
        for level, (node, position) in enumerate(path):
            if level < height:
                added.links[level] = node.links[level]
                added.spans[level] = node.spans[level] - (rank - position)
                node.links[level] = added
                node.spans[level] = rank - position + 1
            else:
                node.spans[level] += 1
        self._count += 1

    def remove(self, key: bytes) -> None:
        """Removes a key. Raises KeyError if it is absent."""
        path = self._path_to_key(key)
        previous, _ = path[0]
        removed = previous.links[0]
        if removed is None or removed.key != key:
            raise KeyError(key)
        for level, (node, _) in enumerate(path):
            if node.links[level] is removed:
                node.links[level] = removed.links[level]
                node.spans[level] += removed.spans[level]
            node.spans[level] -= 1
        self._count -= 1

    def rank(self, key: bytes) -> int:
        """Returns the number of keys less than `key`, which may be absent."""
        _, position = self._path_to_key(key)[0]
        return position

    def slice_by_rank(self, start: int, stop: int) -> list[bytes]:
        """Returns the keys with start <= rank < stop."""
        start = max(0, start)
        keys: list[bytes] = []
        previous, _ = self._path_to_rank(start)[0]
        node = previous.links[0]
        while node is not None and len(keys) < stop - start:
            keys.append(node.key)
            node = node.links[0]
        return keys

    def remove_by_rank(self, start: int, stop: int) -> None:
        """Removes the keys with start <= rank < stop."""
        start = max(0, start)
        stop = min(stop, self._count)
        if start >= stop:
            return
        paths = zip(self._path_to_rank(start), self._path_to_rank(stop), strict=True)
        for level, ((first, first_position), (last, last_position)) in enumerate(paths):
            first.links[level] = last.links[level]
            first.spans[level] = last_position + last.spans[level] - first_position - (stop - start)
        self._count -= stop - start

    def copy(self) -> Self:
        """Returns an independent copy, in O(n log n) time."""
        return type(self)(self, self._random)

    def _path_to_key(self, key: bytes) -> list[tuple[_Node, int]]:
        """Returns the last node before `key` on each level, lowest first, with its position. The head's is 0."""
        path = []
        node = self._head
        position = 0
        for level in range(self._levels - 1, -1, -1):
            following = node.links[level]
            while following is not None and following.key < key:
                position += node.spans[level]
                node = following
                following = node.links[level]
            path.append((node, position))
        return path[::-1]

    def _path_to_rank(self, rank: int) -> list[tuple[_Node, int]]:
        """Returns the last node before `rank` on each level, lowest first, with its position."""
        path = []
        node = self._head
        position = 0
        for level in range(self._levels - 1, -1, -1):
            following = node.links[level]
            while following is not None and position + node.spans[level] <= rank:
                position += node.spans[level]
                node = following
                following = node.links[level]
            path.append((node, position))
        return path[::-1]
