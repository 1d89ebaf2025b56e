"""The leader's background work: sealing the head, downsampling and retention.

Each step is decided from the replicated state alone, so any leader can continue after a failure.
"""

import asyncio
import logging
import sys
from collections.abc import Iterator, Sequence
from itertools import takewhile

from cluster.replica import CommandRefused, ReplicaError
from cluster.replica.batching import first_batch
from cluster.replica.record_format import encode_record
from cluster.replica.state import StateReplica
from runtime import Clock
from runtime.failpoints import failpoint, register
from runtime.tasks import wait_for_event
from services.telemetry.tsdb.codec import encode_page
from services.telemetry.tsdb.commands import BeginBlock, CommitBlock, DeleteBlocks, DropQueueRecords, PutBlockPages
from services.telemetry.tsdb.config import TsdbSection
from services.telemetry.tsdb.downsampling import downsample, find_histogram_resets
from services.telemetry.tsdb.reader import BlockDeleted, SeriesReader, series_keys, series_per_read
from services.telemetry.tsdb.runs import TIME_BITS, TIME_MS_MAX, Run, sort_samples
from services.telemetry.tsdb.state import (
    BLOCK_IDS,
    Block,
    PageDirectory,
    SeriesKey,
    TsdbState,
    compress_series_ids,
    record_key,
)

CHECK_INTERVAL_S = 5.0
PAGE_SERIES_MAX = 128
PAGE_SAMPLES_MAX = 1 << 16
COMMAND_BYTES = 512 << 10
"""The total size of buffered pages at which maintenance proposes a `PutBlockPages` command."""
DIRECTORY_BYTES_MAX = 8 << 20
"""The size above which the metric names in a block's directory are shortened, so that `CommitBlock` fits a command."""
DOWNSAMPLED_SOURCES_MAX = 12
"""Maximum number of raw blocks that are downsampled into one block."""
RETAINED_SERIES_SHARE = 0.9
"""The share of `retained_series_max` above which old blocks are deleted, so that churn never blocks new series."""
EXEMPLAR_BYTES_DIVISOR = 16
"""Exemplars may use `retention_bytes` divided by this number."""

BLOCK_BEGUN = register("telemetry.block_begun")
PAGES_WRITTEN = register("telemetry.pages_written")
BLOCK_COMMITTED = register("telemetry.block_committed")

_log = logging.getLogger(__name__)


class Maintenance:
    """The background task that proposes the commands to create and delete time-series blocks."""

    def __init__(self, shard: StateReplica[TsdbState], config: TsdbSection, clock: Clock, retention: Clock) -> None:
        """Creates the maintainer. `retention` is the clock for deletion by age; it reads 0 if time is uncertain."""
        self._shard = shard
        self._reader = SeriesReader(self._shard.machine)
        self._config = config
        self._clock = clock
        self._retention_clock = retention
        self.wakeup = asyncio.Event()
        """An event that makes the maintenance loop check for work before its next interval."""

    async def run(self) -> None:
        """Runs the due maintenance steps whenever this member is the leader. Never returns."""
        while True:
            await wait_for_event(self.wakeup, CHECK_INTERVAL_S)
            self.wakeup.clear()
            try:
                while self._shard.replica.leadership.is_self:
                    has_worked = await self.step()
                    if not has_worked:
                        break
            except (ReplicaError, CommandRefused, BlockDeleted) as error:
                _log.info("time-series maintenance was interrupted and will be retried", extra={"error": repr(error)})

    async def step(self) -> bool:
        """Runs one due task: deletes expired data, seals the head, or downsamples. Returns False if none is due."""
        state = self._shard.state
        if expired := self._blocks_to_delete(state):
            await self._shard.propose(DeleteBlocks([block.id for block in expired]))
        elif self._is_seal_due(state):
            await self.seal_head()
        elif sources := self._blocks_to_downsample(state):
            await self._write_block(sources)
        else:
            drop = self._queue_retention(state)
            if not drop.would_delete_record(state):
                return False
            await self._shard.propose(drop)
        return True

    def _is_seal_due(self, state: TsdbState) -> bool:
        is_interrupted = state.manifest.frozen_index > 0
        if is_interrupted or state.head.size >= self._config.head_samples_max:
            return True
        if not state.active and not state.head.size:
            return False
        age_s = abs(self._clock.wall_s() - state.manifest.sealed_ms / 1000)  # The clock can step backwards.
        return age_s >= self._config.seal_interval_s

    async def seal_head(self) -> None:
        """Writes the in-memory head to an immutable block. Raises ReplicaError, CommandRefused, BlockDeleted."""
        await self._write_block([])

    def _queue_retention(self, state: TsdbState) -> DropQueueRecords:
        """Returns the command that keeps histograms as long as downsampled samples, and exemplars as raw ones."""
        config = self._config
        now_ms = int(self._retention_clock.wall_s() * 1000)
        longest_s = max(config.retention_s, config.downsampled_retention_s)
        bytes_max = config.retention_bytes
        first_histogram = state.histograms.first_to_keep(now_ms - longest_s * 1000, bytes_max)
        exemplar_bytes_max = bytes_max // EXEMPLAR_BYTES_DIVISOR
        first_exemplar = state.exemplars.first_to_keep(now_ms - config.retention_s * 1000, exemplar_bytes_max)
        return DropQueueRecords(first_histogram, first_exemplar)

    def _blocks_to_delete(self, state: TsdbState) -> list[Block]:
        config = self._config
        blocks = state.blocks
        longest_s = max(config.retention_s, config.downsampled_retention_s)
        cutoff_ms = (self._retention_clock.wall_s() - longest_s) * 1000
        if expired := [block for block in blocks if block.end_ms < cutoff_ms]:
            return expired
        series_max = config.retained_series_max * RETAINED_SERIES_SHARE
        # Deleting blocks removes only inactive series, so it cannot help if the active ones reach the limit.
        if len(state.series.ids) > series_max and len(state.active) < series_max:
            return blocks[:1]
        if sum(block.size_bytes for block in blocks) > config.retention_bytes:
            # Downsampled blocks may use a quarter of the space. Below that, downsampling frees the space instead.
            downsampled_bytes = sum(block.size_bytes for block in blocks if block.is_downsampled)
            is_downsampling_off = config.downsampled_retention_s <= config.retention_s
            if is_downsampling_off or downsampled_bytes > config.retention_bytes / 4:
                return blocks[:1]
        return []

    def _blocks_to_downsample(self, state: TsdbState) -> list[Block]:
        config = self._config
        raw = [block for block in state.blocks if not block.is_downsampled][:DOWNSAMPLED_SOURCES_MAX]
        if not raw or config.downsampled_retention_s <= config.retention_s:
            return []
        if sum(block.size_bytes for block in state.blocks) > config.retention_bytes:
            return raw[: max(1, len(state.blocks) // 10)]
        # Wait until several blocks have expired, because a block with few samples per series compresses badly.
        cutoff_ms = (self._retention_clock.wall_s() - config.retention_s) * 1000
        delay_s = min(config.seal_interval_s * DOWNSAMPLED_SOURCES_MAX, config.retention_s / 10)
        if raw[0].end_ms >= cutoff_ms - delay_s * 1000:
            return []
        return [*takewhile(lambda block: block.end_ms < cutoff_ms, raw)]

    async def _write_block(self, sources: Sequence[Block]) -> None:
        """Writes a block by downsampling the blocks in `sources`, or from the frozen head if `sources` is empty."""
        now_ms = int(self._clock.wall_s() * 1000)
        block_id = await self._shard.propose(BeginBlock(freeze=not sources, now_ms=now_ms))
        state = self._shard.state
        if state.manifest.pending_block != block_id:
            raise BlockDeleted
        failpoint(BLOCK_BEGUN)
        runs = [] if sources else state.frozen.runs()
        ids = set[int]() if sources else set(state.frozen.ids)
        for source in sources:
            source_ids = state.read_series_ids(record_key(BLOCK_IDS, source.id))
            ids.update(source_ids.tolist())
        all_series_exist = state.series.names.keys() >= ids
        if not all_series_exist:
            raise BlockDeleted  # Another leader's command is deleting a source.
        keys = series_keys(state, [*ids])
        head_samples_per_series = 0 if sources else state.frozen.size // max(1, len(keys))
        series_per_part = series_per_read(sources, head_samples_per_series)
        directory = PageDirectory([], [])
        pages = list[bytes]()  # The encoded pages that have not been proposed yet.
        start_ms = TIME_MS_MAX
        end_ms = 0
        samples = 0
        size_bytes = 0
        for first in range(0, len(keys), series_per_part):
            part = keys[first : first + series_per_part]
            run = await self._reader.read(part, sources, runs, 0, TIME_MS_MAX)
            if sources:
                resets = await find_histogram_resets(run, self._reader.read_histogram)
                run = downsample(run, [name for name, _ in part], resets)
            start_ms = min(start_ms, int(run.times_ms.min()))
            end_ms = max(end_ms, int(run.times_ms.max()))
            samples += len(run.keys)
            for first_key, last_key, page in _encode_pages(run, part):
                directory.firsts.append(first_key)
                directory.lasts.append(last_key)
                pages.append(page)
                size_bytes += len(page)
                batch = first_batch(pages, bytes_max=COMMAND_BYTES, size=len)
                if len(batch) < len(pages):
                    first_number = len(directory.firsts) - len(pages)
                    await self._shard.propose(PutBlockPages(block_id, first_number, batch))
                    pages = pages[len(batch) :]
                await asyncio.sleep(0)
        page_count = len(directory.firsts)
        if pages:
            await self._shard.propose(PutBlockPages(block_id, page_count - len(pages), pages))
        failpoint(PAGES_WRITTEN)
        directory_data = _encode_directory(directory)
        id_data = compress_series_ids(ids)
        size_bytes += len(directory_data) + len(id_data)
        block = Block(
            id=block_id,
            is_downsampled=bool(sources),
            start_ms=start_ms,
            end_ms=end_ms,
            series=len(keys),
            samples=samples,
            pages=page_count,
            size_bytes=size_bytes,
        )
        await self._shard.propose(CommitBlock(block, directory_data, id_data, [source.id for source in sources]))
        failpoint(BLOCK_COMMITTED)


def _encode_directory(directory: PageDirectory) -> bytes:
    """Encodes a directory, with wider page ranges if it is too large.

    A reader selects a page's samples by series ID, so a wider range only makes it read more pages.
    """
    data = encode_record(directory)
    for length in (1024, 256, 64, 16, 0):
        if len(data) <= DIRECTORY_BYTES_MAX:
            break
        firsts = [_shortened_lower_key(key, length) for key in directory.firsts]
        lasts = [_shortened_upper_key(key, length) for key in directory.lasts]
        data = encode_record(PageDirectory(firsts, lasts))
    return data


def _shortened_lower_key(key: SeriesKey, length: int) -> SeriesKey:
    """Returns `key` or, if its name is longer than `length`, a shorter key that sorts before it."""
    name, _ = key
    return key if len(name) <= length else (name[:length], 0)


def _shortened_upper_key(key: SeriesKey, length: int) -> SeriesKey:
    """Returns `key` or, if its name is longer than `length`, a short key that sorts after it."""
    name, _ = key
    return key if len(name) <= length else (_upper_bound(name, length), 0)


def _upper_bound(name: str, length: int) -> str:
    """Returns a short text that sorts after a name. The bounds of ascending names never descend."""
    highest = chr(sys.maxunicode)
    rest = name[length:]
    leading_highest = len(rest) - len(rest.lstrip(highest))
    return name[:length] + highest * (leading_highest + 1)


def _encode_pages(run: Run, keys: Sequence[SeriesKey]) -> Iterator[tuple[SeriesKey, SeriesKey, bytes]]:
    """Splits a sample run without empty rows into pages. Yields (first series key, last key, page bytes)."""
    offsets = run.offsets
    start = 0
    while start < len(run.keys):
        # The bits of a sample's key above TIME_BITS are the row of its series.
        first_row = int(run.keys[start]) >> TIME_BITS
        end_row_max = min(first_row + PAGE_SERIES_MAX, len(keys))
        end = min(start + PAGE_SAMPLES_MAX, int(offsets[end_row_max]))
        last_row = int(run.keys[end - 1]) >> TIME_BITS
        page_keys = run.keys[start:end] - (first_row << TIME_BITS)
        part = Run(run.ids[first_row : last_row + 1], page_keys, run.bits[start:end])
        # Within a page, rows are in ID order, which lets a reader find them by binary search.
        yield keys[first_row], keys[last_row], encode_page(sort_samples(*part.columns()))
        start = end
