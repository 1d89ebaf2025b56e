import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from runtime.sim import SeededRandomness, SwarmOptions, World, run
from services.registry.checks.metrics import CheckCounters
from services.registry.checks.prober import Prober, ProbeSchedule
from services.registry.checks.results import CheckResult
from services.registry.domain import CheckKind, Health
from tests.unit.services.registry.checks.sim_registry import FakeProbes, tcp


def test_schedule_is_independent_of_probe_duration() -> None:
    schedule = ProbeSchedule()
    schedule.add("a", 10.0, 3.0)
    for point in (3.0, 13.0, 23.0):
        assert schedule.next_due_s() == point
        assert schedule.pop_due(point - 0.1, 9) == []
        assert schedule.pop_due(point, 9) == ["a"]
        assert schedule.next_due_s() is None  # the probe is in flight
        assert schedule.schedule_next("a", point + 7.0) == 0


def test_missed_probes_are_skipped() -> None:
    schedule = ProbeSchedule()
    schedule.add("a", 10.0, 0.0)
    assert schedule.pop_due(35.0, 9) == ["a"]
    assert schedule.lateness_s("a", 35.0) == 35.0
    assert schedule.schedule_next("a", 36.0) == 3
    assert schedule.next_due_s() == 40.0


def test_most_overdue_probe_runs_first() -> None:
    schedule = ProbeSchedule()
    for number in range(10):
        schedule.add(f"k{number}", 10.0, float(10 - number))
    assert schedule.pop_due(100.0, 3) == ["k9", "k8", "k7"]


def test_check_removed_during_probe_is_not_rescheduled() -> None:
    schedule = ProbeSchedule()
    schedule.add("a", 1.0, 0.0)
    schedule.pop_due(0.0, 1)
    schedule.remove("a")
    schedule.schedule_next("a", 0.5)
    assert schedule.next_due_s() is None


def test_check_rescheduled_during_probe_uses_new_schedule() -> None:
    schedule = ProbeSchedule()
    schedule.add("a", 1.0, 0.0)
    schedule.pop_due(0.0, 1)
    schedule.add("a", 5.0, 4.0)
    schedule.schedule_next("a", 0.5)
    assert schedule.next_due_s() == 4.0


@given(
    st.floats(0.01, 1e4),
    st.floats(0, 1e6),
    st.lists(st.tuples(st.floats(0, 1e5), st.floats(0, 1e5)), max_size=30),
)
def test_next_due_time_is_first_future_interval_boundary(
    interval_s: float, first_s: float, delays: list[tuple[float, float]]
) -> None:
    schedule = ProbeSchedule()
    schedule.add("a", interval_s, first_s)
    for late_s, took_s in delays:
        due_s = schedule.next_due_s()
        assert due_s is not None
        assert schedule.pop_due(due_s + late_s, 1) == ["a"]
        now_s = due_s + late_s + took_s
        schedule.schedule_next("a", now_s)
        next_s = schedule.next_due_s()
        assert next_s is not None
        assert next_s > now_s or now_s - next_s < 1e-6
        rounding = 1e-9 * max(abs(next_s), 1.0) + 1e-6 * interval_s
        assert next_s - interval_s <= max(now_s, due_s) + rounding
        points = (next_s - first_s) / interval_s
        assert abs(points - round(points)) * interval_s < 1e-6 * max(next_s, 1.0)


class ProberHarness:
    def __init__(self, probes_max: int = 3) -> None:
        self.probes = FakeProbes()
        self.counters = CheckCounters()
        self.results: list[tuple[str, Health]] = []
        self.prober = Prober(
            self.probes, SeededRandomness(random.Random(1)), self.counters, self._on_result, probes_max
        )

    def _on_result(self, key: str, result: CheckResult) -> None:
        self.results.append((key, result.health))


def run_scenario(scenario: Callable[[ProberHarness], Awaitable[None]]) -> None:
    async def main(world: World) -> None:
        harness = ProberHarness()
        task = asyncio.get_running_loop().create_task(harness.prober.run())
        await scenario(harness)
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        assert harness.probes.in_flight == 0

    run(1, main, options=SwarmOptions())


def test_removing_check_cancels_its_probe() -> None:
    async def scenario(harness: ProberHarness) -> None:
        harness.probes.duration_s = 5.0
        harness.prober.add("k", tcp("p", 10_000), 0.0)
        await asyncio.sleep(1)
        assert harness.probes.in_flight == 1
        harness.prober.remove("k")
        await asyncio.sleep(0.1)
        assert harness.probes.in_flight == 0
        await asyncio.sleep(20)
        assert harness.results == []
        assert harness.counters.probes.total() == 0

    run_scenario(scenario)


def test_changed_check_is_reprobed_without_overlap() -> None:
    async def scenario(harness: ProberHarness) -> None:
        harness.probes.duration_s = 2.0
        harness.prober.add("k", tcp("old", 10_000), 0.0)
        await asyncio.sleep(1)
        harness.prober.add("k", tcp("new", 10_000), 0.0)
        await asyncio.sleep(5)
        assert harness.results == [("k", Health.PASSING)]
        assert harness.probes.in_flight_max == 1
        assert harness.probes.calls == {"old:80": 1, "new:80": 1}

    run_scenario(scenario)


def test_queued_probes_start_when_slot_frees_and_record_lateness() -> None:
    async def scenario(harness: ProberHarness) -> None:
        harness.probes.duration_s = 2.0
        for number in range(9):
            harness.prober.add(f"k{number}", tcp(f"p{number}", 60_000), 0.0)
        await asyncio.sleep(7)
        assert len(harness.results) == 9
        assert harness.probes.in_flight_max == 3
        assert harness.counters.lateness.counts[0] == 3
        assert harness.counters.lateness.sum_s > 15
        distribution = harness.counters.durations[CheckKind.TCP]
        assert sum(distribution.counts) == 9
        assert 17.9 < distribution.sum_s < 18.1

    run_scenario(scenario)


def test_idle_prober_does_not_wake_up() -> None:
    async def scenario(harness: ProberHarness) -> None:
        before = asyncio.get_running_loop().steps  # type: ignore[attr-defined]
        await asyncio.sleep(1_000)
        assert asyncio.get_running_loop().steps - before < 10  # type: ignore[attr-defined]

    run_scenario(scenario)
