"""Reads series from the local replica's blocks and head. Of duplicate samples, the first one wins."""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterator, Sequence

import numpy as np

from cluster.replica import Query, Steps
from cluster.replica.command_machine import CommandStateMachine
from cluster.replica.record_format import decode_record
from services.telemetry.histogram import Histogram
from services.telemetry.series import Matcher, SeriesBlock
from services.telemetry.tsdb.codec import decode_page
from services.telemetry.tsdb.runs import TIME_MS_MAX, Column, Run, merge_runs
from services.telemetry.tsdb.state import (
    BLOCK_IDS,
    DIRECTORY,
    PAGE,
    Block,
    PageDirectory,
    SeriesKey,
    TsdbState,
    record_key,
)

BLOCK_SERIES = 128
SLICE_SERIES_MAX = 1024
SLICE_SAMPLES = 1 << 19
"""The approximate number of samples that are merged at once."""
PAGES_PER_STEP = 8
PRUNED_BLOCKS_MAX = 16
"""Maximum number of blocks whose ID lists are read to exclude the series that have no samples in a time range."""


class BlockDeleted(Exception):
    """A block was deleted during a read. The read must be repeated."""


class _MatchSeriesQuery(Query[TsdbState, Column], tag="TsdbMatch"):
    matchers: Sequence[Matcher]

    def answer(self, state: TsdbState) -> Steps[Column]:
        return state.series.match(self.matchers)


class SeriesReader:
    """Answers series queries from the TSDB state, which may change or be replaced whenever a query yields."""

    def __init__(self, machine: CommandStateMachine[TsdbState]) -> None:
        self._machine = machine

    async def find_series_ids(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> list[int]:
        """Returns the IDs of the matching series. Some may have no samples in the time range."""
        ids = await self._machine.run_query(_MatchSeriesQuery(matchers))
        state = self._machine.state
        blocks = _overlapping_blocks(state, start_ms, end_ms)
        if len(blocks) > PRUNED_BLOCKS_MAX:
            return [*filter(state.series.labels.__contains__, ids.tolist())]
        in_blocks = np.zeros(len(ids), bool)
        for block in blocks:
            ids_in_block = state.read_series_ids(record_key(BLOCK_IDS, block.id))
            in_blocks |= np.isin(ids, ids_in_block)
        # While `DeleteBlocks` is being applied, a block can have series that are already deleted.
        sealed = filter(state.series.labels.__contains__, ids[in_blocks].tolist())
        unsealed = filter(state.active.__contains__, ids[~in_blocks].tolist())
        return [*sealed, *unsealed]

    async def select(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> AsyncIterator[SeriesBlock]:
        """Yields the matching series with their samples in the time range, omitting series that have none."""
        start_ms = max(start_ms, 0)
        end_ms = min(end_ms, TIME_MS_MAX)
        if start_ms > end_ms:
            return
        ids = await self.find_series_ids(matchers, start_ms, end_ms)
        async for run in self._read_slices(ids, start_ms, end_ms):
            # A series that retention has deleted in the meantime has no labels.
            labels = [self._machine.state.series.labels.get(series_id, ()) for series_id in run.ids.tolist()]
            offsets = run.offsets
            times_ms = run.times_ms
            values = run.bits.view(np.float64)
            if not all(labels):
                counts = np.diff(offsets)
                series_exists = np.array([*map(bool, labels)])
                is_kept_sample = np.repeat(series_exists, counts)
                times_ms = times_ms[is_kept_sample]
                values = values[is_kept_sample]
                offsets = np.append(0, np.cumsum(np.where(series_exists, counts, 0)))
            nonempty_rows = np.flatnonzero(np.diff(offsets))
            for start in range(0, len(nonempty_rows), BLOCK_SERIES):
                rows = nonempty_rows[start : start + BLOCK_SERIES]
                first_sample = offsets[rows[0]]
                end_sample = offsets[rows[-1] + 1]
                block_labels = [labels[row] for row in rows.tolist()]
                block_offsets = np.append(offsets[rows], end_sample) - first_sample
                samples = slice(first_sample, end_sample)
                yield SeriesBlock(block_labels, block_offsets, times_ms[samples], values[samples])

    def read_histogram(self, number: int) -> Histogram | None:
        """Returns the histogram that a sample refers to, or None if retention has deleted it."""
        return self._machine.state.histograms.read_item(number)

    def read_series(self, ids: Column, start_ms: int, end_ms: int) -> AsyncIterator[Run]:
        """Yields the samples of the series `ids` in an inclusive time range. It skips unknown and repeated IDs."""
        known = filter(self._machine.state.series.labels.__contains__, np.unique(ids).tolist())
        return self._read_slices([*known], max(start_ms, 0), end_ms)

    async def _read_slices(self, ids: Sequence[int], start_ms: int, end_ms: int) -> AsyncIterator[Run]:
        state = self._machine.state
        keys = series_keys(state, ids)
        series_per_slice = series_per_read(_overlapping_blocks(state, start_ms, end_ms))
        for first in range(0, len(keys), series_per_slice):
            yield await self._read_from_current_state(keys[first : first + series_per_slice], start_ms, end_ms)
            await asyncio.sleep(0)

    async def _read_from_current_state(self, keys: Sequence[SeriesKey], start_ms: int, end_ms: int) -> Run:
        while True:
            state = self._machine.state
            blocks = _overlapping_blocks(state, start_ms, end_ms)
            try:
                return await self.read(keys, blocks, state.unsealed_sample_runs(), start_ms, end_ms)
            except BlockDeleted:
                continue

    async def read(
        self, keys: Sequence[SeriesKey], blocks: Sequence[Block], runs: Sequence[Run], start_ms: int, end_ms: int
    ) -> Run:
        """Returns the samples of the series `keys` (sorted), one row per series. Raises BlockDeleted."""
        ids = np.array([series_id for _, series_id in keys], np.int64)
        parts = []
        for block in blocks:
            directory = decode_record(self._get(block, record_key(DIRECTORY, block.id)), PageDirectory)
            for number in _pages_containing(directory, keys):
                page = decode_page(self._get(block, record_key(PAGE, block.id, number)))
                parts.append(page.select_samples(ids, start_ms, end_ms))
                if len(parts) % PAGES_PER_STEP == 0:
                    await asyncio.sleep(0)
        parts += [run.select_samples(ids, start_ms, end_ms) for run in runs]
        return merge_runs(ids, parts)

    def _get(self, block: Block, key: bytes) -> bytes:
        # Blocks are immutable and identical on all replicas, so a read can continue in an installed snapshot.
        state = self._machine.state
        data = state.get(key)
        if data is None:
            assert block not in state.blocks, f"record {key.hex()} of a block is missing"
            raise BlockDeleted
        return data


def series_keys(state: TsdbState, ids: Sequence[int]) -> list[SeriesKey]:
    """Returns the (metric name, series ID) pairs of `ids`, sorted in the order of a block's pages."""
    names = map(state.series.names.__getitem__, ids)
    return sorted(zip(names, ids, strict=True))


def series_per_read(blocks: Sequence[Block], head_samples_per_series: int = 0) -> int:
    """Returns how many series to read per slice, so that a slice holds at most about SLICE_SAMPLES samples."""
    samples_per_series = head_samples_per_series + sum(block.samples // block.series for block in blocks)
    fitting_series = SLICE_SAMPLES // max(1, samples_per_series)
    size = max(1, min(SLICE_SERIES_MAX, fitting_series))
    if size < BLOCK_SERIES:
        return size
    return size - size % BLOCK_SERIES


def _overlapping_blocks(state: TsdbState, start_ms: int, end_ms: int) -> list[Block]:
    return [block for block in state.blocks if block.start_ms <= end_ms and block.end_ms >= start_ms]


def _pages_containing(directory: PageDirectory, keys: Sequence[SeriesKey]) -> Iterator[int]:
    """Yields the numbers of the pages whose range contains one of the sorted `keys`."""
    number = 0
    position = 0
    while True:
        number = bisect_left(directory.lasts, keys[position], number)
        if number == len(directory.lasts):
            return
        position = bisect_left(keys, directory.firsts[number], position)
        if position == len(keys):
            return
        if keys[position] <= directory.lasts[number]:
            yield number
            number += 1
