"""Meta records, which identify the file's current tree.

The first META_REGION_BYTES of the file hold two slots, which commits write alternately. Each slot has two copies in
different sectors. A crash during a write leaves each sector either old or new, so at least one copy stays valid. If
both are invalid, the cause is corruption rather than a crash. The slot may hold the newest commit, and falling back to
the other slot could silently lose acknowledged writes, so the engine fails to open.

    meta (512): magic 8, version u32, page bytes u32, commit u64, root u64, seal of the root u64,
                map index page u64, map index checksum u32, height u32, pages u64, entries u64,
                operator name (length u8, 63 bytes), zeros, CRC32C u32 of the preceding bytes
"""

import struct
from dataclasses import dataclass

import google_crc32c

from storage.btree.page import LEVEL_MAX, PAGE_BYTES_CHOICES

MAGIC = b"ORRERYBT"
VERSION = 1
META_BYTES = 512
COPY_OFFSETS = (0, 2048)
"""The byte offsets of the two copies of the meta record within a meta slot."""
SLOT_BYTES = 4096
META_REGION_BYTES = 2 * SLOT_BYTES
OPERATOR_NAME_BYTES_MAX = 63

_META = struct.Struct("<8sIIQQQQIIQQB63s")
_CHECKSUM = struct.Struct("<I")


class MetaInvalid(ValueError):
    """The bytes are not a valid meta record. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Meta:
    """The meta record of a B-tree file, which describes the tree as of one commit."""

    page_bytes: int
    commit: int
    """The commit number, starting at 1."""
    root: int
    root_seal: int
    map_index: int
    map_checksum: int
    height: int
    """Number of levels above the leaves."""
    pages: int
    """Number of pages in the file, including the meta slots."""
    entries: int
    operator: str
    """The merge operator's name, or an empty string if there is none."""

    def encode(self) -> bytes:
        name = self.operator.encode()
        head = _META.pack(
            MAGIC, VERSION, self.page_bytes, self.commit, self.root, self.root_seal, self.map_index,
            self.map_checksum, self.height, self.pages, self.entries, len(name), name,
        )  # fmt: skip
        head += bytes(META_BYTES - _CHECKSUM.size - len(head))
        checksum: int = google_crc32c.value(head)
        return head + _CHECKSUM.pack(checksum)

    def encode_slot(self) -> bytes:
        """Encodes two copies of the meta record as one slot of SLOT_BYTES bytes."""
        gap = bytes(COPY_OFFSETS[1] - META_BYTES)
        return self.encode() + gap + self.encode() + gap

    @staticmethod
    def decode(data: bytes) -> "Meta":
        """Decodes a B+tree meta record. Raises MetaInvalid."""
        if len(data) != META_BYTES:
            raise MetaInvalid("it is cut short")
        (stored_checksum,) = _CHECKSUM.unpack(data[-_CHECKSUM.size :])
        if google_crc32c.value(data[: -_CHECKSUM.size]) != stored_checksum:
            raise MetaInvalid("its checksum is wrong")
        magic, version, page_bytes, commit, root, seal, index, checksum, height, pages, entries, length, name = (
            _META.unpack_from(data)
        )
        if magic != MAGIC:
            raise MetaInvalid("it is not a B+tree file")
        if version != VERSION:
            raise MetaInvalid(f"format version {version} is not known; this is version {VERSION}")
        if page_bytes not in PAGE_BYTES_CHOICES or height > LEVEL_MAX or length > OPERATOR_NAME_BYTES_MAX:
            raise MetaInvalid("its fields are out of range")
        try:
            operator = name[:length].decode()
        except UnicodeDecodeError as error:
            raise MetaInvalid("the operator name is not valid UTF-8") from error
        return Meta(page_bytes, commit, root, seal, index, checksum, height, pages, entries, operator)


@dataclass(frozen=True, slots=True)
class MetaSlots:
    """The meta records decoded from the two alternately written slots at the start of the file."""

    newest: Meta
    previous: Meta | None
    """The meta record in the older of the two slots, or None unless it belongs to the preceding commit."""
    faults: tuple[tuple[int, str], ...]
    """The (file offset, reason) of each corrupt copy of a meta record whose other copy is valid."""


def slot_offset(commit: int) -> int:
    """Returns the file offset of the meta slot for a commit number. Commits alternate between two slots."""
    return commit % 2 * SLOT_BYTES


def decode_meta_slots(region: bytes) -> MetaSlots:
    """Decodes both meta slots from `region`, the first META_REGION_BYTES of the file. Raises MetaInvalid."""
    slot_metas: list[Meta] = []
    faults: list[tuple[int, str]] = []
    for slot in (0, SLOT_BYTES):
        valid: list[Meta] = []
        damaged: list[tuple[int, str]] = []
        for copy in COPY_OFFSETS:
            try:
                valid.append(Meta.decode(region[slot + copy : slot + copy + META_BYTES]))
            except MetaInvalid as error:
                damaged.append((slot + copy, str(error)))
        if not valid:
            _offset, reason = damaged[0]
            raise MetaInvalid(f"both copies of the meta at offset {slot} are damaged: {reason}")
        faults += damaged
        slot_metas.append(max(valid, key=_commit_number))
    newest, previous = sorted(slot_metas, key=_commit_number, reverse=True)
    are_consecutive = previous.commit + 1 == newest.commit
    return MetaSlots(newest, previous if are_consecutive else None, tuple(faults))


def _commit_number(meta: Meta) -> int:
    return meta.commit
