"""Seeded fuzz tests: any text gives a result or a QueryError, and results do not depend on how the work is sliced."""

import json
import math
import random

import pytest

from runtime.real.runtime import SystemClock
from services.telemetry.promql import Engine, QueryError, evaluator, execution, segments, windows
from services.telemetry.promql.elementwise import ELEMENTWISE_FUNCTIONS
from services.telemetry.promql.encoding import encode_value
from tests.unit.services.telemetry.promql.memory_source import MemorySource
from tests.unit.services.telemetry.promql.notation import STALE

pytestmark = pytest.mark.slow

SCALARS = ("0", "1", "2", "0.5", "-1", "NaN", "Inf", "1e300", "time()", "scalar(b)")
FRAGMENTS = (*"(){}[]:,@-+\"'`\\#.é\0\ud800", " offset ", "1e99", "0x", "by", "=~", "inf", "9y", "1_", "bool", " or ")
UNARY = sorted(name for name in ELEMENTWISE_FUNCTIONS if "clamp" not in name)
OVER_TIME = sorted(
    set(windows.WINDOW_FUNCTIONS) - {"quantile_over_time", "predict_linear", "double_exponential_smoothing"}
)


def random_source(rng: random.Random) -> MemorySource:
    source = MemorySource(block_series=5)
    for name, job, bound in [(name, job, bound) for name in "ab" for job in "xyz" for bound in ("1", "2", "+Inf")]:
        start_s = rng.randrange(600)
        values = [*range(20), STALE, STALE, math.nan, math.inf]
        times_s = rng.sample(range(start_s, start_s + 300), rng.randrange(12))
        source.add({"__name__": name, "job": job, "le": bound}, [(each * 1000, rng.choice(values)) for each in times_s])
    return source


def random_query(rng: random.Random, depth: int) -> str:
    pick = rng.choice
    selector = pick(["a", "b", 'a{le="1"}', 'b{job=~"x|y"}', '{job="x"}', "nothing"])
    modifier = pick(["", "", "", " offset 1m", " offset -30s", " @ 400"])
    if depth == 0:
        return pick([selector + modifier, f"{pick(OVER_TIME)}({selector}[3m]{modifier})", f"vector({pick(SCALARS)})"])
    inner = random_query(rng, depth - 1)
    other = random_query(rng, rng.randrange(depth))
    scalar = pick(SCALARS)
    grouping = pick(["", "by (job)", "without (job)", "by (__name__, le)"])
    operator = pick(["+", "-", "*", "/", "%", ">", "== bool", "<="])
    matching = pick(["", "on (job, le)", "ignoring (le)", "on (job) group_left (le)", "on (le) group_right ()"])
    return pick(
        [
            f"{pick([*UNARY, 'absent', 'timestamp', 'sort', 'histogram_sum', '-'])}({inner})",
            f"{pick(['sum', 'avg', 'min', 'max', 'count', 'group', 'stddev'])} {grouping} ({inner})",
            f"{pick(['topk', 'bottomk', 'quantile', 'limitk', 'limit_ratio'])} {grouping} ({scalar}, {inner})",
            f'count_values {grouping} ("v", {inner})',
            f"({inner}) {operator} {matching} ({other})",
            f"({inner}) {pick(['and', 'or', 'unless'])} {pick(['', 'on (job)', 'on ()'])} ({other})",
            f"{scalar} {operator} ({inner})",
            f"{pick([*OVER_TIME, 'absent_over_time'])}(({inner})[2m:{pick(['', '25s', '7m'])}]{modifier})",
            f"quantile_over_time({scalar}, ({inner})[2m:30s])",
            f"predict_linear(({inner})[2m:30s], {scalar})",
            f"double_exponential_smoothing(({inner})[2m:30s], 0.5, {scalar})",
            f"histogram_quantile({scalar}, {inner})",
            f'histogram_quantiles({inner}, "q", 0.9, {scalar})',
            f"histogram_fraction({scalar}, {pick(SCALARS)}, {inner})",
            f"clamp({inner}, {scalar}, 5)",
            f'label_replace({inner}, "job", "w", "job", "x|y")',
            f'sort_by_label({inner}, "le")',
        ]
    )


@pytest.mark.parametrize("seed", range(3))
async def test_a_sliced_range_query_equals_instant_queries(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    engine = Engine(random_source(rng), SystemClock())
    compared = 0
    for _ in range(150):
        query = random_query(rng, rng.randrange(4))
        try:
            with monkeypatch.context() as patch:
                for module in (evaluator, execution, segments, windows):
                    patch.setattr(module, "SLICE_SAMPLES", rng.choice([3, 16, 50]))
                patch.setattr(execution, "RANGE_CELLS", rng.choice([50, 200, 10**6]))
                patch.setattr(execution, "CELLS_PER_SAMPLE", 0)
                matrix = (await engine.range(query, 100_000, 900_000, 200_000)).value
        except QueryError as error:
            assert error.error_type == "execution", query  # noqa: PT017
            continue
        actual = {
            (labels, time): value for labels, *points, _ in matrix.series for time, value in zip(*points, strict=True)
        }
        expected = {}
        for time_ms in range(100_000, 900_001, 200_000):
            samples = (await engine.instant(query, time_ms)).value.samples
            expected.update({(labels, time_ms): value for labels, value in samples})
        assert actual == pytest.approx(expected, nan_ok=True), query
        compared += bool(expected)
    assert compared > 40


@pytest.mark.parametrize("seed", range(3))
async def test_a_damaged_query_gives_a_result_or_a_query_error(seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    rng = random.Random(seed)
    engine = Engine(random_source(rng), SystemClock())
    accepted = 0
    for _ in range(1500):
        query = random_query(rng, rng.randrange(3))
        for _ in range(rng.randint(1, 2)):
            position = rng.randrange(len(query) + 1)
            query = query[:position] + rng.choice(["", rng.choice(FRAGMENTS)]) + query[position + rng.randrange(4) :]
        try:
            result = await engine.instant(query, 500_000)
        except QueryError as error:
            error.message.encode()
        else:
            assert "result" in json.loads(b"".join(encode_value(result.value))), query
            accepted += 1
    assert accepted > 100
    assert not capfd.readouterr().err, "a library wrote a panic or a log message"
