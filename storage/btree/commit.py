"""Commits a frozen tree: writes its dirty nodes and the free-page map to free pages, then writes a meta record.

Crash safety depends on this order: the pages are written and synced first, and only then is the meta record written and
synced. A crash before that leaves the previous commit intact, because none of its pages were overwritten.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from storage.btree.meta import Meta, slot_offset
from storage.btree.nodes import COUNT_MASK, Branch, Leaf, Node, OverflowValue
from storage.btree.page import LARGE, encode_branch, encode_leaf, encode_page, overflow_page_count
from storage.btree.pages import WRITE_BYTES_MAX, PageFile
from storage.btree.space import SpaceMap


@dataclass(frozen=True, slots=True)
class FrozenTree:
    """An immutable tree to commit, the pages it replaces, and the last commit whose freed pages are reusable."""

    root: Node
    replaced: list[int | Node | OverflowValue]
    reusable_through: int


def unwritten_nodes(node: Node) -> Iterator[Node]:
    """Yields the nodes without a page, children first. The caller must assign each a page before resuming."""
    if type(node) is Branch:
        children = node.children
        seals = node.seals
        for index, child in enumerate(children):
            if isinstance(child, int):
                continue
            if child.page is None:
                yield from unwritten_nodes(child)
            assert child.page is not None
            # The child is now referenced by page number, and the cache decides whether it stays in memory.
            children[index] = child.page
            seals[index] = child.seal
    if node.page is None:
        yield node


async def commit(pages: PageFile, space: SpaceMap, before: Meta, frozen: FrozenTree) -> Meta:
    """Makes a frozen tree durable. Raises OSError, after which the state of all changes since `before` is unknown."""
    number = before.commit + 1
    space.reclaim_through(frozen.reusable_through)
    for replaced in frozen.replaced:
        _free_replaced_pages(pages, space, replaced)
    writer = _NodeWriter(pages, space, number)
    for node in unwritten_nodes(frozen.root):
        writer.add(node)
        if writer.bytes >= WRITE_BYTES_MAX:
            await writer.flush()
    await writer.flush()
    root = frozen.root
    assert root.page is not None
    map_pages, index, checksum = space.encode(number)
    for page, _data in map_pages:
        pages.evict(page)
    await pages.write(map_pages)
    await pages.file.sync()
    meta = Meta(
        page_bytes=pages.page_bytes,
        commit=number,
        root=root.page,
        root_seal=root.seal,
        map_index=index,
        map_checksum=checksum,
        height=root.level if type(root) is Branch else 0,
        pages=len(space.state),
        entries=root.seal & COUNT_MASK,
        operator=before.operator,
    )
    slot = meta.encode_slot()
    await pages.file.pwrite([slot], slot_offset(number), sync=True)
    pages.statistics.bytes_written += len(slot)
    space.end_commit(number)
    return meta


def _free_replaced_pages(pages: PageFile, space: SpaceMap, replaced: int | Node | OverflowValue) -> None:
    if isinstance(replaced, int):
        page = replaced
        count = 1
    elif type(replaced) is OverflowValue:
        if replaced.page is None:
            return
        page = replaced.page
        count = overflow_page_count(replaced.length, pages.page_bytes)
    else:
        assert type(replaced) is Leaf or type(replaced) is Branch
        if replaced.page is None:
            return
        page = replaced.page
        count = 1
    space.free(page, count)
    pages.evict(page)


class _NodeWriter:
    """Allocates pages for nodes, and writes them in batches of about a megabyte."""

    def __init__(self, pages: PageFile, space: SpaceMap, number: int) -> None:
        self._pages = pages
        self._space = space
        self._number = number
        self._encoded: list[tuple[int, bytes]] = []
        self._overflow_values: list[OverflowValue] = []
        self.bytes = 0

    def add(self, node: Node) -> None:
        """Encodes a node whose children already have pages."""
        page_bytes = self._pages.page_bytes
        if type(node) is Leaf and node.large:
            for value in node.values:
                if type(value) is OverflowValue and value.page is None:
                    self._add_overflow_value(value)
        page = self._allocate_pages(1)
        if type(node) is Leaf:
            data, node.seal = encode_leaf(node, page, self._number, page_bytes)
        else:
            assert type(node) is Branch
            data, node.seal = encode_branch(node, page, self._number, page_bytes)
        node.page = page
        # Readers find the node in `pending` until it is written to the file.
        self._pages.pending[page] = node
        self._append(page, data)

    def _add_overflow_value(self, large: OverflowValue) -> None:
        assert large.value is not None
        page_bytes = self._pages.page_bytes
        large.page = self._allocate_pages(overflow_page_count(large.length, page_bytes))
        data, large.checksum = encode_page(LARGE, 0, 1, large.page, self._number, large.value, page_bytes)
        self._overflow_values.append(large)
        self._append(large.page, data)

    def _allocate_pages(self, count: int) -> int:
        page = self._space.allocate(count)
        # A reader of an old snapshot may have cached the page's previous contents.
        for number in range(page, page + count):
            self._pages.evict(number)
        return page

    def _append(self, page: int, data: bytes) -> None:
        self._encoded.append((page, data))
        self.bytes += len(data)

    async def flush(self) -> None:
        """Writes the encoded pages, and moves their nodes from `pending` to the cache."""
        await self._pages.write(self._encoded)
        pending = self._pages.pending
        for page, _data in self._encoded:
            node = pending.pop(page, None)
            if node is not None:
                self._pages.cache_node(page, node)
        for large in self._overflow_values:
            large.value = None
        self._encoded.clear()
        self._overflow_values.clear()
        self.bytes = 0
