"""Maps a blob's bytes to stripes, fragments and drives.

A stripe is split into data fragments of equal length, and the last is padded with zeros. A byte range therefore maps to
one fragment or to adjacent ones.
"""

from collections.abc import Iterator

from services.objects.drives.interface import FragmentName
from services.objects.records import Blob


def placement_key(blob_id: bytes) -> int:
    """Returns the random 64-bit key that selects the blob's drives."""
    return int.from_bytes(blob_id[:8], "little")


def stripe_count(blob: Blob) -> int:
    """Returns the number of erasure-coded stripes in the blob."""
    return -(-blob.size // blob.stripe_bytes)


def fragment_names(blob: Blob) -> list[FragmentName]:
    """Returns the names of the fragments that each of the blob's drives stores."""
    return [FragmentName(blob.id, stripe) for stripe in range(stripe_count(blob))]


def drive_of(blob: Blob, stripe: int, index: int) -> int:
    """Returns the number of the drive that stores a fragment."""
    return blob.drives[(index + stripe) % len(blob.drives)]


def fragment_index(blob: Blob, stripe: int, place: int) -> int:
    """Returns the index within `stripe` of the fragment that is stored on `blob.drives[place]`."""
    return (place - stripe) % len(blob.drives)


def fragment_size(blob: Blob, stripe: int) -> int:
    """Returns the length in bytes of each fragment of a stripe."""
    return -(-min(blob.stripe_bytes, blob.size - stripe * blob.stripe_bytes) // blob.data_shards)


def stripe_ranges(blob: Blob, start: int, end: int) -> Iterator[tuple[int, int, int]]:
    """Yields each stripe that overlaps a byte range, with the start and end offsets within that stripe."""
    size = blob.stripe_bytes
    end = min(end, blob.size)
    if start < end:
        for stripe in range(start // size, -(-end // size)):
            at = stripe * size
            yield stripe, max(start - at, 0), min(end - at, size)
