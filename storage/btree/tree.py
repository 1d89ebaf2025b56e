"""The writable tree: in-memory changes to copies of nodes that are on disk or shared with readers.

The tree has a generation number. A node of that generation is owned by the writer and modified in place. Any other node
is copied first, together with its ancestors (Rodeh, "B-trees, Shadowing, and Clones", ACM TOS 2008). Freezing the tree
for a snapshot or commit increments the generation. That is O(1), and each node written afterwards is copied once.
Replaced nodes are recorded so that the next commit frees their pages.

Every change reads all pages that it needs before modifying anything, so an unreadable page leaves the tree unchanged.

A batch is applied in key order, with one descent per leaf. The writer first takes ownership of every affected leaf, so
that the changes find all leaves in memory and cannot fail. Splits and merges may move leaves between parents, so the
path to a leaf is looked up again when its parent is needed.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from storage.btree.nodes import (
    BRANCH_CHILD_BYTES,
    BRANCH_KEY_OVERHEAD_BYTES,
    LARGE_REFERENCE_BYTES,
    LEAF_ENTRY_OVERHEAD_BYTES,
    Branch,
    Leaf,
    Node,
    OverflowValue,
    Value,
    value_size_in_leaf,
)
from storage.btree.page import HEAD_BYTES, VALUE_BYTES_MAX, branch_size, entry_bytes_max, key_bytes_max, leaf_size
from storage.btree.pages import PageFile

NODE_MEMORY_FACTOR = 2
"""The approximate memory size of a dirty node as a multiple of the page size, for 100-byte entries."""

Path = list[tuple[Branch, int]]
Changes = dict[bytes, bytes | None]


class Tree:
    """The writable copy-on-write B+tree: its root and all write operations."""

    __slots__ = (
        "_capacity",
        "_entry_bytes_max",
        "_key_bytes_max",
        "_underflow_bytes",
        "changed_nodes",
        "commit_generation",
        "failure",
        "generation",
        "large_bytes",
        "pages",
        "replaced",
        "root",
    )

    def __init__(self, pages: PageFile, root: Node) -> None:
        self.pages = pages
        self.root = root
        self.generation = 0
        self.commit_generation = 0
        """The oldest node generation that no running or completed commit includes."""
        self.replaced: list[int | Node | OverflowValue] = []
        """The page numbers, nodes and overflow values removed from the tree since the last commit started."""
        self.changed_nodes = 0
        """Approximate number of nodes that the next commit must write."""
        self.large_bytes = 0
        """Approximate bytes of large values that the next commit must write."""
        self.failure: OSError | None = None
        """The error that made the tree read-only, if any."""
        self._capacity = pages.page_bytes - HEAD_BYTES
        self._entry_bytes_max = entry_bytes_max(pages.page_bytes)
        self._key_bytes_max = key_bytes_max(pages.page_bytes)
        self._underflow_bytes = self._capacity // 4
        """The body size below which a node is merged with a sibling, if both fit in one page."""

    @property
    def changed_bytes(self) -> int:
        """The approximate memory size in bytes of the uncommitted changes."""
        return self.changed_nodes * NODE_MEMORY_FACTOR * self.pages.page_bytes + self.large_bytes

    def freeze(self) -> Node:
        """Makes the current nodes immutable, and returns the root."""
        self.generation += 1
        return self.root

    def begin_commit(self) -> tuple[Node, list[int | Node | OverflowValue]]:
        """Freezes the tree. Returns the root to write, and the pages, nodes and values that it replaces."""
        root = self.freeze()
        replaced, self.replaced = self.replaced, []
        self.commit_generation = self.generation
        self.changed_nodes = self.large_bytes = 0
        return root, replaced

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of `key`. O(log n). Raises ValueError when the key is too long, and Corruption."""
        if self.failure is not None:
            raise self.failure
        entry_bytes = len(key) + len(value) + LEAF_ENTRY_OVERHEAD_BYTES
        stored: Value = value
        if entry_bytes > self._entry_bytes_max or len(key) > self._key_bytes_max:
            stored = self._make_overflow_value(key, value)
            entry_bytes = len(key) + value_size_in_leaf(stored) + LEAF_ENTRY_OVERHEAD_BYTES
        generation = self.generation
        node = self.root
        if node.generation != generation:
            node = self.root = self._copy_on_write(node)
        path: Path = []
        while type(node) is Branch:
            index = bisect_right(node.keys, key)
            child = node.children[index]
            if isinstance(child, int):
                child = self.pages.young.get(child) or self.pages.fetch(child, node.seals[index])
            if child.generation != generation:
                child = node.children[index] = self._copy_on_write(child)
            path.append((node, index))
            node = child
        assert type(node) is Leaf
        if stored is not value:
            node.large = True
        keys = node.keys
        position = bisect_left(keys, key)
        if position < len(keys) and keys[position] == key:
            before = node.values[position]
            node.size += entry_bytes - len(key) - LEAF_ENTRY_OVERHEAD_BYTES
            if type(before) is bytes:
                node.size -= len(before)
            else:
                node.size -= LARGE_REFERENCE_BYTES
                self._retire_value(before)
            node.values[position] = stored
        else:
            keys.insert(position, key)
            node.values.insert(position, stored)
            node.size += entry_bytes
        if node.size > self._capacity:
            self._split(node, path, appended=position == len(keys) - 1)

    def write(self, changes: Changes) -> None:
        """Atomically sets many keys, and removes those whose value is None.

        Raises Corruption, or ValueError if a key is too long.
        """
        if self.failure is not None:
            raise self.failure
        entry_bytes_max = self._entry_bytes_max
        key_bytes_max = self._key_bytes_max
        overflow_values: dict[bytes, Value] = {}
        for key, value in changes.items():
            if value is None:
                continue
            entry_bytes = len(key) + len(value) + LEAF_ENTRY_OVERHEAD_BYTES
            if entry_bytes > entry_bytes_max or len(key) > key_bytes_max:
                overflow_values[key] = self._make_overflow_value(key, value)
        keys = sorted(changes)
        count = len(keys)
        for leaf, start, end in self._group_by_leaf(keys):
            next_index = self._apply_to_leaf(leaf, keys, start, end, changes, overflow_values)
            merged = False
            if leaf.size > self._capacity:
                path, _bound = self._path_to_leaf(leaf.keys[0])
                self._split(leaf, path, appended=leaf.keys[-1] == keys[next_index - 1])
                merged = self._apply_with_leaf_lookup(keys, next_index, end, changes, overflow_values)
            elif leaf.size < self._underflow_bytes and leaf is not self.root:
                path, _bound = self._path_to_leaf(keys[start])
                self._fix_underflow(leaf, path)
                merged = True
            if merged:
                # A later leaf may have been merged into another.
                self._apply_with_leaf_lookup(keys, end, count, changes, overflow_values)
                return

    def _group_by_leaf(self, keys: list[bytes]) -> list[tuple[Leaf, int, int]]:
        """Makes the leaves for the sorted `keys` writable. Returns each leaf with its range keys[start:end]."""
        generation = self.generation
        fetch = self.pages.fetch
        count = len(keys)
        root = self._writable_root()
        groups = []
        position = 0
        while position < count:
            key = keys[position]
            node = root
            bound: bytes | None = None
            while type(node) is Branch:
                index = bisect_right(node.keys, key)
                if index < len(node.keys):
                    bound = node.keys[index]
                child = node.children[index]
                if isinstance(child, int):
                    child = self.pages.young.get(child) or fetch(child, node.seals[index])
                if child.generation != generation:
                    child = node.children[index] = self._copy_on_write(child)
                node = child
            assert type(node) is Leaf
            end = count if bound is None else bisect_left(keys, bound, position)
            groups.append((node, position, end))
            position = end
        return groups

    def _apply_with_leaf_lookup(
        self, keys: list[bytes], start: int, end: int, changes: Changes, overflow_values: dict[bytes, Value]
    ) -> bool:
        """Applies the changes for keys[start:end], finding each leaf from the root. Returns True if nodes merged."""
        merged = False
        while start < end:
            path, bound = self._path_to_leaf(keys[start])
            leaf = self._leaf_at(path)
            stop = end if bound is None else bisect_left(keys, bound, start, end)
            start = self._apply_to_leaf(leaf, keys, start, stop, changes, overflow_values)
            if leaf.size > self._capacity:
                self._split(leaf, path, appended=leaf.keys[-1] == keys[start - 1])
            elif leaf.size < self._underflow_bytes and path:
                self._fix_underflow(leaf, path)
                merged = True
        return merged

    def _path_to_leaf(self, key: bytes) -> tuple[Path, bytes | None]:
        """Makes the nodes on the path to `key` writable. Returns the path and the leaf's exclusive upper bound, if
        any.
        """
        path: Path = []
        bound: bytes | None = None
        node = self._writable_root()
        while type(node) is Branch:
            index = bisect_right(node.keys, key)
            if index < len(node.keys):
                bound = node.keys[index]
            path.append((node, index))
            node = self._writable_child(node, index)
        return path, bound

    def _leaf_at(self, path: Path) -> Leaf:
        leaf = self._writable_child(*path[-1]) if path else self._writable_root()
        assert type(leaf) is Leaf
        return leaf

    def _apply_to_leaf(
        self, leaf: Leaf, keys: list[bytes], start: int, end: int, changes: Changes, overflow_values: dict[bytes, Value]
    ) -> int:
        """Applies the changes for keys[start:end] until the leaf overflows. Returns the index of the next key."""
        leaf_keys = leaf.keys
        values = leaf.values
        capacity = self._capacity
        size = leaf.size
        position = 0
        next_index = start
        while next_index < end and size <= capacity:
            key = keys[next_index]
            value = changes[key]
            next_index += 1
            position = bisect_left(leaf_keys, key, position)
            exists = position < len(leaf_keys) and leaf_keys[position] == key
            if exists:
                before = values[position]
                size -= len(key) + value_size_in_leaf(before) + LEAF_ENTRY_OVERHEAD_BYTES
                self._retire_value(before)
            if value is None:
                if exists:
                    del leaf_keys[position], values[position]
                continue
            stored: Value = value
            if overflow_values and key in overflow_values:
                stored = overflow_values[key]
                leaf.large = True
            size += len(key) + value_size_in_leaf(stored) + LEAF_ENTRY_OVERHEAD_BYTES
            if exists:
                values[position] = stored
            elif position < len(leaf_keys):
                leaf_keys.insert(position, key)
                values.insert(position, stored)
            else:
                leaf_keys.append(key)
                values.append(stored)
        leaf.size = size
        return next_index

    def delete(self, key: bytes) -> None:
        """Removes `key` if it exists. O(log n). Raises Corruption."""
        if self.failure is not None:
            raise self.failure
        if not self._contains(key):
            return
        # Inlined because calling `_path_to_leaf` is a seventh slower.
        path: Path = []
        node = self._writable_root()
        while type(node) is Branch:
            index = bisect_right(node.keys, key)
            path.append((node, index))
            node = self._writable_child(node, index)
        assert type(node) is Leaf
        position = bisect_left(node.keys, key)
        value = node.values.pop(position)
        del node.keys[position]
        node.size -= len(key) + value_size_in_leaf(value) + LEAF_ENTRY_OVERHEAD_BYTES
        self._retire_value(value)
        self._fix_underflow(node, path)

    def _fix_underflow(self, node: Node, path: Path) -> None:
        while path and node.size < self._underflow_bytes:
            branch, index = path.pop()
            self._merge_with_sibling(branch, index)
            node = branch
        self._collapse_root()

    def _contains(self, key: bytes) -> bool:
        node = self.root
        while type(node) is Branch:
            index = bisect_right(node.keys, key)
            node = self.pages.load_node(node.children[index], node.seals[index])
        position = bisect_left(node.keys, key)
        return position < len(node.keys) and node.keys[position] == key

    def _make_overflow_value(self, key: bytes, value: bytes) -> Value:
        if len(key) > self._key_bytes_max:
            raise ValueError(f"the key has {len(key)} bytes; this file's limit is {self._key_bytes_max}")
        if len(value) > VALUE_BYTES_MAX:
            raise ValueError(f"the value has {len(value)} bytes; the limit is {VALUE_BYTES_MAX}")
        if len(value) <= LARGE_REFERENCE_BYTES:
            return value
        self.large_bytes += len(value)
        return OverflowValue(value, len(value))

    def _writable_root(self) -> Node:
        if self.root.generation != self.generation:
            self.root = self._copy_on_write(self.root)
        return self.root

    def _writable_child(self, branch: Branch, index: int) -> Node:
        child = self.pages.load_node(branch.children[index], branch.seals[index])
        if child.generation != self.generation:
            child = branch.children[index] = self._copy_on_write(child)
        return child

    def _copy_on_write(self, node: Node) -> Node:
        if node.generation < self.commit_generation:
            self.replaced.append(node if node.page is None else node.page)
            self.changed_nodes += 1
        return node.copy(self.generation)

    def _retire_node(self, node: Node) -> None:
        """Counts a node as removed from the tree, so that its page can be freed."""
        if node.generation < self.commit_generation:
            self.replaced.append(node if node.page is None else node.page)
        else:
            self.changed_nodes -= 1

    def _retire_value(self, value: Value) -> None:
        if type(value) is OverflowValue:
            # The value may have pages from the last commit, or get them in the commit in progress.
            self.replaced.append(value)

    def _split(self, node: Node, path: Path, *, appended: bool) -> None:
        """Splits `node`, and each ancestor in `path` that overflows as a result."""
        generation = self.generation
        # With ascending inserts, splitting in the middle would leave every node half empty.
        at_right_edge = appended and all(index == len(branch.keys) for branch, index in path)
        right: Node
        while True:
            self.changed_nodes += 1
            keys = node.keys
            if type(node) is Branch:
                if at_right_edge:
                    cut = len(keys) - 1
                else:
                    cut = _split_index(map(len, keys), node.size, BRANCH_KEY_OVERHEAD_BYTES + BRANCH_CHILD_BYTES)
                # keys[cut] moves to the parent. Leave at least one key on each side if there are enough.
                cut = max(1, min(cut, len(keys) - 2))
                separator = keys[cut]
                right = Branch(
                    generation, node.level, keys[cut + 1 :], node.children[cut + 1 :], node.seals[cut + 1 :], 0
                )
                del keys[cut:], node.children[cut + 1 :], node.seals[cut + 1 :]
                right.size = branch_size(right.keys, len(right.children))
                node.size = branch_size(keys, len(node.children))
            else:
                assert type(node) is Leaf
                cut = len(keys) - 1 if at_right_edge else len(keys) // 2
                moved_bytes = leaf_size(keys[cut:], node.values[cut:], large=node.large)
                both_halves_fit = node.size - self._capacity <= moved_bytes <= self._capacity
                if not both_halves_fit:
                    # The entry sizes are very uneven, so split by bytes instead of by count.
                    sizes = (len(key) + value_size_in_leaf(value) for key, value in zip(keys, node.values, strict=True))
                    cut = _split_index(sizes, node.size, LEAF_ENTRY_OVERHEAD_BYTES)
                    moved_bytes = leaf_size(keys[cut:], node.values[cut:], large=node.large)
                separator = _shortest_separator(keys[cut - 1], keys[cut])
                right = Leaf(generation, keys[cut:], node.values[cut:], moved_bytes, node.large)
                del keys[cut:], node.values[cut:]
                node.size -= moved_bytes
            if not path:
                level = node.level + 1 if type(node) is Branch else 1
                self.root = Branch(generation, level, [separator], [node, right], [0, 0], branch_size([separator], 2))
                self.changed_nodes += 1
                return
            branch, index = path.pop()
            branch.keys.insert(index, separator)
            branch.children.insert(index + 1, right)
            branch.seals.insert(index + 1, 0)
            branch.size += len(separator) + BRANCH_KEY_OVERHEAD_BYTES + BRANCH_CHILD_BYTES
            if branch.size <= self._capacity:
                return
            node = branch

    def _merge_with_sibling(self, branch: Branch, index: int) -> None:
        """Merges the child at `index` with a sibling if both fit in one page."""
        for left_index in (index - 1, index):
            if left_index < 0 or left_index + 1 >= len(branch.children):
                continue
            try:
                left = self.pages.load_node(branch.children[left_index], branch.seals[left_index])
                right = self.pages.load_node(branch.children[left_index + 1], branch.seals[left_index + 1])
            except OSError:
                # An underfull node is still valid, so the operation can succeed without the unreadable sibling.
                continue
            separator = branch.keys[left_index]
            size = left.size + right.size
            if type(left) is Branch:
                size += len(separator) + BRANCH_KEY_OVERHEAD_BYTES
            if size > self._capacity:
                continue
            if left.generation != self.generation:
                left = branch.children[left_index] = self._copy_on_write(left)
            if type(left) is Branch:
                assert type(right) is Branch
                left.keys.append(separator)
                left.keys.extend(right.keys)
                left.children.extend(right.children)
                left.seals.extend(right.seals)
            else:
                assert type(left) is Leaf
                assert type(right) is Leaf
                left.keys.extend(right.keys)
                left.values.extend(right.values)
                left.large |= right.large
            left.size = size
            self._retire_node(right)
            del branch.keys[left_index], branch.children[left_index + 1], branch.seals[left_index + 1]
            branch.size -= len(separator) + BRANCH_KEY_OVERHEAD_BYTES + BRANCH_CHILD_BYTES
            return

    def _collapse_root(self) -> None:
        while type(self.root) is Branch and len(self.root.children) == 1:
            try:
                child = self.pages.load_node(self.root.children[0], self.root.seals[0])
            except OSError:
                return
            self._retire_node(self.root)
            self.root = child


def _split_index(sizes: Iterable[int], total: int, overhead: int) -> int:
    """Returns the number of leading entries that make up at least half of `total` bytes."""
    filled = count = 0
    for size in sizes:
        filled += size + overhead
        count += 1
        if filled * 2 >= total:
            break
    return count


def _shortest_separator(left: bytes, right: bytes) -> bytes:
    """Returns the shortest byte string s with left < s <= right."""
    length = 0
    for one, other in zip(left, right, strict=False):
        if one != other:
            break
        length += 1
    return right[: length + 1]
