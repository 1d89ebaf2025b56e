"""The parser of Prometheus's text format and OpenMetrics."""

import math
import random

import pytest

from services.telemetry.scrape.exposition import Exposition, ExpositionParser
from services.telemetry.series import Exemplar
from tests.unit.services.telemetry.tsdb.fakes import series

TEXT = rb"""# HELP x Line one.\nLine two.
# TYPE x counter
x 1
x{a="b c # }",d="\"\\\n",} 2.5e3
  y { job = "own", exported_job="older", empty="" }	+Inf  1700000000000
{"dotted.name","a.b"="c"} -3
x 4 1700000000001
"""


async def test_text_format_gives_the_same_result_with_a_warm_cache() -> None:
    parser = ExpositionParser((("job", "j"),), 100)
    for _ in range(2):
        assert await parser.parse(TEXT, is_openmetrics=False) == Exposition(
            [
                series("x", job="j"),
                series("x", job="j", a="b c # }", d='"\\\n'),
                series("y", job="j", exported_job="older", exported_exported_job="own"),
                series("dotted.name", job="j", **{"a.b": "c"}),
                series("x", job="j"),
            ],
            [1, 2500, math.inf, -3, 4],
            {2: 1_700_000_000_000, 4: 1_700_000_000_001},
            [("x", ("counter", "Line one.\nLine two.", ""))],
        )


async def test_openmetrics_has_units_exemplars_and_timestamps_in_seconds() -> None:
    body = b'# TYPE x counter\n# UNIT x seconds\nx_total 1 17.5 # {trace_id="a"} 2 3\n# EOF\n'
    parser = ExpositionParser((), 100)
    expected = Exposition([series("x_total")], [1], {0: 17_500}, [("x", ("counter", "", "seconds"))])
    expected.exemplars = [(series("x_total"), Exemplar(3000, 2, (("trace_id", "a"),)))]
    assert await parser.parse(body, is_openmetrics=True) == expected
    with pytest.raises(ValueError, match="EOF"):
        await parser.parse(body[:-6], is_openmetrics=True)


@pytest.mark.parametrize(
    "line",
    [b"x", b"x y", b"x-1", b"x 1 2 3", b'x{a="1",a="2"} 1', b"x{a} 1", b'{a="b"} 1', b'x{a="\xff"} 1', b"x" * 20_000],
    ids=range(9),
)
async def test_invalid_line_is_reported_by_number_only(line: bytes) -> None:
    with pytest.raises(ValueError, match=r"^line 2 of the response is invalid or too long$"):
        await ExpositionParser((), 100).parse(b"x 1\n" + line, is_openmetrics=False)


async def test_mutated_responses_parse_identically_with_and_without_the_cache() -> None:
    pick = random.Random(1)
    warm = ExpositionParser((), 100)
    valid = 0
    for _ in range(1000):
        body = bytearray(TEXT)
        body[pick.randrange(len(body))] = pick.choice(b'{}",= \t\n\\#1x\xff')
        results = []
        for parser in warm, ExpositionParser((), 100):
            try:
                results.append(repr(await parser.parse(bytes(body), is_openmetrics=False)))
                valid += 1
            except ValueError as error:
                results.append(str(error))
        assert results[0] == results[1]
    assert 200 < valid < 1800


async def test_quoted_label_name_without_a_value_is_invalid() -> None:
    with pytest.raises(ValueError, match="line 1"):
        await ExpositionParser((), 100).parse(b'{"x"=} 1\n', is_openmetrics=False)


@pytest.mark.parametrize(
    ("sent", "stored"),
    [
        ("1", "1.0"),
        ("-0", "0.0"),
        ("0.250", "0.25"),
        ("1e2", "100.0"),
        ("1000000", "1e+06"),
        ("0.00001", "1e-05"),
        ("inf", "+Inf"),
        ("high", "high"),
    ],
)
async def test_bounds_of_histograms_and_summaries_are_normalized(sent: str, stored: str) -> None:
    families = (("h", "histogram", "h_bucket", "le"), ("s", "summary", "s", "quantile"), ("g", "gauge", "g", "le"))
    body = "".join(f'# TYPE {family} {kind}\n{name}{{{label}="{sent}"}} 1\n' for family, kind, name, label in families)
    parser = ExpositionParser((), 100)
    for _ in range(2):
        labels = (await parser.parse(body.encode(), is_openmetrics=False)).labels
        assert labels == [series("h_bucket", le=stored), series("s", quantile=stored), series("g", le=sent)]


async def test_a_damaged_exemplar_never_costs_its_sample() -> None:
    pick = random.Random(1)
    parser = ExpositionParser((), 100)
    invalid = 0
    for _ in range(500):
        exemplar = bytearray(b' {trace_id="a"} 2 3e1')
        exemplar[pick.randrange(len(exemplar))] = pick.choice(b' {}"=,e9x\xff')
        parsed = await parser.parse(b"x 1 #%b\n# EOF" % exemplar, is_openmetrics=True)
        assert (parsed.values, len(parsed.exemplars) + parsed.invalid_exemplars) == ([1], 1)
        invalid += parsed.invalid_exemplars
    assert 100 < invalid < 450
