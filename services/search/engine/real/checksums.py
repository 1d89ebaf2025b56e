"""Detects damage in the files of a tantivy index. tantivy writes checksums, but it does not verify them.

It can abort the process on a damaged length, so the files must be verified before it opens them.
"""

import os
import struct
import zlib
from typing import BinaryIO

import msgspec

SEGMENT_EXTENSIONS = ("idx", "pos", "term", "store", "fast", "fieldnorm")
READ_BYTES = 1 << 20
"""The size of one read. It also bounds a footer, whose stored length can be damaged."""
_TRAILER = struct.Struct("<II")
"""The last bytes of a segment file: the length of the JSON footer that precedes them, and a magic number."""


class _Footer(msgspec.Struct):
    crc: int


class Deletes(msgspec.Struct):
    """The deleted documents of a segment."""

    num_deleted_docs: int
    opstamp: int


class SegmentMetadata(msgspec.Struct):
    """The entry of a segment in `meta.json`."""

    segment_id: str
    max_doc: int
    deletes: Deletes | None

    @property
    def deleted(self) -> int:
        return self.deletes.num_deleted_docs if self.deletes else 0

    @property
    def documents(self) -> int:
        """The number of live documents."""
        return self.max_doc - self.deleted

    @property
    def file_stem(self) -> str:
        """The name of the segment's files without their extensions."""
        return self.segment_id.replace("-", "")

    def file(self, extension: str) -> str:
        return f"{self.file_stem}.{extension}"

    @property
    def deletions_file(self) -> str:
        assert self.deletes is not None
        return self.file(f"{self.deletes.opstamp}.del")

    @property
    def files(self) -> list[str]:
        names = [self.file(extension) for extension in SEGMENT_EXTENSIONS]
        return [*names, self.deletions_file] if self.deletes else names


class Summary(msgspec.Struct, frozen=True):
    """The properties of a commit that no merge changes. They substitute for a checksum of `meta.json`."""

    opstamp: int = 0
    documents: int = 0
    schema_crc: int = 0


class Metadata(msgspec.Struct):
    """The contents of `meta.json`, which every commit and every merge replaces."""

    index_settings: msgspec.Raw
    schema: msgspec.Raw
    segments: list[SegmentMetadata]
    opstamp: int

    def summary(self) -> Summary:
        documents = sum(segment.documents for segment in self.segments)
        schema_crc = zlib.crc32(bytes(self.index_settings) + bytes(self.schema))
        return Summary(self.opstamp, documents, schema_crc)


_decode_metadata = msgspec.json.Decoder(Metadata).decode


def read_metadata(path: str) -> Metadata:
    """Reads the metadata of the index in a directory. Raises OSError or ValueError."""
    with open(os.path.join(path, "meta.json"), "rb") as file:
        return _decode_metadata(file.read())


def verify_index(path: str, expected: Summary) -> None:
    """Raises OSError or ValueError unless the index is intact and contains the expected commit or a later one."""
    _verify_segments(path, verify_metadata(path, expected))


def verify_metadata(path: str, expected: Summary) -> Metadata:
    """Returns the metadata. Raises OSError or ValueError unless it describes the expected commit or a later one."""
    metadata = read_metadata(path)
    actual = metadata.summary()
    # A crash after a commit can leave the summary of the previous commit.
    is_later_commit = actual.opstamp > expected.opstamp and actual.schema_crc == expected.schema_crc
    if actual != expected and not is_later_commit:
        raise OSError("meta.json does not match the last commit")
    return metadata


def has_intact_segments(path: str) -> bool:
    """Returns whether all segment files exist and match their checksums."""
    try:
        _verify_segments(path, read_metadata(path))
    except (OSError, ValueError, msgspec.DecodeError):
        return False
    return True


def _verify_segments(path: str, metadata: Metadata) -> None:
    for segment in metadata.segments:
        for name in segment.files:
            _verify_file(os.path.join(path, name))


def read_verified(path: str) -> bytes:
    """Returns a small segment file, including its footer. Raises OSError or ValueError unless it is intact."""
    _verify_file(path)
    with open(path, "rb") as file:
        return file.read()


def footer_start(file: BinaryIO) -> int:
    """Returns the offset of the footer in a segment file."""
    end = file.seek(-_TRAILER.size, os.SEEK_END)
    footer_bytes: int = _TRAILER.unpack(file.read())[0]
    return max(0, end - min(footer_bytes, READ_BYTES))


def _verify_file(path: str) -> None:
    with open(path, "rb") as file:
        remaining = file.seek(footer_start(file))
        footer = msgspec.json.decode(file.read()[: -_TRAILER.size], type=_Footer)
        crc = 0
        file.seek(0)
        while block := file.read(min(remaining, READ_BYTES)):
            crc = zlib.crc32(block, crc)
            remaining -= len(block)
    if crc != footer.crc:
        raise OSError(f"the checksum of {os.path.basename(path)} does not match")
