"""Compares the metadata with the drives' contents.

This is a two-level Merkle comparison. Blobs are grouped by the first byte of their ID, and a drive reports a digest of
its fragment names per group. Names are compared only where that digest differs from the expected one.
"""

import asyncio
import struct
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from services.objects.data import layout
from services.objects.data.drive_set import DriveSet
from services.objects.drives.interface import DriveUnavailable, FragmentDrive, FragmentName, name_hash
from services.objects.errors import S3Error
from services.objects.metadata.blob_index import LISTED_MAX, FindBlobs, ListBlobs
from services.objects.metadata.interface import Metadata
from services.objects.metadata.repair_state import GetScanProgress
from services.objects.records import Blob, BlobIndexEntry, DriveState

ORPHAN_AGE_MS = 24 * 3600 * 1000
"""Age of a blob's newest fragment after which its upload cannot still be in progress: a client that takes more than a
few hours for a stripe is disconnected (`net.http.body.PROGRESS_BYTES_MIN`).
"""
NAMES_PER_PAGE = 5000
BLOBS_PER_STEP = 5000
INITIAL_GROUPS_PER_COMPARISON = 16
"""The initial number of blob groups per comparison. The blobs in a group share the first byte of their IDs."""
STRIPE_MAX = (1 << 32) - 1


@dataclass(slots=True)
class ComparisonResult:
    """The differences between metadata and drives for a range of blob IDs."""

    blobs: list[BlobIndexEntry] = field(default_factory=list)
    """The blobs in the compared ID range that the metadata refers to."""
    lacking: dict[bytes, dict[int, int]] = field(default_factory=dict)
    """Number of missing fragments, by blob ID and then by drive."""
    orphans: dict[int, list[FragmentName]] = field(default_factory=dict)
    """Fragments, by drive, that the metadata does not refer to and never will."""
    abandoned: dict[int, list[FragmentName]] = field(default_factory=dict)
    """Fragments left by uncommitted blob moves, by drive. They are kept because a later move may use them."""
    unreachable: list[int] = field(default_factory=list)


def next_prefix_batch_size(span: int, found: ComparisonResult) -> int:
    """Returns how many one-byte blob ID prefixes to compare next: as many as fit in memory."""
    return max(1, span // 2) if len(found.blobs) > BLOBS_PER_STEP else min(2 * span, 256)


async def compare_metadata_with_drives(
    metadata: Metadata, drives: DriveSet, first_bytes: range, now_ms: int
) -> ComparisonResult:
    """Compares metadata with drive contents for blobs whose first ID byte is in `first_bytes`. Raises S3Error."""
    found = ComparisonResult()
    digests: defaultdict[int, list[int]] = defaultdict(lambda: [0] * 256)
    """Expected digests by drive and first byte."""
    expected: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
    """Expected number of stripes, by drive and blob ID."""
    async for known in _list_blobs(metadata, first_bytes):
        if known.place:
            found.blobs.append(known)
        digest = 0
        blob_id = known.blob.id
        names = layout.fragment_names(known.blob)
        first = blob_id[0]
        stripes = len(names)
        for name in names:
            digest ^= name_hash(name)
        for number in known.blob.drives:
            digests[number][first] ^= digest
            expected[number][blob_id] = stripes
    suspects: set[bytes] = set()
    unexpected = _UnexpectedFragments()
    for number in [record.number for record in drives.drive_records if record.state is not DriveState.GONE]:
        try:
            drive = drives.get_drive(number)
            actual = struct.unpack(">256Q", await drive.digests())
            if differing := {first for first in first_bytes if actual[first] != digests[number][first]}:
                suspects |= await _compare_drive(number, drive, differing, expected[number], unexpected)
        except DriveUnavailable as error:
            drives.record_failure(number, error)
            found.unreachable.append(number)
    for known in found.blobs:
        if known.blob.id in suspects and (lacking := (await count_missing_fragments(drives, known.blob))[0]):
            found.lacking[known.blob.id] = lacking
    found.orphans, found.abandoned = await unexpected.classify(metadata, now_ms - ORPHAN_AGE_MS)
    return found


class _UnexpectedFragments:
    """Fragments found on drives where the metadata does not expect them."""

    def __init__(self) -> None:
        self.newest_ms: dict[bytes, int] = {}
        """The time at which each blob's newest fragment was stored, on any drive."""
        self.names: defaultdict[int, list[FragmentName]] = defaultdict(list)

    async def classify(
        self, metadata: Metadata, before_ms: int
    ) -> tuple[dict[int, list[FragmentName]], dict[int, list[FragmentName]]]:
        """Returns the orphaned fragments and those of abandoned moves, each by drive, for blobs last written before
        `before_ms`. The metadata is read after the drives, so it has every blob written by then.
        """
        since_ms = [walk.since_ms for walk in await metadata.query(GetScanProgress(), fresh=False)]
        if not all(since_ms):
            return {}, {}
        window = range(max(since_ms), before_ms)
        old = {name.blob for names in self.names.values() for name in names if self.newest_ms[name.blob] in window}
        current = await _find_blobs(metadata, old)
        orphans: dict[int, list[FragmentName]] = {}
        abandoned: dict[int, list[FragmentName]] = {}
        for number, names in self.names.items():
            for name in names:
                known = current.get(name.blob)
                if name.blob not in old or (known is not None and number in known.blob.drives):
                    continue
                is_final = known is None or not known.place or number in known.former_drives
                (orphans if is_final else abandoned).setdefault(number, []).append(name)
        return orphans, abandoned


async def _compare_drive(
    number: int,
    drive: FragmentDrive,
    first_bytes: set[int],
    expected: Mapping[bytes, int],
    unexpected: _UnexpectedFragments,
) -> set[bytes]:
    """Returns the blobs whose expected fragments are not in a drive's listing. Raises DriveUnavailable."""
    counts: defaultdict[bytes, int] = defaultdict(int)
    async for page in _list_fragments(drive, min(first_bytes), max(first_bytes)):
        for name, stored_ms in page:
            unexpected.newest_ms[name.blob] = max(unexpected.newest_ms.get(name.blob, 0), stored_ms)
            if name.stripe < expected.get(name.blob, 0):
                counts[name.blob] += 1
            else:
                unexpected.names[number].append(name)
        await asyncio.sleep(0)
    return {blob_id for blob_id, stripes in expected.items() if counts[blob_id] < stripes and blob_id[0] in first_bytes}


async def count_missing_fragments(drives: DriveSet, blob: Blob) -> tuple[dict[int, int], bool]:
    """Returns the number of missing fragments by drive, and whether all drives responded."""
    lacking = dict[int, int]()
    names = layout.fragment_names(blob)
    all_asked = True
    for number in blob.drives:
        if not drives.is_reachable(number):
            all_asked = False
            continue
        try:
            if missing := len(await drives.get_drive(number).find_missing(names)):
                lacking[number] = missing
        except DriveUnavailable as error:
            drives.record_failure(number, error)
            all_asked = False
    return lacking, all_asked


async def find_unreferenced_fragments(
    metadata: Metadata, drive: int, names: Sequence[FragmentName]
) -> list[FragmentName]:
    """Returns those fragments on a drive that no object refers to now. Raises DriveUnavailable."""
    try:
        current = await _find_blobs(metadata, {name.blob for name in names})
    except S3Error as error:
        raise DriveUnavailable(f"cannot check a deletion against the metadata: {error}") from error
    used = {blob_id for blob_id, known in current.items() if known.place and drive in known.blob.drives}
    return [name for name in names if name.blob not in used]


async def _list_blobs(metadata: Metadata, first_bytes: range) -> AsyncIterator[BlobIndexEntry]:
    after = bytes([first_bytes.start])
    until = bytes([first_bytes.stop]) if first_bytes.stop < 256 else b"\xff" * 17
    while page := await metadata.query(ListBlobs(after=after, until=until)):
        stripes = 0
        for known in page:
            yield known
            stripes += layout.stripe_count(known.blob)
            if stripes > NAMES_PER_PAGE:
                stripes = 0
                await asyncio.sleep(0)
        if len(page) < LISTED_MAX:
            return
        after = page[-1].blob.id


async def _list_fragments(drive: FragmentDrive, first: int, last: int) -> AsyncIterator[list[tuple[FragmentName, int]]]:
    """Yields pages of a drive's fragments whose first ID byte is between `first` and `last`, inclusive."""
    after = FragmentName(bytes([first - 1]) + b"\xff" * 15, STRIPE_MAX) if first else None
    while page := await drive.list_fragments(after, NAMES_PER_PAGE):
        after = page[-1][0]
        if after.blob[0] > last:
            yield [each for each in page if each[0].blob[0] <= last]
            return
        yield page


async def _find_blobs(metadata: Metadata, ids: Iterable[bytes]) -> dict[bytes, BlobIndexEntry]:
    found = dict[bytes, BlobIndexEntry]()
    rest = sorted(ids)
    for at in range(0, len(rest), LISTED_MAX):
        for known in await metadata.query(FindBlobs(ids=rest[at : at + LISTED_MAX])):
            found[known.blob.id] = known
    return found
