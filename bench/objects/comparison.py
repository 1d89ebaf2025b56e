"""Measures the hourly comparison of metadata with the drives, when nothing needs repair.

    .venv/bin/python -m bench.objects.comparison [--blobs 100000]

Metadata and drives are in memory. Drives return their digests immediately, like real ones, which maintain them.
"""

import argparse
import asyncio
import os
import time

from services.objects.data.blobs import STRIPE_BYTES
from services.objects.drives.interface import FragmentName
from services.objects.metadata.versions import index_blob
from services.objects.protection.comparison import (
    INITIAL_GROUPS_PER_COMPARISON,
    compare_metadata_with_drives,
    next_prefix_batch_size,
)
from services.objects.protection.placement_planner import IN_PLACE, PlacementPlanner
from services.objects.records import Blob, Bucket
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.unit.services.objects.protection.small_store import DEFAULT_REDUNDANCY, SmallStore

BUCKET = Bucket(name="photos", number=1, owner="ann", created_ms=1)
BATCH = 1000


class CachedDigestDrive(MemoryDrive):
    """Computes its digests once."""

    cached_digests = b""

    async def digests(self) -> bytes:
        self.cached_digests = self.cached_digests or await super().digests()
        return self.cached_digests


async def main(count: int) -> None:
    store = SmallStore()
    for number in store.drives:
        store.drives[number] = CachedDigestDrive()
        store.set_state(number, store.set.drive_records[0].state)
    state = store.metadata.shards[0].machine.state
    for number in range(count):
        blob = Blob(os.urandom(16), STRIPE_BYTES, STRIPE_BYTES, 4, tuple(store.drives))
        index_blob(state, blob, BUCKET, b"v" + bytes(40))
        for drive in store.drives.values():
            drive.shards[FragmentName(blob.id, 0)] = 0, b""
        if number % BATCH == BATCH - 1 or number == count - 1:
            state.commit_command()
            state.write_batch()
    for drive in store.drives.values():
        await drive.digests()
    prefixes = range(256)
    span = INITIAL_GROUPS_PER_COMPARISON
    healthy = 0
    start_s = time.process_time()
    while prefixes:
        comparison = await compare_metadata_with_drives(store.metadata, store.set, prefixes[:span], 0)
        prefixes = prefixes[span:]
        span = next_prefix_batch_size(span, comparison)
        planner = PlacementPlanner(store.set, DEFAULT_REDUNDANCY)
        healthy += sum(planner.plan(known.blob) == IN_PLACE for known in comparison.blobs)
        assert not comparison.lacking
    elapsed_s = time.process_time() - start_s
    assert healthy == count
    print(f"{count:,} blobs on 6 drives: {elapsed_s:.2f} s of CPU time, {elapsed_s / count * 1e6:.1f} µs per blob")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--blobs", type=int, default=100_000)
    asyncio.run(main(parser.parse_args().blobs))
