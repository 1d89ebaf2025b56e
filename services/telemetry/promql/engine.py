"""Runs instant and range queries within the limits on concurrency and time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import numpy as np

from runtime.runtime import Clock
from services.telemetry.histogram import Histogram, is_reference
from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.evaluator import Evaluator, QueryTimeRange
from services.telemetry.promql.execution import Integers, QueryExecution, Table, too_many_samples_error
from services.telemetry.promql.limits import DEFAULT_LIMITS, LOOKBACK_MS, TIME_MS_MAX, QueryLimits
from services.telemetry.promql.parser import parse
from services.telemetry.promql.results import Matrix, QueryResult, Sample, Scalar, Series, String, Vector
from services.telemetry.promql.syntax import Expression, RangeSelector, StringLiteral, Subquery
from services.telemetry.series import SeriesSource


class Engine:
    """Evaluates PromQL on the event loop, to which it yields every few milliseconds.

    A query is a text or the result of `parse`. Both methods raise QueryError, and a cancelled call stops its query.
    `timeout_s` can shorten the engine's timeout for one query.
    """

    def __init__(self, source: SeriesSource, clock: Clock, limits: QueryLimits = DEFAULT_LIMITS) -> None:
        self.limits = limits
        self._source = source
        self._clock = clock
        self._slots = asyncio.Semaphore(limits.concurrent_max)
        self._admitted = 0
        """The number of queries that are running or waiting for a slot."""

    async def instant(
        self, query: str | Expression, time_ms: int, *, timeout_s: float | None = None, lookback_ms: int = LOOKBACK_MS
    ) -> QueryResult[Scalar | String | Vector | Matrix]:
        _check_evaluation_time(time_ms)
        value: Scalar | String | Vector | Matrix
        async with self.admit(timeout_s) as execution:
            node = await self._parse(query, execution)
            evaluator = Evaluator(self._source, execution, QueryTimeRange(time_ms, time_ms, 0, lookback_ms))
            times_ms = np.array([time_ms], np.int64)
            if isinstance(node, StringLiteral):
                value = String(time_ms, node.value.encode(errors="surrogateescape").decode(errors="replace"))
            elif isinstance(node, RangeSelector | Subquery):
                series = await evaluator.matrix(node, time_ms)
                value = await _sorted_matrix(execution, series)
            elif node.type == "scalar":
                step_values = await evaluator.scalar(node, times_ms)
                value = Scalar(time_ms, float(step_values[0]))
            else:
                table = await evaluator.vector(node, times_ms)
                value = Vector(time_ms, await _instant_samples(execution, table))
            return QueryResult(value, execution.warnings, execution.infos)

    async def range(
        self,
        query: str | Expression,
        start_ms: int,
        end_ms: int,
        step_ms: int,
        *,
        timeout_s: float | None = None,
        lookback_ms: int = LOOKBACK_MS,
    ) -> QueryResult[Matrix]:
        """Evaluates a scalar or instant vector query at `start_ms` and at each step up to `end_ms` inclusive."""
        times_ms = self._step_times(start_ms, end_ms, step_ms)
        async with self.admit(timeout_s) as execution:
            node = await self._parse(query, execution)
            evaluator = Evaluator(self._source, execution, QueryTimeRange(start_ms, end_ms, step_ms, lookback_ms))
            if node.type == "scalar":
                series = [Series((), times_ms, await evaluator.scalar(node, times_ms))]
            elif node.type == "vector":
                series = await evaluator.series(node, times_ms)
            else:
                name = "range vector" if node.type == "matrix" else node.type
                message = f'invalid expression type "{name}" for range query, must be Scalar or instant Vector'
                raise QueryError("bad_data", message)
            return QueryResult(await _sorted_matrix(execution, series), execution.warnings, execution.infos)

    async def _parse(self, query: str | Expression, execution: QueryExecution) -> Expression:
        await execution.yield_if_due()
        return parse(query, self.limits) if isinstance(query, str) else query

    def _step_times(self, start_ms: int, end_ms: int, step_ms: int) -> Integers:
        _check_evaluation_time(start_ms)
        _check_evaluation_time(end_ms)
        if end_ms < start_ms:
            raise QueryError("bad_data", 'invalid parameter "end": end timestamp must not be before start time')
        if step_ms <= 0:
            reason = "zero or negative query resolution step widths are not accepted. Try a positive integer"
            raise QueryError("bad_data", f'invalid parameter "step": {reason}')
        if (end_ms - start_ms) // step_ms > self.limits.steps_max:
            raise QueryError(
                "bad_data",
                f"exceeded maximum resolution of {self.limits.steps_max:,} points per timeseries. "
                "Try decreasing the query resolution (?step=XX)",
            )
        return np.array(range(start_ms, end_ms + 1, step_ms), np.int64)

    @asynccontextmanager
    async def admit(self, timeout_s: float | None = None) -> AsyncIterator[QueryExecution]:
        """Waits for a query slot and yields the execution. `timeout_s` covers both the wait and the query."""
        if self._admitted >= self.limits.concurrent_max + self.limits.queued_max:
            raise QueryError("unavailable", "too many queries are waiting; retry later")
        timeout_s = self.limits.timeout_s if timeout_s is None else min(timeout_s, self.limits.timeout_s)
        deadline_s = self._clock.monotonic_s() + timeout_s
        stage = "query queue"
        self._admitted += 1
        try:
            async with asyncio.timeout(timeout_s), self._slots:
                stage = "expression evaluation"
                # Division by zero and overflow have defined results in PromQL. The setting is local to this task.
                with np.errstate(all="ignore"):
                    yield QueryExecution(self._clock, self.limits, deadline_s)
        except TimeoutError:
            raise QueryError("timeout", f"query timed out in {stage}") from None
        finally:
            self._admitted -= 1


def _check_evaluation_time(time_ms: int) -> None:
    if abs(time_ms) > TIME_MS_MAX:
        raise QueryError("bad_data", "evaluation time is out of range")


async def _instant_samples(execution: QueryExecution, table: Table) -> list[Sample]:
    """Returns the samples of a table with one step, with each reference replaced by its histogram."""
    column = table.values[:, 0]
    values: list[float | Histogram] = column.tolist()
    rows_with_histograms = np.flatnonzero(table.present[:, 0] & is_reference(column))
    histograms = execution.histograms_at(column[rows_with_histograms])
    for row, histogram in zip(rows_with_histograms.tolist(), histograms, strict=True):
        values[row] = histogram
    rows = np.flatnonzero(table.present).tolist()
    return await execution.map(lambda row: Sample(table.labels[row], values[row]), rows)


async def _sorted_matrix(execution: QueryExecution, series: list[Series]) -> Matrix:
    """Sorts series by their labels, and separates their histogram samples from their floats. Raises QueryError."""
    if execution.histograms:
        await _separate_histograms(execution, series)
    order = await execution.sort_order([item.labels for item in series])
    return Matrix([series[index] for index in order])


async def _separate_histograms(execution: QueryExecution, series: list[Series]) -> None:
    """Replaces each series that refers to histograms with one that lists them apart from its floats.

    Raises QueryError above the sample limit. Steps share a histogram in memory, but the response repeats it for each.
    """
    samples = 0
    for index, (labels, times_ms, values, _) in enumerate(series):
        await execution.yield_if_due()
        mask = is_reference(values)
        histograms = execution.histograms_at(values[mask])
        float_count = len(values) - len(histograms)
        histogram_bytes = sum([histogram.size_bytes for histogram in histograms])
        samples += float_count + histogram_bytes // 8
        if samples > execution.limits.samples_max:
            raise too_many_samples_error()
        if histograms:
            pairs = zip(times_ms[mask].tolist(), histograms, strict=True)
            series[index] = Series(labels, times_ms[~mask], values[~mask], [*pairs])
