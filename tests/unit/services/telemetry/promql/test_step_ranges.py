"""The limit and the memory of a query depend on its samples, not on its series times its steps."""

import tracemalloc

import pytest

from runtime.real.runtime import SystemClock
from services.telemetry.promql import Engine, QueryError, QueryLimits, execution
from tests.unit.services.telemetry.promql.memory_source import MemorySource

MINUTE_MS = 60_000
STEPS = 10_000
SERIES = 200


def short_series() -> MemorySource:
    """Returns series with one sample each, which is visible at five steps. No two are visible at the same step."""
    source = MemorySource()
    for number in range(SERIES):
        source.add({"__name__": "a", "i": str(number)}, [(number * 50 * MINUTE_MS, number)])
    return source


@pytest.mark.parametrize(
    ("query", "samples"),
    [
        ("a", 5 * SERIES),
        ("sum(a)", 5 * SERIES),
        ("a * on () group_left (i) a", 5 * SERIES),
        ('count_values("v", a)', 5 * SERIES),
        ('label_replace(topk(1, a), "j", "$1", "i", "(.*)")', 5 * SERIES),
        ("max_over_time(a[2m:1m])", 6 * SERIES),
    ],
)
async def test_range_query_over_short_series(query: str, samples: int) -> None:
    engine = Engine(short_series(), SystemClock(), QueryLimits(samples_max=SERIES * STEPS // 50))
    result = (await engine.range(query, 0, STEPS * MINUTE_MS, MINUTE_MS)).value
    assert sum(len(each.values) for each in result.series) == samples


async def test_subquery_over_short_series() -> None:
    engine = Engine(short_series(), SystemClock(), QueryLimits(samples_max=SERIES * STEPS // 50))
    result = await engine.instant("sum(count_over_time(a[7d:1m]))", STEPS * MINUTE_MS)
    assert result.value.samples == [((), 5 * SERIES)]


async def test_memory_follows_the_samples_although_the_limit_is_not_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execution, "RANGE_CELLS", 50_000)
    engine = Engine(short_series(), SystemClock())
    tracemalloc.start()
    try:
        await engine.range("sum(a)", 0, STEPS * MINUTE_MS, MINUTE_MS)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 * SERIES * STEPS / 3


async def test_samples_of_the_result_count_toward_the_limit() -> None:
    engine = Engine(short_series(), SystemClock(), QueryLimits(samples_max=4 * SERIES))
    with pytest.raises(QueryError, match="too many samples"):
        await engine.range("a", 0, STEPS * MINUTE_MS, MINUTE_MS)


async def test_histograms_count_only_while_a_range_needs_them() -> None:
    lines = [f'h{{i="{i}"}} {{{{count:0}}}}+{{{{count:60 sum:60 buckets:[60]}}}}x200' for i in range(10)]
    engine = Engine(MemorySource().load("1m", "\n".join(lines)), SystemClock(), QueryLimits(samples_max=20_000))
    query = "histogram_count(sum(rate(h[3m])))"
    (series,) = (await engine.range(query, 3 * MINUTE_MS, 200 * MINUTE_MS, MINUTE_MS)).value.series
    assert series.values.tolist() == pytest.approx([10] * 198)
    with pytest.raises(QueryError, match="too many samples"):
        await engine.range("h", 0, 200 * MINUTE_MS, MINUTE_MS)
