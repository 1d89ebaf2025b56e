"""Compares the metadata with the drives' contents.

This is a two-level Merkle comparison. Blobs are grouped by the first byte of their ID, and a drive reports a digest of
its fragment names per group. Names are compared only where that digest differs from the expected one.
"""

import asyncio
import struct
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field

from services.objects.data import layout
from services.objects.data.drive_set import DriveSet
from services.objects.drives.interface import DriveUnavailable, FragmentDrive, FragmentName, name_hash
from services.objects.metadata.blob_index import LISTED_MAX, FindBlobs, ListBlobs
from services.objects.metadata.interface import Metadata
from services.objects.metadata.repair_state import FIRST_BYTES, ID_BYTES, GetScanProgress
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
    if len(found.blobs) > BLOBS_PER_STEP:
        return max(1, span // 2)
    return min(2 * span, FIRST_BYTES)


async def compare_metadata_with_drives(
    metadata: Metadata, drives: DriveSet, first_bytes: range, now_ms: int
) -> ComparisonResult:
    """Compares metadata with drive contents for blobs whose first ID byte is in `first_bytes`. Raises S3Error."""
    result = ComparisonResult()
    digests: defaultdict[int, list[int]] = defaultdict(lambda: [0] * FIRST_BYTES)
    """Expected digests by drive and first byte."""
    expected: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
    """Expected number of stripes, by drive and blob ID."""
    async for entry in _list_blobs(metadata, first_bytes):
        if entry.place:
            result.blobs.append(entry)
        digest = 0
        blob_id = entry.blob.id
        names = layout.fragment_names(entry.blob)
        first = blob_id[0]
        stripes = len(names)
        for name in names:
            digest ^= name_hash(name)
        for number in entry.blob.drives:
            digests[number][first] ^= digest
            expected[number][blob_id] = stripes
    suspects: set[bytes] = set()
    unexpected = _UnexpectedFragments()
    live_drives = [record.number for record in drives.drive_records if record.state is not DriveState.GONE]
    for number in live_drives:
        try:
            drive = drives.get_drive(number)
            actual = struct.unpack(">256Q", await drive.digests())
            if differing := {first for first in first_bytes if actual[first] != digests[number][first]}:
                suspects |= await _compare_drive(number, drive, differing, expected[number], unexpected)
        except DriveUnavailable as error:
            drives.record_failure(number, error)
            result.unreachable.append(number)
    for entry in result.blobs:
        if entry.blob.id in suspects:
            lacking, _ = await count_missing_fragments(drives, entry.blob)
            if lacking:
                result.lacking[entry.blob.id] = lacking
    result.orphans, result.abandoned = await unexpected.classify(metadata, now_ms - ORPHAN_AGE_MS)
    return result


class _UnexpectedFragments:
    """Fragments found on drives where the metadata does not expect them."""

    def __init__(self) -> None:
        self.newest_ms: dict[bytes, int] = {}
        """The time at which each blob's newest fragment was stored, on any drive."""
        self.names: defaultdict[int, list[FragmentName]] = defaultdict(list)
        """The unexpected fragments, by drive."""

    async def classify(
        self, metadata: Metadata, before_ms: int
    ) -> tuple[dict[int, list[FragmentName]], dict[int, list[FragmentName]]]:
        """Returns the orphaned fragments and those of abandoned moves, each by drive, for blobs last written before
        `before_ms`. The metadata is read after the drives, so it has every blob written by then.
        """
        first_scans_ms = [scan.since_ms for scan in await metadata.query(GetScanProgress(), fresh=False)]
        if not all(first_scans_ms):  # A shard has not begun its first scan.
            return {}, {}
        # Fragments from before the first scan may predate the blob index.
        window = range(max(first_scans_ms), before_ms)
        blob_ids = {name.blob for names in self.names.values() for name in names}
        old_blob_ids = {blob_id for blob_id in blob_ids if self.newest_ms[blob_id] in window}
        current = await _find_blobs(metadata, old_blob_ids)
        orphans: dict[int, list[FragmentName]] = {}
        abandoned: dict[int, list[FragmentName]] = {}
        for number, names in self.names.items():
            for name in names:
                entry = current.get(name.blob)
                is_expected_now = entry is not None and number in entry.blob.drives
                if name.blob not in old_blob_ids or is_expected_now:
                    continue
                is_orphan = entry is None or not entry.place or number in entry.former_drives
                if is_orphan:
                    orphans.setdefault(number, []).append(name)
                else:
                    abandoned.setdefault(number, []).append(name)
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
    all_responded = True
    for number in blob.drives:
        if not drives.is_reachable(number):
            all_responded = False
            continue
        try:
            missing = await drives.get_drive(number).find_missing(names)
            if missing:
                lacking[number] = len(missing)
        except DriveUnavailable as error:
            drives.record_failure(number, error)
            all_responded = False
    return lacking, all_responded


async def _list_blobs(metadata: Metadata, first_bytes: range) -> AsyncIterator[BlobIndexEntry]:
    after = bytes([first_bytes.start])
    above_all_ids = b"\xff" * (ID_BYTES + 1)
    until = bytes([first_bytes.stop]) if first_bytes.stop < FIRST_BYTES else above_all_ids
    while page := await metadata.query(ListBlobs(after=after, until=until)):
        stripes = 0
        for entry in page:
            yield entry
            stripes += layout.stripe_count(entry.blob)
            if stripes > NAMES_PER_PAGE:
                stripes = 0
                await asyncio.sleep(0)
        if len(page) < LISTED_MAX:
            return
        after = page[-1].blob.id


async def _list_fragments(drive: FragmentDrive, first: int, last: int) -> AsyncIterator[list[tuple[FragmentName, int]]]:
    """Yields pages of a drive's fragments whose first ID byte is between `first` and `last`, inclusive."""
    after = None
    if first:
        last_preceding_id = bytes([first - 1]) + b"\xff" * (ID_BYTES - 1)
        after = FragmentName(last_preceding_id, STRIPE_MAX)
    while page := await drive.list_fragments(after, NAMES_PER_PAGE):
        after, _ = page[-1]
        if after.blob[0] > last:
            yield [(name, stored_ms) for name, stored_ms in page if name.blob[0] <= last]
            return
        yield page


async def _find_blobs(metadata: Metadata, ids: Iterable[bytes]) -> dict[bytes, BlobIndexEntry]:
    entries = dict[bytes, BlobIndexEntry]()
    sorted_ids = sorted(ids)
    for start in range(0, len(sorted_ids), LISTED_MAX):
        for entry in await metadata.query(FindBlobs(ids=sorted_ids[start : start + LISTED_MAX])):
            entries[entry.blob.id] = entry
    return entries
