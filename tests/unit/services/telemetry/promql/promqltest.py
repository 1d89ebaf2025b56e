"""Reads and checks scripts in the language of Prometheus's promqltest."""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from runtime.real.runtime import SystemClock
from services.telemetry.histogram import Histogram
from services.telemetry.promql import Engine, Matrix, QueryError, Scalar, String, Vector, parse_duration
from services.telemetry.promql.literals import unquote
from services.telemetry.series import NAME_LABEL, Labels
from tests.unit.services.telemetry.promql.memory_source import MemorySource
from tests.unit.services.telemetry.promql.notation import parse_series, parse_values, split_series

TOLERANCE = 1e-6
"""The relative tolerance of promqltest."""
_EVAL = re.compile(
    r"eval(_\w+)?\s+(?:instant(?:\s+at\s+(\S+))?|range\s+from\s+(\S+)\s+to\s+(\S+)\s+step\s+(\S+))\s+(.+)"
)
_EXPECT = re.compile(r"expect\s+(\w+)\s*(?:(msg|regex):)?\s*(.*)")
_POSITION = re.compile(r" \\?\((\d+:\d+|\[0-9\]\+:\[0-9\]\+)\\?\)$")


@dataclass
class Evaluation:
    """One `eval` command. It is valid until the next command of its script is read."""

    line: int
    query: str
    times: tuple[str | None, ...]
    body: list[str]
    source: MemorySource
    histograms: set[Labels]
    """The loaded series that have native histograms with custom buckets. The source does not contain them."""


def _milliseconds(text: str | None) -> int:
    if text is None:
        return 0
    if text[0] == "-":
        return -_milliseconds(text[1:])
    return parse_duration(text) if text[-1].isalpha() else round(float(text) * 1000)


def read_script(text: str) -> Iterator[Evaluation]:
    """Runs the `load` and `clear` commands of a script, and yields its evaluations."""
    commands: list[tuple[int, str, list[str]]] = []
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if re.match(r"(load|load_with_nhcb|eval|eval_\w+)\s|clear$", line):
            commands.append((number, line, []))
        elif line and not line.startswith("#"):
            commands[-1][2].append(line)
    source = MemorySource(block_series=3)
    histograms = set()
    for number, command, body in commands:
        if command == "clear":
            source = MemorySource(block_series=3)
            histograms = set()
        elif found := _EVAL.fullmatch(command):
            expectations = [f"expect {found[1][1:]}"] if found[1] else []
            yield Evaluation(number, found[6], found.groups()[1:5], expectations + body, source, histograms)
        else:
            keyword, interval = command.split()
            for line in body:
                labels = split_series(line)[0]
                if "schema:-53" in line:
                    histograms.add(labels)
                    continue
                source.load(interval, line)
                if keyword == "load_with_nhcb" and dict(labels)[NAME_LABEL].endswith("_bucket"):
                    converted = {**dict(labels), NAME_LABEL: dict(labels)[NAME_LABEL].removesuffix("_bucket")}
                    histograms.add(tuple(pair for pair in converted.items() if pair[0] != "le"))


def _close(actual: float | Histogram, expected: float | Histogram) -> bool:
    if isinstance(actual, Histogram) or isinstance(expected, Histogram):
        if not (isinstance(actual, Histogram) and isinstance(expected, Histogram)):
            return False
        numbers = [(h.schema, h.count, h.sum, h.zero_threshold, h.zero_count, *h.counts) for h in (actual, expected)]
        return np.array_equal(actual.keys, expected.keys) and all(map(_close, *numbers))
    return math.isclose(actual, expected, rel_tol=TOLERANCE) or (math.isnan(actual) and math.isnan(expected))


def _check_message(messages: list[str], mode: str | None, wanted: str) -> None:
    """Checks one expected message. The engine's annotations have no position in the query, so it is not compared."""
    wanted = _POSITION.sub("", wanted)
    found = any(not mode or (re.search(wanted, each) if mode == "regex" else each == wanted) for each in messages)
    assert found, f"expected the message {wanted!r}, got {messages}"


async def check(evaluation: Evaluation) -> None:
    """Runs an evaluation. Raises AssertionError or QueryError if the outcome is not the expected one."""
    expected = {found[1]: found.groups()[1:] for line in evaluation.body if (found := _EXPECT.fullmatch(line))}
    lines = [line for line in evaluation.body if not _EXPECT.fullmatch(line)]
    time_ms, start_ms, end_ms, step_ms = map(_milliseconds, evaluation.times)
    engine = Engine(evaluation.source, SystemClock())
    query = evaluation.query
    try:
        result = await (engine.range(query, start_ms, end_ms, step_ms) if step_ms else engine.instant(query, time_ms))
    except QueryError as error:
        if "fail" not in expected:
            raise
        _check_message([error.message], *expected["fail"])
        return
    assert "fail" not in expected, "expected an error"
    for kind, messages in (("warn", result.warnings), ("info", result.infos)):
        assert f"no_{kind}" not in expected or not messages, f"unexpected annotations: {messages}"
        if kind in expected:
            _check_message(messages, *expected[kind])
    if "range" in expected:
        start_ms, _, step_ms = map(_milliseconds, expected["range"][1].split()[2::2])
    value = result.value
    if isinstance(value, String):
        assert value.value == unquote(expected["string"][1])
        return
    if isinstance(value, Scalar):
        (number,) = parse_values(lines[0])
        assert _close(value.value, number), f"expected {number}, got {value.value}"
        return
    actual = _points(value)
    wanted = {}
    for labels, values in map(parse_series, lines):
        origin_ms = start_ms if step_ms else time_ms
        if points := {origin_ms + i * step_ms: each for i, each in enumerate(values) if each is not None}:
            wanted[labels] = points
    _compare(actual, wanted)
    assert "ordered" not in expected or list(actual) == list(wanted), f"wrong order: {list(actual)}"
    if isinstance(value, Vector) and "ordered" not in expected and not re.search(r"(start|end|step|range)\(\)", query):
        # As in promqltest, an instant query must equal the middle step of a range query.
        middle = _points((await engine.range(query, time_ms - 60_000, time_ms + 60_000, 60_000)).value)
        _compare({labels: {time_ms: each[time_ms]} for labels, each in middle.items() if time_ms in each}, wanted)


def _points(value: Vector | Matrix) -> dict[Labels, dict[int, float]]:
    if isinstance(value, Vector):
        pairs = [(labels, {value.time_ms: number}) for labels, number in value.samples]
    else:
        pairs = [
            (labels, dict(zip(times.tolist(), values.tolist(), strict=True)) | dict(histograms))
            for labels, times, values, histograms in value.series
        ]
    assert len(dict(pairs)) == len(pairs), "the result has duplicate series"
    return dict(pairs)


def _compare(actual: dict[Labels, dict[int, float]], wanted: dict[Labels, dict[int, float]]) -> None:
    assert actual.keys() == wanted.keys(), f"expected {wanted}, got {actual}"
    for labels, points in wanted.items():
        found = actual[labels]
        is_equal = found.keys() == points.keys() and all(_close(found[time], points[time]) for time in points)
        assert is_equal, f"{labels}: expected {points}, got {found}"
