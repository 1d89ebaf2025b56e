"""The scrape loop, which runs on the leader of the metrics group.

Rounds start at multiples of the interval, and their samples carry that time. Times therefore compress well, and two
leaders that overlap write duplicates, which the store ignores. The list of targets is replicated, so every member can
serve it, and a new leader can write stale markers for the series that disappeared during the failover.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from functools import cache
from itertools import islice
from urllib.parse import urljoin

import numpy as np

from cluster.jobs import job_item
from cluster.replica import ReplicaError
from net.http.fetch import FetchFailed, FetchLimits, FetchResponse, fetch, prepare_request
from net.http.url import Url, parse_url
from net.security.tls import TlsFiles
from runtime import Clock, Net
from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.scrape.config import ScrapeSection
from services.telemetry.scrape.discovery import (
    ORRERY_JOB,
    RESPONSE_BYTES_MAX,
    TARGET_BYTES_MAX,
    TARGETS_MAX,
    discover_targets,
    is_oversized,
    process_targets,
    static_targets,
)
from services.telemetry.scrape.exposition import Exposition, ExpositionParser
from services.telemetry.series import NAME_LABEL, STALE_BITS, Exemplar, Labels, Matcher
from services.telemetry.tsdb.commands import SetTargets
from services.telemetry.tsdb.labels import make_labels, metric_name
from services.telemetry.tsdb.runs import STALE
from services.telemetry.tsdb.state import TargetStatus
from services.telemetry.tsdb.store import TimeSeriesStore
from services.telemetry.tsdb.writer import SampleBatch, WriteResult

CONCURRENT_SCRAPES_MAX = 32
LEADERSHIP_POLL_S = 1.0
GATHER_S = 1.0
"""Maximum seconds that finished scrapes wait for the rest of their round, to share one Raft entry."""
ALIGNMENT_MS = 1000
"""Maximum start delay in milliseconds at which a scrape's samples still get the scheduled timestamp."""
TIMEOUT_SHARE = 2 / 3
"""The timeout of a scrape, as a share of the interval."""
DISCOVERY_GRACE_S = 120.0
"""The time for which service discovery may fail before the job counts as failing. It covers a registry's restart."""
ABSENT_MS_MAX = 900_000
"""Without a registry, the time for which a process that has left the membership stays a target, with `up` at 0."""
REDIRECTS_MAX = 10
JOB_NAME = "scrape"
ERROR_CHARACTERS_MAX = 300
REPORT_NAMES = (
    "up",
    "scrape_duration_seconds",
    "scrape_samples_scraped",
    "scrape_samples_post_metric_relabeling",
    "scrape_series_added",
)
_REDIRECT_STATUSES = (301, 302, 303, 307, 308)
_OPENMETRICS = "application/openmetrics-text"
_HEADERS = (("Accept", f"{_OPENMETRICS};version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1"),)

_log = logging.getLogger(__name__)
_system_tls = cache(ssl.create_default_context)


class _Target:
    """The state that the scraping leader keeps for one scrape target."""

    def __init__(self, labels: Labels, url: str, samples_max: int) -> None:
        self.labels = labels
        self.url = url
        self.parser = ExpositionParser(labels, samples_max)
        self.report_series = [make_labels([*labels, (NAME_LABEL, name)]) for name in REPORT_NAMES]
        self.live: set[Labels] = set()
        """The series of the last stored scrape that need a stale marker when they disappear."""
        self._exemplar_times_ms: dict[bytes, int] = {}
        """The time at which each exemplar without a timestamp was first scraped, by its digest."""
        self.error = ""
        self.duration_s = 0.0
        self.absent_since_ms: int | None = None
        """The time of the first round since which the target's process has been missing from the membership, or None.
        It is updated only while no registry responds.
        """

    def timestamp_exemplars(self, scraped: Exposition, time_ms: int) -> list[tuple[Labels, Exemplar]]:
        """Returns a scrape's exemplars with times. An unchanged one keeps its time, so the store sees a duplicate."""
        exemplars = []
        times_ms = {}
        for series, exemplar in scraped.exemplars:
            if exemplar.time_ms:
                exemplars.append((series, exemplar))
                continue
            key = exemplar.digest(series)
            times_ms[key] = self._exemplar_times_ms.get(key, time_ms)
            exemplars.append((series, exemplar._replace(time_ms=times_ms[key])))
        if scraped.labels:  # A failed scrape has no samples.
            self._exemplar_times_ms = times_ms
        return exemplars


class Scraper:
    """Scrapes all targets at each interval while this member is the leader."""

    def __init__(
        self,
        store: TimeSeriesStore,
        config: ScrapeSection,
        *,
        clock: Clock,
        registries: Callable[[], Sequence[str]],
        processes: Callable[[], Sequence[tuple[str, str, str]]],
        registry_net: Net,
        target_net: Net,
        tls: TlsFiles | None,
    ) -> None:
        """Creates the scraper. `registries` returns registry addresses, and `processes` the service, name and admin
        address of each live process. `target_net` must block denied networks.
        """
        self._processes = processes
        self._static = static_targets(config.targets)
        self._store = store
        self._config = config
        self._clock = clock
        self._tls = tls
        self._registries = registries
        self._registry_net = registry_net
        self._target_net = target_net
        self._slots = asyncio.Semaphore(CONCURRENT_SCRAPES_MAX)
        self._targets: dict[Labels, _Target] = {}
        self.application_scrapes = 0
        """The number of scrapes of targets other than Orrery's nodes."""
        self._term = 0
        """The Raft term in which `_targets` was loaded."""
        self._failing_since_s: float | None = None
        """The monotonic time of the first of the consecutive failures of service discovery in this term."""

    async def run(self) -> None:
        """Scrapes all targets once per interval. Never returns."""
        interval_s = self._config.interval_s
        last_round = -1
        while True:
            round_number = int(self._clock.wall_s() // interval_s)
            if round_number != last_round and self._store.replica.leadership.is_self:
                try:
                    await self.scrape_round(round_number * interval_s * 1000)
                    # A round without targets is repeated at the next poll.
                    last_round = round_number if self._targets else -1
                except ReplicaError as error:
                    last_round = round_number
                    _log.warning("scraped samples could not be stored", extra={"error": str(error)})
            until_next_round_s = interval_s - self._clock.wall_s() % interval_s
            await asyncio.sleep(min(LEADERSHIP_POLL_S, until_next_round_s + 0.001))

    async def scrape_round(self, round_ms: int) -> None:
        """Refreshes the list of scrape targets, and scrapes each target once. Raises ReplicaError."""
        term = self._store.replica.leadership.term
        if term != self._term:
            await self._load_targets(round_ms)
            self._term = term
            self._failing_since_s = None
        await self._refresh_targets(round_ms)
        # Slow targets go last, so that they cannot keep the others from getting a slot.
        targets = sorted(self._targets.values(), key=lambda target: target.duration_s)
        deadline_s = self._clock.monotonic_s() + self._config.interval_s * TIMEOUT_SHARE
        async with asyncio.TaskGroup() as group:
            pending = {group.create_task(self._scrape(target, round_ms, deadline_s)): target for target in targets}
            writes: list[asyncio.Task[ReplicaError | None]] = []
            while pending:
                await asyncio.wait(pending, timeout=GATHER_S)
                done = [task for task in pending if task.done()]
                for task in done:
                    target = pending.pop(task)
                    scraped, time_ms = task.result()
                    writes.append(group.create_task(self._write(target, scraped, time_ms)))
        for write in writes:
            if error := write.result():
                raise error
        statuses = [
            TargetStatus(target.labels, target.url, target.error) for _, target in sorted(self._targets.items())
        ]
        if statuses != self._store.state.targets:
            await self._store.shard.propose(SetTargets(statuses))

    async def _load_targets(self, now_ms: int) -> None:
        """Restores the targets of the previous leader, and the series of its last scrapes."""
        await self._store.read_barrier()
        self._targets = {}
        for labels, url, _ in self._store.state.targets:
            target = _Target(labels, url, self._config.samples_max)
            self._targets[labels] = target
            matchers = [Matcher(name, "=", value) for name, value in labels]
            latest = await latest_samples(self._store, matchers, now_ms - LOOKBACK_MS, now_ms + LOOKBACK_MS)
            up_series = target.report_series[REPORT_NAMES.index("up")]
            scraped_ms, _ = latest.get(up_series, (-1, 0.0))
            target.live = {
                series
                for series, (time_ms, _) in latest.items()
                if time_ms == scraped_ms and metric_name(series) not in REPORT_NAMES
            }

    async def _discover_targets(self) -> dict[Labels, str] | None:
        """Returns the URL of each target by its labels, or None if no registry responds."""
        registries = self._registries()
        now_s = self._clock.monotonic_s()
        try:
            tls = self._tls.client_context("http/1.1") if self._tls else None
            urls, is_complete, oversized = await discover_targets(self._registry_net, registries, tls)
        except FetchFailed as error:
            if not registries:  # The process is starting, or the cluster has no registry.
                self._failing_since_s = None
            elif self._failing_since_s is None:
                self._failing_since_s = now_s
                _log.warning("scrape targets could not be refreshed", extra={"error": str(error)})
            elif now_s - self._failing_since_s >= DISCOVERY_GRACE_S:
                _report_discovery_failure(str(error))
            return None
        self._failing_since_s = None
        if not is_complete:
            _report_discovery_failure(f"the registry's list of instances exceeds {RESPONSE_BYTES_MAX} bytes")
            for labels, target in self._targets.items():  # They may be in the part that was not read.
                if len(urls) < TARGETS_MAX and not is_oversized(labels, target.url):
                    urls.setdefault(labels, target.url)
        if oversized:
            _report_discovery_failure(
                f"the labels and URL of a target of {oversized[0]} exceed {TARGET_BYTES_MAX} bytes"
            )
        return urls

    def _targets_without_registry(self, round_ms: int) -> dict[Labels, str]:
        """Returns the live processes, the known targets of the registry, and the processes that have left recently."""
        urls = process_targets(self._processes(), "https" if self._tls else "http")
        nodes = {dict(labels).get("node") for labels in urls}
        for labels, target in self._targets.items():
            label_values = dict(labels)
            if labels in urls:
                target.absent_since_ms = None
            elif "service" not in label_values:  # A static target, which the caller adds.
                continue
            elif label_values["job"] != ORRERY_JOB:  # A service that a registry has listed.
                urls[labels] = target.url
            elif label_values.get("node") not in nodes:  # A process that has left the membership.
                target.absent_since_ms = target.absent_since_ms or round_ms
                has_left_recently = round_ms - target.absent_since_ms < ABSENT_MS_MAX
                if self._registries() or not target.error or has_left_recently:
                    urls[labels] = target.url
        return urls

    async def _refresh_targets(self, round_ms: int) -> None:
        discovered = await self._discover_targets()
        if discovered is None:
            discovered = self._targets_without_registry(round_ms)
        # Static targets come first, so that the limit drops them last. The second union makes their URLs win.
        merged = self._static | discovered | self._static
        urls = dict(islice(merged.items(), TARGETS_MAX))
        removed = [labels for labels in self._targets if labels not in urls]
        for labels in removed:
            target = self._targets[labels]
            time_ms = self._sample_time_ms(round_ms)
            ended = [*sorted(target.live), *target.report_series]
            await self._store.append((series, time_ms, STALE) for series in ended)
            del self._targets[labels]
        for labels, url in urls.items():
            if labels not in self._targets:
                self._targets[labels] = _Target(labels, url, self._config.samples_max)
            self._targets[labels].url = url

    def _sample_time_ms(self, round_ms: int) -> int:
        now_ms = int(self._clock.wall_s() * 1000)
        return round_ms if abs(now_ms - round_ms) <= ALIGNMENT_MS else now_ms

    async def _scrape(self, target: _Target, round_ms: int, deadline_s: float) -> tuple[Exposition, int]:
        """Returns the samples of a target and their time. A failure sets `target.error` and returns no samples."""
        async with self._slots:
            started_s = self._clock.monotonic_s()
            time_ms = self._sample_time_ms(round_ms)
            try:
                exposition = await self._fetch(target, deadline_s - started_s)
                target.error = ""
            except (FetchFailed, ValueError) as error:
                exposition = Exposition()
                target.error = str(error)[:ERROR_CHARACTERS_MAX]
            target.duration_s = round(self._clock.monotonic_s() - started_s, 6)
        return exposition, time_ms

    async def _fetch(self, target: _Target, timeout_s: float) -> Exposition:
        url = parse_url(target.url)
        deadline_s = self._clock.monotonic_s() + timeout_s
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._get(url, deadline_s - self._clock.monotonic_s())
            location = response.headers.get("location")
            if response.status not in _REDIRECT_STATUSES or not location:
                break
            url = _redirected_url(url, location)
        else:
            raise ValueError(f"the server redirected more than {REDIRECTS_MAX} times")
        if response.status != 200:
            raise ValueError(f"the server returned HTTP status {response.status}")
        if response.is_cut:
            raise ValueError(f"the response exceeds {self._config.body_bytes_max} bytes (scrape.body_bytes_max)")
        is_openmetrics = response.headers.get("content-type", "").lower().startswith(_OPENMETRICS)
        return await target.parser.parse(response.body, is_openmetrics=is_openmetrics)

    async def _get(self, url: Url, timeout_s: float) -> FetchResponse:
        tls = None
        if url.scheme == "https":
            tls = self._tls.client_context("http/1.1") if self._tls else _system_tls()
        limits = FetchLimits(body_bytes_max=self._config.body_bytes_max)
        within_s = max(0.1, round(timeout_s, 1))
        request = prepare_request(url, headers=_HEADERS)
        return await fetch(self._target_net, request, within_s=within_s, limits=limits, tls=tls)

    async def _write(self, target: _Target, scraped: Exposition, time_ms: int) -> ReplicaError | None:
        """Stores a scrape's samples, stale markers and status series. Returns a ReplicaError, not raising it."""
        if ("job", ORRERY_JOB) not in target.labels:
            self.application_scrapes += 1
        # As in Prometheus, a series with its own timestamps gets no stale marker.
        live = {labels for position, labels in enumerate(scraped.labels) if position not in scraped.times_ms}
        stale = sorted(target.live.difference(scraped.labels))
        count = len(scraped.labels)
        is_up = not target.error
        series_added = len(live - target.live)
        report = [is_up, target.duration_s, count, count, series_added]  # In the order of REPORT_NAMES.
        # The report comes first, so that neither a series limit nor the target's own `up` can displace it.
        labels = [*target.report_series, *scraped.labels, *stale]
        times_ms = np.full(len(labels), time_ms, np.int64)
        for position, explicit_ms in scraped.times_ms.items():
            times_ms[len(report) + position] = explicit_ms
        stale_markers = [STALE] * len(stale)
        values = np.array([*report, *scraped.values, *stale_markers], np.float64)
        exemplars = target.timestamp_exemplars(scraped, time_ms)
        batch = SampleBatch(labels, times_ms, values, scraped.descriptions, exemplars=exemplars)
        invalid = WriteResult.of("invalid", "a scraped exemplar is malformed", scraped.invalid_exemplars)
        self._store.count_dropped("exemplars", invalid)
        try:
            result = await self._store.write(batch)
        except ReplicaError as error:
            return error
        target.live = live
        if result.rejected:
            target.error = target.error or f"samples were rejected: {result.message}"
        return None


def _redirected_url(url: Url, location: str) -> Url:
    """Returns the target of a redirect. Raises ValueError, whose message never quotes the response."""
    try:
        result = parse_url(urljoin(f"{url.scheme}://{url.authority}{url.target}", location))
    except ValueError:
        raise ValueError("the server redirected to an invalid URL") from None
    if result.host.lower() != url.host.lower():
        raise ValueError("the server redirected to another host; scrape that host directly")
    if (url.scheme, result.scheme) == ("https", "http"):
        raise ValueError("the server redirected from https to http")
    return result


def _report_discovery_failure(message: str) -> None:
    """Reports a failure of the job, which continues with the targets that it has."""
    with job_item(JOB_NAME, "service discovery"):
        raise FetchFailed(message)


async def latest_samples(
    store: TimeSeriesStore, matchers: Sequence[Matcher], start_ms: int, end_ms: int
) -> dict[Labels, tuple[int, float]]:
    """Returns the time and value of the last sample of each matching series, unless it is a stale marker."""
    latest = {}
    async for block in store.select(matchers, start_ms, end_ms):
        last_indexes = block.offsets[1:] - 1
        times_ms = block.times_ms[last_indexes]
        values = block.values[last_indexes]
        is_live = values.view(np.int64) != STALE_BITS
        for position in np.flatnonzero(is_live).tolist():
            latest[block.labels[position]] = (int(times_ms[position]), float(values[position]))
    return latest
