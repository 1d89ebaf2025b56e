"""Benchmarks replication: `python -m bench.replica [--directory DIRECTORY] [--seconds S] [--sizes BYTES ...]`.

Runs three processes on loopback with a state machine that only counts, so only consensus is measured. The leader's
process proposes commands of one size, with IN_FLIGHT_BYTES outstanding. A directory under /dev/shm removes the disk
from the measurement and shows the CPU limit.

Reports acknowledged MB/s, and the CPU seconds per GB and peak RSS of the leader and the followers.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Container, Iterator, Mapping, Sequence
from pathlib import Path

import uvloop

from bench.procfs import cpu_seconds
from bench.report import print_table
from cluster.replica import Replica
from cluster.service import run
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.service.replicated import ReplicatedService
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from runtime.tasks import TaskScope
from tests.conformance.clusters import addresses
from tests.unit.free_ports import free_block

NODES = ("replica-1", "replica-2", "replica-3")
IN_FLIGHT_BYTES = 16 << 20
IN_FLIGHT_MAX = 1024
TIMEOUT_S = 60.0


class Counter:
    """A state machine that only counts its commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
        self.count += len(commands)
        return [0] * len(commands)

    def snapshot(self) -> Iterator[bytes]:
        yield self.count.to_bytes(8, "little")

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.count = int.from_bytes(b"".join([chunk async for chunk in chunks]), "little")


class CounterConfig(ReplicatedConfig, frozen=True, kw_only=True):
    """The configuration of a replica without client endpoints."""

    replicas: ReplicationSection

    @property
    def endpoints(self) -> Mapping[str, str]:
        return {}


class CounterService(ReplicatedService[CounterConfig]):
    """Proposes commands once it is the leader, and reports the start and end of each size to the parent process."""

    name = "replica"
    sizes: Sequence[int] = ()
    seconds = 0.0

    async def open(self) -> None:
        await super().open()
        self._replica: Replica[int] = await self.host.open_replica(1, Counter())

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self._load(), name="load")

    async def _load(self) -> None:
        is_leader = asyncio.Event()
        self._replica.on_leadership(lambda leadership: is_leader.set() if leadership.is_self else None)
        await is_leader.wait()
        await self._replica.read_barrier(timeout_s=TIMEOUT_S)
        for size in self.sizes:
            print("begin", self.config.node, size, flush=True)
            start_s = time.monotonic()
            in_flight = max(1, min(IN_FLIGHT_MAX, IN_FLIGHT_BYTES // size))
            counts = await asyncio.gather(
                *(self._propose(os.urandom(size), start_s + self.seconds) for _ in range(in_flight))
            )
            print("end", self.config.node, sum(counts) * size, time.monotonic() - start_s, flush=True)

    async def _propose(self, command: bytes, end_s: float) -> int:
        count = 0
        while time.monotonic() < end_s:
            await self._replica.propose(command, timeout_s=TIMEOUT_S)
            count += 1
        return count


def peak_rss_mib(pid: int) -> int:
    """Returns the peak RSS in MiB since `reset_peak_rss` (see proc(5))."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) >> 10


def reset_peak_rss(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def serve(node: str, folder: Path, base: int) -> None:
    members = tuple(f"{name}={peer}" for name, peer in zip(NODES, addresses(base, "kv", "peer"), strict=True))
    config = CounterConfig(
        node=node,
        data_dir=str(folder / node),
        admin=AdminSection(listen=addresses(base, "kv", "admin")[NODES.index(node)]),
        replicas=ReplicationSection(members=members),
    )
    uvloop.run(run(CounterService, config, StopSignal()))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.replica", description=__doc__.splitlines()[0])
    parser.add_argument("--directory", type=Path, help="the directory for the logs (default: a temporary directory)")
    parser.add_argument("--seconds", type=float, default=5.0, help="the duration per size (default: %(default)s)")
    parser.add_argument(
        "--sizes", nargs="+", type=int, default=[1 << 10, 64 << 10, 1 << 20], help="command sizes in bytes"
    )
    parser.add_argument("--serve", nargs=2, metavar=("NODE", "PORTS"), help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        CounterService.sizes = options.sizes
        CounterService.seconds = options.seconds
        serve(options.serve[0], options.directory, int(options.serve[1]))
        return 0
    with tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=options.directory) as folder:
        base = free_block()
        arguments = ["--directory", folder, "--seconds", str(options.seconds), "--sizes", *map(str, options.sizes)]
        reader, writer = os.pipe()
        processes = {
            node: subprocess.Popen(
                [sys.executable, "-m", "bench.replica", *arguments, "--serve", node, str(base)], stdout=writer
            )
            for node in NODES
        }
        os.close(writer)
        try:
            rows = []
            with os.fdopen(reader) as lines:
                for _ in options.sizes:
                    _, leader, size = lines.readline().split()
                    pids = [processes[node].pid for node in sorted(NODES, key=lambda node: node != leader)]
                    for pid in pids:
                        reset_peak_rss(pid)
                    before = [cpu_seconds(pid) for pid in pids]
                    _, _, replicated_bytes, elapsed_s = lines.readline().split()
                    gigabytes = int(replicated_bytes) / 1e9
                    cpu = [
                        (cpu_seconds(pid) - before_s) / gigabytes for pid, before_s in zip(pids, before, strict=True)
                    ]
                    peaks = [peak_rss_mib(pid) for pid in pids]
                    mb_per_s = gigabytes * 1000 / float(elapsed_s)
                    rows.append((int(size), mb_per_s, cpu[0], sum(cpu[1:]) / 2, peaks[0], max(peaks[1:])))
            cpu_columns = ("leader CPU, s/GB", "follower CPU, s/GB")
            print_table(("command bytes", "MB/s", *cpu_columns, "leader peak RSS, MiB", "follower peak RSS, MiB"), rows)
        finally:
            for process in processes.values():
                process.kill()
                process.wait()
    return 0


if __name__ == "__main__":
    sys.exit(main())
