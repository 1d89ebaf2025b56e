"""The requests and responses of the clock API."""

import re

import msgspec

from runtime.durations import format_duration, parse_duration

CLOCK_PATH = "/faults/clock"
"""The path is below that of the fault API, whose URL and token clients already have."""
OFFSET_FIELD = "clock_offset_s"
"""The field of a node's `/info`. It is missing if the offset is 0."""
ADVANCE_S_MAX = 30.0
"""The longest wait for the work of one advance. The work continues afterwards."""
DAY_S = 86_400
OFFSET_S_MAX = 100 * 365 * DAY_S
"""The limit of the total offset. Times in nanoseconds overflow in the year 2262."""
SEVERAL_PROCESSES = "the clock can be advanced only in a cluster of one process; create one with --profile small"

_DAYS = re.compile(r"([0-9]{1,9})d")


class Advance(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to move the clock forward."""

    advance: float | str
    """Seconds, or a duration such as `15m`."""
    yes: bool = False
    """The confirmation that a persistent cluster needs."""


class ClockReading(msgspec.Struct, frozen=True):
    """The time of a cluster's data."""

    now: float
    """Seconds since the Unix epoch."""
    offset_s: float
    """Seconds by which `now` is ahead of the host's clock."""


class AdvanceResult(ClockReading, frozen=True):
    """The response to an `Advance`. The other fields are those of `runtime.clock_offset.Unfinished`."""

    pending: list[str] = []
    capped: list[str] = []
    real_time: dict[str, str] = {}

    def describe_real_time(self) -> list[str]:
        """Returns a sentence for each service whose time has not moved."""
        return [f"The time of {name} did not move for {uses}." for name, uses in self.real_time.items()]


def parse_advance_s(duration: float | str) -> float:
    """Returns the seconds of a number, or of a Go duration that may begin with days. Raises ValueError."""
    seconds = _parse_text_s(duration) if isinstance(duration, str) else duration
    if seconds < 0:
        raise ValueError("the clock cannot go back")
    if not seconds <= OFFSET_S_MAX:  # Also rejects NaN.
        raise ValueError("the clock can be advanced by at most 100 years")
    return seconds


def _parse_text_s(text: str) -> float:
    days = 0
    rest = text
    if found := _DAYS.match(text):
        days = int(found[1])
        rest = text[found.end() :] or "0"
    try:
        return days * DAY_S + parse_duration(rest) / 1e9
    except ValueError:
        raise ValueError(f"{text!r} is not a duration, such as 90s, 15m, 1h30m or 7d") from None


def format_offset(offset_s: float) -> str:
    """Formats seconds as `parse_advance_s` reads them, such as `1d15m0s`."""
    days, rest_ms = divmod(round(offset_s * 1000), DAY_S * 1000)
    if not days:
        return format_duration(rest_ms)
    return f"{days}d{format_duration(rest_ms)}" if rest_ms else f"{days}d"
