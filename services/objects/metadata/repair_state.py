"""Persistent repair state: reports of blobs with missing fragments, and the progress of repair scans.

The first byte of a blob's ID, not its bucket, determines which metadata shard's leader repairs it.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.msgpack import Decoder

from cluster.replica.commands import Steps
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.interface import Command, Metadata, Query, ShardState, encode

FIRST_BYTES = 256
REPORTED_MAX = 1000
ID_BYTES = 16


def repair_shard_for_blob(blob_id: bytes, shards: int) -> int:
    """Returns the shard whose leader repairs a blob."""
    return blob_id[0] * shards // FIRST_BYTES


def blob_prefixes_to_repair(number: int, shards: int) -> range:
    """Returns the values of a blob ID's first byte for which the leader of shard `number` repairs blobs."""
    # Both bounds are rounded up, because `repair_shard_for_blob` rounds down.
    start = (FIRST_BYTES * number + shards - 1) // shards
    stop = (FIRST_BYTES * (number + 1) + shards - 1) // shards
    return range(start, stop)


class ReportDamagedBlob(Command[None], kw_only=True, tag="ReportBlob"):
    """Reports that a blob has missing fragments. The command is idempotent."""

    id: bytes
    reported_ms: int

    def shard(self, shards: int) -> int:
        return repair_shard_for_blob(self.id, shards) if self.id else 0

    def apply(self, state: ShardState) -> None:
        if len(self.id) != ID_BYTES:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The blob ID is invalid.")
        if state.get(keys.repair_report_key(self.id)) is None:
            state.put(keys.repair_report_key(self.id), encode(self.reported_ms))


class ListDamageReports(Query[list[tuple[bytes, int]]], kw_only=True, tag="ListReports"):
    """Lists the IDs of blobs with missing fragments, each with the time of its report."""

    number: int

    def shard(self, shards: int) -> int:
        return self.number

    def answer(self, state: ShardState) -> Steps[list[tuple[bytes, int]]]:
        reports: list[tuple[bytes, int]] = []
        next_key: bytes | None = keys.repair_report_key(b"")
        end_key = keys.repair_report_key(keys.ABOVE_UTF8_BYTE * (ID_BYTES + 1))
        while next_key is not None and len(reports) < REPORTED_MAX:
            rows, next_key = state.engine.scan_page(next_key, end_key)
            for key, data in rows:
                blob_id = key[1:]
                reports.append((blob_id, _time_decoder.decode(data)))
            yield
        return reports[:REPORTED_MAX]


class DropDamageReports(Command[None], kw_only=True, tag="DropReports"):
    """Removes the reports of blobs that were repaired or deleted."""

    number: int
    ids: list[bytes]

    def shard(self, shards: int) -> int:
        return self.number

    def apply(self, state: ShardState) -> None:
        for blob_id in self.ids:
            state.delete(keys.repair_report_key(blob_id))


class ScanProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a shard leader's repair scan."""

    position: int = 0
    """The scan position: all blobs whose first ID byte is below this value have been scanned."""
    begun_ms: int = 0
    """The start time of the scan in milliseconds, always later than the end of the previous scan."""
    ended_ms: int = 0
    """End time of this scan, or of the previous one while this one is in progress."""
    rebalances: bool = False
    """Whether the scan moves blobs to the drives that placement would choose now."""
    lacking: dict[int, int] = {}
    """Number of unrepaired blobs with missing fragments, by drive number."""
    repaired: int = 0
    """Number of blobs repaired in this scan."""
    spare: dict[int, int] | None = None
    """Number of degraded blobs, by how many more fragments they can lose (-1: unreadable). None: the count is
    incomplete since the last drive change.
    """
    since_ms: int = 0
    """The start time in milliseconds of the first repair scan. Older data may predate the blob index."""
    spread: tuple[int, ...] | None = None
    """The drives onto which existing data has already been rebalanced, or None if not yet recorded."""

    @property
    def is_finished(self) -> bool:
        return self.ended_ms >= self.begun_ms

    def start_next_scan(self, now_ms: int, *, rebalances: bool = False) -> "ScanProgress":
        begun_ms = max(now_ms, self.begun_ms + 1, self.ended_ms + 1)
        return ScanProgress(
            begun_ms=begun_ms,
            ended_ms=self.ended_ms,
            rebalances=rebalances,
            lacking=self.lacking,
            spare=self.spare,
            since_ms=self.since_ms or begun_ms,
            spread=self.spread,
        )


def count_degraded_blobs(walks: Iterable[ScanProgress]) -> Counter[int] | None:
    """Returns the degraded blob counts of all scans, by how many more fragments they can lose; None if unknown."""
    counts_by_scan = [scan.spare for scan in walks]
    total = Counter[int]()
    for counts in counts_by_scan:
        if counts is None:
            return None
        total += Counter(counts)
    return total


_progress_decoder = Decoder(ScanProgress)
_time_decoder = Decoder(int)


class SetScanProgress(Command[None], kw_only=True, tag="SetWalk"):
    """Records a scan's progress. `begun_ms` identifies the scan; updates for an earlier one are ignored."""

    number: int
    walk: ScanProgress

    def shard(self, shards: int) -> int:
        return self.number

    def apply(self, state: ShardState) -> None:
        data = state.get(keys.SCAN_PROGRESS)
        if data is None or _progress_decoder.decode(data).begun_ms <= self.walk.begun_ms:
            state.put(keys.SCAN_PROGRESS, encode(self.walk))


async def start_repair_scans(metadata: Metadata, now_ms: int, *, rebalances: bool = False) -> list[ScanProgress]:
    """Starts a new repair scan on every shard and returns the scans. Raises S3Error."""
    scans = []
    for previous in await metadata.query(GetScanProgress()):
        # A repair request must not cancel a rebalance in progress.
        is_rebalancing = previous.rebalances and not previous.is_finished
        scans.append(previous.start_next_scan(now_ms, rebalances=rebalances or is_rebalancing))
    for number, scan in enumerate(scans):
        await metadata.propose(SetScanProgress(number=number, walk=scan))
    return scans


class GetScanProgress(Query[list[ScanProgress]], kw_only=True, tag="GetWalks"):
    """A query for the repair scan progress of shard `number`, or of all shards in order if it is None."""

    number: int | None = None

    def shard(self, shards: int) -> int | None:
        return self.number

    def answer(self, state: ShardState) -> list[ScanProgress]:
        data = state.get(keys.SCAN_PROGRESS)
        return [ScanProgress() if data is None else _progress_decoder.decode(data)]

    def merge(self, answers: Sequence[list[ScanProgress]]) -> list[ScanProgress]:
        return [scan for answer in answers for scan in answer]
