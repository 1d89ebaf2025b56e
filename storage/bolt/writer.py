"""Writes a bbolt file of any size sequentially, using little memory.

The meta pages at the start of the file contain the root page and the page count, so the records are read twice: once to
compute the layout, and once to write it.
"""

from collections.abc import Callable, Generator, Iterable, Mapping
from typing import NamedTuple, TypeAlias, cast

from storage.bolt.format import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    CHECKSUM,
    FREE_LIST,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    MAGIC,
    META,
    META_PAGE,
    PAGE,
    VERSION,
    checksum,
)

PAGE_BYTES = 4096
NODES_PER_YIELD = 64
CHUNK_BYTES = 256 << 10
_FREE_LIST_PAGE = 2
_CHILDREN_MIN = 2
"""The minimum number of children of a branch page. bbolt treats a branch with fewer as an error."""

Records: TypeAlias = Callable[[], Iterable[tuple[bytes, bytes]]]
"""A function that returns key-value pairs in key order, the same on every call."""


class _PageElement(NamedTuple):
    """A leaf record, or a branch child whose `value` is its page number."""

    key: bytes
    value: bytes
    flags: int = 0


class _Node(NamedTuple):
    page: int
    kind: int
    elements: list[_PageElement]
    size: int

    @property
    def pages(self) -> int:
        return -(-self.size // PAGE_BYTES)


def write_file(buckets: Mapping[bytes, Records]) -> Generator[bytes, None, None]:
    """Yields the chunks of a bbolt file that contains `buckets`.

    Empty chunks let the caller run other tasks. The first non-empty chunk is the first page, from which
    `bolt_file_size` computes the file size.
    """
    root, count = yield from _run_layout_pass(_lay_out_buckets(buckets))
    for number in range(2):
        meta = META.pack(MAGIC, VERSION, PAGE_BYTES, 0, root, 0, _FREE_LIST_PAGE, count, number)
        yield _encode_page(number, META_PAGE, 0, meta + CHECKSUM.pack(checksum(meta)))
    yield _encode_page(_FREE_LIST_PAGE, FREE_LIST, 0, b"")
    pages = list[bytes]()
    size = 0
    for node in _lay_out_buckets(buckets):
        pages.append(_encode_node(node))
        size += len(pages[-1])
        if size >= CHUNK_BYTES:
            yield b"".join(pages)
            pages = []
            size = 0
    yield b"".join(pages)


def _run_layout_pass(nodes: Generator[_Node, None, tuple[int, int]]) -> Generator[bytes, None, tuple[int, int]]:
    """Assigns pages to all nodes, yielding empty chunks as pauses. Returns the root page and the page count."""
    while True:
        try:
            for _ in range(NODES_PER_YIELD):
                next(nodes)
        except StopIteration as end:
            return cast("tuple[int, int]", end.value)
        yield b""


def bolt_file_size(first_page: bytes) -> int:
    """Returns the file size in bytes, given its first page."""
    *_, page_count, _transaction_id = META.unpack_from(first_page, PAGE.size)
    return int(page_count) * PAGE_BYTES


def _lay_out_buckets(buckets: Mapping[bytes, Records]) -> Generator[_Node, None, tuple[int, int]]:
    """Yields all B+tree nodes in page order. Returns the root's page number and the page count."""
    page = _FREE_LIST_PAGE + 1
    roots = []
    for name in sorted(buckets):
        records = (_PageElement(key, value) for key, value in buckets[name]())
        root, page = yield from _lay_out_tree(records, page)
        roots.append(_PageElement(name, BUCKET.pack(root, 0), IS_BUCKET))
    return (yield from _lay_out_tree(roots, page))


def _lay_out_tree(records: Iterable[_PageElement], page: int) -> Generator[_Node, None, tuple[int, int]]:
    """Yields the nodes of a tree that starts at `page`. Returns the root page and the next free page."""
    levels: list[list[_PageElement]] = [[]]
    """The children of the unwritten branch at each level, lowest level first."""
    leaf = list[_PageElement]()
    size = PAGE.size
    for record in records:
        cost = LEAF_ELEMENT.size + len(record.key) + len(record.value)
        if leaf and size + cost > PAGE_BYTES:
            page = yield from _emit_node(levels, 0, _Node(page, LEAF, leaf, size))
            leaf = []
            size = PAGE.size
        leaf.append(record)
        size += cost
    page = yield from _emit_node(levels, 0, _Node(page, LEAF, leaf, size))
    for level, children in enumerate(levels):
        is_top_level = level == len(levels) - 1
        if is_top_level and len(children) == 1:
            (root,) = children
            return int.from_bytes(root.value, "little"), page
        branch = _Node(page, BRANCH, children, _branch_page_size(children))
        page = yield from _emit_node(levels, level + 1, branch)
    raise AssertionError("a tree has a root")


def _emit_node(levels: list[list[_PageElement]], level: int, node: _Node) -> Generator[_Node, None, int]:
    """Yields a B+tree node and any parent branch nodes that it fills. Returns the next free page number."""
    yield node
    page = node.page + node.pages
    if level == len(levels):
        levels.append([])
    children = levels[level]
    first_key = node.elements[0].key if node.elements else b""
    children.append(_PageElement(first_key, node.page.to_bytes(8, "little")))
    if _branch_page_size(children) > PAGE_BYTES and len(children) >= 2 * _CHILDREN_MIN:
        # The last children are left for the next branch, so that it also has at least _CHILDREN_MIN.
        full = children[:-_CHILDREN_MIN]
        levels[level] = children[-_CHILDREN_MIN:]
        branch = _Node(page, BRANCH, full, _branch_page_size(full))
        page = yield from _emit_node(levels, level + 1, branch)
    return page


def _branch_page_size(children: list[_PageElement]) -> int:
    return PAGE.size + sum(BRANCH_ELEMENT.size + len(child.key) for child in children)


def _encode_node(node: _Node) -> bytes:
    is_leaf = node.kind == LEAF
    element_bytes = LEAF_ELEMENT.size if is_leaf else BRANCH_ELEMENT.size
    # An element stores its key's position relative to the element itself, so each step subtracts `element_bytes`.
    position = element_bytes * len(node.elements)
    heads = list[bytes]()
    data = list[bytes]()
    for key, value, flags in node.elements:
        if is_leaf:
            heads.append(LEAF_ELEMENT.pack(flags, position, len(key), len(value)))
            data += (key, value)
            position += len(key) + len(value) - element_bytes
        else:
            heads.append(BRANCH_ELEMENT.pack(position, len(key), int.from_bytes(value, "little")))
            data.append(key)
            position += len(key) - element_bytes
    return _encode_page(node.page, node.kind, len(node.elements), b"".join(heads + data))


def _encode_page(number: int, kind: int, count: int, content: bytes) -> bytes:
    size = PAGE.size + len(content)
    pages = -(-size // PAGE_BYTES)
    return PAGE.pack(number, kind, count, pages - 1) + content + bytes(pages * PAGE_BYTES - size)
