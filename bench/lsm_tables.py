"""Benchmarks the LSM engine's table files: `python -m bench.lsm_tables [KEYS] [--profile NAME]`.

Each result is the best of three, in keys or lookups per CPU second, so other load on the machine has little effect.
Keys are 16 bytes and values 100 bytes.
"""

import asyncio
import cProfile
import gc
import os
import pstats
import random
import sys
import tempfile
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import chain, islice

from runtime.real import real_runtime
from storage.lsm.block import Block, decode_block, encode_block
from storage.lsm.block_layout import BlockKind
from storage.lsm.columns import NOT_FOUND, KeyEntryColumns
from storage.lsm.lookup import RunLookup, SortedRun
from storage.lsm.merge import MergePurpose, merge_column_batches, merge_layers
from storage.lsm.statistics import Counters
from storage.lsm.table_reader import TableReader
from storage.lsm.table_writer import TableWriter
from structures.clock_cache import ClockCache

CHUNK = 1000
PROFILE = sys.argv[sys.argv.index("--profile") + 1] if "--profile" in sys.argv else ""


def report(name: str, count: int, work: Callable[[], object]) -> None:
    best_s = float("inf")
    for _ in range(3):
        gc.collect()
        started_s = time.process_time()
        work()
        best_s = min(best_s, time.process_time() - started_s)
    print(f"{name:34} {count / best_s:14,.0f} /s {best_s / count * 1e9:10.0f} ns each", flush=True)
    if PROFILE and PROFILE in name:
        profile = cProfile.Profile()
        profile.runcall(work)
        pstats.Stats(profile).sort_stats("tottime").print_stats(14)


def write(keys: Sequence[bytes], values: Sequence[bytes], table_id: int) -> list[bytes]:
    writer = TableWriter(table_id=table_id)
    parts: list[bytes] = []
    for start in range(0, len(keys), CHUNK):
        columns = KeyEntryColumns(list(keys[start : start + CHUNK]), list(values[start : start + CHUNK]), True)
        parts += chain.from_iterable(writer.add(columns))
    parts += chain.from_iterable(writer.finish())
    return parts


async def drain(stream: AsyncIterator[KeyEntryColumns]) -> int:
    count = 0
    async for columns in stream:
        count += len(columns.keys)
    return count


async def prepare(directory: str, name: str, parts: list[bytes], cache: ClockCache[Block]) -> TableReader:
    disk = real_runtime(directory).disk
    file = await disk.open(name, create=True)
    await file.pwrite(parts, 0)
    return await TableReader.open(file, name, cache)


def measure_blocks(keys: list[bytes], values: list[bytes]) -> None:
    def noop() -> None:
        pass

    def calls() -> None:
        for _ in range(1_000_000):
            noop()

    report("noop call", 1_000_000, calls)
    count = 35
    block_keys = keys[:count]
    block_values = values[:count]
    iterations = range(2000)
    data = encode_block(BlockKind.DATA, block_keys, block_values, plain=True, table_id=1, offset=0)

    def encode() -> None:
        for _ in iterations:
            encode_block(BlockKind.DATA, block_keys, block_values, plain=True, table_id=1, offset=0)

    def decode() -> None:
        for _ in iterations:
            decode_block(data, path="", offset=0, table_id=1).columns()

    report("block encode", len(iterations) * count, encode)
    report("block decode", len(iterations) * count, decode)


def main() -> None:
    total = int(sys.argv[1]) if len(sys.argv) > 1 and sys.argv[1].isdigit() else 300_000
    rng = random.Random(1)
    keys = sorted({rng.randbytes(16) for _ in range(total)})
    values = [rng.randbytes(50) + bytes(50) for _ in keys]
    measure_blocks(keys, values)
    report("table write", total, lambda: write(keys, values, 1))
    varied = [key[: 10 + key[0] % 7] + key for key in keys]
    varied_values = [value[: 60 + value[0] % 40] for value in values]
    report("table write, variable lengths", total, lambda: write(sorted(varied), varied_values, 1))

    with tempfile.TemporaryDirectory() as directory, asyncio.Runner() as runner:
        cache: ClockCache[Block] = ClockCache(1 << 30)
        run = runner.run
        table = run(prepare(directory, "whole", write(keys, values, 1), cache))
        varied_table = run(prepare(directory, "vary", write(sorted(varied), varied_values, 2), cache))
        quarters = [
            run(prepare(directory, f"part{part}", write(keys[part::4], values[part::4], 10 + part), cache))
            for part in range(4)
        ]
        lookup_keys = rng.choices(keys, k=100_000)
        varied_lookup_keys = rng.choices(varied, k=100_000)
        missing = [rng.randbytes(16) for _ in lookup_keys]
        lookup = RunLookup([SortedRun([table])], None, Counters()).find
        lookup4 = RunLookup([SortedRun([each]) for each in quarters], None, Counters()).find
        for key in lookup_keys:
            table.find(key)
            lookup4(key)
        for key in varied_lookup_keys:
            varied_table.find(key)

        def lookups(find: Callable[[bytes], object], wanted_keys: list[bytes]) -> Callable[[], None]:
            def work() -> None:
                for key in wanted_keys:
                    find(key)

            return work

        empty_cache: ClockCache[Block] = ClockCache(1)
        cold = run(TableReader.open(table._file, "whole", empty_cache))
        report("find hot", len(lookup_keys), lookups(table.find, lookup_keys))
        report("lookup hot", len(lookup_keys), lookups(lookup, lookup_keys))
        report("lookup hot, 4 runs", len(lookup_keys), lookups(lookup4, lookup_keys))
        report("find hot, variable lengths", len(lookup_keys), lookups(varied_table.find, varied_lookup_keys))
        report("find in the page cache", len(lookup_keys), lookups(cold.find, lookup_keys))
        report("find missing", len(missing), lookups(table.find, missing))
        report("lookup missing, 4 runs", len(missing), lookups(lookup4, missing))
        false_hits = sum(table.find(key) is not NOT_FOUND for key in missing)
        assert not false_hits

        def scan(tables: list[TableReader], *, reverse: bool = False) -> Callable[[], None]:
            def pairs() -> None:
                count = 0
                for window in merge_layers(tables, None, None, reverse=reverse, operator=None, now_ms=0):
                    for _pair in window:
                        count += 1
                assert count == total

            return pairs

        report("scan of pairs", total, scan([table]))
        report("scan of pairs, reverse", total, scan([table], reverse=True))
        report("scan of pairs, variable lengths", total, scan([varied_table]))
        report("scan of pairs, 4 runs", total, scan(quarters))

        def ranges(tables: list[TableReader]) -> Callable[[], None]:
            def work() -> None:
                for low in lookup_keys[:3000]:
                    pairs = chain.from_iterable(merge_layers(tables, low, None, operator=None, now_ms=0))
                    deque(islice(pairs, 100), maxlen=0)

            return work

        report("range scans of 100 (scans)", 3000, ranges([table]))
        report("range scans of 100, 4 runs (scans)", 3000, ranges(quarters))

        def compact(rewrite: bool) -> Callable[[], None]:
            async def work() -> None:
                merged = merge_column_batches(
                    [each.iter_chunks() for each in quarters],
                    [[]] * 4,
                    purpose=MergePurpose.BOTTOM,
                    operator=None,
                    now_ms=0,
                )
                if not rewrite:
                    assert await drain(merged) == total
                    return
                writer = TableWriter(table_id=9)
                async for columns in merged:
                    deque(writer.add(columns), 0)
                deque(writer.finish(), 0)

            return lambda: run(work())

        report("merge of 4 runs", total, compact(rewrite=False))
        report("merge of 4 runs and write", total, compact(rewrite=True))
        print(
            f"file {table.size_bytes / total:.1f} bytes per key; memory {table.memory_bytes / total:.1f} bytes per key"
        )
        print(f"pid {os.getpid()}")


if __name__ == "__main__":
    main()
