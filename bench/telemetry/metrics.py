"""The metrics workloads: remote write, queries and compression, on Orrery and on Prometheus."""

import json
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bench.telemetry.systems import CpuMeter, Orrery, System, read_metric
from cluster.pb.orrery.telemetry.v1 import remote_write_pb2 as pb
from tests.conformance.clusters import wait_for
from tests.conformance.telemetry.prometheus import (
    TIMEOUT_S,
    WRITE_HEADERS,
    Prometheus,
    Samples,
    differences,
    encode_series,
    encode_write_request,
    http_request,
    query,
)

INTERVAL_S = 15
REQUEST_SAMPLES = 2000
"""The default of `max_samples_per_send` in Prometheus 3."""
EXPRESSION = "sum by (job) (rate(http_requests_total[5m]))"


class Dataset(NamedTuple):
    labels: Sequence[dict[str, str]]
    values: NDArray[np.float64]
    """One row per scrape, and one column per series."""


class QueryCost(NamedTuple):
    cpu_ms: float
    latency_ms: float


class Comparison(NamedTuple):
    orrery: float
    peer: float


@dataclass(frozen=True)
class MetricsResult:
    samples_per_cpu_s: Comparison
    bytes_per_sample: Comparison
    queries: dict[str, tuple[QueryCost, QueryCost]]
    """The costs on Orrery and on Prometheus, by the description of the query."""


def random_counters(series: int, scrapes: int) -> Dataset:
    """Returns counters that grow by Poisson-distributed amounts, with means from 1 to 1,000 per scrape."""
    random = np.random.default_rng(0)
    labels = [
        {
            "__name__": "http_requests_total",
            "job": f"job-{number % 10}",
            "instance": f"host-{number // 100}:8080",
            "handler": f"/api/v1/resource-{number // 10 % 10}",
            "method": "GET",
        }
        for number in range(series)
    ]
    increments = random.poisson(10 ** random.uniform(0, 3, series), (scrapes, series))
    # Prometheus 2 and 3 extrapolate `rate` differently for counters that are close to zero.
    return Dataset(labels, 1e6 + increments.cumsum(axis=0))


def _encode_requests(dataset: Dataset, start_s: int) -> list[list[bytes]]:
    """Returns the requests of each sender. Like a shard of Prometheus, a sender sends one sample per series."""
    prefixes = [encode_series(labels) for labels in dataset.labels]
    senders: list[list[bytes]] = [[] for _ in range(0, len(prefixes), REQUEST_SAMPLES)]
    for number, row in enumerate(dataset.values):
        values = row.tolist()
        time_ms = (start_s + number * INTERVAL_S) * 1000
        encoded = {value: pb.Sample(value=value, timestamp=time_ms).SerializeToString() for value in set(values)}
        fields = {value: b"\x12%c%b" % (len(sample), sample) for value, sample in encoded.items()}
        series = [prefix + fields[value] for prefix, value in zip(prefixes, values, strict=True)]
        for sender, requests in enumerate(senders):
            requests.append(encode_write_request(series[sender * REQUEST_SAMPLES : (sender + 1) * REQUEST_SAMPLES]))
    return senders


def _write(system: System, senders: Sequence[Sequence[bytes]]) -> None:
    """Runs the senders concurrently, and distributes their connections over the system's processes."""

    def send(sender: int) -> None:
        address = system.urls[sender % len(system.urls)].removeprefix("http://")
        with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            for body in senders[sender]:
                connection.request("POST", "/api/v1/write", body, WRITE_HEADERS)
                response = connection.getresponse()
                text = response.read()
                if response.status != 204:
                    raise SystemExit(f"remote write to {address} returned {response.status}: {text!r}")

    with ThreadPoolExecutor(len(senders)) as pool:
        list(pool.map(send, range(len(senders))))


def _measure_query(system: System, parameters: dict[str, int], repeats: int) -> tuple[QueryCost, Samples]:
    """Returns the mean CPU time, the median latency and the result. The first run is not measured."""
    result = query(system.urls[0], EXPRESSION, **parameters)
    meter = CpuMeter(system)
    latencies_ms = []
    for _ in range(repeats):
        start_s = time.perf_counter()
        query(system.urls[0], EXPRESSION, **parameters)
        latencies_ms.append((time.perf_counter() - start_s) * 1000)
    return QueryCost(meter.elapsed_s() * 1000 / repeats, statistics.median(latencies_ms)), result


def _compare_query(systems: Sequence[System], parameters: dict[str, int], repeats: int) -> tuple[QueryCost, QueryCost]:
    (cost, result), (peer_cost, expected) = (_measure_query(system, parameters, repeats) for system in systems)
    if not expected or differences(result, expected):
        raise SystemExit(f"the results of {EXPRESSION} are empty or differ: {differences(result, expected)[:3]}")
    return cost, peer_cost


def _wait_until_sealed(orrery: Orrery, samples: int) -> None:
    def is_sealed() -> bool:
        return all(read_metric(url, "orrery_telemetry_tsdb_block_samples") == samples for url in orrery.admin_urls)

    wait_for("all samples are in a block", is_sealed, TIMEOUT_S, every=0.25)


def _chunk_bytes(prometheus: Prometheus, samples: int) -> int:
    """Writes Prometheus's head to a block, and returns the size of the block's chunks, without its index."""
    name = json.loads(http_request(f"{prometheus.url}/api/v1/admin/tsdb/snapshot", b""))["data"]["name"]
    snapshot = prometheus.data_dir / "snapshots" / name
    stored = sum(json.loads(path.read_text())["stats"]["numSamples"] for path in snapshot.glob("*/meta.json"))
    if stored != samples:
        raise SystemExit(f"Prometheus stored {stored} of {samples} samples")
    return sum(path.stat().st_size for path in snapshot.glob("*/chunks/*"))


def measure_metrics(folder: Path, dataset: Dataset, query_repeats: int = 0) -> MetricsResult:
    """Writes a dataset to new instances of both systems, and runs `EXPRESSION` unless `query_repeats` is 0."""
    samples = dataset.values.size
    duration_s = len(dataset.values) * INTERVAL_S
    start_s = int(time.time()) - duration_s
    senders = _encode_requests(dataset, start_s)
    # Queries run between samples, because only Prometheus 2 includes a sample on the left edge of a window.
    end_s = start_s + duration_s - INTERVAL_S - INTERVAL_S // 2
    first_s = min(end_s, start_s + 300 + INTERVAL_S - INTERVAL_S // 2)
    range_name = f"{(end_s - first_s) // INTERVAL_S + 1} steps"
    kinds = {
        "instant": ({"time": end_s}, query_repeats),
        range_name: ({"start": first_s, "end": end_s, "step": INTERVAL_S}, max(1, query_repeats // 4)),
    }
    queries: dict[str, tuple[QueryCost, QueryCost]] = {}
    # Alerts and scrapes would add samples, so the head would be sealed before the dataset is complete.
    settings = ["telemetry.rules.default_rules=false", "telemetry.scrape.enabled=false"]
    settings.append(f"telemetry.tsdb.head_samples_max={samples}")
    with (
        closing(Orrery(folder / "orrery", settings=settings)) as orrery,
        closing(Prometheus(folder / "prometheus")) as prometheus,
    ):

        def run_queries(location: str) -> None:
            if query_repeats:
                for name, (parameters, repeats) in kinds.items():
                    queries[f"{name}, {location}"] = _compare_query((orrery, prometheus), parameters, repeats)

        meter = CpuMeter(prometheus)
        _write(prometheus, senders)
        peer_cpu_s = meter.elapsed_s()

        # The last scrape fills Orrery's head, so the queries before it read the head and those after it read a block.
        meter = CpuMeter(orrery)
        _write(orrery, [requests[:-1] for requests in senders])
        cpu_s = meter.elapsed_s()
        run_queries("head")
        meter = CpuMeter(orrery)
        _write(orrery, [requests[-1:] for requests in senders])
        _wait_until_sealed(orrery, samples)
        cpu_s += meter.elapsed_s()
        run_queries("block")

        block_bytes = read_metric(orrery.admin_urls[0], "orrery_telemetry_tsdb_block_bytes")
        return MetricsResult(
            Comparison(samples / cpu_s, samples / peer_cpu_s),
            Comparison(block_bytes / samples, _chunk_bytes(prometheus, samples) / samples),
            queries,
        )
