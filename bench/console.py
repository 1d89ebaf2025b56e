"""Measures the console's first pages, searches and memory on large data: `make bench-console`."""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing, redirect_stdout
from itertools import chain
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import urllib3

from bench import prerequisites as needs
from bench.report import print_table
from bench.scheduler import peak_memory_mb
from bench.tables_mirror import PARTITIONS, produce
from cluster.clients.objects.environment import create_http_client, s3_client
from cluster.deployment.variables import CONSOLE_VARIABLE
from plugin.local.state import ClusterDirectory
from plugin.page_calls import PAGE_ROWS
from runtime.real import EventLoopNet, SystemClock
from services.cache.protocol.client import Client
from tests.conformance.clusters import OrreryCluster
from tests.conformance.console.tab import Tab
from tests.conformance.tables import mirrors
from tests.unit.orrery.console.browser import browser

VISITS = 5
OBJECT_WRITERS = 64
KV_BATCH = 128
CACHE_BATCH = 1000
TIMEOUT_S = 120
FIRST_PAGE_MS = f"""new Promise(done => {{
    const check = () => document.querySelectorAll(".data-list tbody tr").length >= {PAGE_ROWS}
        ? done(performance.now()) : setTimeout(check, 5);
    check();
}})"""


class Page(NamedTuple):
    """A page's URL parameters, and a search that matches one of its items."""

    items: int
    query: str
    call: str
    search: dict[str, object]


def key_name(number: int) -> str:
    return f"item/{number:07}"


def base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def post(url: str, body: object, headers: Mapping[str, str] | None = None) -> Any:
    response = urllib3.request("POST", url, json=body, headers=headers, timeout=TIMEOUT_S)
    if response.status != 200:
        raise SystemExit(f"{url}: {response.status} {response.data!r}")
    return response.json()


def load_kv(variables: Mapping[str, str], count: int) -> None:
    kv = "http://" + variables["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("http://")
    for start in range(0, count, KV_BATCH):
        keys = (base64(key_name(each)) for each in range(start, min(start + KV_BATCH, count)))
        post(f"{kv}/v3/kv/txn", {"success": [{"request_put": {"key": key, "value": key}} for key in keys]})


async def load_cache(variables: Mapping[str, str], count: int) -> None:
    url = urlsplit(variables["REDIS_URL"])
    _, cache = await asyncio.get_running_loop().create_connection(Client, url.hostname or "", url.port or 0)
    with closing(cache):
        for start in range(0, count, CACHE_BATCH):
            keys = map(key_name, range(start, min(start + CACHE_BATCH, count)))
            pairs = chain.from_iterable((key, key) for key in keys)
            reply = await cache.execute(("MSET", *pairs))
            if isinstance(reply, Exception):
                raise SystemExit(f"the cache rejected a write: {reply}")


async def load_objects(variables: Mapping[str, str], count: int) -> None:
    with closing(create_http_client(variables, EventLoopNet())) as http:
        s3 = s3_client(variables, http, SystemClock())
        numbers = iter(range(count))

        async def write() -> None:
            for number in numbers:
                await s3("PUT", "bucket", key_name(number), body=b"content")

        await s3("PUT", "bucket")
        await asyncio.gather(*(write() for _ in range(OBJECT_WRITERS)))


async def time_visits(console_url: str, pages: Mapping[str, Page], profile: Path) -> dict[str, list[float]]:
    """Returns the seconds from each navigation until the list has a full page. The overview has started the console."""
    times: dict[str, list[float]] = {name: [] for name in pages}
    async with browser(profile) as session:
        await session.open("about:blank")
        await (tab := Tab(session)).visit(console_url)
        await tab.expect_text("#verdict", "healthy")
        for _ in range(VISITS):
            for name, page in pages.items():
                await tab.visit(f"{console_url.partition('#')[0]}?{page.query}")
                times[name].append(await asyncio.wait_for(session.evaluate(FIRST_PAGE_MS), TIMEOUT_S) / 1000)
    return times


def time_search(console_url: str, page: Page) -> float:
    """Returns the seconds that a search of all items takes, with the calls that the page sends."""
    url, _, key = console_url.partition("#")
    start_s = time.monotonic()
    cursor = ""
    found = 0
    while True:
        part = post(f"{url}api/calls/{page.call}", page.search | {"cursor": cursor}, {"x-orrery-key": key})
        found += len(part["rows"])
        if not (cursor := part["next"]):
            break
    if found != 1:
        raise SystemExit(f"{page.call} found {found} items instead of one")
    return time.monotonic() - start_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--items", type=int, default=1_000_000, help="the keys and records; objects are a tenth")
    items = parser.parse_args().items
    needs.require(needs.CHROMIUM)
    objects = items // 10
    last = key_name(items - 1)
    record = base64(f'"id": {items - 1},')
    last_object = key_name(objects - 1)
    pages = {
        "kv": Page(items, "page=kv/keys", "kv/list", {"contains": base64(last)}),
        "cache": Page(items, "page=cache/keys", "cache/list", {"pattern": base64(f"*{last}")}),
        "topic": Page(
            items, "page=broker/records&topic=orders", "broker/records", {"topic": "orders", "value": record}
        ),
        "objects": Page(
            objects,
            "page=objects/buckets&bucket=bucket&folder=item/",
            "objects/list",
            {"bucket": "bucket", "contains": last_object},
        ),
    }
    with (
        redirect_stdout(sys.stderr),
        tempfile.TemporaryDirectory() as name,
        closing(
            OrreryCluster(Path(name, "data"), services="broker,cache,objects,kv", options=["--profile", "small"])
        ) as cluster,
    ):
        variables = json.loads(cluster.command("env", "--json"))
        load_kv(variables, items)
        asyncio.run(load_cache(variables, items))
        settings = mirrors.kafka_settings(cluster)
        mirrors.create_topic(settings, "orders", PARTITIONS)
        produce(settings, items)
        asyncio.run(load_objects(variables, objects))
        visits = asyncio.run(time_visits(variables[CONSOLE_VARIABLE], pages, Path(name, "profile")))
        pid = ClusterDirectory(str(Path(name, "data"))).require_state().console_pid
        assert pid is not None
        browsing_mb = peak_memory_mb(pid)
        searches = {name: time_search(variables[CONSOLE_VARIABLE], page) for name, page in pages.items()}
        searching_mb = peak_memory_mb(pid)
    print_table(
        ["Page", "Items", "First visit (s)", "Median visit (s)", "Search of all items (s)"],
        [[name, page.items, visits[name][0], median(visits[name]), searches[name]] for name, page in pages.items()],
    )
    print()
    print_table(
        ["Console's peak memory", "MB"], [["after the visits", browsing_mb], ["after the searches", searching_mb]]
    )


if __name__ == "__main__":
    main()
