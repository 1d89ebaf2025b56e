"""Tests of the engine's limits and of its cooperation with the event loop."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import pytest

from runtime.real.runtime import SystemClock
from services.telemetry.promql import Engine, QueryError, QueryLimits, Scalar
from services.telemetry.series import Matcher, SeriesBlock
from tests.unit.services.telemetry.promql.memory_source import MemorySource


class TickingClock(SystemClock):
    """A clock that advances by one second at each reading."""

    now_s = 0.0

    def monotonic_s(self) -> float:
        self.now_s += 1
        return self.now_s


class BlockedSource(MemorySource):
    """A source whose reads wait for `released`."""

    def __init__(self) -> None:
        super().__init__()
        self.released = asyncio.Event()
        self.readers = 0

    async def select(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> AsyncIterator[SeriesBlock]:
        self.readers += 1
        try:
            await self.released.wait()
            async for block in super().select(matchers, start_ms, end_ms):
                yield block
        finally:
            self.readers -= 1


def many_series(count: int) -> MemorySource:
    return MemorySource().load("1m", "\n".join(f'a{{i="{index}"}} {index}+1x9' for index in range(count)))


async def test_step_limit() -> None:
    engine = Engine(MemorySource(), SystemClock())
    assert len((await engine.range("1", 0, 11_000, 1)).value.series[0].values) == 11_001
    with pytest.raises(QueryError, match="exceeded maximum resolution of 11,000 points") as raised:
        await engine.range("1", 0, 11_001, 1)
    assert raised.value.error_type == "bad_data"


@pytest.mark.parametrize(
    "query", ["a[10m]", "sum_over_time(a[10m:1s])", "max_over_time(vector(1)[100y:1ms])", 'count_values("v", a)']
)
async def test_sample_limit(query: str) -> None:
    with pytest.raises(QueryError, match="too many samples") as raised:
        await Engine(many_series(100), SystemClock(), QueryLimits(samples_max=900)).instant(query, 540_000)
    assert raised.value.error_type == "execution"


async def test_freed_operands_do_not_count_towards_the_sample_limit() -> None:
    engine = Engine(many_series(100), SystemClock(), QueryLimits(samples_max=300))
    assert (await engine.instant("+".join(["scalar(count(a))"] * 20), 0)).value == Scalar(0, 2000)


async def test_computed_labels_are_bounded() -> None:
    query = "a"
    for _ in range(20):
        query = f'label_join({query}, "i", "", "i", "i", "i", "i")'
    with pytest.raises(QueryError, match="would exceed"):
        await Engine(many_series(1), SystemClock()).instant(query, 0)


async def test_computation_stops_at_the_timeout() -> None:
    with pytest.raises(QueryError, match="query timed out in expression evaluation") as raised:
        await Engine(many_series(100), TickingClock()).range("sum(a)", 0, 11_000, 1)
    assert raised.value.error_type == "timeout"


async def test_a_large_query_yields_between_slices() -> None:
    engine = Engine(many_series(100), TickingClock(), QueryLimits(timeout_s=1e6))
    query = asyncio.create_task(engine.range("sum(a)", 0, 11_000, 1))
    turns = 0
    while not query.done():
        await asyncio.sleep(0)
        turns += 1
    assert set(query.result().value.series[0].values) == {4950}
    assert turns > 2 * 100 * 11_000 / 65_536


async def test_four_queries_run_and_the_others_wait() -> None:
    source = BlockedSource()
    engine = Engine(source, SystemClock(), QueryLimits(queued_max=2))
    queries = [asyncio.create_task(engine.instant("a", 0)) for _ in range(5)]
    while source.readers < 4:
        await asyncio.sleep(0)
    with pytest.raises(QueryError, match="timed out in query queue"):
        await engine.instant("1", 0, timeout_s=0.001)
    assert source.readers == 4
    queries.append(asyncio.create_task(engine.instant("a", 0)))
    await asyncio.sleep(0)
    with pytest.raises(QueryError, match="too many queries") as raised:
        await engine.instant("1", 0)
    assert raised.value.error_type == "unavailable"
    source.released.set()
    assert len(await asyncio.gather(*queries)) == 6


async def test_cancellation_ends_the_read_and_frees_the_slot() -> None:
    source = BlockedSource()
    engine = Engine(source, SystemClock(), QueryLimits(concurrent_max=1))
    query = asyncio.create_task(engine.instant("a", 0))
    while not source.readers:
        await asyncio.sleep(0)
    query.cancel()
    await asyncio.wait([query])
    assert source.readers == 0
    assert (await engine.instant("1", 0)).value == Scalar(0, 1)


async def test_a_failed_query_closes_its_read() -> None:
    source = BlockedSource().load("1m", "a 1 2 3")
    source.released.set()
    with pytest.raises(QueryError, match="too many samples"):
        await Engine(source, SystemClock(), QueryLimits(samples_max=1)).instant("a", 120_000)
    assert source.readers == 0


async def test_the_label_sets_of_a_vector_match_count_towards_the_sample_limit() -> None:
    engine = Engine(many_series(30), SystemClock(), QueryLimits(samples_max=2000))
    with pytest.raises(QueryError, match="too many samples"):
        await engine.instant("a * on() group_left(i) (a > Inf)", 0)
    assert len((await engine.instant("a * on() group_left sum(a)", 0)).value.samples) == 30
