"""The adaptive concurrency limit, on a simulated service with a worker pool and a queue."""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random

import pytest

from net.resilience import AdaptiveLimit


def simulate(workers: Callable[[float], int], calls_per_s: float, seconds: float) -> tuple[float, float, int]:
    """Simulates calls of about 50 ms. Returns the throughput and median latency of the last quarter of the run, and the
    total number of rejected calls.
    """
    random = Random(1)
    limit = AdaptiveLimit(1000)
    events = [(0.0, "comes", 0.0)]
    waiting: deque[float] = deque()
    running = refused = 0
    took_s: list[float] = []

    def begin(now_s: float, came_s: float) -> None:
        heappush(events, (now_s + random.lognormvariate(-3.0, 0.5), "ends", came_s))

    while events[0][0] < seconds:
        now_s, what, came_s = heappop(events)
        if what == "comes":
            heappush(events, (now_s + random.expovariate(calls_per_s), "comes", 0.0))
            if running >= limit.limit:
                refused += 1
                continue
            running += 1
            if running <= workers(now_s):
                begin(now_s, now_s)
            else:
                waiting.append(now_s)
            continue
        limit.record_call(came_s, now_s, running)
        running -= 1
        if now_s > seconds * 3 / 4:
            took_s.append(now_s - came_s)
        if waiting and running - len(waiting) < workers(now_s):
            begin(now_s, waiting.popleft())
    return len(took_s) / (seconds / 4), sorted(took_s)[len(took_s) // 2], refused


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workers", "possible_per_s"),
    [
        (lambda now_s: 50, 885),
        (lambda now_s: 50 if now_s < 20 else 20, 354),
        (lambda now_s: 20 if now_s < 20 else 50, 885),
    ],
    ids=["steady", "gets slower", "gets faster"],
)
def test_overload_keeps_latency_low_and_throughput_high(workers: Callable[[float], int], possible_per_s: float) -> None:
    """The load is at least twice the capacity. With a fixed limit of 1000, latency would exceed a second."""
    done_per_s, took_s, refused = simulate(workers, 1800, 80.0)
    assert 0.95 * possible_per_s < done_per_s < 1.05 * possible_per_s
    assert 0.05 < took_s < 0.11
    assert refused


def test_underloaded_service_rejects_almost_nothing() -> None:
    _, took_s, refused = simulate(lambda now_s: 50, 500, 40.0)
    assert took_s < 0.052
    assert refused < 500 * 40 / 100
