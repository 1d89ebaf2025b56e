"""Point reads and scans from a root, either the live tree's or a snapshot's.

Nodes are read on demand, so an iterator holds only one path, and nodes that it has passed can be evicted.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from storage.btree.nodes import Branch, Leaf, Node
from storage.btree.pages import PageFile


def get(pages: PageFile, node: Node, key: bytes) -> bytes | None:
    """Returns the value of `key`, or None. O(log n), with at most one page read per level. Raises Corruption."""
    young = pages.young
    while type(node) is Branch:
        index = bisect_right(node.keys, key)
        child = node.children[index]
        if not isinstance(child, int):
            node = child
            continue
        node = young.get(child) or pages.fetch(child, node.seals[index])
    assert type(node) is Leaf
    keys = node.keys
    position = bisect_left(keys, key)
    if position < len(keys) and keys[position] == key:
        value = node.values[position]
        return value if type(value) is bytes else pages.load_value(value)
    return None


def scan(
    pages: PageFile, node: Node, low: bytes | None = None, high: bytes | None = None, *, reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Iterates over the pairs with low <= key < high, descending if `reverse`. Raises Corruption."""
    if reverse:
        return _scan_reverse(pages, node, low, high)
    return _scan_forward(pages, node, low, high)


def _scan_forward(pages: PageFile, node: Node, low: bytes | None, high: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    path: list[tuple[Branch, int]] = []  # Each ancestor of the leaf, with the index of the child that leads to it.
    while type(node) is Branch:
        index = 0 if low is None else bisect_right(node.keys, low)
        path.append((node, index))
        node = pages.load_node(node.children[index], node.seals[index])
    assert type(node) is Leaf
    start = 0 if low is None else bisect_left(node.keys, low)
    while True:
        keys = node.keys
        end = len(keys)
        is_last_leaf = high is not None and bool(keys) and not keys[-1] < high
        if is_last_leaf:
            assert high is not None
            end = bisect_left(keys, high)
        if start < end:
            yield from _leaf_pairs(pages, node, start, end)
        if is_last_leaf:
            return
        start = 0
        # Ascend to the nearest branch that has a further child.
        while True:
            if not path:
                return
            branch, index = path.pop()
            if index + 1 < len(branch.children):
                break
        index += 1
        if high is not None and not branch.keys[index - 1] < high:
            return
        path.append((branch, index))
        descent = pages.load_node(branch.children[index], branch.seals[index])
        while type(descent) is Branch:
            path.append((descent, 0))
            descent = pages.load_node(descent.children[0], descent.seals[0])
        assert type(descent) is Leaf
        node = descent


def _scan_reverse(pages: PageFile, node: Node, low: bytes | None, high: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    path: list[tuple[Branch, int]] = []  # Each ancestor of the leaf, with the index of the child that leads to it.
    while type(node) is Branch:
        index = len(node.keys) if high is None else bisect_left(node.keys, high)
        path.append((node, index))
        node = pages.load_node(node.children[index], node.seals[index])
    assert type(node) is Leaf
    end = len(node.keys) if high is None else bisect_left(node.keys, high)
    while True:
        start = 0 if low is None else bisect_left(node.keys, low)
        if start < end:
            yield from list(_leaf_pairs(pages, node, start, end))[::-1]
        if start > 0:
            return
        # Ascend to the nearest branch that has an earlier child.
        while True:
            if not path:
                return
            branch, index = path.pop()
            if index > 0:
                break
        if low is not None and not low < branch.keys[index - 1]:
            return
        path.append((branch, index - 1))
        descent = pages.load_node(branch.children[index - 1], branch.seals[index - 1])
        while type(descent) is Branch:
            path.append((descent, len(descent.keys)))
            descent = pages.load_node(descent.children[-1], descent.seals[-1])
        assert type(descent) is Leaf
        node = descent
        end = len(node.keys)


def _leaf_pairs(pages: PageFile, leaf: Leaf, start: int, end: int) -> Iterator[tuple[bytes, bytes]]:
    if leaf.large:
        # Load values lazily: a leaf can reference more data than should be in memory at one time.
        values = leaf.values[start:end]
        return ((key, pages.load_value(value)) for key, value in zip(leaf.keys[start:end], values, strict=True))
    return zip(leaf.keys[start:end], leaf.values[start:end], strict=True)  # type: ignore[arg-type]  # bytes only
