"""Creates a B+tree file, and reads its meta records and free-page map on open.

A new file is written under a temporary name, synced and renamed, so FILE_NAME is either complete or absent.
"""

from runtime import Disk, File
from storage.btree.meta import (
    META_REGION_BYTES,
    SLOT_BYTES,
    Meta,
    MetaInvalid,
    MetaSlots,
    decode_meta_slots,
    slot_offset,
)
from storage.btree.nodes import Leaf
from storage.btree.page import PAGE_BYTES_CHOICES, PageInvalid, encode_leaf
from storage.btree.pages import PageFile
from storage.btree.space import SpaceMap, decode_bitmap, decode_map_index, expand_bitmaps
from storage.engine import Corruption

FILE_NAME = "pages"
_NEW_NAME = "pages.new"
FIRST_COMMIT = 2
"""The first commit number of a new file. It is 2 so that both meta slots start with a valid record."""


async def tree_file_exists(disk: Disk, path: str) -> bool:
    """Returns whether directory `path` contains a B+tree file."""
    return await disk.exists(f"{path}/{FILE_NAME}")


def reserved_pages(page_bytes: int) -> int:
    """Returns the number of leading pages that hold the meta records."""
    return -(-META_REGION_BYTES // page_bytes)


async def create_tree_file(disk: Disk, path: str, page_bytes: int, operator: str) -> None:
    """Creates an empty tree file in directory `path`. Durable on return."""
    if page_bytes not in PAGE_BYTES_CHOICES:
        raise ValueError(f"the page size must be one of {PAGE_BYTES_CHOICES} bytes, not {page_bytes}")
    new = f"{path}/{_NEW_NAME}"
    await disk.make_directory(path)
    if await disk.exists(new):
        # An earlier process created this file but never renamed it.
        await disk.remove(new)
    file = await disk.open(new, create=True)
    try:
        space = SpaceMap(page_bytes, reserved_pages(page_bytes))
        root = space.allocate()
        data, seal = encode_leaf(Leaf(0, [], [], 0, False), root, FIRST_COMMIT, page_bytes)
        map_pages, index, checksum = space.encode(FIRST_COMMIT)
        await PageFile(file, new, page_bytes, 0).write([(root, data), *map_pages])
        metas = [
            Meta(
                page_bytes=page_bytes, commit=commit, root=root, root_seal=seal, map_index=index,
                map_checksum=checksum, height=0, pages=len(space.state), entries=0, operator=operator,
            )
            for commit in (FIRST_COMMIT, FIRST_COMMIT - 1)
        ]  # fmt: skip
        await file.pwrite([meta.encode_slot() for meta in metas], 0, sync=True)
    finally:
        await file.close()
    await disk.rename(new, f"{path}/{FILE_NAME}")
    await _sync_directory_and_ancestors(disk, path)


async def sync_recovered_commit(disk: Disk, path: str, file: File, meta: Meta) -> None:
    """Makes the newest meta record and the directory entries durable, because their syncs may not have succeeded."""
    await file.rewrite_and_sync(slot_offset(meta.commit), slot_offset(meta.commit) + SLOT_BYTES)
    await _sync_directory_and_ancestors(disk, path)


async def _sync_directory_and_ancestors(disk: Disk, path: str) -> None:
    while path:
        await disk.sync_directory(path)
        path = path.rpartition("/")[0]
    await disk.sync_directory(".")


async def read_meta_slots(file: File, name: str) -> MetaSlots:
    """Reads the meta records of an open file. Raises Corruption."""
    region = await file.pread(META_REGION_BYTES, 0)
    try:
        metas = decode_meta_slots(region)
    except MetaInvalid as error:
        raise Corruption(name, 0, str(error)) from error
    newest = metas.newest
    if await file.size() < newest.pages * newest.page_bytes:
        raise Corruption(name, await file.size(), f"the file is cut short: it should have {newest.pages} pages")
    return metas


def read_space_map(pages: PageFile, meta: Meta) -> tuple[list[tuple[int, int]], bytearray]:
    """Returns a commit's space map: its pages as (number, checksum), and each page's state. Raises Corruption."""
    chunk_pages = SpaceMap(meta.page_bytes, 0).chunk_pages
    head, data = pages.read_page(meta.map_index, meta.map_checksum)
    try:
        chunks = decode_map_index(head, data, chunk_pages, meta.pages)
    except PageInvalid as error:
        raise pages.corruption_error(meta.map_index, str(error)) from error
    bits = []
    for chunk, (page, checksum) in enumerate(chunks):
        head, data = pages.read_page(page, checksum)
        try:
            bits.append(decode_bitmap(head, data, chunk, chunk_pages))
        except PageInvalid as error:
            raise pages.corruption_error(page, str(error)) from error
    return chunks, expand_bitmaps(bits, chunk_pages, meta.pages)
