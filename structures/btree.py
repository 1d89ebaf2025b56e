"""An in-memory ordered map: a copy-on-write B+tree with wide nodes, subtree counts and O(1) clones.

Keys are stored in leaves. A branch holds separators (the smallest key of each child except the first) and the number of
keys in its subtree. Wide nodes keep most work in `bisect` and list slices, which run in C. `clone` shares all nodes
between the two trees. Each node records the tree that may modify it, and a write copies the nodes on its path that the
tree does not own (Rodeh, "B-trees, Shadowing, and Clones", ACM TOS 2008). A clone is therefore a snapshot that is free
for readers, and costs the writer one node copy per level on the first write to each path.

With n keys and B keys per node: get, set and delete are O(log n); rank and range count O(B log_B n); iteration O(log n)
to start, then O(1) per step; clone O(1). `delete_range` and `set_all` pay per node instead of per key.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Generic, Protocol, TypeAlias, TypeVar

KeyT = TypeVar("KeyT", bytes, int, str)
ValueT = TypeVar("ValueT")

NODE_KEYS_MAX = 64
"""The maximum number of keys in a node. 32 to 128 are equally fast, and 64 keeps copy-on-write cheap."""
NODE_KEYS_MIN = NODE_KEYS_MAX // 4
"""The minimum number of keys in a node. A deletion that leaves fewer merges the node with a sibling. The value is far
below half the maximum, so that alternating inserts and deletes do not split and merge every time.
"""
BULK_LOAD_NODE_KEYS = NODE_KEYS_MAX * 3 // 4
"""Keys per node in a bulk-loaded tree. The spare capacity allows some inserts before a split."""


class PackedPairs(Protocol[KeyT, ValueT]):
    """The contents of a leaf in a compact form that is cheaper to store and build."""

    @property
    def first(self) -> KeyT:
        """The smallest key."""

    @property
    def count(self) -> int: ...

    def unpack(self) -> tuple[list[KeyT], list[ValueT]]:
        """Returns the keys and their values as parallel lists."""


class _Leaf(Generic[KeyT, ValueT]):
    __slots__ = ("keys", "owner", "packed", "values")

    def __init__(self, owner: object, keys: list[KeyT], values: list[ValueT]) -> None:
        self.owner = owner
        self.keys: list[KeyT] = keys
        self.values = values
        self.packed: PackedPairs[KeyT, ValueT] | None = None
        """The leaf's keys and values in compact form, or None once `keys` or `values` has been accessed."""

    def copy(self, owner: object) -> "_Leaf[KeyT, ValueT]":
        return _Leaf(owner, self.keys.copy(), self.values.copy())

    @property
    def first(self) -> KeyT:
        return self.keys[0]

    @property
    def size(self) -> int:
        return len(self.keys)

    def pack(self, packed: PackedPairs[KeyT, ValueT]) -> None:
        """Replaces `keys` and `values` with `packed`, which must have the same contents."""
        del self.keys, self.values
        self.packed = packed
        # Switch to a subclass so that `__getattr__` does not slow down ordinary leaves.
        self.__class__ = _PackedLeaf


class _PackedLeaf(_Leaf[KeyT, ValueT]):
    """A packed leaf. It unpacks into an ordinary leaf on the first access to `keys` or `values`."""

    __slots__ = ()

    def __getattr__(self, name: str) -> object:
        assert self.packed is not None, name
        self.keys, self.values = self.packed.unpack()
        self.packed = None
        self.__class__ = _Leaf  # type: ignore[assignment]
        return getattr(self, name)

    @property
    def first(self) -> KeyT:
        assert self.packed is not None
        return self.packed.first

    @property
    def size(self) -> int:
        assert self.packed is not None
        return self.packed.count


class _Branch(Generic[KeyT, ValueT]):
    __slots__ = ("children", "keys", "owner", "size")

    def __init__(self, owner: object, keys: list[KeyT], children: "list[_Node[KeyT, ValueT]]") -> None:
        self.owner: object = owner
        self.keys: list[KeyT] = keys
        self.children: list[_Node[KeyT, ValueT]] = children
        self.size: int = sum(child.size for child in children)

    def copy(self, owner: object) -> "_Branch[KeyT, ValueT]":
        return _Branch(owner, self.keys.copy(), self.children.copy())


_Node: TypeAlias = _Leaf[KeyT, ValueT] | _Branch[KeyT, ValueT]
_Path: TypeAlias = list[tuple[_Branch[KeyT, ValueT], int]]
"""The branches from the root down, each with the index of the child taken."""


class BTree(Generic[KeyT, ValueT]):
    """An ordered map. It must not be modified during iteration; iterate over a clone instead."""

    __slots__ = ("_owner", "_root")

    def __init__(self) -> None:
        self._owner: object = object()
        self._root: _Node[KeyT, ValueT] = _Leaf(self._owner, [], [])

    def __len__(self) -> int:
        return self._root.size

    def __contains__(self, key: KeyT) -> bool:
        leaf, position = self._find_leaf(key)
        return position < len(leaf.keys) and leaf.keys[position] == key

    def get(self, key: KeyT) -> ValueT | None:
        """Returns the value of `key`, or None. O(log n)."""
        node = self._root
        while isinstance(node, _Branch):
            node = node.children[bisect_right(node.keys, key)]
        keys = node.keys
        position = bisect_left(keys, key)
        if position < len(keys) and keys[position] == key:
            return node.values[position]
        return None

    def set(self, key: KeyT, value: ValueT) -> None:
        """Adds `key`, or replaces its value. O(log n)."""
        owner = self._owner
        node = self._root
        if node.owner is not owner:
            node = self._root = node.copy(owner)
        path: _Path[KeyT, ValueT] = []
        while isinstance(node, _Branch):
            index = bisect_right(node.keys, key)
            child = node.children[index]
            if child.owner is not owner:
                child = node.children[index] = child.copy(owner)
            path.append((node, index))
            node = child
        position = bisect_left(node.keys, key)
        if position < len(node.keys) and node.keys[position] == key:
            node.values[position] = value
        else:
            self._insert(node, path, position, key, value)

    def setdefault(self, key: KeyT, value: ValueT) -> ValueT:
        """Returns the value of `key`, first inserting `value` if the key is absent. O(log n)."""
        node = self._root
        path: _Path[KeyT, ValueT] = []
        while isinstance(node, _Branch):
            index = bisect_right(node.keys, key)
            path.append((node, index))
            node = node.children[index]
        keys = node.keys
        position = bisect_left(keys, key)
        if position < len(keys) and keys[position] == key:
            return node.values[position]
        if node.owner is self._owner:
            # The tree then also owns all of the leaf's ancestors.
            self._insert(node, path, position, key, value)
        else:
            self.set(key, value)
        return value

    def delete(self, key: KeyT) -> ValueT | None:
        """Removes `key` and returns its value, or None if it is absent. O(log n)."""
        if key not in self:
            return None
        leaf, path, _ = self._writable_path(key)
        for branch, _ in path:
            branch.size -= 1
        position = bisect_left(leaf.keys, key)
        del leaf.keys[position]
        value = leaf.values.pop(position)
        node: _Node[KeyT, ValueT] = leaf
        while path and len(node.keys) < NODE_KEYS_MIN:
            branch, index = path.pop()
            self._rebalance(branch, index)
            node = branch
        while isinstance(self._root, _Branch) and len(self._root.children) == 1:
            self._root = self._root.children[0]
        return value

    def delete_range(self, low: KeyT, high: KeyT) -> None:
        """Removes the keys with low <= key < high. O(B log_B n), because entire subtrees are dropped in one step."""
        root = self._delete_range_from(self._root, low, high)
        while isinstance(root, _Branch) and len(root.children) == 1:
            root = root.children[0]
        self._root = root if root.size else _Leaf(self._owner, [], [])

    def set_all(self, keys: list[KeyT], values: list[ValueT]) -> None:
        """Inserts or replaces `keys`, which must be ascending. O(log n) per affected leaf."""
        at = 0
        while at < len(keys):
            leaf, path, bound = self._writable_path(keys[at])
            end = len(keys) if bound is None else bisect_left(keys, bound, at)
            old_count = len(leaf.keys)
            if not old_count or leaf.keys[-1] < keys[at]:
                leaf.keys += keys[at:end]
                leaf.values += values[at:end]
            else:
                joined = dict(zip(leaf.keys, leaf.values, strict=True))
                joined.update(zip(keys[at:end], values[at:end], strict=True))
                leaf.keys = sorted(joined)
                leaf.values = list(map(joined.__getitem__, leaf.keys))
            added = len(leaf.keys) - old_count
            for branch, _ in path:
                branch.size += added
            self._split_oversized(leaf, path)
            at = end

    def items(
        self, low: KeyT | None = None, high: KeyT | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[KeyT, ValueT]]:
        """Iterates over the pairs with low <= key < high, descending if `reverse`. None means unbounded."""
        return self._iter_descending(low, high) if reverse else self._iter_ascending(low, high)

    def count(self, low: KeyT | None = None, high: KeyT | None = None) -> int:
        """Returns the number of keys with low <= key < high. O(B log_B n)."""
        start = 0 if low is None else self.rank(low)
        end = self._root.size if high is None else self.rank(high)
        return max(0, end - start)

    def rank(self, key: KeyT) -> int:
        """Returns the number of keys less than `key`. O(B log_B n)."""
        rank = 0
        node = self._root
        while isinstance(node, _Branch):
            index = bisect_right(node.keys, key)
            children = node.children
            # Count from the nearer end: reads of recent keys, at the right edge, are common.
            if index * 2 <= len(children):
                for child in children[:index]:
                    rank += child.size
            else:
                rank += node.size
                for child in children[index:]:
                    rank -= child.size
            node = children[index]
        return rank + bisect_left(node.keys, key)

    def clone(self) -> "BTree[KeyT, ValueT]":
        """Returns an independent copy-on-write copy of the tree. O(1)."""
        copy: BTree[KeyT, ValueT] = BTree()
        copy._root = self._root
        # Neither tree owns the shared nodes now, so each copies a node before modifying it.
        self._owner = object()
        return copy

    def leaves(self) -> Iterator[_Leaf[KeyT, ValueT]]:
        """Yields the leaves in order. The caller may pack them during iteration, but must not modify the tree."""
        nodes: list[_Node[KeyT, ValueT]] = [self._root]
        while nodes:
            node = nodes.pop()
            if isinstance(node, _Branch):
                nodes += reversed(node.children)
            else:
                yield node

    def _insert(
        self, leaf: _Leaf[KeyT, ValueT], path: _Path[KeyT, ValueT], position: int, key: KeyT, value: ValueT
    ) -> None:
        """Inserts a key at `position` in `leaf`. The leaf and `path` must not be shared with a copy of the tree."""
        keys = leaf.keys
        keys.insert(position, key)
        leaf.values.insert(position, value)
        for branch, _ in path:
            branch.size += 1
        if len(keys) > NODE_KEYS_MAX:
            self._split(leaf, path, appended=position == len(keys) - 1)

    def _find_leaf(self, key: KeyT) -> tuple[_Leaf[KeyT, ValueT], int]:
        node = self._root
        while isinstance(node, _Branch):
            node = node.children[bisect_right(node.keys, key)]
        return node, bisect_left(node.keys, key)

    def _writable_path(self, key: KeyT) -> tuple[_Leaf[KeyT, ValueT], _Path[KeyT, ValueT], KeyT | None]:
        """Copies the shared nodes on the path to `key`. Returns the leaf, the path and the leaf's upper bound, if
        any.
        """
        owner = self._owner
        node = self._root
        if node.owner is not owner:
            node = self._root = node.copy(owner)
        path: _Path[KeyT, ValueT] = []
        bound: KeyT | None = None
        while isinstance(node, _Branch):
            index = bisect_right(node.keys, key)
            if index < len(node.keys):
                bound = node.keys[index]
            child = node.children[index]
            if child.owner is not owner:
                child = node.children[index] = child.copy(owner)
            path.append((node, index))
            node = child
        return node, path, bound

    def _delete_range_from(self, node: _Node[KeyT, ValueT], low: KeyT | None, high: KeyT | None) -> _Node[KeyT, ValueT]:
        """Returns `node` without the keys in [low, high), possibly empty. Modifies it in place if the tree owns it."""
        if node.owner is not self._owner:
            node = node.copy(self._owner)
        keys = node.keys
        if isinstance(node, _Leaf):
            start = 0 if low is None else bisect_left(keys, low)
            end = len(keys) if high is None else bisect_left(keys, high)
            del keys[start:end], node.values[start:end]
            return node
        children = node.children
        first = 0 if low is None else bisect_right(keys, low)
        last = len(keys) if high is None else bisect_left(keys, high)
        if first >= last:
            children[first] = self._delete_range_from(children[first], low, high)
        else:
            children[first] = self._delete_range_from(children[first], low, None)
            children[last] = self._delete_range_from(children[last], None, high)
            del children[first + 1 : last], keys[first : last - 1]
        # Only the two children at the ends of the range can have become empty or underfull.
        for index in (first + 1, first):
            is_empty = index < len(children) and not children[index].size
            if is_empty and len(children) > 1:
                del children[index], keys[max(0, index - 1)]
        node.size = sum(child.size for child in children)
        for index in (first + 1, first):
            if index < len(children) and len(children[index].keys) < NODE_KEYS_MIN:
                self._rebalance(node, index)
        return node

    def _split_oversized(self, node: _Node[KeyT, ValueT], path: _Path[KeyT, ValueT]) -> None:
        """Splits `node` and its ancestors in `path` into as many nodes as needed to fit the size limit."""
        owner = self._owner
        width = BULK_LOAD_NODE_KEYS
        siblings: list[_Node[KeyT, ValueT]]
        while len(node.keys) > NODE_KEYS_MAX:
            if isinstance(node, _Branch):
                starts = range(width, len(node.children), width)
                separators = [node.keys[start - 1] for start in starts]
                siblings = [
                    _Branch(owner, node.keys[start : start + width - 1], node.children[start : start + width])
                    for start in starts
                ]
                del node.keys[width - 1 :], node.children[width:]
                node.size -= sum(sibling.size for sibling in siblings)
            else:
                starts = range(width, len(node.keys), width)
                separators = [node.keys[start] for start in starts]
                siblings = [
                    _Leaf(owner, node.keys[start : start + width], node.values[start : start + width])
                    for start in starts
                ]
                del node.keys[width:], node.values[width:]
            if path:
                branch, index = path.pop()
                branch.keys[index:index] = separators
                branch.children[index + 1 : index + 1] = siblings
                node = branch
            else:
                siblings.insert(0, node)
                self._root = node = _Branch(owner, separators, siblings)

    def _split(self, node: _Node[KeyT, ValueT], path: _Path[KeyT, ValueT], *, appended: bool) -> None:
        """Splits `node`, and each ancestor in `path` that overflows as a result."""
        owner = self._owner
        # With ascending inserts, such as revisions, splitting in the middle would leave every node half empty.
        at_right_edge = appended and all(index == len(branch.keys) for branch, index in path)
        right: _Node[KeyT, ValueT]
        while True:
            cut = len(node.keys) - 1 if at_right_edge else len(node.keys) // 2
            separator = node.keys[cut]
            if isinstance(node, _Branch):
                right = _Branch(owner, node.keys[cut + 1 :], node.children[cut + 1 :])
                del node.keys[cut:], node.children[cut + 1 :]
                node.size -= right.size
            else:
                right = _Leaf(owner, node.keys[cut:], node.values[cut:])
                del node.keys[cut:], node.values[cut:]
            if not path:
                self._root = _Branch(owner, [separator], [node, right])
                return
            branch, index = path.pop()
            branch.keys.insert(index, separator)
            branch.children.insert(index + 1, right)
            if len(branch.keys) <= NODE_KEYS_MAX:
                return
            node = branch

    def _rebalance(self, branch: _Branch[KeyT, ValueT], index: int) -> None:
        """Merges the child at `index` with a sibling, and splits the result in half if it is too large."""
        owner = self._owner
        left_index = index - 1 if index > 0 else index
        if left_index + 1 >= len(branch.children):
            return
        left = branch.children[left_index]
        if left.owner is not owner:
            left = branch.children[left_index] = left.copy(owner)
        right = branch.children[left_index + 1]
        separator = branch.keys[left_index]
        if isinstance(left, _Branch):
            assert isinstance(right, _Branch)
            left.keys.append(separator)
            left.keys.extend(right.keys)
            left.children.extend(right.children)
            left.size += right.size
        else:
            assert isinstance(right, _Leaf)
            left.keys.extend(right.keys)
            left.values.extend(right.values)
        del branch.keys[left_index], branch.children[left_index + 1]
        if len(left.keys) > NODE_KEYS_MAX:
            self._split(left, [(branch, left_index)], appended=False)

    def _iter_ascending(self, low: KeyT | None, high: KeyT | None) -> Iterator[tuple[KeyT, ValueT]]:
        node = self._root
        path: _Path[KeyT, ValueT] = []
        while isinstance(node, _Branch):
            index = 0 if low is None else bisect_right(node.keys, low)
            path.append((node, index))
            node = node.children[index]
        start = 0 if low is None else bisect_left(node.keys, low)
        while True:
            keys = node.keys
            if high is not None and keys and not keys[-1] < high:
                end = bisect_left(keys, high)
                yield from zip(keys[start:end], node.values[start:end], strict=True)
                return
            yield from zip(keys[start:], node.values[start:], strict=True)
            start = 0
            # Ascend to the nearest branch that has a further child.
            while True:
                if not path:
                    return
                branch, index = path.pop()
                if index + 1 < len(branch.children):
                    break
            path.append((branch, index + 1))
            descent = branch.children[index + 1]
            while isinstance(descent, _Branch):
                path.append((descent, 0))
                descent = descent.children[0]
            node = descent

    def _iter_descending(self, low: KeyT | None, high: KeyT | None) -> Iterator[tuple[KeyT, ValueT]]:
        node = self._root
        path: _Path[KeyT, ValueT] = []
        while isinstance(node, _Branch):
            index = len(node.keys) if high is None else bisect_right(node.keys, high)
            path.append((node, index))
            node = node.children[index]
        end = len(node.keys) if high is None else bisect_left(node.keys, high)
        while True:
            keys = node.keys
            start = 0 if low is None else bisect_left(keys, low)
            if start < end:
                yield from zip(keys[start:end][::-1], node.values[start:end][::-1], strict=True)
            if start > 0:
                return
            # Ascend to the nearest branch that has an earlier child.
            while True:
                if not path:
                    return
                branch, index = path.pop()
                if index > 0:
                    break
            path.append((branch, index - 1))
            descent = branch.children[index - 1]
            while isinstance(descent, _Branch):
                path.append((descent, len(descent.keys)))
                descent = descent.children[-1]
            node = descent
            end = len(node.keys)


class BTreeBuilder(Generic[KeyT, ValueT]):
    """Bulk-loads a tree from batches of ascending keys. O(n), and much faster than n calls to `set`."""

    def __init__(self) -> None:
        self._tree: BTree[KeyT, ValueT] = BTree()
        self._leaves: list[_Leaf[KeyT, ValueT]] = []
        self._keys: list[KeyT] = []
        """Buffered keys that do not fill a leaf yet. Their values are in `_values`."""
        self._values: list[ValueT] = []

    def add(self, keys: list[KeyT], values: list[ValueT]) -> None:
        """Appends keys and their values, given as parallel lists."""
        owner = self._tree._owner
        width = BULK_LOAD_NODE_KEYS
        keys = self._keys + keys
        values = self._values + values
        whole = len(keys) - len(keys) % width
        self._leaves += [
            _Leaf(owner, keys[start : start + width], values[start : start + width]) for start in range(0, whole, width)
        ]
        self._keys = keys[whole:]
        self._values = values[whole:]

    def add_packed(self, packed: PackedPairs[KeyT, ValueT]) -> None:
        """Appends a packed leaf. Do not mix with `add` on the same builder."""
        leaf: _Leaf[KeyT, ValueT] = _Leaf(self._tree._owner, [], [])
        leaf.pack(packed)
        self._leaves.append(leaf)

    def finish(self) -> BTree[KeyT, ValueT]:
        """Returns the built tree. The builder must not be used afterwards."""
        tree = self._tree
        width = BULK_LOAD_NODE_KEYS
        if self._keys:
            self._leaves.append(_Leaf(tree._owner, self._keys, self._values))
        firsts = [leaf.first for leaf in self._leaves]
        nodes: list[_Node[KeyT, ValueT]] = list(self._leaves)
        while len(nodes) > 1:
            nodes = [
                _Branch(tree._owner, firsts[start + 1 : start + width], nodes[start : start + width])
                for start in range(0, len(nodes), width)
            ]
            firsts = firsts[::width]
        if nodes:
            tree._root = nodes[0]
        return tree
