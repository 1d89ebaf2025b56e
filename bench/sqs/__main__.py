"""Compares the SQS API of three brokers with ElasticMQ: `make bench-sqs`."""

import argparse
import asyncio
import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median

import uvloop

from bench import prerequisites as needs
from bench.report import Headline, print_table, record_headline
from bench.sqs.load import OPERATIONS, Sample, Server, measure_round
from net.s3.signature import Credentials
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.unit.free_ports import free_port

BATCH_SIZES = (1, 10)
START_S_MAX = 60.0
ELASTICMQ_CONFIG = """
include classpath("application.conf")
node-address {{ protocol = http, host = "127.0.0.1", port = {port} }}
rest-sqs {{ bind-hostname = "127.0.0.1", bind-port = {port} }}
rest-stats.enabled = false
"""
LOGBACK_CONFIG = '<configuration><root level="OFF"/></configuration>'


@contextmanager
def elasticmq(folder: Path) -> Iterator[Server]:
    """Runs ElasticMQ on loopback, without persistence and without logging."""
    port = free_port()
    config = folder / "elasticmq.conf"
    logback = folder / "logback.xml"
    config.write_text(ELASTICMQ_CONFIG.format(port=port))
    logback.write_text(LOGBACK_CONFIG)
    options = ["-Xmx1G", f"-Dconfig.file={config}", f"-Dlogback.configurationFile={logback}"]
    command = ["java", *options, "-cp", "build/elasticmq/lib/*", "org.elasticmq.server.Main"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait_for("ElasticMQ listens", lambda: accepts_connections(f"127.0.0.1:{port}"), START_S_MAX)
            yield Server(f"127.0.0.1:{port}", Credentials("dummy", "dummy"), [process.pid])
        finally:
            process.kill()


@contextmanager
def orrery(folder: Path) -> Iterator[Server]:
    """Runs three brokers. Clients use the address that `orrery env` exports."""
    with closing(OrreryCluster(folder / "orrery", services="broker")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
        pids = [row["pid"] for row in cluster.status() if row["service"] == "broker"]
        yield Server(variables["AWS_ENDPOINT_URL_SQS"].removeprefix("http://"), credentials, pids)


async def compare(ours: Server, peer: Server, requests: int, rounds: int, warm_up_s: float) -> None:
    """Warms up both servers, measures them in alternating rounds, and prints the medians."""
    await measure_round(ours, requests // 4, 1)
    clock = asyncio.get_running_loop().time
    warm_s = clock() + warm_up_s
    while clock() < warm_s:
        for batch in BATCH_SIZES:
            await measure_round(peer, requests // batch, batch)
    rows = []
    for batch in BATCH_SIZES:
        samples: tuple[list[dict[str, Sample]], ...] = ([], [])
        for _ in range(rounds):
            for server, results in zip((ours, peer), samples, strict=True):
                results.append(await measure_round(server, requests if batch == 1 else requests // 4, batch))
        for operation in OPERATIONS:
            rates = [median(each[operation].messages_per_s for each in results) for results in samples]
            costs = [median(each[operation].cpu_us_per_message for each in results) for results in samples]
            workload = f"{operation}, {batch} per request"
            rows.append((workload, *rates, *costs))
            record_headline(Headline(f"SQS {workload}", rates[0], "ElasticMQ", rates[1]))
    header = ("messages", "Orrery (/s)", "ElasticMQ (/s)", "Orrery CPU (µs each)", "ElasticMQ CPU (µs each)")
    print_table(header, rows)


def main() -> None:
    """Runs the benchmark on temporary servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=3200, help="single-message requests per operation and round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up-seconds", type=float, default=25.0, help="duration of ElasticMQ's warm-up")
    arguments = parser.parse_args()
    needs.require(needs.JAVA, needs.ELASTICMQ)
    with tempfile.TemporaryDirectory() as folder, elasticmq(Path(folder)) as peer, orrery(Path(folder)) as ours:
        uvloop.run(compare(ours, peer, arguments.requests, arguments.rounds, arguments.warm_up_seconds))


if __name__ == "__main__":
    main()
