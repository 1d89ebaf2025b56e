"""Verifies every used byte of a B+tree file, and the invariants that span pages.

It checks the meta records; the free-page map; each page's checksum, number, kind and level; that each page is either
referenced exactly once or free; key order, including separator bounds; entry counts; and large values. It needs one
byte of memory per page, plus one tree path. A corrupt page prevents only its own subtree from being checked.
"""

from dataclasses import dataclass, field
from itertools import pairwise

from runtime import Disk
from storage.btree.meta import Meta
from storage.btree.nodes import Branch, Leaf, Node, OverflowValue
from storage.btree.page import key_bytes_max, leaf_size, overflow_page_count
from storage.btree.pages import PageFile
from storage.btree.space import FREE
from storage.btree.tree_file import FILE_NAME, read_meta_slots, read_space_map, reserved_pages
from storage.engine import Corruption

FAULTS_MAX = 1000
"""The maximum number of errors that verification lists. A file with more was probably overwritten."""
_SEEN = 1


@dataclass(frozen=True, slots=True)
class TreeCorruption:
    """The location and description of one corruption in a B+tree file."""

    offset: int
    page: int
    what: str


@dataclass(slots=True)
class VerifyReport:
    """The result of verifying a B-tree file: its statistics and any corruption found."""

    path: str
    commit: int = 0
    page_bytes: int = 0
    pages: int = 0
    free_pages: int = 0
    branch_pages: int = 0
    leaf_pages: int = 0
    large_pages: int = 0
    map_pages: int = 0
    height: int = 0
    entries: int = 0
    key_bytes: int = 0
    value_bytes: int = 0
    leaf_bytes: int = 0
    operator: str = ""
    faults: list[TreeCorruption] = field(default_factory=list)

    @property
    def is_intact(self) -> bool:
        return not self.faults


async def verify(disk: Disk, path: str, *, values: bool = True) -> VerifyReport:
    """Verifies the file in directory `path`, which no engine may have open. Skips large values unless `values`.

    Reports corruption in the result. Raises OSError if the file cannot be read.
    """
    name = f"{path}/{FILE_NAME}"
    report = VerifyReport(name)
    file = await disk.open(name)
    try:
        try:
            metas = await read_meta_slots(file, name)
        except Corruption as error:
            report.faults.append(TreeCorruption(error.offset, 0, str(error)))
            return report
        meta = metas.newest
        for offset, what in metas.faults:
            report.faults.append(
                TreeCorruption(offset, offset // meta.page_bytes, f"a copy of the meta is damaged: {what}")
            )
        if metas.previous is None:
            report.faults.append(TreeCorruption(0, 0, "the two metas are not from consecutive commits"))
        _TreeVerifier(PageFile(file, name, meta.page_bytes, 0), meta, report, values).run()
    finally:
        await file.close()
    return report


class _TreeVerifier:
    def __init__(self, pages: PageFile, meta: Meta, report: VerifyReport, values: bool) -> None:
        self._pages = pages
        self._meta = meta
        self._report = report
        self._values = values
        self._seen = bytearray(meta.pages)
        self._last_key: bytes | None = None
        """The last key of the leaves checked so far, or None before the first key."""
        self._has_unreachable_pages = False
        """True if some pages were unreachable, so unvisited pages are not necessarily leaked."""

    def run(self) -> None:
        meta = self._meta
        report = self._report
        report.commit = meta.commit
        report.page_bytes = meta.page_bytes
        report.pages = meta.pages
        report.height = meta.height
        report.operator = meta.operator
        for page in range(reserved_pages(meta.page_bytes)):
            self._mark_referenced(page)
        state = self._read_space_map()
        self._check_subtree(meta.root, meta.root_seal, meta.height, None, None)
        if not self._has_unreachable_pages and report.entries != meta.entries:
            self._record_fault(meta.root, f"the tree holds {report.entries} entries, and the meta says {meta.entries}")
        if state is not None:
            self._check_space_map(state)

    def _read_space_map(self) -> bytearray | None:
        meta = self._meta
        try:
            chunks, state = read_space_map(self._pages, meta)
        except Corruption as error:
            self._record_fault(error.offset // meta.page_bytes, str(error))
            self._has_unreachable_pages = True
            return None
        for page in (meta.map_index, *(page for page, _checksum in chunks)):
            self._mark_referenced(page)
            self._report.map_pages += 1
        return state

    def _check_space_map(self, state: bytearray) -> None:
        """Checks that each page is either referenced or marked free, but not both."""
        self._report.free_pages = state.count(FREE)
        for page, (page_state, seen) in enumerate(zip(state, self._seen, strict=True)):
            is_free = page_state == FREE
            if is_free and seen:
                self._record_fault(page, "it is in use, but marked free")
            elif not is_free and not seen and not self._has_unreachable_pages:
                self._record_fault(page, "it is unreferenced, but marked in use")

    def _check_subtree(self, page: int, seal: int, level: int, low: bytes | None, high: bytes | None) -> None:
        """Verifies one subtree, whose keys must satisfy low <= key < high."""
        node = self._read_node(page, seal, level)
        if node is None:
            self._has_unreachable_pages = True
            return
        if type(node) is Leaf:
            self._check_leaf(page, node, low, high)
            return
        assert type(node) is Branch
        self._report.branch_pages += 1
        bounds = [low, *node.keys, high]
        if not _are_separators_ordered(node.keys, low, high):
            self._record_fault(page, "its separators are out of order")
        for index, child in enumerate(node.children):
            assert isinstance(child, int)
            self._check_subtree(child, node.seals[index], level - 1, bounds[index], bounds[index + 1])

    def _read_node(self, page: int, seal: int, level: int) -> Node | None:
        if not self._mark_referenced(page):
            return None
        try:
            node = self._pages.read_node(page, seal)
        except Corruption as error:
            self._record_fault(page, str(error))
            return None
        node_level = node.level if type(node) is Branch else 0
        if node_level != level:
            self._record_fault(page, f"it is not of level {level}")
            return None
        return node

    def _check_leaf(self, page: int, leaf: Leaf, low: bytes | None, high: bytes | None) -> None:
        report = self._report
        keys = leaf.keys
        report.leaf_pages += 1
        report.leaf_bytes += leaf.size
        report.entries += len(keys)
        report.key_bytes += sum(map(len, keys))
        if any(one >= other for one, other in pairwise(keys)):
            self._record_fault(page, "its keys are out of order")
        if keys:
            starts_too_low = low is not None and keys[0] < low
            ends_too_high = high is not None and keys[-1] >= high
            overlaps_previous_leaf = self._last_key is not None and keys[0] <= self._last_key
            if starts_too_low or ends_too_high or overlaps_previous_leaf:
                self._record_fault(page, "its keys are outside the range that its parent assigns")
            self._last_key = keys[-1]
        has_oversized_key = any(len(key) > key_bytes_max(self._meta.page_bytes) for key in keys)
        if leaf_size(keys, leaf.values) != leaf.size or has_oversized_key:
            self._record_fault(page, "its entry sizes are invalid")
        for value in leaf.values:
            if type(value) is OverflowValue:
                self._check_overflow_value(value)
            else:
                report.value_bytes += len(value)

    def _check_overflow_value(self, large: OverflowValue) -> None:
        assert large.page is not None
        count = overflow_page_count(large.length, self._meta.page_bytes)
        self._report.large_pages += count
        self._report.value_bytes += large.length
        is_referenced_once = True
        for page in range(large.page, large.page + count):
            is_referenced_once &= self._mark_referenced(page)
        if not is_referenced_once or not self._values:
            return
        try:
            self._pages.load_value(large)
        except Corruption as error:
            self._record_fault(large.page, str(error))

    def _mark_referenced(self, page: int) -> bool:
        """Marks a page as referenced. Returns False if it does not exist or was already marked."""
        if page >= len(self._seen):
            self._record_fault(page, f"it is referenced, but the file has only {len(self._seen)} pages")
            return False
        if self._seen[page] == _SEEN:
            self._record_fault(page, "it is referenced more than once")
            return False
        self._seen[page] = _SEEN
        return True

    def _record_fault(self, page: int, what: str) -> None:
        if len(self._report.faults) < FAULTS_MAX:
            self._report.faults.append(TreeCorruption(page * self._meta.page_bytes, page, what))


def _are_separators_ordered(separators: list[bytes], low: bytes | None, high: bytes | None) -> bool:
    """Returns whether a branch's separators ascend strictly and are strictly between its bounds."""
    if not separators:
        return True
    if low is not None and separators[0] <= low:
        return False
    if high is not None and separators[-1] >= high:
        return False
    return all(left < right for left, right in pairwise(separators))
