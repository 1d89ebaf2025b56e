"""Benchmarks object metadata: `python -m bench.objects.metadata [--seconds S] [--callers N ...]`.

Runs three processes on loopback, as `orrery up` does. In each, a third of the callers sequentially put and then get 1
KiB objects directly through the metadata layer, without HTTP or signatures. Buckets are spread over the shards.

Reports the total operations per second and the CPU time per operation.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import uvloop

from bench.procfs import cpu_seconds
from cluster.service import run
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from runtime.tasks import TaskScope
from services.objects.config import ObjectsConfig, ObjectsSection
from services.objects.errors import S3Error
from services.objects.main import ObjectsService
from services.objects.metadata.buckets import CreateBucket, GetBucket
from services.objects.metadata.objects import GetObject, PutObject
from services.objects.records import InlineData, Version
from tests.conformance.clusters import addresses
from tests.unit.free_ports import free_block

NODES = ("objects-1", "objects-2", "objects-3")
BUCKETS = 12
DATA = os.urandom(1024)


class LoadedService(ObjectsService):
    """An objects service that runs puts and gets as instructed on its standard input."""

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self._load(), name="load")

    async def _load(self) -> None:
        metadata = self._metadata
        assert metadata is not None
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)

        async def put(key: str, bucket: str) -> None:
            version = Version(
                modified_ms=int(time.time() * 1000),
                owner="bench",
                size=len(DATA),
                etag="0" * 32,
                content=InlineData(DATA),
            )
            await metadata.propose(PutObject(bucket=bucket, key=key, version=version))

        async def get(key: str, bucket: str) -> None:
            await metadata.query(GetObject(bucket=bucket, key=key))

        while line := await reader.readline():
            command_name, callers, seconds = line.decode().split()
            if command_name == "buckets":
                for number in range(BUCKETS):
                    try:
                        await metadata.propose(CreateBucket(bucket=f"b{number}", owner="bench", created_ms=0))
                    except S3Error:
                        await metadata.query(GetBucket(bucket=f"b{number}"))
                print(0, flush=True)
                continue
            operation = put if command_name == "put" else get
            end_s = time.monotonic() + float(seconds)
            counts = await asyncio.gather(*(self._repeat(operation, each, end_s) for each in range(int(callers))))
            print(sum(counts), flush=True)

    async def _repeat(self, operation: Callable[[str, str], Awaitable[None]], caller: int, end_s: float) -> int:
        count = 0
        while time.monotonic() < end_s:
            await operation(f"{self.config.node}/{caller}/{count % 1000}", f"b{(caller + count) % BUCKETS}")
            count += 1
        return count


def serve(node: str, folder: Path, base: int) -> None:
    index = NODES.index(node)
    members = tuple(f"{name}={peer}" for name, peer in zip(NODES, addresses(base, "objects", "peer"), strict=True))
    config = ObjectsConfig(
        node=node,
        data_dir=str(folder / node),
        admin=AdminSection(listen=addresses(base, "objects", "admin")[index]),
        objects=ObjectsSection(
            members=members,
            listen=addresses(base, "objects", "client")[index],
            grpc_listen=addresses(base, "objects", "grpc")[index],
        ),
    )
    uvloop.run(run(LoadedService, config, StopSignal()))


def run_command(processes: Sequence[subprocess.Popen[str]], command_name: str, callers: int, seconds: float) -> int:
    """Sends a command to all processes and returns their total operation count."""
    share, remainder = divmod(callers, len(processes))
    for index, process in enumerate(processes):
        assert process.stdin is not None
        process_callers = share + 1 if index < remainder else share
        process.stdin.write(f"{command_name} {process_callers} {seconds}\n")
        process.stdin.flush()
    return sum(int(process.stdout.readline()) for process in processes if process.stdout is not None)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.objects.metadata", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=4.0, help="the duration per workload (default: %(default)s)")
    parser.add_argument(
        "--callers", nargs="+", type=int, default=[32, 64], help="concurrent callers across all three processes"
    )
    parser.add_argument("--serve", nargs=3, metavar=("NODE", "DIRECTORY", "PORTS"), help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(options.serve[0], Path(options.serve[1]), int(options.serve[2]))
        return 0
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as folder:
        base = str(free_block())
        command = [sys.executable, "-m", "bench.objects.metadata", "--serve"]
        processes = [
            subprocess.Popen([*command, node, folder, base], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            for node in NODES
        ]
        try:
            run_command(processes, "buckets", 0, 0)
            print(f"{'':8} {'callers':>7} {'ops/s':>9} {'CPU us':>7}")
            for command_name in ("put", "get"):
                for callers in options.callers:
                    before = sum(cpu_seconds(process.pid) for process in processes)
                    operations = run_command(processes, command_name, callers, options.seconds)
                    used_s = sum(cpu_seconds(process.pid) for process in processes) - before
                    print(
                        f"{command_name:8} {callers:>7} {operations / options.seconds:>9.0f}"
                        f" {used_s / operations * 1e6:>7.0f}",
                        flush=True,
                    )
        finally:
            for process in processes:
                process.kill()
                process.wait()
    return 0


if __name__ == "__main__":
    sys.exit(main())
