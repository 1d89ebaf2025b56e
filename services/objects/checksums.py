"""S3 checksum algorithms, and the checksum of a multipart object."""

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from hashlib import md5, sha1, sha256, sha512
from typing import Protocol, TypeAlias

import xxhash
from awscrt import checksums

from services.objects.records import Checksum

Buffer: TypeAlias = "bytes | memoryview"


class Digest(Protocol):
    """The interface of an incremental hash or checksum, which `hashlib` objects and `Crc` implement."""

    def update(self, data: Buffer, /) -> None:
        """Adds data to the checksum."""

    def digest(self) -> bytes:
        """Returns the checksum of all data so far."""


class Crc:
    """A cyclic redundancy check."""

    def __init__(self, function: Callable[[Buffer, int], int], size: int) -> None:
        self._function = function
        self._size = size
        self._value = 0

    def update(self, data: Buffer, /) -> None:
        self._value = self._function(data, self._value)

    def digest(self) -> bytes:
        """Returns the checksum of all data so far, big-endian."""
        return self._value.to_bytes(self._size, "big")


DIGESTS: Mapping[str, Callable[[], Digest]] = {
    "CRC32": lambda: Crc(checksums.crc32, 4),
    "CRC32C": lambda: Crc(checksums.crc32c, 4),
    "CRC64NVME": lambda: Crc(checksums.crc64nvme, 8),
    "SHA1": lambda: sha1(usedforsecurity=False),
    "SHA256": sha256,
    "SHA512": sha512,
    "MD5": lambda: md5(usedforsecurity=False),
    "XXHASH64": xxhash.xxh64,
    "XXHASH3": xxhash.xxh3_64,
    "XXHASH128": xxhash.xxh3_128,
}
SIZES = {name: len(make().digest()) for name, make in DIGESTS.items()}
_COMBINED: Mapping[str, Callable[[int, int, int], int]] = {
    "CRC32": checksums.combine_crc32,
    "CRC32C": checksums.combine_crc32c,
    "CRC64NVME": checksums.combine_crc64nvme,
}
FULL_OBJECT = frozenset(_COMBINED)
"""Algorithms whose part checksums can be combined into the checksum of the full object."""


def combine_part_checksums(algorithm: str, parts: Sequence[tuple[str, int]], *, is_composite: bool) -> Checksum:
    """Returns an object's checksum from the (checksum, size) pairs of its parts.

    A composite checksum covers the parts' checksums; a full-object checksum covers the data. Raises KeyError if the
    algorithm does not support the requested type.
    """
    values = [b64decode(value) for value, _ in parts]
    if is_composite:
        digest = DIGESTS[algorithm]()
        digest.update(b"".join(values))
        return Checksum(algorithm, f"{b64encode(digest.digest()).decode()}-{len(parts)}", True)
    combine = _COMBINED[algorithm]
    whole = 0
    for value, (_, size) in zip(values, parts, strict=True):
        whole = combine(whole, int.from_bytes(value, "big"), size)
    return Checksum(algorithm, b64encode(whole.to_bytes(SIZES[algorithm], "big")).decode())
