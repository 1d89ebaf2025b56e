"""The shared request metrics of the Redis protocol.

Successful requests cost nothing extra: they are read from the command statistics at scrape time. Errors are counted as
they occur. The totals never decrease, although CONFIG RESETSTAT resets the statistics.

The latency is the execution time, without the wait for replication. A request counts when it has been executed, even if
its reply is lost afterwards, and a command that is never executed does not count.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from cluster.pipeline import OK, RECEIVED, OperationCounts, Outcome
from services.cache.commands.table import iter_all_commands
from services.cache.dispatch.statistics import CommandStats, Statistics

BOUNDS_S = tuple((1 << power) / 1e6 for power in range(26))
"""The upper bounds in seconds of the buckets of `CommandStats`."""


@dataclass(slots=True)
class _Latency:
    """The latency histogram of one operation, with one observation per successful request."""

    bucket_counts: list[int] = field(default_factory=lambda: [0] * (len(BOUNDS_S) + 1))
    sum_s: float = 0.0

    def add(self, requests: int, samples: Counter[int], total_us: float) -> None:
        """Adds requests with the distribution of `samples`, whose durations add up to `total_us`.

        Only one in 64 calls of a fast command is timed. Without this weighting, slow commands would dominate the
        percentiles across all operations.
        """
        sample_count = samples.total()
        cumulative = assigned = 0
        for bucket in sorted(samples):
            cumulative += samples[bucket]
            share = round(requests * cumulative / sample_count) - assigned
            self.bucket_counts[min(bucket, len(BOUNDS_S))] += share
            assigned += share
        self.sum_s += requests * total_us / sample_count / 1e6


class RequestCounts:
    """The totals of a process's Redis requests since it started."""

    def __init__(self) -> None:
        self._sources: list[tuple[Statistics, dict[str, CommandStats]]] = []
        """The statistics of each server, and copies of them that are already included in the totals."""
        self._results = defaultdict[str, Counter[tuple[Outcome, str]]](Counter)
        self._latencies = defaultdict[str, _Latency](_Latency)
        self._long_polls = {command.name for command in iter_all_commands() if "blocking" in command.flags}

    def add_source(self, statistics: Statistics) -> None:
        """Includes the commands of a server: the cache or its Sentinel."""
        self._sources.append((statistics, {}))

    def add(self, operation: str, outcome: Outcome, code: str = "") -> None:
        """Counts a request that `CommandStats.successful_requests` omits."""
        self._results[operation][outcome, code] += 1

    def reset_statistics(self, statistics: Statistics) -> None:
        """Resets a server's statistics, after adding them to the totals."""
        self._update_totals()
        statistics.reset()
        for source, included in self._sources:
            if source is statistics:
                included.clear()

    def collect(self) -> Iterator[OperationCounts]:
        """Yields the totals of each operation that has had a request."""
        self._update_totals()
        for operation, counts in self._results.items():
            results = [(outcome, code, count) for (outcome, code), count in counts.items()]
            latency = self._latencies.get(operation) or _Latency()
            yield OperationCounts(operation, results, BOUNDS_S, latency.bucket_counts, latency.sum_s)

    def _update_totals(self) -> None:
        for statistics, included in self._sources:
            for name, usage in statistics.usages.items():
                before = included.get(name) or _NO_CALLS
                requests = usage.successful_requests - before.successful_requests
                if usage.queued > before.queued:
                    self._results[name.upper()][RECEIVED, ""] += usage.queued - before.queued
                    included[name] = replace(before, queued=usage.queued)
                if requests <= 0:
                    continue
                included[name] = replace(usage, buckets=usage.buckets.copy())
                self._results[name.upper()][OK, ""] += requests
                if usage.timed and name not in self._long_polls:
                    base = before if usage.timed > before.timed else _NO_CALLS  # Without new samples, all are used.
                    samples = usage.buckets - base.buckets
                    self._latencies[name.upper()].add(requests, samples, usage.total_us - base.total_us)


_NO_CALLS = CommandStats()
