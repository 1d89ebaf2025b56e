"""The forms in which finished requests are counted."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cluster.pipeline.outcomes import Outcome


class Result(NamedTuple):
    """The properties by which the requests of one operation are counted."""

    outcome: Outcome
    status: int = 0
    """The HTTP status, or 0 without one."""
    code: str = ""
    """The protocol's name for the error, or empty."""
    is_long_poll: bool = False


class OperationCounts(NamedTuple):
    """The totals of one operation, as a protocol with its own counters reports them at scrape time."""

    operation: str
    results: Iterable[tuple[Outcome, str, int]]
    """The number of requests for each outcome and error code."""
    bounds_s: Sequence[float] = ()
    bucket_counts: Sequence[int] = ()
    """The number of durations up to each bound and above the last, not cumulative. Empty for long polls and streams."""
    sum_s: float = 0.0
