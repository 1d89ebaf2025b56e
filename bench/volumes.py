"""Benchmarks the volume store: `python -m bench.volumes [traffic|opening|memory] [--dir DIRECTORY]`."""

import argparse
import asyncio
import random
import shutil
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import uvloop

from runtime.real import real_runtime
from storage.volume import KEY_BYTES, VolumeStore
from storage.volume.volume_index import LOCATION_BYTES, NeedleLocation
from storage.volume.writer import VolumeOptions
from structures.packed_map import PackedMap

WRITERS = 32
SECONDS = 3.0


class Rate(NamedTuple):
    per_s: float
    cpu_share: float

    def describe(self, size: int) -> str:
        return f"{self.per_s:8.0f}/s {self.per_s * size / 1e6:7.1f} MB/s, {self.cpu_share:4.0%} of a core"


async def open_store(root: str, **options: int) -> VolumeStore:
    runtime = real_runtime(root)
    return await VolumeStore.open(
        runtime.disk, "volumes", clock=runtime.clock, random=runtime.random, options=VolumeOptions(**options)
    )


async def rate(work: Callable[[], Awaitable[object]], seconds: float = SECONDS) -> Rate:
    """Returns the combined rate of WRITERS concurrent workers that call `work`."""
    end = time.perf_counter() + seconds
    count = 0

    async def worker() -> None:
        nonlocal count
        while time.perf_counter() < end:
            await work()
            count += 1

    begin = time.perf_counter()
    cpu = time.process_time()
    await asyncio.gather(*(worker() for _ in range(WRITERS)))
    elapsed_s = time.perf_counter() - begin
    return Rate(count / elapsed_s, (time.process_time() - cpu) / elapsed_s)


async def measure(root: str) -> None:
    store = await open_store(root, volume_bytes_max=128 << 20)
    rng = random.Random(1)
    keys: dict[int, list[bytes]] = {}
    for size in (1 << 10, 64 << 10, 256 << 10):
        data = rng.randbytes(size)
        stored_keys = keys[size] = []

        async def put(data: bytes = data, stored_keys: list[bytes] = stored_keys) -> None:
            key = rng.randbytes(KEY_BYTES)
            await store.put(key, 0, [data])
            stored_keys.append(key)

        print(f"put {size >> 10:4} KiB: {(await rate(put)).describe(size)}")
    for size, stored_keys in keys.items():

        async def get(stored_keys: list[bytes] = stored_keys) -> None:
            await store.get(rng.choice(stored_keys))

        print(f"get {size >> 10:4} KiB: {(await rate(get, 1.0)).describe(size)}")
    for stored_keys in keys.values():
        await store.delete(stored_keys[::2])
    sizes = [volume.size_bytes for volume in store._volumes.values()]
    begin = time.perf_counter()
    while await store.vacuum(bytes_per_s=1e12):
        pass
    elapsed_s = time.perf_counter() - begin
    print(f"vacuum of {sum(sizes) / 1e6:.0f} MB, half of it deleted: {sum(sizes) / elapsed_s / 1e6:.0f} MB/s")
    await store.close()


async def measure_opening(root: str, count: int = 1_000_000) -> None:
    store = await open_store(root)
    rng = random.Random(1)
    for _ in range(count // 10_000):
        await asyncio.gather(*(store.put(rng.randbytes(KEY_BYTES), 0, [b"x" * 100]) for _ in range(10_000)))
    await store.close()
    for name in ("with index files", "by reading headers"):
        begin = time.perf_counter()
        cpu = time.process_time()
        store = await open_store(root)
        print(
            f"open {len(store)} needles {name}: {time.perf_counter() - begin:.2f} s,"
            f" {time.process_time() - cpu:.2f} s of CPU"
        )
        for volume in store._volumes.values():
            if await store._disk.exists(volume.index_path):
                await store._disk.remove(volume.index_path)


def measure_memory(count: int = 200_000) -> None:
    tracemalloc.start()
    index = PackedMap(KEY_BYTES, LOCATION_BYTES)
    rng = random.Random(1)
    value = NeedleLocation(1, 2, 3, 4, 5).encode()
    for _ in range(count):
        index.put(rng.randbytes(KEY_BYTES), value)
    print(f"memory: {tracemalloc.get_traced_memory()[0] / count:.1f} bytes per needle")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", default=["traffic", "opening", "memory"])
    parser.add_argument("--dir", help="the directory for the volumes (default: a temporary directory)")
    options = parser.parse_args()
    for name, work in (("traffic", measure), ("opening", measure_opening)):
        if name in options.workloads:
            root = tempfile.mkdtemp(dir=options.dir)
            try:
                uvloop.run(work(root))
            finally:
                shutil.rmtree(root)
    if "memory" in options.workloads:
        measure_memory()


if __name__ == "__main__":
    main()
