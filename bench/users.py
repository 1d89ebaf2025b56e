"""Measures the server CPU time per request with and without users, for kv, the cache, Kafka and S3.

Clusters in the small profile receive the same requests in short, alternating rounds. A difference is the median of the
rounds' ratios, with its 95% confidence interval. The columns compare these clients with one of a cluster without users:

- `users`: a user whose grants cover one prefix, in a cluster with `--users`.
- `header only`: a client that sends a token to the cluster without users. This is the cost of the longer request.
- `control`: a client of a second cluster without users. Identical processes differ in speed, for example through their
  memory layout, and more rounds do not remove that error. `--starts` averages it over several sets of processes.

With `--baseline COMMIT`, the reference is a cluster of that commit, and the column `this checkout` is the cost of all
later changes without users.
"""

import argparse
import asyncio
import json
import math
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple
from urllib.parse import urlsplit

import hiredis
import uvloop

from bench.report import print_table
from cluster.clients.objects.environment import s3_client
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from net.bearer import with_token
from net.http import HttpClient
from net.rpc.factories import create_channel
from runtime import Net
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.broker.wire.client import KafkaClient
from services.broker.wire.messages.records import ProduceRequest
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, encode_batch
from tests.conformance.clusters import ORRERY, OrreryCluster
from tests.upgrade.release import make_release, release_skip_reason

CLIENTS = 8
PIPELINE = 16
WARM_UP_S = 0.2
SERVICE_OF = {"kv": "kv", "cache": "cache", "Kafka": "broker", "S3": "objects"}
"""The service that a workload measures, by the first word of its name."""
PREFIX = "bench-"
NAME = f"{PREFIX}data"
KEY = NAME.encode()
VALUE = b"v" * 100

Request = Callable[[], Awaitable[int]]
"""Sends requests, checks the responses, and returns their number."""
Costs = dict[str, dict[str, list[float]]]
"""The CPU microseconds per request of each round, by workload and variant."""


class Variant(NamedTuple):
    """One side of a comparison."""

    name: str
    orrery: Path = ORRERY
    has_users: bool = False
    sends_unused_token: bool = False
    """Whether the client sends a token to the first variant's cluster, which ignores it."""


class Target:
    """A cluster and the credentials of its client."""

    def __init__(self, cluster: OrreryCluster, *, has_users: bool) -> None:
        self._variables: dict[str, str] = json.loads(cluster.command("env", "--json"))
        self._token = ""
        rows = cluster.status()
        self._kv = cluster.client_addresses[0]
        self._broker = cluster.broker_addresses[0]
        self._pids = {name: {row["pid"] for row in rows if row["service"] == name} for name in SERVICE_OF.values()}
        cluster.command("broker", "topic", "create", NAME, "--partitions", "1")
        if has_users:
            cluster.command("users", "roles", "add", "bench")
            cluster.command("users", "grants", "add", "bench", "*", "read,write", "--prefix", PREFIX)
            user = json.loads(cluster.command("users", "add", "bench", "--role", "bench", "--json"))
            self._token = json.loads(cluster.command("users", "tokens", "add", "bench", "--json"))["token"]
            self._variables["AWS_ACCESS_KEY_ID"] = user["access_key_id"]
            self._variables["AWS_SECRET_ACCESS_KEY"] = user["secret_access_key"]

    def pin(self, cpu: int) -> None:
        """Restricts all threads of the servers to one CPU."""
        for pid in set().union(*self._pids.values()):
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread.name), {cpu})
                    # A batch thread does not preempt the client, so each read finds the requests of all connections.
                    os.sched_setscheduler(int(thread.name), os.SCHED_BATCH, os.sched_param(0))

    def cpu_s(self, service: str) -> float:
        """Returns the CPU time of a service's processes. The clock ID is that of clock_getcpuclockid(3) on Linux."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self._pids[service])

    async def connect(self, stack: AsyncExitStack, variant: Variant) -> dict[str, Request]:
        """Opens one client's connections, and returns its request for each workload."""
        net = with_token(EventLoopNet(), self._token)
        kv_net = with_token(net, "x" * 68) if variant.sends_unused_token else net
        kv = KVStub(await stack.enter_async_context(create_channel(self._kv, net=kv_net, random=SystemRandomness())))
        s3 = s3_client(self._variables, stack.enter_context(closing(HttpClient(EventLoopNet()))), SystemClock())
        await s3("PUT", NAME)

        async def once(call: Awaitable[object]) -> int:
            await call
            return 1

        kv_requests: dict[str, Request] = {
            "kv put": lambda: once(kv.Put(PutRequest(key=KEY, value=VALUE))),
            "kv range": lambda: once(kv.Range(RangeRequest(key=KEY))),
        }
        if variant.sends_unused_token:
            return kv_requests  # The other protocols log in once, or always sign their requests.
        return {
            **kv_requests,
            **await self._connect_cache(stack),
            "Kafka produce": await self._connect_broker(stack, net),
            "S3 PUT": lambda: once(s3("PUT", NAME, "key", body=VALUE)),
            "S3 GET": lambda: once(s3("GET", NAME, "key")),
        }

    async def _connect_cache(self, stack: AsyncExitStack) -> dict[str, Request]:
        url = urlsplit(self._variables["REDIS_URL"])
        reader, writer = await asyncio.open_connection(url.hostname, url.port)
        stack.callback(writer.close)

        def command(words: tuple[bytes, ...], reply: bytes, count: int = 1) -> Request:
            packed = hiredis.pack_command(words)  # type: ignore[arg-type]  # the stub allows only one word
            data = packed * count
            expected = reply * count

            async def send() -> int:
                writer.write(data)
                if (first := await reader.readline()).startswith(b"-"):
                    raise SystemExit(f"the cache rejected {words[0].decode()}: {first.decode()}")
                await reader.readexactly(len(expected) - len(first))
                return count

            return send

        if self._token:
            await command((b"AUTH", self._token.encode()), b"+OK\r\n")()
        value = b"$%d\r\n%b\r\n" % (len(VALUE), VALUE)
        return {
            "cache SET": command((b"SET", KEY, VALUE), b"+OK\r\n"),
            "cache GET": command((b"GET", KEY), value),
            f"cache GET, pipelines of {PIPELINE}": command((b"GET", KEY), value, PIPELINE),
            "cache MGET of 10 keys": command((b"MGET", *[KEY] * 10), b"*10\r\n" + value * 10),
        }

    async def _connect_broker(self, stack: AsyncExitStack, net: Net) -> Request:
        client = stack.enter_context(closing(KafkaClient(net, [self._broker])))
        batch = encode_batch([KafkaRecord(None, VALUE)])
        request = ProduceRequest(None, -1, 10_000, [ByTopic(NAME, [ProduceRequest.Partition(0, batch)])])

        async def produce() -> int:
            client.raise_for_error((await client.call(request)).responses[0].partitions[0].error_code)
            return 1

        return produce


async def measure_round(target: Target, service: str, requests: list[Request], seconds: float) -> float:
    """Returns the CPU microseconds per request. The clients send in lockstep, so that batch sizes do not drift."""
    await asyncio.gather(*(request() for request in requests))  # The previous round has displaced the CPU's caches.
    end_s = time.monotonic() + seconds
    cpu_before_s = target.cpu_s(service)
    count = 0
    while not count or time.monotonic() < end_s:
        count += sum(await asyncio.gather(*(request() for request in requests)))
    return (target.cpu_s(service) - cpu_before_s) * 1e6 / count


async def measure(targets: dict[Variant, Target], options: argparse.Namespace, costs: Costs) -> None:
    """Runs the rounds of all workloads on one set of clusters, and adds their results to `costs`."""
    async with AsyncExitStack() as stack:
        clients = {each: [await targets[each].connect(stack, each) for _ in range(CLIENTS)] for each in targets}
        for workload in next(iter(clients.values()))[0]:
            if options.only not in workload:
                continue
            service = SERVICE_OF[workload.split()[0]]
            requests = {v: [each[workload] for each in clients[v]] for v in targets if workload in clients[v][0]}
            for variant, calls in requests.items():
                await measure_round(targets[variant], service, calls, WARM_UP_S)
            for _ in range(options.rounds):
                for variant in options.random.sample(list(requests), len(requests)):
                    cost = await measure_round(targets[variant], service, requests[variant], options.seconds)
                    costs[workload].setdefault(variant.name, []).append(cost)


def start_and_measure(variants: list[Variant], options: argparse.Namespace, costs: Costs) -> None:
    """Starts the variants' clusters, measures them on one CPU, and stops them."""
    cpus = os.sched_getaffinity(0)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        targets: dict[Variant, Target] = {}
        for number, variant in enumerate(variants):
            if variant.sends_unused_token:
                targets[variant] = targets[variants[0]]
                continue
            cluster_options = ["--profile", "small"]
            if variant.has_users:
                cluster_options.append("--users")
            cluster = OrreryCluster(
                Path(folder, str(number)),
                services=",".join(SERVICE_OF.values()),
                options=tuple(cluster_options),
                orrery=variant.orrery,
            )
            targets[variant] = Target(stack.enter_context(closing(cluster)), has_users=variant.has_users)
            targets[variant].pin(max(cpus))
        stack.callback(os.sched_setaffinity, 0, cpus)
        os.sched_setaffinity(0, {max(cpus)})
        uvloop.run(measure(targets, options, costs))


def format_difference(reference: list[float], costs: list[float]) -> str:
    """Returns the median relative difference of paired rounds, and half the width of its 95% confidence interval."""
    ratios = sorted(cost / base for base, cost in zip(reference, costs, strict=True))
    rank = max(0, math.floor((len(ratios) - 1.96 * math.sqrt(len(ratios))) / 2) - 1)
    return f"{statistics.median(ratios) - 1:+.1%} ± {(ratios[-1 - rank] - ratios[rank]) / 2:.1%}"


def main() -> None:
    """Runs the benchmark on temporary clusters, and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", metavar="COMMIT", help="compare with this commit, both without users")
    parser.add_argument("--starts", type=int, default=3, help="how often the clusters are created")
    parser.add_argument("--rounds", type=int, default=150, help="the number of rounds per workload and start")
    parser.add_argument("--seconds", type=float, default=0.002, help="the duration of one round on one cluster")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the workloads whose name contains this")
    options = parser.parse_args(namespace=argparse.Namespace(random=Random(0)))
    if not options.baseline:
        variants = [Variant("no users"), Variant("users", has_users=True)]
        variants += [Variant("header only", sends_unused_token=True), Variant("control")]
    elif reason := release_skip_reason(options.baseline):
        parser.error(reason)
    else:
        old = make_release(options.baseline).orrery
        variants = [Variant(options.baseline, old), Variant("this checkout"), Variant("control", old)]
    costs: Costs = defaultdict(dict)
    for _ in range(options.starts):
        start_and_measure(variants, options, costs)
    reference, *others = (variant.name for variant in variants)
    rows = []
    for workload, rounds in costs.items():
        differences = [format_difference(rounds[reference], rounds[name]) if name in rounds else "" for name in others]
        rows.append((workload, statistics.median(rounds[reference]), *differences))
    print_table(("request", f"CPU time, {reference} (µs)", *others), rows)


if __name__ == "__main__":
    main()
