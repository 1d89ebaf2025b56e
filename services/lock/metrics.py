"""The lock service's metrics."""

from collections import Counter
from dataclasses import dataclass

from cluster.telemetry.samples import GAUGE, counter, histogram
from cluster.telemetry.series import Distribution

WAIT_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0, 600.0)


@dataclass(slots=True)
class LockCounters:
    """The counters of a process since it started."""

    acquires: Counter[tuple[str, str]] = counter("Number of acquire requests, by mode and outcome.", "mode", "outcome")
    """The number of acquisition attempts by outcome: granted, timed_out or refused."""
    handovers: int = counter("Number of locks granted after waiting.")
    watch_events: int = counter("Number of lock queue events received from kv.")
    losses: Counter[str] = counter("Number of locks lost without a release, by reason.", "reason")
    forced: int = counter("Number of forced releases by operators through this process.", name="forced_releases")
    releases: int = counter("Number of holds released by clients.")
    holders: int = counter("Number of granted holds of this process's sessions.", kind=GAUGE)
    sessions: int = counter("Number of sessions connected to this process.", kind=GAUGE)
    waits: Distribution = histogram(
        "Time in seconds from an acquire request to its grant.", WAIT_BUCKETS_S, name="wait_seconds"
    )
    changes: int = 0
    """The number of requests in sessions, other than keep-alives, that have begun. It is not exported."""
