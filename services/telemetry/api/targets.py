"""Prometheus's `GET /api/v1/targets`, which any member serves from the replicated state."""

from datetime import UTC, datetime
from urllib.parse import parse_qs

from cluster.pipeline.permissions import READ
from cluster.pipeline.rest import RestDispatcher, plain_route
from net.http import Request, Response, json_response
from runtime import Clock
from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.scrape.config import ScrapeSection
from services.telemetry.scrape.scraper import TIMEOUT_SHARE, latest_samples
from services.telemetry.series import NAME_LABEL, Matcher
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.store import TimeSeriesStore

_REPORT = (Matcher(NAME_LABEL, "=~", "up|scrape_duration_seconds"),)


class TargetsApi:
    """Lists the scrape targets and the results of their last scrapes."""

    def __init__(self, store: TimeSeriesStore, config: ScrapeSection, clock: Clock) -> None:
        self._store = store
        self._config = config
        self._clock = clock

    def add_routes(self, rest: RestDispatcher) -> None:
        rest.add("GET /api/v1/targets", "targets", plain_route(self.targets), READ)

    async def targets(self, request: Request) -> Response:
        """Lists the targets that the parameters `state` and `scrapePool` select."""
        parameters = {name: values[0] for name, values in parse_qs(request.query).items()}
        warnings = await self._store.read_barrier()
        now_ms = int(self._clock.wall_s() * 1000)
        interval_s = self._config.interval_s
        window_ms = LOOKBACK_MS + interval_s * 1000
        latest = await latest_samples(self._store, _REPORT, now_ms - window_ms, now_ms + window_ms)
        active = []
        if parameters.get("state") != "dropped":
            for pairs, url, error in self._store.state.targets:
                labels = dict(pairs)
                if "scrapePool" in parameters and parameters["scrapePool"] != labels.get("job"):
                    continue
                time_ms, up = latest.get(make_labels([*pairs, (NAME_LABEL, "up")]), (0, None))
                _, duration_s = latest.get(make_labels([*pairs, (NAME_LABEL, "scrape_duration_seconds")]), (0, 0.0))
                active.append(
                    {
                        "discoveredLabels": {"__address__": labels.get("instance"), "job": labels.get("job")},
                        "labels": labels,
                        "scrapePool": labels.get("job"),
                        "scrapeUrl": url,
                        "globalUrl": url,
                        "lastError": error,
                        "lastScrape": datetime.fromtimestamp(time_ms / 1000, UTC),
                        "lastScrapeDuration": duration_s,
                        "health": _health(up),
                        "scrapeInterval": f"{interval_s}s",
                        "scrapeTimeout": f"{round(interval_s * TIMEOUT_SHARE * 1000)}ms",
                    }
                )
        body: dict[str, object] = {"status": "success", "data": {"activeTargets": active, "droppedTargets": []}}
        if warnings:
            body["warnings"] = warnings
        return json_response(body)


def _health(up: object) -> str:
    """Returns a target's health for its latest sample of `up`, which is None before the first scrape."""
    if up is None:
        return "unknown"
    return "up" if up else "down"
