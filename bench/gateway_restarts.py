"""Performs a rolling restart of two gateways and their upstream cluster under load.

    python -m bench.gateway_restarts

Eight clients read a 300 KB object and the registry's catalog through the gateways. A client fails over to the other
gateway when its connection is refused. Exits with 1 if any request fails.
"""

import asyncio
import re
import sys
import tempfile
from collections import Counter
from pathlib import Path

from cluster.clients.objects import Credentials, S3Client, S3Failure, S3OutcomeUnknown
from net.http import HttpClient
from net.http.url import parse_url
from runtime.real import EventLoopNet, SystemClock
from tests.conformance.clusters import OrreryCluster

ROUTES = """
[upstreams.objects]
service = "objects"
[upstreams.registry]
service = "registry"
[[routes]]
path = "/*"
dot_segments = true
upstream = "objects"
[[routes]]
path = "/v1/catalog/services"
upstream = "registry"
retries = {statuses = [500, 502, 503, 504]}
"""
NODES = ("objects-1", "objects-2", "objects-3", "registry-1", "registry-2", "registry-3", "gateway-1", "gateway-2")
CLIENTS = 8
OBJECT = b"x" * 300_000


async def send_requests(gateways: list[S3Client], outcomes: Counter[str], stopped: asyncio.Event) -> None:
    """Sends sequential requests until stopped. The registry ignores the S3 signatures."""
    current = 0
    while not stopped.is_set():
        for bucket, key in (("bucket", "object"), ("v1", "catalog/services")):
            try:
                reply = await gateways[current]("GET", bucket, key)
                outcomes["succeeded" if bucket == "v1" or reply.body == OBJECT else "wrong body"] += 1
            except S3OutcomeUnknown as error:
                if isinstance(error.__cause__, ConnectionRefusedError):
                    current = 1 - current
                    outcomes["refused by one gateway"] += 1
                else:
                    outcomes[f"no response: {error}"] += 1
            except S3Failure as error:
                outcomes[f"failed: {error}"] += 1
        await asyncio.sleep(0.01)


async def restart_all(cluster: OrreryCluster) -> Counter[str]:
    """Restarts each node under load and returns the request counts by outcome."""
    variables = dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE))
    credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    http = HttpClient(EventLoopNet())
    clock = SystemClock()
    urls = [parse_url(f"http://{address}") for address in cluster.gateway_addresses]
    retrying_client = S3Client(http, urls[0], credentials, clock)
    await retrying_client("PUT", "bucket")
    await retrying_client("PUT", "bucket", "object", body=OBJECT)
    gateways = [S3Client(http, url, credentials, clock, attempts_max=1) for url in urls]
    outcomes: Counter[str] = Counter()
    stopped = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for number in range(CLIENTS):
            group.create_task(send_requests(gateways[:: 1 - 2 * (number % 2)], outcomes, stopped))
        for node in NODES:
            await asyncio.to_thread(cluster.command, "stop", node)
            await asyncio.to_thread(cluster.command, "start", node)
            print(f"{node} has restarted: {dict(outcomes)}", flush=True)
        stopped.set()
    http.close()
    return outcomes


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        routes = Path(name, "routes.toml")
        routes.write_text(ROUTES)
        options = ("--set", f"gateway.routes_file={routes}")
        cluster = OrreryCluster(Path(name, "cluster"), services="objects,gateway", options=options)
        try:
            outcomes = asyncio.run(restart_all(cluster))
        finally:
            cluster.close()
    sys.exit(0 if outcomes.keys() <= {"succeeded", "refused by one gateway"} else 1)


if __name__ == "__main__":
    main()
