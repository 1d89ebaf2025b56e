"""A radix trie: a map from strings to values that supports prefix queries.

Each edge is labeled with a string, and the labels on the path to a node spell its key. Every node except the root has a
value or at least two children, so n keys need at most 2n + 1 nodes. No operation is recursive.

Complexity: lookup, insertion, deletion and longest-prefix match take O(k) time for a key of k characters, regardless of
the number of keys. Iteration takes time proportional to the keys that it returns, plus sorting each node's children.
Source: Morrison, "PATRICIA" (JACM, 1968); Knuth, The Art of Computer Programming, volume 3, section 6.3.
"""

from collections.abc import Iterable, Iterator, MutableMapping
from typing import Generic, TypeVar

ValueT = TypeVar("ValueT")


class _Node(Generic[ValueT]):
    __slots__ = ("children", "entry", "label")

    def __init__(self, label: str) -> None:
        self.label = label
        self.entry: tuple[str, ValueT] | None = None
        """The key that ends at this node, and its value."""
        self.children: dict[str, _Node[ValueT]] = {}
        """The children by the first character of their labels."""


class RadixTrie(MutableMapping[str, ValueT]):
    """A mutable mapping that iterates in key order. It must not be modified during iteration."""

    def __init__(self, items: Iterable[tuple[str, ValueT]] = ()) -> None:
        self._root: _Node[ValueT] = _Node("")
        self._count = 0
        self.update(items)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        return (key for key, _ in self.items_with_prefix(""))

    def __getitem__(self, key: str) -> ValueT:
        entry = self.longest_prefix(key)
        if entry is None:
            raise KeyError(key)
        prefix, value = entry
        if len(prefix) != len(key):
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: ValueT) -> None:
        path, matched = self._descend(key)
        node = path[-1]
        if matched < len(key) and key[matched] in node.children:
            node = _split_edge(node, key[matched:])
            matched += len(node.label)
        if matched < len(key):
            leaf: _Node[ValueT] = _Node(key[matched:])
            node.children[key[matched]] = leaf
            node = leaf
        if node.entry is None:
            self._count += 1
        node.entry = key, value

    def __delitem__(self, key: str) -> None:
        path, matched = self._descend(key)
        node = path.pop()
        if matched < len(key) or node.entry is None:
            raise KeyError(key)
        node.entry = None
        self._count -= 1
        if path and not node.children:
            del path[-1].children[node.label[0]]
            node = path.pop()
        if path and node.entry is None and len(node.children) == 1:
            (child,) = node.children.values()
            child.label = node.label + child.label
            path[-1].children[child.label[0]] = child

    def longest_prefix(self, text: str) -> tuple[str, ValueT] | None:
        """Returns the longest key that is a prefix of `text`, with its value, or None if there is no such key."""
        entries = self.prefixes_of(text)
        return entries[-1] if entries else None

    def prefixes_of(self, text: str) -> list[tuple[str, ValueT]]:
        """Returns all keys that are prefixes of `text`, with their values, from the shortest to the longest."""
        path, _ = self._descend(text)
        return [node.entry for node in path if node.entry is not None]

    def items_with_prefix(self, prefix: str) -> Iterator[tuple[str, ValueT]]:
        """Yields the keys that start with `prefix`, with their values, in key order."""
        path, matched = self._descend(prefix)
        stack = [path[-1]]
        if matched < len(prefix):
            child = path[-1].children.get(prefix[matched])
            stack = [child] if child is not None and child.label.startswith(prefix[matched:]) else []
        while stack:
            node = stack.pop()
            if node.entry is not None:
                yield node.entry
            stack += [node.children[first] for first in sorted(node.children, reverse=True)]

    def _descend(self, text: str) -> tuple[list[_Node[ValueT]], int]:
        """Returns the nodes whose keys are prefixes of `text`, from the root down, and the length of the last key."""
        node = self._root
        matched = 0
        path = [node]
        while True:
            child = node.children.get(text[matched : matched + 1])
            if child is None or not text.startswith(child.label, matched):
                break
            node = child
            matched += len(node.label)
            path.append(node)
        return path, matched


def _split_edge(parent: _Node[ValueT], suffix: str) -> _Node[ValueT]:
    """Inserts and returns a node at the point where `suffix` ends or diverges from an edge of `parent`."""
    child = parent.children[suffix[0]]
    shared = 1
    while shared < len(suffix) and suffix[shared] == child.label[shared]:
        shared += 1
    middle: _Node[ValueT] = _Node(suffix[:shared])
    child.label = child.label[shared:]
    middle.children[child.label[0]] = child
    parent.children[suffix[0]] = middle
    return middle
