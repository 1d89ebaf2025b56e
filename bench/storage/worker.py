"""Runs one workload on one engine in its own process, and prints the results as JSON.

Run `python -m bench.storage.worker ENGINE WORKLOAD DIRECTORY KEYS` in the engine's environment.
"""

import asyncio
import gc
import importlib
import json
import os
import random
import sys
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from bench.storage.driver import Driver, Pairs

PEERS = ("rocksdb", "rocksdb+wal", "lmdb")
KEY_BYTES = 16
VALUE_BYTES = 100
PAIR_BYTES = KEY_BYTES + VALUE_BYTES
BATCH = 1000
THROTTLE_EVERY = 100
"""Puts between two calls of `throttle`."""
WRITERS = 64
SYNCED_PER_WRITER = 50
HOT_KEYS = 100_000
"""The working set of the hot reads: 12 MB of adjacent keys, which fit in every row, block or page cache."""
READS = 300_000
COLD_READS = 20_000
RANGES = 5_000
RANGE = 100
PAUSE_S = 2.0
"""Idle time for background maintenance. The other read workloads never yield to the event loop."""
CPU_SUFFIX = ", CPU us each"
"""The name suffix for a rate's CPU time, which includes this process's threads but no other processes."""
_ODD = 0x9E3779B97F4A7C15
_MASK = (1 << 64) - 1
_VALUES = [random.Random(number).randbytes(VALUE_BYTES) for number in range(1000)]

Metrics = dict[str, float]


def key(number: int) -> bytes:
    """Returns a unique, unordered key: multiplication by an odd number is a permutation."""
    return b"%016x" % (number * _ODD & _MASK)


def make_pairs(count: int) -> Pairs:
    return [(key(number), _VALUES[number % 1000]) for number in range(count)]


def make_driver(name: str) -> Driver:
    module = importlib.import_module("bench.storage.peers" if name in PEERS else "bench.storage.ours")
    driver: Driver = module.driver(name)
    return driver


def processes() -> Iterator[str]:
    """Yields this process and its children, because an engine may use worker processes."""
    yield "self"
    for task in Path("/proc/self/task").iterdir():
        yield from (task / "children").read_text().split()


def written_bytes() -> int:
    """Returns the bytes written to the device or dirtied in the page cache."""
    total = 0
    for process in processes():
        fields = dict(line.split(": ") for line in Path(f"/proc/{process}/io").read_text().splitlines())
        total += int(fields["write_bytes"])
    return total


def read_bytes() -> int:
    fields = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(fields["read_bytes"])


def rss_bytes() -> int:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError("no VmRSS")


def files(directory: str) -> list[str]:
    return [os.path.join(parent, name) for parent, _names, file_names in os.walk(directory) for name in file_names]


def space_bytes(directory: str) -> int:
    """Returns the allocated size of the files, which may be sparse."""
    return sum(os.stat(path).st_blocks * 512 for path in files(directory))


def drop_page_cache(directory: str) -> None:
    """Evicts only these files from the page cache, because the machine is shared."""
    for path in files(directory):
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        os.close(descriptor)


class Meter:
    """Records rates and this process's CPU time, which is much less sensitive to other load."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        gc.collect()
        self.start()

    def start(self) -> None:
        self._cpu = time.process_time()
        self._begin = time.perf_counter()

    def record(self, name: str, count: int) -> None:
        """Records the rate and CPU time of `count` operations since the start."""
        elapsed = time.perf_counter() - self._begin
        cpu = time.process_time() - self._cpu
        self._metrics[name] = count / elapsed
        self._metrics[f"{name}{CPU_SUFFIX}"] = cpu * 1e6 / count


async def puts(driver: Driver, directory: str, count: int) -> Metrics:
    pairs = make_pairs(count)
    metrics: Metrics = {}
    await driver.open(directory)
    written = written_bytes()
    put = driver.put
    throttle = driver.throttle
    meter = Meter(metrics)
    for start in range(0, count, THROTTLE_EVERY):
        for each, value in pairs[start : start + THROTTLE_EVERY]:
            put(each, value)
        await throttle()
    meter.record("put, excluding the flush", count)
    await driver.flush()
    meter.record("put", count)
    begin = time.perf_counter()
    await driver.settle()
    metrics["background work after the puts, ms"] = (time.perf_counter() - begin) * 1000
    metrics["write amplification, counted by the kernel"] = (written_bytes() - written) / (count * PAIR_BYTES)
    if (engine_bytes := driver.written()) is not None:
        metrics["write amplification, counted by the engine"] = engine_bytes / (count * PAIR_BYTES)
    await driver.close()
    metrics["space amplification"] = space_bytes(directory) / (count * PAIR_BYTES)
    return metrics


async def batches(driver: Driver, directory: str, count: int) -> Metrics:
    pairs = make_pairs(count)
    metrics: Metrics = {}
    await driver.open(directory)
    meter = Meter(metrics)
    for start in range(0, count, BATCH):
        await driver.write(pairs[start : start + BATCH])
        await driver.throttle()
    meter.record("batch, excluding the flush", count)
    await driver.flush()
    meter.record("batch", count)
    await driver.close()
    return metrics


async def bulk(driver: Driver, directory: str, count: int) -> Metrics:
    pairs = sorted(make_pairs(count))
    metrics: Metrics = {}
    await driver.open(directory)
    meter = Meter(metrics)
    await driver.load(pairs)
    await driver.flush()
    meter.record("bulk load", count)
    await driver.close()
    return metrics


async def synced(driver: Driver, directory: str, count: int) -> Metrics:
    metrics: Metrics = {}
    if not driver.synced:
        return metrics
    pairs = make_pairs(min(count, WRITERS * SYNCED_PER_WRITER))
    await driver.open(directory)
    meter = Meter(metrics)
    await driver.synced_puts(WRITERS, pairs)
    meter.record(f"synced put, {WRITERS} writers", len(pairs))
    await driver.close()
    return metrics


async def latencies(driver: Driver, directory: str, count: int) -> Metrics:
    """Measures the latency of each put. Time spent in `throttle` counts toward the preceding put."""
    pairs = make_pairs(count)
    pairs += random.Random(1).sample(pairs, count // 2)
    await driver.open(directory)
    gc.collect()
    put = driver.put
    throttle = driver.throttle
    clock = time.perf_counter
    elapsed = []
    for number, (each, value) in enumerate(pairs):
        begin = clock()
        put(each, value)
        if number % 10 == 9:
            await throttle()
        elapsed.append(clock() - begin)
    await driver.close()
    elapsed.sort()
    return {
        f"put latency {name}, µs": elapsed[min(len(elapsed) - 1, int(len(elapsed) * share))] * 1e6
        for name, share in (("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0))
    }


async def reads(driver: Driver, directory: str, count: int) -> Metrics:
    metrics: Metrics = {}
    rng = random.Random(1)
    if not files(directory):
        # An in-memory engine is loaded here, and has no cold reads.
        await driver.open(directory)
        await driver.load(make_pairs(count))
    else:
        drop_page_cache(directory)
        before = rss_bytes()
        begin = time.perf_counter()
        await driver.open(directory)
        metrics["reopen, ms"] = (time.perf_counter() - begin) * 1000
        metrics["RSS after opening, MB"] = rss_bytes() / 1e6
        metrics["RSS added by opening, MB"] = (rss_bytes() - before) / 1e6
        cold_keys = [key(rng.randrange(count)) for _ in range(COLD_READS)]
        device = read_bytes()
        gets(driver, cold_keys, "get, cold", metrics)
        metrics["bytes read from disk per cold get"] = (read_bytes() - device) / COLD_READS
    hot = [each for each, _value in islice(driver.scan(None), HOT_KEYS)]
    rng.shuffle(hot)
    for _ in range(2):
        gets(driver, hot, "get, hot", metrics)
    gets(driver, [hot[rng.randrange(len(hot))] for _ in range(READS)], "get, hot", metrics)
    missing = [key(rng.randrange(count, 2 * count)) for _ in range(READS)]
    get = driver.get
    meter = Meter(metrics)
    for each in missing:
        if get(each) is not None:
            raise RuntimeError("a missing key was found")
    meter.record("get, missing", READS)
    meter.start()
    seen = sum(1 for _pair in driver.scan(None))
    meter.record("full scan", seen)
    if seen != count:
        raise RuntimeError(f"a scan found {seen} of {count} pairs")
    starts = [key(rng.randrange(count)) for _ in range(RANGES)]
    ranges(driver, starts, "range scans of 100", metrics)
    await asyncio.sleep(PAUSE_S)
    await driver.settle()
    ranges(driver, starts, "range scans of 100, after a pause", metrics)
    metrics["RSS after reads, MB"] = rss_bytes() / 1e6
    await driver.close()
    return metrics


def gets(driver: Driver, keys: list[bytes], name: str, metrics: Metrics) -> None:
    get = driver.get
    meter = Meter(metrics)
    for each in keys:
        if get(each) is None:
            raise RuntimeError("a stored key was not found")
    meter.record(name, len(keys))


def ranges(driver: Driver, starts: list[bytes], name: str, metrics: Metrics) -> None:
    meter = Meter(metrics)
    seen = sum(len(list(islice(driver.scan(start), RANGE))) for start in starts)
    meter.record(name, RANGES)
    if seen < RANGES * RANGE * 0.9:
        raise RuntimeError("range scans returned too few pairs")


async def disk(directory: str) -> Metrics:
    """Measures the disk's raw rate of synced one-page appends."""
    os.makedirs(directory, exist_ok=True)
    descriptor = os.open(os.path.join(directory, "probe"), os.O_RDWR | os.O_CREAT)
    page = os.urandom(4096)
    begin = time.perf_counter()
    for number in range(300):
        os.pwrite(descriptor, page, number * len(page))
        os.fdatasync(descriptor)
    elapsed = time.perf_counter() - begin
    os.close(descriptor)
    return {"disk syncs": 300 / elapsed}


WORKLOADS = {"puts": puts, "batches": batches, "bulk": bulk, "synced": synced, "latencies": latencies, "reads": reads}


def run(name: str, workload: str, directory: str, count: int) -> Metrics:
    if name == "disk":
        return asyncio.run(disk(directory))
    work = WORKLOADS[workload](make_driver(name), directory, count)
    if name in PEERS:
        return asyncio.run(work)
    import uvloop

    return uvloop.run(work)


if __name__ == "__main__":
    print(json.dumps(run(sys.argv[1], sys.argv[2], os.path.abspath(sys.argv[3]), int(sys.argv[4]))))
