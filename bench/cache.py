"""What the cache carries, beside redis-server: `python -m bench.cache [--rounds 7]`, or `make bench-cache`.

Needs Debian's redis-server. Its redis-benchmark sends the same to all of them: 50 connections, one request at a time
and 16 together. Three nodes of ours acknowledge what two of them have written; beside them stands a redis-server that
is alone, and keeps everything in memory. Then each SET must be on two nodes: redis-server has two replicas, and its
clients send WAIT 1 behind each SET. The two take turns, since a machine's speed changes within minutes.
`cache_memory.py` compares what values take up.
"""

import argparse
import asyncio
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple, cast

import uvloop

from bench.cache_memory import compared
from tests.conformance.clusters import OrreryCluster
from tests.unit.free_ports import free_block

LOADS = {"GET": ("get", 1), "SET": ("set", 1), "GET, 16 together": ("get", 16), "SET, 16 together": ("set", 16)}
CONNECTIONS = 50
SET = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000001\r\n$3\r\nabc\r\n"
WAIT = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"


class Rate(NamedTuple):
    """What a server has carried."""

    per_s: float
    half_ms: float
    """How long half of the requests took at most."""


@contextmanager
def redis(folder: Path, *settings: str) -> Iterator[str]:
    """A redis-server; gives its port."""
    port = str(free_block())
    command = ["redis-server", "--port", port, "--bind", "127.0.0.1", "--dir", str(folder), "--save", "", *settings]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    try:
        _until(port, "ping", "PONG")
        yield port
    finally:
        server.terminate()
        server.wait()


@contextmanager
def replicated_redis(folder: Path) -> Iterator[str]:
    """A redis-server with two replicas; gives its port."""
    with ExitStack() as servers:
        port = servers.enter_context(redis(folder))
        for name in ("one", "two"):
            (folder / name).mkdir()
            replica = servers.enter_context(redis(folder / name, "--replicaof", "127.0.0.1", port))
            _until(replica, "info", "master_link_status:up")
        yield port


def _until(port: str, command: str, wanted: str) -> None:
    while (
        wanted.encode()
        not in subprocess.run(["redis-cli", "-p", port, command], capture_output=True, check=False).stdout
    ):
        time.sleep(0.05)


@contextmanager
def orrery(folder: Path) -> Iterator[str]:
    """Three nodes; gives the port of the one that owns the keys."""
    cluster = OrreryCluster(folder / "cluster", services="cache")
    try:
        owner = next(row for row in cluster.status() if row["role"] == "leader")
        yield owner["endpoints"]["redis"].rpartition(":")[2]
    finally:
        cluster.close()


def measure(port: str, command: str, together: int, requests: int) -> Rate:
    """Lets redis-benchmark send a command."""
    options = ["-p", port, "-t", command, "-n", str(requests * (8 if together > 1 else 1)), "-P", str(together), "-q"]
    done = subprocess.run(["redis-benchmark", *options], capture_output=True, text=True, check=True).stdout
    found = re.findall(r"([\d.]+) requests per second, p50=([\d.]+) msec", done)[-1]
    return Rate(*map(float, found))


class Asker(asyncio.Protocol):
    """Sends a request again when its reply has come, until all are sent."""

    def __init__(self, request: bytes, reply_bytes: int, took_s: list[float], requests: int) -> None:
        self._request = request
        self._reply_bytes = self._left = reply_bytes
        self._took_s = took_s
        self._requests = requests
        self.done = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._ask()

    def _ask(self) -> None:
        self._asked_s = time.perf_counter()
        self._transport.write(self._request)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            self.done.set_exception(exc or ConnectionResetError("the server has closed a connection"))

    def data_received(self, data: bytes) -> None:
        self._left -= len(data)
        if self._left:
            return
        self._left = self._reply_bytes
        self._took_s.append(time.perf_counter() - self._asked_s)
        if len(self._took_s) < self._requests:
            self._ask()
        elif not self.done.done():
            self.done.set_result(None)


async def ask(port: str, request: bytes, reply_bytes: int, requests: int) -> Rate:
    """Does what `measure` does, with a request of several commands."""
    took_s: list[float] = []
    loop, begin_s = asyncio.get_running_loop(), time.perf_counter()
    askers = [
        (await loop.create_connection(lambda: Asker(request, reply_bytes, took_s, requests), "127.0.0.1", int(port)))[1]
        for _ in range(CONNECTIONS)
    ]
    await asyncio.gather(*(asker.done for asker in askers))
    return Rate(len(took_s) / (time.perf_counter() - begin_s), median(took_s) * 1000)


def compare(ours: Callable[[], Rate], theirs: Callable[[], Rate], rounds: int) -> str:
    """The medians of both, and that of their ratios within a round, with the lowest and the highest."""
    pairs = [(ours(), theirs()) for _ in range(rounds)]
    ratios = [one.per_s / other.per_s for one, other in pairs]
    cells = [
        f"{median(each.per_s for each in rates):>10,.0f}/s {median(each.half_ms for each in rates):>6.2f} ms"
        for rates in zip(*pairs, strict=True)
    ]
    return f"{'  '.join(cells)}  {median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.cache", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--requests", type=int, default=50_000, help="of a round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7, help="default: %(default)s")
    options = parser.parse_args()
    requests, rounds = options.requests, options.rounds
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as name:
        folder = Path(name)
        (folder / "replicated").mkdir()
        with orrery(folder) as ours, redis(folder) as alone, replicated_redis(folder / "replicated") as replicated:
            print(f"{'':<18}{'orrery':>22}{'redis':>24}")
            for title, load in LOADS.items():
                line = compare(
                    partial(measure, ours, *load, requests), partial(measure, alone, *load, requests), rounds
                )
                print(f"{title:<18}{line}", flush=True)
            line = compare(
                lambda: uvloop.run(ask(ours, SET, len(b"+OK\r\n"), requests)),
                lambda: uvloop.run(ask(replicated, SET + WAIT, len(b"+OK\r\n:1\r\n"), requests)),
                rounds,
            )
            print(f"{'SET on two nodes':<18}{line}")
            print("\nmemory; five fields or members each, a thousand in long ones", *compared(alone), sep="\n")


if __name__ == "__main__":
    main()
