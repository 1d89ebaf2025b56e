"""Benchmarks the lock service: `python -m bench.lock [--seconds S] [--out DIRECTORY]`, or `make bench-lock`.

Compares Orrery's lock service (two processes over three kv nodes) with etcd's lock recipe in Python on three nodes of
Debian's etcd-server. The recipe runs on grpcio, as in client libraries, and on Orrery's gRPC engine, the stronger
baseline. It also runs against Orrery's kv, to separate the service from the store. The systems start with empty storage
on one machine, and take turns with one Python client process.

Uncontended: one session repeatedly acquires and releases a lock, after a warm-up. The recipe's session is connected to
the leader, as the lock service is. Contended: 64 sessions compete for one lock, and each grant is a handover. Watch
events are counted per handover, at the lock processes or the recipe's clients.
"""

import argparse
import asyncio
import json
import re
import sys
import tempfile
import time
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

import grpc.aio
import uvloop

from bench import prerequisites
from bench.lock.recipe import RecipeLock
from bench.report import Headline, print_table, record_headline
from bench.turns import time_in_turns
from cluster.clients.lock import Grant, Locks
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import StatusRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import MaintenanceStub
from net.rpc.factories import create_channel
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.conformance.clusters import EtcdCluster, OrreryCluster

CONTENDERS = 64
START_S_MAX = 60.0
WARM_UP_S = 0.6
"""The warm-up time per system. A new lock process can need a second to find kv's leader."""


@dataclass(frozen=True)
class Result:
    system: str
    pairs_per_s: float
    """Uncontended acquire-release pairs per second."""
    handovers_per_s: float
    events_per_handover: float
    latency_ms: float
    """The median latency of an uncontended pair."""


class ServiceSessions:
    """Sessions of the lock service."""

    def __init__(self, stack: AsyncExitStack, cluster: OrreryCluster) -> None:
        self._stack = stack
        self._cluster = cluster

    async def open_session(self) -> Callable[[str], Awaitable[None]]:
        locks = await self._stack.enter_async_context(
            Locks(
                self._cluster.lock_addresses,
                clock=SystemClock(),
                random=SystemRandomness(),
                net=EventLoopNet(),
                ttl_s=60,
                lock_delay_s=0,
            )
        )

        async def acquire_and_release(name: str) -> None:
            grant: Grant = await locks.acquire(name)
            await locks.release(grant)

        return acquire_and_release

    def events(self) -> int:
        total = 0
        for address in self._cluster.lock_addresses:
            host, _, port = address.rpartition(":")
            with urllib.request.urlopen(f"http://{host}:{int(port) + 2}/metrics", timeout=5) as response:
                match = re.search(r"^orrery_lock_watch_events_total (\S+)", response.read().decode(), re.MULTILINE)
            total += int(float(match[1])) if match is not None else 0
        return total


class RecipeSessions:
    """Sessions of etcd's recipe."""

    def __init__(self, stack: AsyncExitStack, addresses: list[str], *, orrery_engine: bool) -> None:
        self._stack = stack
        self._addresses = addresses
        self._orrery_engine = orrery_engine
        self._session_count = 0
        self._events = 0

    async def open_session(self) -> Callable[[str], Awaitable[None]]:
        address = self._addresses[self._session_count % len(self._addresses)]
        self._session_count += 1
        if self._orrery_engine:
            channel = create_channel(address, net=EventLoopNet(), random=SystemRandomness())
        else:
            channel = grpc.aio.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)])
        self._stack.push_async_callback(channel.close)
        lock = RecipeLock(channel, self._count)
        await lock.open()

        async def acquire_and_release(name: str) -> None:
            await lock.release(await lock.acquire(name))

        return acquire_and_release

    def _count(self, events: int) -> None:
        self._events += events

    def events(self) -> int:
        return self._events


async def measure(
    system: str, sessions: ServiceSessions | RecipeSessions, latencies_s: list[float], seconds: float
) -> Result:
    """Measures contended handovers, and returns them with the summary of the uncontended `latencies_s`."""
    pairs = len(latencies_s) / sum(latencies_s)
    contenders = [await sessions.open_session() for _ in range(CONTENDERS)]
    for index, contender in enumerate(contenders):
        await contender(f"warm-{index}")
    before = sessions.events()
    handovers = 0
    contention_start_s = time.perf_counter()
    end = contention_start_s + seconds

    async def contend(acquire_and_release: Callable[[str], Awaitable[None]]) -> None:
        nonlocal handovers
        while time.perf_counter() < end:
            await acquire_and_release("hot")
            handovers += 1

    await asyncio.gather(*(contend(contender) for contender in contenders))
    rate = handovers / (time.perf_counter() - contention_start_s)
    events = (sessions.events() - before) / max(1, handovers)
    return Result(
        system,
        round(pairs, 1),
        round(rate, 1),
        round(events, 2),
        round(sorted(latencies_s)[len(latencies_s) // 2] * 1e3, 2),
    )


@asynccontextmanager
async def run_orrery(folder: Path) -> AsyncIterator[OrreryCluster]:
    cluster = await asyncio.to_thread(OrreryCluster, folder, services="lock")
    try:
        yield cluster
    finally:
        await asyncio.to_thread(cluster.close)


@asynccontextmanager
async def run_etcd(folder: Path) -> AsyncIterator[EtcdCluster]:
    cluster = await asyncio.to_thread(EtcdCluster, folder)
    try:
        yield cluster
    finally:
        await asyncio.to_thread(cluster.close)


async def leader_first(addresses: list[str]) -> list[str]:
    """Waits until a member reports that it is the leader, and returns the addresses with that member's first."""
    async with asyncio.timeout(START_S_MAX):
        while True:
            for index, address in enumerate(addresses):
                with suppress(grpc.aio.AioRpcError):
                    async with create_channel(address, net=EventLoopNet(), random=SystemRandomness()) as channel:
                        status = await MaintenanceStub(channel).Status(StatusRequest())
                    if status.leader == status.header.member_id:
                        return addresses[index:] + addresses[:index]
            await asyncio.sleep(0.2)


async def run(seconds: float) -> list[Result]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="orrery-bench-")))
        cluster = await stack.enter_async_context(run_orrery(folder / "orrery"))
        peer = await stack.enter_async_context(run_etcd(folder / "etcd"))
        kv = await leader_first(cluster.client_addresses)
        etcd = await leader_first(peer.client_addresses)
        systems: dict[str, ServiceSessions | RecipeSessions] = {
            "orrery": ServiceSessions(stack, cluster),
            "recipe on Orrery's kv": RecipeSessions(stack, kv, orrery_engine=True),
            "recipe on etcd, grpcio client": RecipeSessions(stack, etcd, orrery_engine=False),
            "recipe on etcd, Orrery's gRPC client": RecipeSessions(stack, etcd, orrery_engine=True),
        }
        pairs = {name: partial(await sessions.open_session(), "free") for name, sessions in systems.items()}
        await time_in_turns(pairs, WARM_UP_S)
        latencies_s = await time_in_turns(pairs, seconds)
        return [await measure(name, sessions, latencies_s[name], seconds) for name, sessions in systems.items()]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.lock", description=__doc__.splitlines()[0])
    parser.add_argument(
        "--seconds", type=float, default=4.0, help="the duration of each workload (default: %(default)s)"
    )
    parser.add_argument("--out", type=Path, default=Path("build/bench-lock"), help="the directory for results.json")
    options = parser.parse_args()
    prerequisites.require(prerequisites.ETCD)
    results = uvloop.run(run(options.seconds))
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "results.json").write_text(json.dumps([asdict(result) for result in results], indent=2) + "\n")
    print_table(
        (
            "system",
            "uncontended acquire and release/s",
            "p50, ms",
            "contended handovers/s",
            "watch events per handover",
        ),
        [(r.system, r.pairs_per_s, r.latency_ms, r.handovers_per_s, r.events_per_handover) for r in results],
    )
    service = results[0]
    recipe = results[-1]
    record_headline(Headline("lock: uncontended acquire and release", service.pairs_per_s, "etcd", recipe.pairs_per_s))
    record_headline(
        Headline("lock: handovers among 64 sessions", service.handovers_per_s, "etcd", recipe.handovers_per_s)
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
