"""Due times of schedule expressions: daylight saving transitions, month ends, leap days and invalid input."""

import random
from contextlib import suppress
from datetime import UTC

import pytest

from services.scheduler.timing import format_time, parse_time, parse_timing

NEW_YORK = "America/New_York"
LORD_HOWE = "Australia/Lord_Howe"


@pytest.mark.parametrize(
    ("expression", "zone", "after", "expected"),
    [
        # New York's clocks go from 02:00 to 03:00 on 8 March 2026, at 07:00 UTC.
        ("30 2 * * *", NEW_YORK, "2026-03-07", "2026-03-07T07:30 2026-03-08T07:00 2026-03-09T06:30"),
        ("0,30 2,3 * * *", NEW_YORK, "2026-03-08", "2026-03-08T07:00 2026-03-08T07:30 2026-03-09T06:00"),
        ("cron(30 2 * * ? *)", NEW_YORK, "2026-03-07", "2026-03-07T07:30 2026-03-09T06:30"),
        ("30 * * * *", NEW_YORK, "2026-03-08T06:00", "2026-03-08T06:30 2026-03-08T07:30 2026-03-08T08:30"),
        # They go from 02:00 back to 01:00 on 1 November 2026, at 06:00 UTC.
        ("30 1 * * *", NEW_YORK, "2026-11-01", "2026-11-01T05:30 2026-11-02T06:30"),
        ("30 1 * * *", NEW_YORK, "2026-11-01T06:10", "2026-11-02T06:30"),
        ("cron(30 * * * ? *)", NEW_YORK, "2026-11-01T05:00", "2026-11-01T05:30 2026-11-01T07:30"),
        ("*/30 * * * *", NEW_YORK, "2026-11-01T05:10", "2026-11-01T05:30 2026-11-01T06:00 2026-11-01T06:30"),
        ("*/30 * * * *", NEW_YORK, "2026-11-01T06:30", "2026-11-01T07:00"),
        ("15 2 * * *", LORD_HOWE, "2026-10-03", "2026-10-03T15:30 2026-10-04T15:15"),
        ("0 0 31 * *", "UTC", "2026-01-31", "2026-03-31T00:00 2026-05-31T00:00"),
        ("0 0 L * *", "UTC", "2027-12-31", "2028-01-31T00:00 2028-02-29T00:00 2028-03-31T00:00 2028-04-30T00:00"),
        ("0 0 29 2 *", "UTC", "2092-03-01", "2096-02-29T00:00 2104-02-29T00:00"),
        ("0 0 13 * FRI", "UTC", "2026-01-08", "2026-01-09T00:00 2026-01-13T00:00 2026-01-16T00:00"),
        ("0 0 * * 7", "UTC", "2026-01-01", "2026-01-04T00:00"),
        ("0 0 * * sat-mon", "UTC", "2026-01-01", "2026-01-03T00:00 2026-01-04T00:00 2026-01-05T00:00"),
        ("@monthly", "Asia/Kolkata", "2026-01-01", "2026-01-31T18:30"),
        ("cron(0 0 ? * 1 *)", "UTC", "2026-01-01", "2026-01-04T00:00"),
        ("cron(0 0 LW * ? *)", "UTC", "2026-01-01", "2026-01-30T00:00 2026-02-27T00:00 2026-03-31T00:00"),
        ("cron(0 0 1W * ? *)", "UTC", "2026-07-02", "2026-08-03T00:00"),
        ("cron(0 0 L-1 2 ? *)", "UTC", "2027-01-01", "2027-02-27T00:00 2028-02-28T00:00"),
        ("cron(0 0 ? * 6L *)", "UTC", "2026-01-01", "2026-01-30T00:00 2026-02-27T00:00"),
        ("cron(0 0 ? * MON#5 *)", "UTC", "2026-01-01", "2026-03-30T00:00"),
        ("cron(0 0 1 1 ? 2030)", "UTC", "2026-01-01", "2030-01-01T00:00 never"),
        ("at(2030-07-01T09:00:00)", NEW_YORK, "2026-01-01", "2030-07-01T13:00 never"),
        ("rate(1 day)", NEW_YORK, "2026-03-07", "2026-03-08T00:00 2026-03-09T00:00"),
        ("every 1h30m", "UTC", "2026-01-01", "2026-01-01T01:30 2026-01-01T03:00"),
    ],
)
def test_due_times(expression, zone, after, expected):
    timing = parse_timing(expression, zone)
    time_ms = parse_time(after, UTC)
    found = []
    for _ in expected.split():
        time_ms = timing.next_after(time_ms, time_ms)
        found.append(format_time(time_ms).removesuffix(":00Z") or "never")
    assert found == expected.split()


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("60 * * * *", "minute field"),
        ("*/0 * * * *", "minute field"),
        ("0 24 * * *", "hour field"),
        ("0 0 0 * *", "day-of-month field"),
        ("0 0 30 2 *", "day-of-month field"),
        ("0 0 * FOO *", "month field"),
        ("0 0 * * 8", "day-of-week field"),
        ("0 0 * *", "has 5 fields"),
        ("cron(0 0 * * * *)", "day-of-week field"),
        ("cron(0 0 ? * 2#6 *)", "day-of-week field"),
        ("cron(0 0 * * ? 1900)", "year field"),
        ("every 10ms", "at least 1s"),
        ("rate(0 minutes)", "positive"),
        ("at tomorrow", "invalid time"),
    ],
)
def test_an_invalid_expression_is_rejected_with_its_field(expression, message):
    with pytest.raises(ValueError, match=message):
        parse_timing(expression, "UTC")


@pytest.mark.parametrize("zone", ["Mars/Olympus", "Europe", "../UTC", "localtime", ""])
def test_an_unknown_zone_is_rejected(zone):
    with pytest.raises(ValueError, match="unknown time zone"):
        parse_timing("@daily", zone)


def test_fuzzed_expressions_are_rejected_or_advance():
    source = random.Random(1)
    accepted = 0
    parts = [*"**********??1257LW#/-,²", "*/7", "31", "2-1", "5L", "2#2", "L-30", "FRI", "9999"]
    for _ in range(4000):
        fields = ["".join(source.choices(parts, k=source.choice((1, 1, 1, 1, 2)))) for _ in range(6)]
        expression = source.choice((" ".join(fields[:5]), f"cron({' '.join(fields)})"))
        timing = None
        after_ms = source.randrange(10**12, 2 * 10**12)
        with suppress(ValueError):
            timing = parse_timing(expression, NEW_YORK)
        if timing is not None:
            accepted += 1
            assert not 0 < timing.next_after(after_ms, after_ms) <= after_ms, expression
    assert accepted > 20
