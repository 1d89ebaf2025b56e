"""Measures the throughput, delay and memory of three scheduler nodes: `make bench-scheduler`."""

import argparse
import asyncio
import math
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import uvloop

from bench.procfs import cpu_seconds
from bench.report import print_table
from cluster.clients.queue.calls import call_with_retries
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2 as pb
from cluster.pb.orrery.scheduler.v1.scheduler_pb2_grpc import SchedulerStub
from net.http import HttpServer, Request, Response
from net.rpc.factories import create_channel
from runtime.real import real_runtime
from services.scheduler.timing import format_time, load_zone, parse_time
from tests.conformance.clusters import OrreryCluster

WRITERS = 64
LEAD_FACTOR = 1.25
"""The safety factor on the estimated time to create the schedules that come due during the benchmark."""
LATER_S = 3600
WARM_UP_S = 3.0
DRAIN_S_MAX = 10.0


def peak_memory_mb(pid: int) -> float:
    """Returns the peak resident size of a process."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


async def measure(nodes: list[dict[str, Any]], schedules: int, rate: int, seconds: int) -> None:
    """Creates the schedules, and prints the results of the runs that are due in the following `seconds`."""
    runtime = real_runtime("")
    utc = load_zone("UTC")
    delays_ms: dict[str, float] = {}
    window_ms = range(0)
    arrivals = 0

    async def receive(request: Request) -> Response:
        nonlocal arrivals
        arrivals += 1
        run_id = request.headers.get("idempotency-key", "")
        if (due_ms := parse_time(run_id.partition("@")[2], utc)) in window_ms:
            delays_ms.setdefault(run_id, time.time() * 1000 - due_ms)
        return Response(200)

    webhook = HttpServer(runtime.net, runtime.clock, "127.0.0.1:0", receive)
    await webhook.start()
    leader = max(nodes, key=lambda node: node["role"] == "leader")
    channel = create_channel(leader["endpoints"]["scheduler"], net=runtime.net, random=runtime.random)
    target = pb.Target(http=pb.HttpTarget(url=f"http://{webhook.address}/"))

    async def write_schedules(numbers: Iterator[int], start_s: float) -> None:
        for number in numbers:
            schedule = pb.Schedule(
                name=f"job-{number}",
                expression=f"every {schedules * 1000 // rate}ms",
                start_time=format_time(int(start_s * 1000) + number * 1000 // rate),
                target=target,
            )
            await call_with_retries(SchedulerStub(channel).Put, schedule)

    async def create_schedules(numbers: range, start_s: float) -> float:
        """Returns the number of schedules created per second."""
        remaining = iter(numbers)
        began_s = time.time()
        await asyncio.gather(*(write_schedules(remaining, start_s) for _ in range(WRITERS)))
        return len(numbers) / (time.time() - began_s)

    try:
        # Runs that are due during the creation would slow it down and leave a backlog in the measured window. The
        # schedules that are not due before the window ends are therefore created first, which shows the creation rate.
        due = range(min(schedules, rate * math.ceil(WARM_UP_S + seconds + 1)))
        creation_rate = await create_schedules(range(len(due), schedules) or due, time.time() + LATER_S)
        start_s = 0.0
        lead_s = LEAD_FACTOR * len(due) / creation_rate
        while time.time() > start_s + WARM_UP_S / 3:  # A creation that ended too late is repeated.
            start_s = time.time() + lead_s
            lead_s *= 2
            await create_schedules(due, start_s)
        first_ms = int((start_s + WARM_UP_S) * 1000)
        window_ms = range(first_ms, first_ms + seconds * 1000)
        await asyncio.sleep(first_ms / 1000 - time.time())
        cpu_before_s = [cpu_seconds(node["pid"]) for node in nodes]
        arrivals = 0
        await asyncio.sleep(seconds)
        runs = max(1, arrivals)
        cpu_s = [cpu_seconds(node["pid"]) - before for node, before in zip(nodes, cpu_before_s, strict=True)]
        while len(delays_ms) < rate * seconds and time.time() < window_ms.stop / 1000 + DRAIN_S_MAX:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    finally:
        await channel.close()
        await webhook.stop()
    missing = rate * seconds - len(delays_ms)
    delays = sorted(delays_ms.values()) + [math.inf] * missing
    rows = [
        ("schedules", schedules),
        ("schedules created per second", creation_rate),
        ("runs per second", runs / seconds),
        ("delay, minimum (ms)", delays[0]),
        ("delay, p50 (ms)", delays[len(delays) // 2]),
        ("delay, p99 (ms)", delays[len(delays) * 99 // 100]),
        ("CPU time per run, busiest process (ms)", max(cpu_s) * 1000 / runs),
        ("CPU time per run, all processes (ms)", sum(cpu_s) * 1000 / runs),
        ("peak memory of the largest process (MB)", max(peak_memory_mb(node["pid"]) for node in nodes)),
    ]
    print_table(("measurement", "Orrery"), rows)
    if missing > 0:
        raise SystemExit(f"{missing} of {rate * seconds} runs did not arrive")


def main() -> None:
    """Runs the benchmark on a temporary cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--schedules", type=int, default=100_000)
    parser.add_argument("--rate", type=int, default=1000, help="due runs per second; a divisor of --schedules")
    parser.add_argument("--seconds", type=int, default=20)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, closing(OrreryCluster(Path(folder), services="scheduler")) as cluster:
        nodes = [row for row in cluster.status() if row["service"] == "scheduler"]
        uvloop.run(measure(nodes, arguments.schedules, arguments.rate, arguments.seconds))


if __name__ == "__main__":
    main()
