"""An interval tree over keys: an AVL tree augmented with the maximum upper bound of each subtree.

See Cormen et al., "Introduction to Algorithms", section 17.3. Intervals are half-open, [low, high), and a `high` of
None is unbounded. With n distinct intervals and m matches, `add` and `remove` are O(log n), and `stab` and
`overlapping` are O(min(n, (m + 1) log n)).
"""

from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

ItemT = TypeVar("ItemT", bound=Hashable)


class _Node(Generic[ItemT]):
    __slots__ = ("height", "high", "items", "left", "low", "reach", "right")

    def __init__(self, low: bytes, high: bytes | None, item: ItemT) -> None:
        self.low = low
        self.high = high
        self.items: dict[ItemT, None] = {item: None}
        """The items with this interval, as an ordered set, because a `set` would iterate nondeterministically."""
        self.left: _Node[ItemT] | None = None
        self.right: _Node[ItemT] | None = None
        self.height = 1
        self.reach: bytes | None = high
        """The greatest upper bound (`high`) of the intervals in this node's subtree."""


def _sorts_before(low: bytes, high: bytes | None, other_low: bytes, other_high: bytes | None) -> bool:
    """Returns whether the first interval sorts before the other, by `low` and then `high` (None sorts last)."""
    if low != other_low:
        return low < other_low
    if high is None or other_high is None:
        return high is not None
    return high < other_high


def _max_upper_bound(one: bytes | None, other: bytes | None) -> bytes | None:
    if one is None or other is None:
        return None
    return max(one, other)


class IntervalTree(Generic[ItemT]):
    """A multiset of items, each associated with an interval."""

    __slots__ = ("_count", "_root")

    def __init__(self) -> None:
        self._root: _Node[ItemT] | None = None
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, low: bytes, high: bytes | None, item: ItemT) -> None:
        """Adds an item. Raises ValueError if the interval is empty or the item already has this interval."""
        if high is not None and low >= high:
            raise ValueError("the interval is empty")
        self._root = self._insert(self._root, low, high, item)
        self._count += 1

    def remove(self, low: bytes, high: bytes | None, item: ItemT) -> None:
        """Removes an item that was added with exactly this interval. Raises KeyError if it is absent."""
        node = self._root
        while node is not None and (node.low != low or node.high != high):
            node = node.left if _sorts_before(low, high, node.low, node.high) else node.right
        if node is None:
            raise KeyError(item)
        del node.items[item]
        self._count -= 1
        if not node.items:
            self._root = self._remove_node(self._root, low, high)

    def stab(self, key: bytes) -> Iterator[ItemT]:
        """Yields the items whose interval contains `key`, in interval order."""
        return self.overlapping(key, key + b"\0")

    def overlapping(self, low: bytes, high: bytes | None) -> Iterator[ItemT]:
        """Yields the items whose interval overlaps [low, high), in interval order."""
        stack: list[tuple[_Node[ItemT], bool]] = []
        if self._root is not None:
            stack.append((self._root, False))
        while stack:
            node, left_done = stack.pop()
            if not left_done:
                if node.reach is not None and node.reach <= low:
                    continue
                stack.append((node, True))
                if node.left is not None:
                    stack.append((node.left, False))
                continue
            if high is not None and node.low >= high:
                continue
            if node.high is None or node.high > low:
                yield from node.items
            if node.right is not None:
                stack.append((node.right, False))

    def intersects(self, low: bytes, high: bytes | None) -> bool:
        """Returns whether any item's interval overlaps [low, high)."""
        return next(self.overlapping(low, high), None) is not None

    def __iter__(self) -> Iterator[tuple[bytes, bytes | None, ItemT]]:
        stack: list[_Node[ItemT]] = []
        node = self._root
        while stack or node is not None:
            while node is not None:
                stack.append(node)
                node = node.left
            node = stack.pop()
            for item in node.items:
                yield node.low, node.high, item
            node = node.right

    def _insert(self, node: _Node[ItemT] | None, low: bytes, high: bytes | None, item: ItemT) -> _Node[ItemT]:
        if node is None:
            return _Node(low, high, item)
        if node.low == low and node.high == high:
            if item in node.items:
                raise ValueError("the item is here already, with the same interval")
            node.items[item] = None
            return node
        if _sorts_before(low, high, node.low, node.high):
            node.left = self._insert(node.left, low, high, item)
        else:
            node.right = self._insert(node.right, low, high, item)
        return _rebalance(node)

    def _remove_node(self, node: _Node[ItemT] | None, low: bytes, high: bytes | None) -> _Node[ItemT] | None:
        assert node is not None
        if node.low == low and node.high == high:
            if node.left is None:
                return node.right
            if node.right is None:
                return node.left
            successor = node.right
            while successor.left is not None:
                successor = successor.left
            node.right = self._remove_node(node.right, successor.low, successor.high)
            successor.left = node.left
            successor.right = node.right
            return _rebalance(successor)
        if _sorts_before(low, high, node.low, node.high):
            node.left = self._remove_node(node.left, low, high)
        else:
            node.right = self._remove_node(node.right, low, high)
        return _rebalance(node)


def _height(node: _Node[ItemT] | None) -> int:
    return 0 if node is None else node.height


def _update_height_and_max_end(node: _Node[ItemT]) -> None:
    node.height = 1 + max(_height(node.left), _height(node.right))
    reach = node.high
    if node.left is not None:
        reach = _max_upper_bound(reach, node.left.reach)
    if node.right is not None:
        reach = _max_upper_bound(reach, node.right.reach)
    node.reach = reach


def _rebalance(node: _Node[ItemT]) -> _Node[ItemT]:
    """Updates the node's height and maximum upper bound, and rotates it to restore the AVL balance."""
    _update_height_and_max_end(node)
    balance = _height(node.left) - _height(node.right)
    if balance > 1:
        assert node.left is not None
        if _height(node.left.left) < _height(node.left.right):
            node.left = _rotate_left(node.left)
        return _rotate_right(node)
    if balance < -1:
        assert node.right is not None
        if _height(node.right.right) < _height(node.right.left):
            node.right = _rotate_right(node.right)
        return _rotate_left(node)
    return node


def _rotate_left(node: _Node[ItemT]) -> _Node[ItemT]:
    top = node.right
    assert top is not None
    node.right, top.left = top.left, node
    _update_height_and_max_end(node)
    _update_height_and_max_end(top)
    return top


def _rotate_right(node: _Node[ItemT]) -> _Node[ItemT]:
    top = node.left
    assert top is not None
    node.left, top.right = top.right, node
    _update_height_and_max_end(node)
    _update_height_and_max_end(top)
    return top
