"""Compares table loads and commits with Iceberg's reference REST servlet: `make bench-tables`."""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import msgspec
import uvloop

from bench import prerequisites as needs
from bench.procfs import precise_cpu_seconds
from bench.report import Headline, print_table, record_headline
from net.http import HttpClient, parse_url
from runtime.real import EventLoopNet
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.unit.free_ports import free_port

CLIENTS = 8
START_S_MAX = 120.0
PEER = "Iceberg's REST servlet"
SCHEMA = {
    "type": "struct",
    "fields": [{"id": number, "name": f"c{number}", "type": "long", "required": False} for number in range(1, 21)],
}
_table_numbers = count()


class Server(NamedTuple):
    """A catalog and the processes that serve it, without those of the object store."""

    url: str
    pids: Sequence[int]

    def cpu_s(self) -> float:
        """Returns the CPU time of all its processes."""
        return sum(map(precise_cpu_seconds, self.pids))


@contextmanager
def reference_server(folder: Path, variables: Mapping[str, str]) -> Iterator[Server]:
    """Runs the servlet with a JDBC catalog in SQLite, and metadata files in the cluster's object store."""
    port = free_port()
    properties = {
        "catalog-impl": "org.apache.iceberg.jdbc.JdbcCatalog",
        "uri": f"jdbc:sqlite:{folder}/catalog.db?journal_mode=WAL&busy_timeout=30000",
        "jdbc.schema-version": "V1",
        "warehouse": "s3://warehouse/reference",
        "io-impl": "org.apache.iceberg.aws.s3.S3FileIO",
        "s3.endpoint": variables["AWS_ENDPOINT_URL"],
        "s3.path-style-access": "true",
        "client.region": variables["AWS_REGION"],
    }
    source = str(Path(__file__).with_name("ReferenceServer.java"))
    command = ["java", "-Xmx1G", "-cp", "build/iceberg/lib/*", source, str(port), *map("=".join, properties.items())]
    address = f"127.0.0.1:{port}"
    environment = {**os.environ, **variables, "AWS_EC2_METADATA_DISABLED": "true"}
    with subprocess.Popen(command, env=environment, stdout=sys.stderr) as process:
        try:
            wait_for(
                "the servlet listens", lambda: process.poll() is not None or accepts_connections(address), START_S_MAX
            )
            if process.returncode is not None:
                raise SystemExit(f"the servlet exited with code {process.returncode}")
            yield Server(f"http://{address}", [process.pid])
        finally:
            process.kill()


async def send(http: HttpClient, url: str, document: object = None) -> bytes:
    """Sends a GET, or a POST with `document`, and returns the body of its successful response."""
    method = "GET"
    body = b""
    if document is not None:
        method = "POST"
        body = msgspec.json.encode(document)
    async with await http.request(method, parse_url(url), [("content-type", "application/json")], body) as response:
        chunks = []
        while chunk := await response.stream.read(1 << 20):
            chunks.append(chunk)
    if response.status != 200:
        raise SystemExit(f"{method} {url} failed with status {response.status}: {b''.join(chunks)[:500]!r}")
    return b"".join(chunks)


def append(location: str, number: int) -> dict[str, Any]:
    """Returns the commit of a table's snapshot `number`, counted from 1."""
    parent = {"parent-snapshot-id": number - 1} if number > 1 else {}
    totals = ("added-data-files", "added-records", "added-files-size", "total-records", "total-files-size")
    snapshot = {
        "snapshot-id": number,
        "sequence-number": number,
        "timestamp-ms": int(time.time() * 1000),
        "manifest-list": f"{location}/metadata/snap-{number}.avro",
        "summary": {"operation": "append", **dict.fromkeys(totals, str(number))},
        "schema-id": 0,
    }
    return {
        "requirements": [{"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": number - 1 or None}],
        "updates": [
            {"action": "add-snapshot", "snapshot": snapshot | parent},
            {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": number},
        ],
    }


async def measure_round(http: HttpClient, server: Server, requests: int) -> dict[str, tuple[float, float]]:
    """Lets each client commit to a new table and then load it. Returns the rates, and CPU milliseconds per request."""
    base = f"{server.url}/v1/namespaces/bench/tables"
    tables = {}
    for name in [f"t{next(_table_numbers)}" for _ in range(CLIENTS)]:
        created = json.loads(await send(http, base, {"name": name, "schema": SCHEMA}))
        tables[f"{base}/{name}"] = created["metadata"]["location"]

    async def run_client(url: str, operation: str) -> bytes:
        body = b""
        for number in range(1, requests + 1):
            body = await send(http, url, append(tables[url], number) if operation == "commit" else None)
        return body

    samples = {}
    total = CLIENTS * requests
    for operation in ("commit", "load"):
        cpu_before_s = server.cpu_s()
        started_s = time.perf_counter()
        bodies = await asyncio.gather(*(run_client(url, operation) for url in tables))
        elapsed_s = time.perf_counter() - started_s
        cpu_s = server.cpu_s() - cpu_before_s
        samples[operation] = total / elapsed_s, cpu_s * 1000 / total
        if any(len(json.loads(body)["metadata"]["snapshots"]) != requests for body in bodies):
            raise SystemExit(f"{server.url} lost a snapshot")
    return samples


async def compare(ours: Server, peer: Server, requests: int, rounds: int, warm_up_s: float) -> None:
    """Warms up both servers, measures them in alternating rounds, and prints the medians."""
    with closing(HttpClient(EventLoopNet())) as http:
        for server in (ours, peer):
            await send(http, f"{server.url}/v1/namespaces", {"namespace": ["bench"]})
            await measure_round(http, server, min(requests, 10))
        warm_s = time.perf_counter() + warm_up_s
        while time.perf_counter() < warm_s:
            await measure_round(http, peer, requests)
        samples = [[await measure_round(http, server, requests) for server in (ours, peer)] for _ in range(rounds)]
    rows = []
    for operation in ("commit", "load"):
        rates, costs = ([median(each[side][operation][at] for each in samples) for side in (0, 1)] for at in (0, 1))
        rows.append((operation, *rates, *costs))
        record_headline(Headline(f"tables: {operation}s", rates[0], PEER, rates[1]))
    print_table(("request", "Orrery (/s)", "servlet (/s)", "Orrery CPU (ms each)", "servlet CPU (ms each)"), rows)


def main() -> None:
    """Runs the benchmark on temporary servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=50, help="commits and loads per client and round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up-seconds", type=float, default=45.0, help="duration of the servlet's warm-up")
    arguments = parser.parse_args()
    needs.require(needs.JAVA, needs.ICEBERG)
    with tempfile.TemporaryDirectory() as name, closing(OrreryCluster(Path(name, "o"), services="tables")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        pids = [row["pid"] for row in cluster.status() if row["service"] == "tables"]
        ours = Server(variables["PYICEBERG_CATALOG__DEFAULT__URI"], pids)
        with reference_server(Path(name), variables) as peer:
            uvloop.run(compare(ours, peer, arguments.requests, arguments.rounds, arguments.warm_up_seconds))


if __name__ == "__main__":
    main()
