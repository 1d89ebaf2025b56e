"""Every expression in deploy/grafana and deploy/prometheus gives the same result on Orrery and on Debian's Prometheus.

Method: the test generates series that match the expressions' selectors, writes the same bytes to both systems, and
compares range queries and instant queries. An expression passes only if its result has a finite value.

Orrery implements PromQL 3, and Debian's Prometheus is version 2.42. The data avoids two differences between them:

- Prometheus 3 changed the extrapolation of `rate` for counters near zero, so counters start high, also after a reset.
- Prometheus 3 made windows left-open, so no sample is on the edge of a window.
"""

import json
import math
import random
import re
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from itertools import accumulate, product
from typing import Any

import pytest
import yaml

from tests.conformance.clients import ROOT
from tests.conformance.clusters import wait_for
from tests.conformance.telemetry.conftest import require_prometheus
from tests.conformance.telemetry.prometheus import (
    WRITE_HEADERS,
    Prometheus,
    call_api,
    differences,
    encode_series,
    encode_write_request,
    http_request,
    query,
)

pytestmark = pytest.mark.timeout(300)

INTERVAL_S = 15
SCRAPES = 48
AGE_S = 2400
"""The age of the first sample. The data ends before the cluster started, so no other test writes in its time range."""
COUNTER_START = 1e7
COUNTER_SUFFIXES = ("_total", "_count", "_sum")
GAUGE_VALUES = (0, 0, 1, 2, 3.5, 40, 1e9)
BUCKET_BOUNDS = ("0.005", "0.05", "0.5", "5", "+Inf")
VARIABLES = {"$__rate_interval": "1m", "$node": "[a-z]+-(1|2)"}
"""The values of Grafana's variables. They select two of each service's three nodes."""

SELECTOR = re.compile(r"\b(up|[a-z]+_\w+)\b(?!\s*\()(?:\{([^}]*)\})?")
MATCHER = re.compile(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"')
GROUPING = re.compile(r"\b(?:by|without|on|ignoring)\s*\(([^)]*)\)")
LABEL_VALUES = re.compile(r"label_values\((.*), (\w+)\)")


def find_strings(document: Any, key: str) -> Iterator[str]:
    """Yields the string values of a key at any depth."""
    if isinstance(document, dict) and isinstance(document.get(key), str):
        yield document[key]
    if isinstance(document, dict | list):
        for child in document.values() if isinstance(document, dict) else document:
            yield from find_strings(child, key)


def expand(expression: str) -> str:
    for variable, value in VARIABLES.items():
        expression = expression.replace(variable, value)
    return expression.strip()


DASHBOARDS = [json.loads(path.read_text()) for path in sorted(ROOT.glob("deploy/grafana/dashboards/*.json"))]
RULES = yaml.safe_load((ROOT / "deploy/prometheus/alerts.yml").read_text())
EXPRESSIONS = sorted({expand(each) for each in find_strings([DASHBOARDS, RULES], "expr")})
VARIABLE_QUERIES = sorted(set(find_strings(DASHBOARDS, "query")))


def label_sets() -> Iterator[dict[str, str]]:
    """Yields series that match each selector, series that do not, and several values of each grouping label."""
    metrics: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for expression in [*EXPRESSIONS, *(LABEL_VALUES.sub(r"\1", each) for each in VARIABLE_QUERIES)]:
        grouping = re.findall(r"\w+", " ".join(GROUPING.findall(expression)))
        for name, matchers in SELECTOR.findall(GROUPING.sub("", expression)):
            for label in grouping:
                metrics[name][label] |= {"first", "second"}
            metrics[name]["service"].add("kv")
            for label, pattern in MATCHER.findall(matchers):
                metrics[name][label] |= {"other", *pattern.replace(".", "0").split("|")[:2]}
    for name, labels in sorted(metrics.items()):
        values = {label: sorted(each) for label, each in labels.items() if label not in ("job", "node", "le")}
        values["service"] = sorted(labels["service"] - {"first", "second"})
        for *combination, number in product(*values.values(), (1, 2, 3)):
            series = dict(zip(values, combination, strict=True))
            yield {**series, "__name__": name, "job": "orrery", "node": f"{series['service']}-{number}"}


def counter_values(increments: list[float], reset_at: int) -> list[float]:
    before = increments[:reset_at]
    after = increments[reset_at:]
    totals = [2 * COUNTER_START + total for total in accumulate(before)]
    return totals + [COUNTER_START + total for total in accumulate(after)]


def generate_series(start_s: int) -> Iterator[bytes]:
    """Yields series with jitter and missed scrapes. A quarter of the counters and histograms have a reset."""
    for labels in label_sets():
        generator = random.Random(str(sorted(labels.items())))
        name = labels["__name__"]
        times_ms = [
            (start_s + number * INTERVAL_S + 7) * 1000 + generator.randrange(500)
            for number in range(SCRAPES)
            if generator.random() > 0.05
        ]
        reset_at = generator.randrange(4 * SCRAPES)
        if name.endswith("_bucket"):
            increments = [0.0] * len(times_ms)
            for bound in BUCKET_BOUNDS:
                increments = [each + generator.randrange(2 if bound == "+Inf" else 100) for each in increments]
                values = counter_values(increments, reset_at)
                yield encode_series({**labels, "le": bound}, zip(times_ms, values, strict=True))
            continue
        if name.endswith(COUNTER_SUFFIXES):
            values = counter_values([generator.uniform(0, 100) for _ in times_ms], reset_at)
        else:
            values = generator.choices(GAUGE_VALUES, k=len(times_ms))
        if name == "orrery_postgres_primary":  # Its alert requires all series to be 0 at once.
            values[10:25] = [0] * 15
        yield encode_series(labels, zip(times_ms, values, strict=True))


@pytest.fixture(scope="module")
def start_s() -> int:
    return int(time.time()) - AGE_S


@pytest.fixture(scope="module")
def urls(environment: dict[str, str], start_s: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The URLs of Orrery and Prometheus, after both have stored the data."""
    require_prometheus()
    body = encode_write_request(generate_series(start_s))
    url = environment["ORRERY_PROMETHEUS_URL"]

    def write_to_orrery() -> bool:
        try:
            http_request(f"{url}/api/v1/write", body, WRITE_HEADERS)
        except OSError as error:
            if " returned 503: " not in str(error):
                raise
            return False
        return True

    wait_for("Orrery has stored the samples", write_to_orrery, 120, every=1)
    with closing(Prometheus(tmp_path_factory.mktemp("reference"))) as prometheus:
        http_request(f"{prometheus.url}/api/v1/write", body, WRITE_HEADERS)
        yield [url, prometheus.url]


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_expression_has_the_same_result(urls: list[str], start_s: int, expression: str) -> None:
    # The range starts before the first sample, and ends after the last one has left the lookback window.
    end_s = start_s + SCRAPES * INTERVAL_S + 360
    actual, expected = (query(url, expression, start=start_s, end=end_s, step=INTERVAL_S) for url in urls)
    times_s = sorted(time_s for (_, time_s), value in expected.items() if math.isfinite(value))
    assert times_s, "the generated series give this expression no result; extend `label_sets` or `generate_series`"
    assert differences(actual, expected)[:10] == []

    actual, expected = (query(url, expression, time=times_s[len(times_s) // 2]) for url in urls)
    assert expected
    assert differences(actual, expected)[:10] == []


@pytest.mark.parametrize("variable_query", VARIABLE_QUERIES)
def test_dashboard_variable_has_the_same_values(urls: list[str], start_s: int, variable_query: str) -> None:
    match = LABEL_VALUES.fullmatch(variable_query)
    assert match is not None
    parameters = {"match[]": match[1], "start": start_s, "end": start_s + SCRAPES * INTERVAL_S}
    actual, expected = (call_api(url, f"label/{match[2]}/values", parameters) for url in urls)
    assert actual == expected != []
