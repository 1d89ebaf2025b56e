"""Compares three documents nodes with dynalite, or measures their memory: `make bench-documents [ITEMS=N]`."""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count, islice
from pathlib import Path
from statistics import median
from typing import Any

import uvloop

from bench import prerequisites as needs
from bench.documents import load
from bench.documents.load import Server, create_table, make_item, make_key
from bench.procfs import cpu_seconds
from bench.report import Headline, print_table, record_headline
from bench.sqs.load import exchange
from net.s3.signature import Credentials
from services.documents.model.keys import encode_component, partition_prefix
from tests.conformance.clusters import OrreryCluster, accepts_connections, addresses, wait_for
from tests.unit.free_ports import free_port

START_S_MAX = 60.0
SPLIT_TABLE = "two-shards"


@contextmanager
def dynalite() -> Iterator[Server]:
    """Runs dynalite on loopback, without persistence."""
    port = free_port()
    command = ["node", needs.DYNALITE.location, "--host", "127.0.0.1", "--port", str(port), "--createTableMs", "0"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait_for("dynalite listens", lambda: accepts_connections(f"127.0.0.1:{port}"), START_S_MAX)
            yield Server(f"127.0.0.1:{port}", Credentials("dummy", "dummy"), [process.pid])
        finally:
            process.kill()


def stable_endpoint(cluster: OrreryCluster) -> Server:
    """Returns the endpoint that `orrery env` exports, which all nodes serve."""
    variables = json.loads(cluster.command("env", "--json"))
    credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    pids = [row["pid"] for row in cluster.status() if row["service"] == "documents"]
    return Server(variables["AWS_ENDPOINT_URL_DYNAMODB"].removeprefix("http://"), credentials, pids)


def list_all(cluster: OrreryCluster, kind: str) -> Any:
    return json.loads(cluster.command("documents", kind, "--json"))


def shard_for(cluster: OrreryCluster, key: bytes) -> Any:
    return [shard for shard in list_all(cluster, "shards") if bytes.fromhex(shard["low"]) <= key][-1]


async def compare_rates(ours: Server, peer: Server, requests: int, rounds: int) -> None:
    """Warms up both servers, measures them in alternating rounds, and prints the medians."""
    samples: tuple[list[dict[str, load.Sample]], ...] = ([], [])
    for server in (ours, peer):
        await load.measure_round(server, "warm-up", requests // 2)
    for number in range(rounds):
        for server, results in zip((ours, peer), samples, strict=True):
            results.append(await load.measure_round(server, f"round-{number}", requests))
    rows = []
    for operation in load.OPERATIONS:
        rates = [median(each[operation].requests_per_s for each in results) for results in samples]
        costs = [median(each[operation].cpu_us_per_request for each in results) for results in samples]
        rows.append((operation, *rates, *costs))
        record_headline(Headline(f"documents: {operation}", rates[0], "dynalite, in memory", rates[1]))
    print_table(("request", "Orrery (/s)", "dynalite (/s)", "Orrery CPU (µs each)", "dynalite CPU (µs each)"), rows)


async def create_split_table(cluster: OrreryCluster, server: Server, pairs: int) -> tuple[bytes, list[int], list[int]]:
    """Creates a table in two shards. Returns the split key, and the numbers of items below it and above it."""
    await create_table(server, SPLIT_TABLE)
    table_id = next(bytes.fromhex(each["id"]) for each in list_all(cluster, "tables") if each["name"] == SPLIT_TABLE)
    middle = (table_id + b"\x80").ljust(16, b"\0")
    cluster.command("documents", "split", str(shard_for(cluster, middle)["group"]), "--at", middle.hex())

    def is_below(number: int) -> bool:
        return partition_prefix(table_id, encode_component(make_key(number)["pk"])) < middle

    above = (number for number in count() if not is_below(number))
    return middle, list(islice(filter(is_below, count()), pairs)), list(islice(above, pairs))


async def compare_latencies(server: Server, below: list[int], above: list[int]) -> None:
    """Prints the median latency of sequential puts and two-shard transactions, on connections to all nodes."""
    puts = [
        [{"TableName": SPLIT_TABLE, "Item": make_item(each)} for each in pair]
        for pair in zip(below, above, strict=True)
    ]
    workloads = (
        [server.encode("PutItem", **pair[number % 2]) for number, pair in enumerate(puts)],
        [server.encode("TransactWriteItems", TransactItems=[{"Put": put} for put in pair]) for pair in puts],
    )
    medians_ms = []
    for requests in workloads:
        latencies_s = []
        async with server.connect(load.CONNECTIONS) as connections:
            for number, request in enumerate(requests):
                started_s = time.perf_counter()
                await exchange([connections[number % len(connections)]], [request])
                latencies_s.append(time.perf_counter() - started_s)
        medians_ms.append(median(latencies_s) * 1000)
    rows = [
        (name, each, each / medians_ms[0])
        for name, each in zip(("PutItem", "transaction on two shards"), medians_ms, strict=True)
    ]
    print_table(("one client", "median latency (ms)", "relative to PutItem"), rows)


async def measure_failover(cluster: OrreryCluster, server: Server, key: bytes, number: int, rounds: int) -> None:
    """Kills the leader of the shard that owns `key`, and prints the time until another node acknowledges a write."""
    durations_s = []
    for remaining in reversed(range(rounds)):
        wait_for("the shard has a leader", lambda: bool(shard_for(cluster, key)["leader"]), START_S_MAX)
        nodes = [row for row in cluster.status() if row["service"] == "documents"]
        name = shard_for(cluster, key)["leader"]
        leader = next(row for row in nodes if row["node"] == name)
        address = addresses(cluster.port_base, "documents", "dynamodb")[nodes.index(leader) - 1]
        survivor = server._replace(address=address)
        put = survivor.encode("PutItem", TableName=SPLIT_TABLE, Item=make_item(number))
        async with survivor.connect() as connections:
            await exchange(connections, [put])
            os.kill(leader["pid"], signal.SIGKILL)
            killed_s = time.perf_counter()
            await exchange(connections, [put])
            durations_s.append(time.perf_counter() - killed_s)
        if remaining:
            cluster.command("start", name)
    rows = [(f"writes resume after SIGKILL, {rounds} rounds", median(durations_s), max(durations_s))]
    print_table(("leader failure", "median (s)", "maximum (s)"), rows)


async def run_comparison(cluster: OrreryCluster, requests: int, rounds: int) -> None:
    server = stable_endpoint(cluster)
    with dynalite() as peer:
        await compare_rates(server, peer, requests, rounds)
    middle, below, above = await create_split_table(cluster, server, max(10, requests // 20))
    await compare_latencies(server, below, above)
    await measure_failover(cluster, server, middle, above[0], rounds)


def peak_memory_mb(pid: int) -> float:
    """Returns the peak resident size of a process."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


async def measure_memory(cluster: OrreryCluster, items: int) -> None:
    """Loads one table, and prints the peak memory of each process."""
    server = stable_endpoint(cluster)
    started_s = time.perf_counter()
    await create_table(server, "items")
    for start in range(0, items, load.LOAD_STEP_ITEMS):
        end = min(start + load.LOAD_STEP_ITEMS, items)
        await load.load_items(server, "items", range(start, end))
        elapsed_s = time.perf_counter() - started_s
        peak_mb = max(map(peak_memory_mb, server.pids))
        print(f"{end:,} items after {elapsed_s:.0f} s, peak memory {peak_mb:.0f} MB", file=sys.stderr)
    rate = items / (time.perf_counter() - started_s)
    cpu_us = sum(map(cpu_seconds, server.pids)) * 1e6 / items
    for number in range(0, items, max(1, items // 1000)):
        found = await server.call("GetItem", TableName="items", Key=make_key(number), ConsistentRead=True)
        if found.get("Item") != make_item(number):
            raise SystemExit(f"item {number} is missing or differs")
    print(f"Loaded {items:,} items into {len(list_all(cluster, 'shards'))} shards at {rate:,.0f} items/s.")
    print(f"The servers used {cpu_us:.0f} µs of CPU time per item.\n")
    rows = [(f"documents-{number}", peak_memory_mb(pid)) for number, pid in enumerate(server.pids, 1)]
    print_table(("process", "peak resident size (MB)"), rows)


def main() -> None:
    """Runs the benchmark on temporary servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=8000, help="puts and gets per round; half as many queries")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--items", type=int, help="only load this number of items, and report the peak memory")
    arguments = parser.parse_args()
    if not arguments.items:
        needs.require(needs.NODE, needs.DYNALITE)
    with tempfile.TemporaryDirectory() as folder, closing(OrreryCluster(Path(folder), services="documents")) as cluster:
        if arguments.items:
            uvloop.run(measure_memory(cluster, arguments.items))
        else:
            uvloop.run(run_comparison(cluster, arguments.requests, arguments.rounds))


if __name__ == "__main__":
    main()
