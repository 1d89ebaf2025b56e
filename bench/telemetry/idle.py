"""The idle workload: Orrery and Prometheus scrape the same nine processes, and Jaeger receives nothing.

During the measurement, the benchmark also records the metrics of the kv and registry processes as a real dataset.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import numpy as np
from prometheus_client.parser import text_string_to_metric_families

from bench.procfs import PAGE_BYTES
from bench.telemetry.metrics import INTERVAL_S, Dataset
from bench.telemetry.systems import CpuMeter, Jaeger, Orrery, System
from tests.conformance.clusters import wait_for
from tests.conformance.telemetry.prometheus import TIMEOUT_S, Prometheus, call_api, http_request, query

PROMETHEUS_CONFIG = """
scrape_configs:
  - {{job_name: orrery, scrape_interval: {interval_s}s, static_configs: [{{targets: {targets}}}]}}
"""


class IdleCost(NamedTuple):
    cpu_percent: float
    """The CPU use as a percentage of one core."""
    resident_mb: float


def _resident_mb(system: System) -> float:
    return sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in system.pids) * PAGE_BYTES / 1e6


def _scrape(url: str) -> dict[str, float]:
    """Returns the sample values by the text of their series."""
    lines = (line.rpartition(" ") for line in http_request(f"{url}/metrics").decode().splitlines())
    return {series: float(value) for series, _, value in lines if series and not series.startswith("#")}


def _to_dataset(recordings: Mapping[str, Sequence[Mapping[str, float]]]) -> Dataset:
    """Converts the series that appear in every scrape of their process."""
    labels = []
    columns = []
    for node, scrapes in recordings.items():
        for series in scrapes[0]:
            if all(series in scrape for scrape in scrapes):
                sample = next(iter(text_string_to_metric_families(f"{series} 0\n"))).samples[0]
                present = {name: value for name, value in sample.labels.items() if value}
                labels.append({**present, "__name__": sample.name, "job": "orrery", "instance": node})
                columns.append([scrape[series] for scrape in scrapes])
    return Dataset(labels, np.array(columns).T)


def measure_idle(folder: Path, seconds: float, scrapes: int) -> tuple[list[IdleCost], Dataset]:
    """Returns the costs of Orrery, Prometheus and Jaeger, and a recording of `scrapes` scrapes."""
    with closing(Orrery(folder / "orrery", "kv,registry,telemetry")) as orrery:
        targets = [row["endpoints"]["admin"].removeprefix("http://") for row in orrery.processes]
        recorded = {row["node"]: row["endpoints"]["admin"] for row in orrery.processes if row["service"] != "telemetry"}
        recordings: dict[str, list[dict[str, float]]] = {node: [] for node in recorded}
        config = PROMETHEUS_CONFIG.format(interval_s=INTERVAL_S, targets=targets)
        with (
            closing(Prometheus(folder / "prometheus", config)) as prometheus,
            closing(Jaeger(folder / "jaeger")) as jaeger,
        ):
            wait_for(
                "Prometheus has loaded its targets",
                lambda: bool(call_api(prometheus.url, "targets", {})["activeTargets"]),
                TIMEOUT_S,
                every=0.25,
            )
            systems = (orrery, prometheus, jaeger)
            meters = [CpuMeter(system) for system in systems]
            start_s = time.monotonic()
            for number in range(1, scrapes + 1):
                for node, url in recorded.items():
                    recordings[node].append(_scrape(url))
                time.sleep(max(0, start_s + seconds * number / scrapes - time.monotonic()))
            elapsed_s = time.monotonic() - start_s
            costs = [
                IdleCost(meter.elapsed_s() / elapsed_s * 100, _resident_mb(system))
                for meter, system in zip(meters, systems, strict=True)
            ]
            if seconds >= 2 * INTERVAL_S:
                _require_all_scraped([orrery.urls[0], prometheus.url], len(targets))
    return costs, _to_dataset(recordings)


def _require_all_scraped(urls: list[str], target_count: int) -> None:
    for url in urls:
        scraped = sum(query(url, "up").values())
        if scraped < target_count:
            raise SystemExit(f"{url} scraped {scraped:.0f} targets instead of {target_count}")
