"""Benchmarks the object store's data path: three processes with two drives each, accessed through one of them.

    .venv/bin/python -m bench.objects.data_path [--dir /dev/shm] [--mib 64] [--count 16] [--concurrency 1] [--code 4+2]

Bodies are written from memory and reads are discarded. HTTP and client checksums are not included.
"""

import argparse
import asyncio
import itertools
import multiprocessing
import os
import resource
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from multiprocessing.connection import Connection

import uvloop

from net.rpc.bulk import BulkChannel, BulkServer
from net.rpc.factories import create_server, listen
from net.rpc.response_budget import ResponseBudget
from runtime.real import EventLoopNet, SystemRandomness, real_runtime
from services.objects.data import blobs as module
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.drives.interface import FragmentDrive
from services.objects.drives.local import LocalDrive
from services.objects.drives.remote import RemoteDrive, drive_handlers
from services.objects.records import Blob, Drive
from storage.volume import VolumeStore

DRIVES = 2


async def open_drives(directory: str, node: int) -> dict[int, FragmentDrive]:
    runtime = real_runtime(f"{directory}/{node}")
    return {
        DRIVES * node + number: LocalDrive(
            await VolumeStore.open(runtime.disk, f"drives/{number}", clock=runtime.clock, random=runtime.random)
        )
        for number in range(DRIVES)
    }


async def serve(directory: str, node: int, pipe: Connection) -> None:
    server = create_server(net=EventLoopNet())
    BulkServer(server, drive_handlers(await open_drives(directory, node), {}))
    pipe.send(await listen(server, "127.0.0.1:0"))
    loop = asyncio.get_running_loop()
    while True:
        ready = loop.create_future()
        loop.add_reader(pipe.fileno(), ready.set_result, None)
        await ready
        loop.remove_reader(pipe.fileno())
        if pipe.recv() == "end":
            return
        pipe.send(cpu_s())


def child(directory: str, node: int, pipe: Connection) -> None:
    uvloop.run(serve(directory, node, pipe))


def cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


async def measure(options: argparse.Namespace, directory: str, pipes: list[Connection]) -> None:
    drives = DriveSet()
    fragment_drives = await open_drives(directory, 0)
    disk = real_runtime(f"{directory}/0").disk
    for node, pipe in enumerate(pipes, start=1):
        port = pipe.recv()
        for number in range(DRIVES * node, DRIVES * node + DRIVES):
            channel = BulkChannel(f"127.0.0.1:{port}", net=EventLoopNet(), random=SystemRandomness())
            fragment_drives[number] = RemoteDrive(channel, number, disk)
    for number, drive in fragment_drives.items():
        zone = str(number // DRIVES)
        drives.put(
            Drive(number=number, id=b"", node=zone, zone=zone, capacity_bytes=1), drive, is_local=number < DRIVES
        )
    incomplete: set[bytes] = set()
    blobs = BlobStore(drives, SystemRandomness(), ResponseBudget(128 << 20), lambda blob, _: incomplete.add(blob.id))
    size = int(options.mib * (1 << 20))
    content = memoryview(os.urandom(size))
    redundancy = Redundancy(*map(int, options.code.split("+")))

    def used() -> float:
        for pipe in pipes:
            pipe.send("cpu")
        return cpu_s() + sum(pipe.recv() for pipe in pipes)

    async def write() -> None:
        offset = 0

        async def fill(buffer: memoryview) -> int:
            nonlocal offset
            part = content[offset : offset + len(buffer)]
            buffer[: len(part)] = part
            offset += len(part)
            return len(part)

        written.append(await blobs.write(fill, size, redundancy))

    async def read() -> None:
        blob = written[next(read_counter) % len(written)]
        received_bytes = 0
        async for piece in blobs.read(blob, 0, size):
            received_bytes += len(piece)
        assert received_bytes == size

    async def worker(work: Callable[[], Awaitable[None]], remaining: Iterator[int], latencies_ms: list[float]) -> None:
        for _ in remaining:
            before_s = time.perf_counter()
            await work()
            latencies_ms.append((time.perf_counter() - before_s) * 1000)

    written: list[Blob] = []
    read_counter = itertools.count()
    for name, work in (("write", write), ("read", read), ("read", read))[: options.phases]:
        remaining = iter(range(options.count))
        latencies_ms = list[float]()
        cpu_before = used()
        start = time.perf_counter()
        await asyncio.gather(*(worker(work, remaining, latencies_ms) for _ in range(options.concurrency)))
        elapsed = time.perf_counter() - start
        cpu = used() - cpu_before
        gigabytes = options.count * size / 1e9
        latencies_ms.sort()
        print(
            f"{name:6} {options.count} x {options.mib:g} MiB, {options.concurrency} concurrent, {options.code}:"
            f" {1000 * gigabytes / elapsed:7.1f} MB/s, {options.count / elapsed:7.0f}/s, median"
            f" {latencies_ms[len(latencies_ms) // 2]:.2f} ms, {cpu / gigabytes:.2f} CPU s/GB;"
            f" {len(incomplete)} with missing shards"
        )
    for pipe in pipes:
        pipe.send("end")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dir", default=None, help="the directory for the drives")
    parser.add_argument("--mib", type=float, default=64)
    parser.add_argument("--count", type=int, default=16)
    parser.add_argument("--concurrency", "--at-once", type=int, default=1)
    parser.add_argument("--code", default="4+2")
    parser.add_argument("--stripe-mib", type=int, default=1)
    parser.add_argument("--phases", type=int, default=3, help="the number of phases; 1 runs only the writes")
    options = parser.parse_args()
    module.STRIPE_BYTES = options.stripe_mib << 20
    directory = tempfile.mkdtemp(dir=options.dir)
    spawn = multiprocessing.get_context("spawn")
    pipes = []
    try:
        for node in (1, 2):
            parent_end, child_end = spawn.Pipe()
            spawn.Process(target=child, args=(directory, node, child_end), daemon=True).start()
            pipes.append(parent_end)
        uvloop.run(measure(options, directory, pipes))
    finally:
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
