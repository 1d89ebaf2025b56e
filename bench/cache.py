"""Throughput of the cache relative to redis-server: `python -m bench.cache`, or `make bench-cache`.

Requires Debian's redis-server and redis-benchmark. The peer is a primary with two replicas, all with `appendfsync
always`. The last rows compare `cache.acknowledge=two` with `appendfsync everysec`. Redis replies before its replicas
have a write, whereas Orrery waits for a second node; one row makes Redis wait too, with WAIT 1 after each SET. The
client uses 50 connections and random keys or members, with one request at a time and with pipelines of 16. The two
servers alternate, because a machine's speed drifts. CPU time is summed over the three processes. `cache_memory.py`
compares memory use. The target for unpipelined writes with the default settings is 0.65 times Redis's rate.
"""

import argparse
import asyncio
import re
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple, cast

import uvloop

from bench import prerequisites
from bench.cache_memory import KEYS as MEMORY_KEYS
from bench.cache_memory import compare_memory
from bench.procfs import precise_cpu_seconds
from bench.report import Headline, format_ratio, print_table, record_headline
from tests.conformance.clusters import ORRERY, OrreryCluster, addresses, wait_for
from tests.unit.free_ports import free_block

COMMANDS = ("SET", "GET", "INCR", "LPUSH", "RPOP", "SADD", "HSET", "ZADD")
"""In this order, GET finds the keys of SET, and RPOP the elements of LPUSH."""
PIPELINE = 16
PIPELINED_FACTOR = 6
"""A pipelined load has this many times the requests."""
KEYS = 100_000
SET_MEMBERS = 10_000_000
"""SADD draws from a larger range, because adding an existing member is not a write."""
ROUNDS_S_MAX = 330.0
"""No further round starts if it would end later than this."""
CONNECTIONS = 50
HEADLINES = {"GET": "Redis", "SET": "Redis, appendfsync always", "SET, pipelined": "Redis, appendfsync always"}
"""The workloads in the summary table, with the description of the peer."""
SET = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000001\r\n$3\r\nabc\r\n"
WAIT = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"


class Server(NamedTuple):
    """A primary and its replicas."""

    port: str
    pids: Sequence[int]
    admin_addresses: Sequence[str] = ()


class Rate(NamedTuple):
    """The result of one load on one server."""

    per_s: float
    median_ms: float
    cpu_us: float = 0.0
    """CPU time per request."""


@contextmanager
def run_redis(folder: Path, *settings: str) -> Iterator[Server]:
    """Runs a redis-server."""
    port = str(free_block())
    folder.mkdir()
    command = ["redis-server", "--port", port, "--bind", "127.0.0.1", "--dir", str(folder), "--save", "", *settings]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    try:
        wait_for("redis-server responds", lambda: "PONG" in _cli(port, "ping"), 30)
        yield Server(port, [server.pid])
    finally:
        server.kill()
        server.wait()


@contextmanager
def run_replicated_redis(folder: Path, appendfsync: str) -> Iterator[Server]:
    """Runs a redis-server with two replicas."""
    settings = "--appendonly", "yes", "--appendfsync", appendfsync, "--repl-diskless-sync-delay", "0"
    with ExitStack() as servers:
        port, pids, _ = servers.enter_context(run_redis(folder / "primary", *settings))
        for name in ("replica-1", "replica-2"):
            replica = servers.enter_context(run_redis(folder / name, *settings, "--replicaof", "127.0.0.1", port))
            pids = [*pids, *replica.pids]
        wait_for("the replicas are online", lambda: _cli(port, "info", "replication").count("state=online") == 2, 60)
        yield Server(port, pids)


@contextmanager
def run_orrery(folder: Path, command: Path = ORRERY, options: Sequence[str] = ()) -> Iterator[Server]:
    """Runs three nodes of the cache."""
    with closing(OrreryCluster(folder / "cluster", services="cache", options=options, orrery=command)) as cluster:
        rows = [row for row in cluster.status() if row["service"] == "cache"]
        primary = next(row for row in rows if row["role"] == "leader")
        port = primary["endpoints"]["redis"].rpartition(":")[2]
        yield Server(port, [row["pid"] for row in rows], addresses(cluster.port_base, "cache", "admin"))


def _cli(port: str, *arguments: str) -> str:
    return subprocess.run(["redis-cli", "-p", port, *arguments], capture_output=True, text=True, check=False).stdout


def _cpu_s(server: Server) -> float:
    return sum(precise_cpu_seconds(pid) for pid in server.pids)


def measure(server: Server, command: str, pipeline: int, requests: int) -> Rate:
    """Runs redis-benchmark, and waits until the replicas have caught up."""
    _cli(server.port, "del", "myset", "myhash", "myzset")
    requests *= PIPELINED_FACTOR if pipeline > 1 else 1
    options = ["-p", server.port, "-t", command, "-n", str(requests), "-P", str(pipeline), "-c", str(CONNECTIONS), "-q"]
    options += ["-r", str(SET_MEMBERS if command == "SADD" else KEYS)]
    before_s = _cpu_s(server)
    output = subprocess.run(["redis-benchmark", *options], capture_output=True, text=True, check=True).stdout
    subprocess.run(
        ["redis-cli", "-p", server.port], input=b"incr barrier\nwait 2 10000\n", capture_output=True, check=True
    )
    per_s, median_ms = re.findall(r"([\d.]+) requests per second, p50=([\d.]+) msec", output)[-1]
    return Rate(float(per_s), float(median_ms), (_cpu_s(server) - before_s) / requests * 1e6)


class ClosedLoopClient(asyncio.Protocol):
    """A closed-loop client: sends the next request when the previous reply arrives."""

    def __init__(self, request: bytes, reply_bytes: int, latencies_s: list[float], requests: int) -> None:
        self._request = request
        self._reply_bytes = self._remaining_bytes = reply_bytes
        self._latencies_s = latencies_s
        self._requests = requests
        self.done = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._send()

    def _send(self) -> None:
        self._sent_s = time.perf_counter()
        self._transport.write(self._request)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            self.done.set_exception(exc or ConnectionResetError("the server has closed a connection"))

    def data_received(self, data: bytes) -> None:
        self._remaining_bytes -= len(data)
        if self._remaining_bytes:
            return
        self._remaining_bytes = self._reply_bytes
        self._latencies_s.append(time.perf_counter() - self._sent_s)
        if len(self._latencies_s) < self._requests:
            self._send()
        elif not self.done.done():
            self.done.set_result(None)


async def measure_raw(server: Server, request: bytes, reply_bytes: int, requests: int) -> Rate:
    """Measures a request of several commands, which redis-benchmark cannot send."""
    latencies_s: list[float] = []
    loop = asyncio.get_running_loop()
    begin_s = time.perf_counter()
    before_s = _cpu_s(server)
    create_client = partial(ClosedLoopClient, request, reply_bytes, latencies_s, requests)
    clients = [
        (await loop.create_connection(create_client, "127.0.0.1", int(server.port)))[1] for _ in range(CONNECTIONS)
    ]
    await asyncio.gather(*(each.done for each in clients))
    per_s = len(latencies_s) / (time.perf_counter() - begin_s)
    return Rate(per_s, median(latencies_s) * 1000, (_cpu_s(server) - before_s) / len(latencies_s) * 1e6)


def run_round(orrery: Server, redis: Server, requests: int) -> Iterator[tuple[str, tuple[Rate, Rate]]]:
    """Runs each load on both servers, and yields its title and the two results."""
    for pipeline in (PIPELINE, 1):
        for command in COMMANDS:
            title = command if pipeline == 1 else f"{command}, pipelined"
            yield title, (measure(orrery, command, pipeline, requests), measure(redis, command, pipeline, requests))
    yield (
        "SET, acknowledged by a replica",
        (
            uvloop.run(measure_raw(orrery, SET, len(b"+OK\r\n"), requests)),
            uvloop.run(measure_raw(redis, SET + WAIT, len(b"+OK\r\n:1\r\n"), requests)),
        ),
    )


def run_unsynced_round(orrery: Server, redis: Server, requests: int) -> Iterator[tuple[str, tuple[Rate, Rate]]]:
    """Runs SET on two servers that sync once per second, and yields each load's title and the two results."""
    for title, pipeline in (("SET, `everysec`", 1), ("SET, pipelined, `everysec`", PIPELINE)):
        yield title, (measure(orrery, "SET", pipeline, requests), measure(redis, "SET", pipeline, requests))


def print_throughput(results: dict[str, list[tuple[Rate, Rate]]]) -> None:
    """Prints the medians of both servers and the range of the ratios within a round, and records the headlines."""
    rows = []
    medians = {}
    for title in sorted(results, key=lambda title: title not in COMMANDS):
        ratios = [orrery.per_s / redis.per_s for orrery, redis in results[title]]
        medians[title] = [Rate(*map(median, zip(*rates, strict=True))) for rates in zip(*results[title], strict=True)]
        orrery, redis = medians[title]
        ratio = f"{format_ratio(orrery.per_s / redis.per_s)} ({min(ratios):.2f} to {max(ratios):.2f})"
        rows.append(
            (title, orrery.per_s, redis.per_s, ratio, orrery.median_ms, redis.median_ms, orrery.cpu_us, redis.cpu_us)
        )
    details = [f"{system} {metric}" for metric in ("p50, ms", "CPU, µs") for system in ("Orrery", "Redis")]
    print_table(("command", "Orrery, per s", "Redis, per s", "ratio (range)", *details), rows)
    for title, peer_name in HEADLINES.items():
        record_headline(Headline(f"cache: {title}", medians[title][0].per_s, peer_name, medians[title][1].per_s))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.cache", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument(
        "--requests", type=int, default=40_000, help="the requests per unpipelined workload (default: %(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=5, help="the maximum number of rounds (default: %(default)s)")
    parser.add_argument("--memory-keys", type=int, default=MEMORY_KEYS, help="the keys per memory measurement")
    options = parser.parse_args()
    prerequisites.require(prerequisites.REDIS, prerequisites.REDIS_TOOLS)
    results: dict[str, list[tuple[Rate, Rate]]] = defaultdict(list)
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as name:
        folder = Path(name)
        with run_orrery(folder) as orrery, run_replicated_redis(folder, "always") as redis:
            start_s = time.monotonic()
            for rounds in range(1, options.rounds + 1):
                for title, pair in run_round(orrery, redis, options.requests):
                    results[title].append(pair)
                if (time.monotonic() - start_s) / rounds * (rounds + 1) > ROUNDS_S_MAX:
                    break
        unsynced = folder / "unsynced"
        with (
            run_orrery(unsynced, options=("--set", "cache.acknowledge=two")) as orrery,
            run_replicated_redis(unsynced, "everysec") as redis,
        ):
            for _ in range(rounds):
                for title, pair in run_unsynced_round(orrery, redis, options.requests):
                    results[title].append(pair)
        print(f"Values are medians; rounds: {rounds}. CPU time is per request, summed over the three processes.\n")
        print_throughput(results)
        with run_redis(folder / "standalone") as standalone:
            rows = list(compare_memory(standalone.port, options.memory_keys))
        print("Memory per key is the growth of RSS for Orrery, and of `used_memory` for Redis.\n")
        print_table(("value", "Orrery, bytes", "Redis, bytes"), rows)


if __name__ == "__main__":
    main()
