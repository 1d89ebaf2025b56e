"""Runs the evaluations of Prometheus's promqltest data that use neither custom buckets nor trim operators."""

import os
import re
from collections import Counter
from pathlib import Path

import pytest

from services.telemetry.promql import QueryError
from services.telemetry.series import NAME_LABEL
from tests.unit.services.telemetry.promql.promqltest import Evaluation, check, read_script

FILES = (
    *("aggregators", "at_modifier", "collision", "functions", "histograms", "literals", "operators"),
    "native_histograms",
    *("range_queries", "selectors", "staleness", "subquery", "trig_functions"),
)
_NO_HINTS = "expects a warning that depends on counter reset hints, which are not stored"
_ROUNDING = "adds bucket counts that overflow or cancel, which needs compensated summation"
KNOWN_FAILURES = {
    **{f"aggregators:{line}": "count_values ignores histograms" for line in (447, 453, 459, 467, 474)},
    "functions:295": _NO_HINTS,
    "functions:300": "expects the metric name in a warning",
    "functions:1149": "expects the rounding error of Kahan summation (0); the engine returns the exact mean (-44.85)",
    **{
        f"native_histograms:{line}": _NO_HINTS
        for line in (1096, 1101, 1857, 1862, 1867, 1872, 1880, 1885, 1947, 1951, 1955)
    },
    **{f"native_histograms:{line}": _ROUNDING for line in (1468, 1530, 1536, 1542, 1548, 1561)},
    **{
        f"native_histograms:{line}": "expects an info about observations of NaN"
        for line in (1616, 1621, 1626, 1631, 1635, 1639, 1644, 1648, 1653)
    },
}
"""The reason for each failure, by file and line."""


def data_directory() -> Path:
    if "ORRERY_PEERS" in os.environ:
        candidates = [Path(os.environ["ORRERY_PEERS"])]
    else:
        candidates = [parent / "shared/peers" for parent in Path(__file__).resolve().parents]
    for peers in candidates:
        if (peers / "promqltest").is_dir():
            return peers / "promqltest"
    pytest.skip("Prometheus's promqltest data: no shared/peers/promqltest above the checkout or in ORRERY_PEERS")


def uses_custom_buckets(evaluation: Evaluation) -> bool:
    """Returns whether the query names a metric that has histograms with custom buckets, or expects such a sample."""
    names = {dict(labels)[NAME_LABEL] for labels in evaluation.histograms}
    return bool(names & set(re.findall(r"[\w:]+", evaluation.query))) or any(
        "schema:-53" in line for line in evaluation.body
    )


@pytest.mark.slow
async def test_evaluations(capsys: pytest.CaptureFixture[str]) -> None:
    directory = data_directory()
    counts = Counter[str]()
    failures = {}
    for name in FILES:
        for evaluation in read_script((directory / f"{name}.test").read_text()):
            if uses_custom_buckets(evaluation) or re.search(" [<>]/ ", evaluation.query):
                continue
            counts[name] += 1
            try:
                await check(evaluation)
            except (AssertionError, QueryError) as error:
                failures[f"{name}:{evaluation.line}"] = f"{evaluation.query}: {error}"
    total = counts.total()
    with capsys.disabled():
        print(f"\npromqltest: {total - len(failures)} of {total} evaluations pass; by file: {dict(counts)}")
    unexpected = [f"{place} {text[:400]}" for place, text in failures.items() if place not in KNOWN_FAILURES]
    assert not unexpected, "\n".join(unexpected)
    assert failures.keys() == KNOWN_FAILURES.keys(), "an evaluation that is listed as a failure passes"
    assert total - len(failures) >= 0.95 * total
