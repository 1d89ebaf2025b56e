"""Benchmarks log compaction: `python -m bench.compaction [--keys N] [--updates N] [--compression NAME]`.

Writes all keys repeatedly, in batches of 100 records of 100 bytes. Prints one line of JSON with the duration of the
entire compaction, until the new segments are installed, and the peak memory of the worker process.
"""

import argparse
import asyncio
import json
import multiprocessing
import random
import re
import resource
import tempfile
import time
from pathlib import Path

from runtime.real import real_runtime
from services.broker.cleaning.compactor import Compactor
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.partitions import Partitions, ScheduleCompactions, encode_append_command
from services.broker.wire.compression import Compression
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogOptions, LogStore

TOPIC = bytes(16)
BATCH_RECORDS = 100


def peak_rss_kib(process: int | None) -> int:
    """Returns peak RSS in KiB. `ru_maxrss` would include the parent's memory at the time of the fork."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return 0
    return int(re.findall(r"VmHWM:\s+(\d+) kB", status + "VmHWM: 0 kB")[0])


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--updates", type=int, default=10)
    parser.add_argument("--compression", choices=[each.name.lower() for each in Compression], default="none")
    options = parser.parse_args()
    compression = Compression[options.compression.upper()]
    rng = random.Random(1)
    with tempfile.TemporaryDirectory() as directory:
        runtime = real_runtime(directory)
        store = await LogStore.open(runtime.disk, "logs", RecordBatchFraming(), {})
        partitions = Partitions(store, [])
        for _ in range(options.updates):
            for first in range(0, options.keys, BATCH_RECORDS):
                records = [
                    KafkaRecord(b"key-%d" % key, rng.randbytes(50).hex().encode(), 0)
                    for key in range(first, min(first + BATCH_RECORDS, options.keys))
                ]
                batch = memoryview(encode_batch(records, compression=compression))
                partitions.apply(memoryview(encode_append_command([((TOPIC, 0), batch)], 1, 0))[1:])
            if store.must_pause:
                await store.pause()
        partition = partitions.get_or_create(TOPIC, 0)
        # Compaction skips the active segment, so roll a new one.
        partition.log.options = LogOptions(segment_bytes=1)
        partitions.apply(memoryview(encode_append_command([((TOPIC, 0), batch)], 1, 0))[1:])
        partition.log.options = LogOptions()
        before_bytes = partition.log.size_bytes
        ScheduleCompactions(0, [(TOPIC, 0, partition.log.capture_state().segments[-1].first_offset, 0)]).apply(
            partitions
        )
        start_s = time.perf_counter()
        compaction = asyncio.create_task(Compactor(runtime, store, partitions).compact(partition))
        peak_kib = 0
        while not compaction.done():
            await asyncio.wait([compaction], timeout=0.05)
            peak_kib = max([peak_kib, *(peak_rss_kib(child.pid) for child in multiprocessing.active_children())])
        await compaction
        elapsed_s = time.perf_counter() - start_s
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        results = {
            "records": options.keys * options.updates,
            "compression": compression.name.lower(),
            "before_mb": before_bytes / 1e6,
            "after_mb": partition.log.size_bytes / 1e6,
            "seconds": elapsed_s,
            "cpu_seconds": children.ru_utime + children.ru_stime,
            "worker_peak_mib": peak_kib / 1024,
            "clean_to": partition.clean_to,
        }
        print(
            json.dumps(
                {name: round(value, 1) if isinstance(value, float) else value for name, value in results.items()}
            )
        )
        await store.close()


if __name__ == "__main__":
    asyncio.run(main())
