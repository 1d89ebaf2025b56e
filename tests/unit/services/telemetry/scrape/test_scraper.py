"""Scraping against a fake registry and fake targets on one loopback server."""

import asyncio
import json
from collections.abc import AsyncIterator
from ipaddress import ip_network
from typing import Any, cast
from urllib.parse import parse_qs

import pytest
from msgspec.structs import replace

from cluster.jobs import JobMonitor
from net.http import Request
from net.http.message import Headers
from net.security.egress_filter import EgressFilterNet
from services.telemetry.api.targets import TargetsApi
from services.telemetry.scrape import discovery
from services.telemetry.scrape.config import ScrapeSection
from services.telemetry.scrape.scraper import Scraper
from services.telemetry.series import STALE_BITS, Matcher
from tests.unit.services.registry.checks.probes.loopback_net import LoopbackNet
from tests.unit.services.telemetry.tsdb.fakes import LocalStore, local_store, series

CONFIG = ScrapeSection(body_bytes_max=1000, samples_max=10, interval_s=60)


class Site:
    """A registry and its instances. An instance's name is also the path of its metrics."""

    address: str

    def __init__(self, store: LocalStore) -> None:
        self.store = store
        self.instances: dict[str, dict[str, str]] | None = {}
        """The metadata of each instance, or None while the registry fails."""
        self.pages: dict[str, bytes] = {}
        self.redirects: dict[str, str] = {}
        self.has_registry = True
        self.processes: list[tuple[str, str, str]] = []
        self.requested: list[str] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
        self.requested.append(target)
        status = 200
        body = self.pages.get(target[1:])
        if target.startswith("/v1/sd/prometheus") and self.instances is not None:
            query = parse_qs(target.partition("?")[2])
            port = query.get("port", [""])[0]
            selected = query.get("label")
            found = [(name, meta) for name, meta in self.instances.items() if not port or port in meta]
            body = json.dumps([self._group(name, meta, selected) for name, meta in found]).encode()
        status, body = (500, b"") if body is None else (status, body)
        location = self.redirects.get(target[1:], "").encode()
        head = b"307 X\r\nlocation: %s" % location if location else b"%d X" % status
        writer.write(b"HTTP/1.1 %s\r\ncontent-length: %d\r\n\r\n%s" % (head, len(body), body))
        writer.close()

    def _group(self, name: str, metadata: dict[str, str], selected: list[str] | None) -> object:
        labels = {"service": name, "service_id": name, "node": "n", "metadata_metrics_path": f"/{name}"}
        labels |= {f"metadata_{key}": value for key, value in metadata.items()}
        labels = {key: value for key, value in labels.items() if not selected or key in selected}
        return {"targets": [self.address], "labels": {f"__meta_orrery_{key}": value for key, value in labels.items()}}

    def scraper(self, *denied: str, targets: tuple[str, ...] = ()) -> Scraper:
        return Scraper(
            self.store,
            replace(CONFIG, targets=targets),
            clock=self.store,
            registries=lambda: [self.address] if self.has_registry else [],
            processes=lambda: self.processes,
            registry_net=LoopbackNet(),
            target_net=EgressFilterNet(LoopbackNet(), [*map(ip_network, denied)]),
            tls=None,
        )

    def monitor_jobs(self) -> JobMonitor:
        monitor = JobMonitor(self.store, cast(Any, None))
        monitor.install()
        return monitor

    async def run_round(self, scraper: Scraper) -> None:
        self.store.now_ms += 60_000
        await scraper.scrape_round(self.store.now_ms)

    async def history(self, name: str) -> list[Any]:
        """Returns the values of the only series with a metric name, with None for a stale marker."""
        matcher = Matcher("__name__", "=", name)
        (samples,) = (await self.store.read_bits([matcher])).values()
        (values,) = (await self.store.read(matcher)).values()
        return [None if bits == STALE_BITS else value for (_, bits), value in zip(samples, values, strict=True)]

    async def targets(self) -> dict[str, tuple[str, str]]:
        api = TargetsApi(self.store, CONFIG, self.store)
        response: Any = await api.targets(Request("GET", "/api/v1/targets", Headers(), b"", "1.1"))
        active = json.loads(response.body)["data"]["activeTargets"]
        return {
            each["labels"].get("service", each["scrapePool"]): (each["health"], each["lastError"]) for each in active
        }


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with local_store() as store:
        site = Site(store)
        async with await asyncio.start_server(site.serve, "127.0.0.1", 0) as server:
            site.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            yield site


async def test_target_labels_match_the_prometheus_configuration(site: Site) -> None:
    site.instances = {"kv": {"admin": site.address}, "cart": {}, "consul": {}, "database": {"metrics": "off"}}
    site.pages = {"kv": b'# TYPE x gauge\nx{service="own"} 1\n', "cart": b"x 2\n"}
    await site.run_round(site.scraper())
    assert await site.store.read(Matcher("__name__", "=", "x")) == {
        series("x", job="orrery", service="kv", node="n", instance=site.address, exported_service="own"): [1],
        series("x", job="cart", service="cart", node="n", instance=site.address): [2],
    }
    assert await site.targets() == {"kv": ("up", ""), "cart": ("up", "")}
    assert await site.store.metadata() == {"x": [("gauge", "", "")]}


@pytest.mark.parametrize("has_failovers", [False, True])
async def test_series_become_stale_when_they_or_their_target_disappear(site: Site, has_failovers: bool) -> None:
    scraper = site.scraper()
    steps: list[tuple[Any, bytes | None]] = [
        ({"app": {}}, b"x 1\ny 1\n"),
        (None, b"x 2\n"),
        ({"app": {}}, None),
        ({"app": {}}, b"x 3\n"),
        ({}, b"x 4\n"),
    ]
    for site.instances, page in steps:
        site.pages = {} if page is None else {"app": page}
        if has_failovers:
            await site.store.install_snapshot()
            scraper = site.scraper()
        await site.run_round(scraper)
    assert await site.history("x") == [1, 2, None, 3, None]
    assert await site.history("y") == [1, None]
    assert await site.history("up") == [1, 1, 0, 1, None]
    assert await site.history("scrape_series_added") == [2, 0, 0, 1, None]
    assert await site.targets() == {}


async def test_failed_scrapes_store_nothing_but_their_report(site: Site) -> None:
    site.pages = {"large": b"#" * 1001, "many": b"x 1\n" * 11, "html": b"x 1\n<html>"}
    site.instances = {name: {} for name in [*site.pages, "broken"]}
    await site.run_round(site.scraper())
    assert await site.targets() == {
        "large": ("down", "the response exceeds 1000 bytes (scrape.body_bytes_max)"),
        "many": ("down", "the response has more than 10 samples (scrape.samples_max)"),
        "html": ("down", "line 2 of the response is invalid or too long"),
        "broken": ("down", "the server returned HTTP status 500"),
    }
    assert await site.store.read(Matcher("__name__", "=", "x")) == {}


async def test_target_in_a_denied_network_is_not_contacted(site: Site) -> None:
    site.instances = {"app": {}}
    site.pages = {"app": b"x 1\n"}
    await site.run_round(site.scraper("127.0.0.0/8"))
    assert await site.targets() == {"app": ("down", "connection failed: 127.0.0.1 is in a denied network")}
    assert "/app" not in site.requested


async def test_oversized_target_is_omitted_and_reported(site: Site) -> None:
    monitor = site.monitor_jobs()
    site.instances = {"app": {}, "long": {"metrics_path": "x" * 5000}}
    site.pages = {"app": b"x 1\n"}
    await site.run_round(site.scraper())
    assert await site.targets() == {"app": ("up", "")}
    assert monitor.notices()


async def test_unused_metadata_does_not_count_towards_the_size_of_the_list(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "RESPONSE_BYTES_MAX", 2000)
    monitor = site.monitor_jobs()
    site.instances = {"large": {"text": "x" * 5000}, "last": {}}
    await site.run_round(site.scraper())
    assert (await site.targets()).keys() == {"large", "last"}
    assert not monitor.notices()


async def test_oversized_list_of_instances_is_used_in_part_and_reported(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "RESPONSE_BYTES_MAX", 2000)
    monitor = site.monitor_jobs()
    scraper = site.scraper()
    site.instances = {"known": {}}
    await site.run_round(scraper)
    assert not monitor.notices()
    large = {"metrics_path": '{"targets":' * 500}
    site.instances = {"new": {}, "large": large, "known": {}, "kv": {"admin": site.address}}
    await site.run_round(scraper)
    assert (await site.targets()).keys() == {"new", "known", "kv"}
    assert monitor.notices()


async def test_lasting_failure_of_discovery_is_reported(site: Site) -> None:
    monitor = site.monitor_jobs()
    scraper = site.scraper()
    site.pages = {"app": b"x 1\n"}
    reported = []
    for site.instances in (None, None, {"app": {}}, None, None, None):
        await site.run_round(scraper)
        reported.append(bool(monitor.notices()))
    assert reported == [False] * 5 + [True]
    assert await site.history("x") == [1] * 4


async def test_static_targets_are_scraped_with_and_without_a_registry(site: Site) -> None:
    site.pages = dict.fromkeys(("cart", "metrics", "own?a=b"), b"x 1\n")
    site.instances = {"cart": {}}
    targets = (site.address, f"shop=http://{site.address}/own?a=b")
    await site.run_round(site.scraper(targets=targets))
    assert await site.targets() == dict.fromkeys(("cart", "static", "shop"), ("up", ""))
    assert series("x", job="shop", instance=site.address) in await site.store.read()
    site.instances = None
    await site.run_round(site.scraper(targets=targets[1:]))
    assert await site.targets() == dict.fromkeys(("cart", "shop"), ("up", ""))


@pytest.mark.parametrize("targets", [("",), ("a=ftp://b",), ("a=b:port",), ("http://u:p@b",), ("b/x", "b:80/y")])
def test_invalid_static_targets_are_rejected(targets: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match="scrape target"):
        ScrapeSection(targets=targets)


async def test_without_a_registry_the_members_are_scraped_and_a_dead_one_is_down(site: Site) -> None:
    site.processes = [("kv", "n", site.address)]
    site.has_registry = False
    site.pages = {"metrics": b"x 1\n"}
    scraper = site.scraper()
    await site.run_round(scraper)
    assert series("x", job="orrery", instance=site.address, service="kv", node="n") in await site.store.read()
    site.processes = []
    site.pages = {}
    for _ in range(16):
        await site.run_round(scraper)
    assert await site.history("up") == [1, *[0] * 15, None]


async def test_redirects_are_followed_only_on_the_same_host(site: Site) -> None:
    site.instances = {name: {} for name in ("relative", "absolute", "loop", "other", "invalid")}
    site.pages = {"relative/": b'x 1 # {trace_id="a"} 2\n'}
    site.redirects = {
        "relative": "relative/",
        "absolute": f"http://{site.address}/relative",
        "loop": "/loop",
        "other": f"http://localhost:{site.address.partition(':')[2]}/other-host",
        "invalid": "http://[",
    }
    await site.run_round(site.scraper())
    assert await site.targets() == {
        "relative": ("up", ""),
        "absolute": ("up", ""),
        "loop": ("down", "the server redirected more than 10 times"),
        "other": ("down", "the server redirected to another host; scrape that host directly"),
        "invalid": ("down", "the server redirected to an invalid URL"),
    }
    assert "/other-host" not in site.requested
    found, _ = await site.store.select_exemplars([[Matcher("job", "=", "relative")]], 0, site.store.now_ms)
    assert [*found.values()] == [[(site.store.now_ms, 2, (("trace_id", "a"),))]]


async def test_an_exemplar_without_a_timestamp_is_stored_when_it_changes(site: Site) -> None:
    scraper = site.scraper()
    site.instances = {"app": {}}
    times_ms = []
    for trace in (b"a", b"a", None, b"a", b"b", b"a"):
        site.pages = {"app": b'x 1 # {trace_id="%b"} NaN\n' % trace} if trace else {}
        await site.run_round(scraper)
        times_ms.append(site.store.now_ms)
    found, _ = await site.store.select_exemplars([[Matcher("job", "=", "app")]], 0, site.store.now_ms)
    assert sorted(each.time_ms for exemplars in found.values() for each in exemplars) == [times_ms[0], *times_ms[4:]]
    assert site.store.state.exemplars.totals.next == 3
