"""Tests health checks in virtual time: expiry, probes, ownership, kv outages, reaping, damping and self-preservation.

The catalog, the registrar and the check logic are real. kv, membership and the instances are scripted.
"""

import asyncio
import itertools

import pytest

from services.registry.checks.options import CheckOptions
from services.registry.checks.preservation import FailureBudget
from services.registry.checks.results import DEFAULT_DAMPING
from services.registry.domain import NO_RESULT, CheckDefinition, CheckKind, CheckState, Health
from services.registry.interface import HealthCheck
from services.registry.records import HeartbeatRecord, Key, KeyKind, RecordUpdate
from tests.unit.services.registry.checks.sim_registry import TTL_S, SimRegistry, run_scenario, tcp, ttl

P = Health.PASSING
W = Health.WARNING
C = Health.CRITICAL


def test_ttl_check_fails_on_expiry_and_passes_on_heartbeat() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl())
        await registry.heartbeat("t")
        assert registry.health("t") is P
        await asyncio.sleep(120)
        assert registry.health("t") is P  # only kv expires the lease
        registry.store.expire("orrery", "t")
        await registry.until(lambda: registry.health("t") is C, 1)
        assert registry.state("t").output == "TTL expired"
        await registry.heartbeat("t")
        assert registry.health("t") is P

    run_scenario(scenario)


def test_missed_expiry_is_found_at_startup_and_on_reload() -> None:
    async def scenario(registry: SimRegistry) -> None:
        await registry.add(ttl("t1"), ttl("t2"))
        for check_id in ("t1", "t2"):
            await registry.heartbeat(check_id)
        registry.store.expire("orrery", "t1")
        registry.start()
        # The check gets a full TTL, because no process may have been available to receive heartbeats.
        await asyncio.sleep(TTL_S - 1)
        assert registry.health("t1") is P
        await registry.until(lambda: registry.health("t1") is C, 2)
        # The heartbeat record disappears without an event, and the catalog is then reloaded.
        copy = registry.catalogue
        kept = [
            (key, stored) for key, stored in copy._records.items() if not (key.kind.value == "beats" and key.id == "t2")
        ]
        copy.reset(
            [RecordUpdate(key, stored.value, stored.revision, stored.lease) for key, stored in kept], copy.revision
        )
        await registry.until(lambda: registry.health("t2") is C, 2)

    run_scenario(scenario)


def test_self_reported_critical_status_is_kept() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl())
        await registry.heartbeat("t", W)
        await registry.heartbeat("t", C)
        await asyncio.sleep(60)
        assert registry.health("t") is C
        assert registry.state("t").output == ""

    run_scenario(scenario)


def test_probed_check_changes_after_consecutive_results() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(tcp("p", 1_000, successes_before_passing=3, failures_before_critical=2))
        await asyncio.sleep(1.9)
        assert registry.health("p") is C
        await registry.until(lambda: registry.health("p") is P, 3)
        assert registry.probes.calls["p:80"] == 3
        assert registry.state("p").output == "p:80 says passing"
        registry.probes.health["p:80"] = C
        asked = registry.probes.calls["p:80"]
        await registry.until(lambda: registry.health("p") is C, 5)
        assert registry.probes.calls["p:80"] == asked + 2
        registry.probes.health["p:80"] = W
        await registry.until(lambda: registry.health("p") is W, 5)
        assert checks.counters.probes[CheckKind.TCP, C] == 2
        assert checks.counters.flips[CheckKind.TCP, C] == 1
        # Unchanged results are not written.
        commits = registry.store.commits
        await asyncio.sleep(100)
        assert registry.store.commits == commits

    run_scenario(scenario)


def test_probes_are_spread_and_keep_their_interval() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start(options=CheckOptions(probes_max=5))
        for number in range(100):
            await registry.add(tcp(f"p{number}", 10_000), instance=f"i{number}")
        await asyncio.sleep(100)
        first = [registry.probes.times[index][0] for index in range(100)]
        busiest = max(sum(at <= other < at + 1.0 for other in first) for at in first)
        assert busiest < 30  # 100 probes are spread over 10 s
        assert registry.probes.in_flight_max <= 5
        for number in range(100):
            times = [at for at, target in registry.probes.times if target == f"p{number}:80"]
            assert 9 <= len(times) <= 11
            assert all(abs(later - at - 10.0) < 1.0 for at, later in itertools.pairwise(times))

    run_scenario(scenario)


def test_slow_probes_respect_concurrency_limit() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=CheckOptions(probes_max=4))
        registry.probes.duration_s = 5.0
        for number in range(40):
            await registry.add(tcp(f"p{number}", 10_000), instance=f"i{number}")
        await asyncio.sleep(200)
        assert registry.probes.in_flight_max == 4
        assert checks.counters.probes_skipped > 0
        counts = [registry.probes.calls[f"p{number}:80"] for number in range(40)]
        assert min(counts) >= 2  # no check starves
        assert max(counts) - min(counts) <= 2

    run_scenario(scenario)


def test_probe_exception_fails_check_without_crashing() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(tcp("p", 1_000, initial=P))
        registry.probes.fault = RuntimeError("nobody thought of this")
        await registry.until(lambda: registry.health("p") is C, 5)
        assert checks.counters.probe_faults == 1
        registry.probes.fault = None
        await registry.until(lambda: registry.health("p") is P, 5)

    run_scenario(scenario)


def test_changed_or_removed_check_stops_probing_old_target() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(tcp("p", 1_000))
        await registry.until(lambda: registry.health("p") is P)
        await registry.add(tcp("p", 1_000, target="elsewhere:80"))
        await asyncio.sleep(1.5)
        asked = registry.probes.calls["p:80"]
        await asyncio.sleep(10)
        assert registry.probes.calls["p:80"] == asked
        assert registry.probes.calls["elsewhere:80"] > 5
        assert checks.owned_count == 1
        await registry.registrar.deregister("orrery", "i")
        asked = registry.probes.calls["elsewhere:80"]
        await asyncio.sleep(10)
        assert registry.probes.calls["elsewhere:80"] <= asked + 1
        assert checks.owned_count == 0

    run_scenario(scenario)


def test_checks_have_one_owner_and_fail_over() -> None:
    async def scenario(registry: SimRegistry) -> None:
        first = registry.start("a")
        second = registry.start("b")
        for number in range(40):
            await registry.add(tcp(f"p{number}", 5_000), instance=f"i{number}")
        await asyncio.sleep(11)
        assert first.owned_count + second.owned_count == 40
        assert min(first.owned_count, second.owned_count) > 8
        registry.probes.calls.clear()
        await asyncio.sleep(50)
        assert all(9 <= count <= 11 for count in registry.probes.calls.values())
        await registry.stop("a")
        await registry.until(lambda: second.owned_count == 40, 2)
        registry.probes.health = {f"p{number}:80": C for number in range(5)}
        await registry.until(lambda: all(registry.health(f"p{number}") is C for number in range(5)), 6)
        third = registry.start("c")
        await registry.until(lambda: third.owned_count + second.owned_count == 40 and third.owned_count > 8, 2)

    run_scenario(scenario)


def test_results_are_written_after_kv_outage() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(tcp("p", 1_000), ttl("t"))
        await registry.heartbeat("t")
        await registry.until(lambda: registry.health("p") is P)
        registry.store.away = True
        registry.probes.health["p:80"] = C
        await asyncio.sleep(30)
        assert registry.health("p") is P
        assert checks.pending_writes > 0
        commits = registry.store.commits
        registry.store.away = False
        await registry.until(lambda: registry.health("p") is C, 10)
        assert registry.store.commits == commits + 1

    run_scenario(scenario)


def test_nothing_is_written_before_catalog_is_ready() -> None:
    async def scenario(registry: SimRegistry) -> None:
        await registry.add(ttl("t", initial=P))
        registry.store.expire("orrery", "t")
        registry.catalogue.is_ready = False
        commits = registry.store.commits
        registry.start()
        await asyncio.sleep(60)
        assert registry.store.commits == commits
        registry.catalogue.is_ready = True
        await registry.until(lambda: registry.health("t") is C, TTL_S + 2)

    run_scenario(scenario)


def test_nothing_is_written_while_catalog_is_stale() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(tcp("p", 1_000))
        await registry.until(lambda: registry.health("p") is P)
        registry.silent = True
        await asyncio.sleep(10)
        registry.probes.health["p:80"] = C
        commits = registry.store.commits
        await asyncio.sleep(30)
        assert registry.store.commits == commits
        registry.silent = False
        await registry.until(lambda: registry.health("p") is C, 3)

    run_scenario(scenario)


def test_conflicting_write_is_reevaluated() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(ttl("t"))
        await registry.heartbeat("t")
        written = registry.registrar.set_check_state
        states: list[Health] = []

        async def race(check: HealthCheck, state: CheckState, *, unless_beating: bool = False) -> bool:
            # The client sends a heartbeat between the read and the write.
            states.append(check.state.health)
            if len(states) == 1:
                await registry.heartbeat("t", W)
            return await written(check, state, unless_beating=unless_beating)

        registry.registrar.set_check_state = race  # type: ignore[method-assign]
        registry.store.expire("orrery", "t")
        await asyncio.sleep(TTL_S + 2)
        assert checks.counters.writes_lost == 1
        assert registry.health("t") is W  # the heartbeat has superseded the expiry

    run_scenario(scenario)


def test_concurrent_heartbeat_prevents_expiry() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(ttl("t"))
        await registry.heartbeat("t")
        written = registry.registrar.set_check_state

        async def race(check: HealthCheck, state: CheckState, *, unless_beating: bool = False) -> bool:
            # Another process rewrites the heartbeat record. The check record is unchanged.
            registry.store.revision += 1
            beat = RecordUpdate(Key(KeyKind.BEAT, "orrery", "t"), HeartbeatRecord(10), registry.store.revision)
            registry.catalogue.apply([beat], registry.store.revision)
            return await written(check, state, unless_beating=unless_beating)

        registry.registrar.set_check_state = race  # type: ignore[method-assign]
        registry.store.expire("orrery", "t")
        await asyncio.sleep(TTL_S + 2)
        assert checks.counters.writes_lost == 1
        assert registry.health("t") is P

    run_scenario(scenario)


def test_critical_instance_is_deregistered_only_after_timeout() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(ttl("t", deregister_critical_after_ms=90_000))
        await registry.heartbeat("t")
        await asyncio.sleep(200)
        registry.store.expire("orrery", "t")
        await asyncio.sleep(88)
        assert registry.catalogue.instance("orrery", "i") is not None
        await registry.until(lambda: registry.catalogue.instance("orrery", "i") is None, 4)
        assert checks.counters.reaped == 1

    run_scenario(scenario)


def test_instance_that_recovers_in_time_is_kept() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl("t", deregister_critical_after_ms=90_000))
        for _ in range(4):
            await registry.heartbeat("t")
            await asyncio.sleep(100)
            registry.store.expire("orrery", "t")
            await asyncio.sleep(80)
        await registry.heartbeat("t")
        await asyncio.sleep(100)
        assert registry.catalogue.instance("orrery", "i") is not None

    run_scenario(scenario)


def test_wall_clock_jump_does_not_deregister_early() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl("t", deregister_critical_after_ms=90_000))
        await asyncio.sleep(1)
        registry.clock.step_s = 1e6
        await asyncio.sleep(60)
        assert registry.catalogue.instance("orrery", "i") is not None
        await registry.until(lambda: registry.catalogue.instance("orrery", "i") is None, 60)

    run_scenario(scenario)


def test_reaping_waits_for_kv() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl("t", deregister_critical_after_ms=60_000))
        await asyncio.sleep(30)
        registry.store.away = True
        await asyncio.sleep(120)
        assert registry.catalogue.instance("orrery", "i") is not None
        registry.store.away = False
        await registry.until(lambda: registry.catalogue.instance("orrery", "i") is None, 30)

    run_scenario(scenario)


async def flap(registry: SimRegistry, times: int) -> None:
    """Makes the target of the probed check `p` recover and fail `times` times."""
    for _ in range(times):
        for health in (P, C):
            registry.probes.health["p:80"] = health
            await registry.until(lambda wanted=health: registry.health("p") is wanted, 3)  # type: ignore[misc]
    registry.probes.health["p:80"] = P


def test_flapping_check_is_held_critical_then_released() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start()
        await registry.add(tcp("p", 1_000))
        await flap(registry, 5)
        await registry.until(lambda: registry.state("p").held, 3)
        assert checks.counters.holds == 1
        until_s = DEFAULT_DAMPING.held_until_ms(registry.state("p")) / 1000 - registry.clock.wall_s()
        assert until_s > 100
        await asyncio.sleep(until_s - 1)
        assert registry.state("p").held
        await asyncio.sleep(2)
        assert registry.health("p") is P  # released on time, before the next sweep

    run_scenario(scenario)


def test_hold_survives_owner_restart() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start("a")
        await registry.add(tcp("p", 1_000))
        await flap(registry, 5)
        await registry.until(lambda: registry.state("p").held, 3)
        await registry.stop("a")
        registry.start("b")
        await registry.until(lambda: registry.health("p") is P, 200)

    run_scenario(scenario)


def test_flapping_ttl_check_is_not_damped() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        await registry.add(ttl("t"))
        await asyncio.sleep(TTL_S)
        for _ in range(10):
            await registry.heartbeat("t")
            assert registry.health("t") is P
            registry.store.expire("orrery", "t")
            await registry.until(lambda: registry.health("t") is C, 2)

    run_scenario(scenario)


def test_never_passing_check_records_its_output() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        registry.probes.health["p:80"] = C
        await registry.add(tcp("p", 1_000), ttl("t"))
        assert registry.state("p").output == registry.state("t").output == NO_RESULT
        await registry.until(lambda: registry.state("p").output == "p:80 says critical", 3)
        commits = registry.store.commits
        await asyncio.sleep(60)
        assert registry.store.commits == commits

    run_scenario(scenario)


def test_reregistration_resets_deregistration_timer() -> None:
    async def scenario(registry: SimRegistry) -> None:
        registry.start()
        registry.probes.health["p:80"] = C
        checks = [tcp("p", 20_000, deregister_critical_after_ms=60_000), ttl("t", deregister_critical_after_ms=60_000)]
        await registry.add(*checks)
        for _ in range(3):
            await asyncio.sleep(56)
            await registry.add(*checks)
        assert registry.catalogue.instance("orrery", "i") is not None
        await asyncio.sleep(56)
        assert registry.catalogue.instance("orrery", "i") is not None
        await registry.until(lambda: registry.catalogue.instance("orrery", "i") is None, 20)

    run_scenario(scenario)


def test_reap_does_not_remove_concurrent_registration() -> None:
    async def scenario(registry: SimRegistry) -> None:
        await registry.add(ttl("t", deregister_critical_after_ms=60_000))
        seen = registry.catalogue.check("orrery", "t")
        assert seen is not None
        await asyncio.sleep(60)
        await registry.add(ttl("t", deregister_critical_after_ms=60_000))
        assert not await registry.registrar.deregister_if_unchanged(seen)
        now = registry.catalogue.check("orrery", "t")
        assert now is not None
        assert await registry.registrar.deregister_if_unchanged(now)
        assert registry.catalogue.instance("orrery", "i") is None

    run_scenario(scenario)


SMALL = CheckOptions(allowance=FailureBudget(share_max=0.15, count_min=10, window_s=120.0))


async def add_probed_checks(registry: SimRegistry, count: int) -> list[CheckDefinition]:
    checks = [tcp(f"p{number}", 5_000, initial=P) for number in range(count)]
    for number, check in enumerate(checks):
        await registry.add(check, instance=f"i{number}")
    await asyncio.sleep(11)
    return checks


def critical_count(registry: SimRegistry) -> int:
    return sum(check.state.health is C for check in registry.catalogue.checks())


def test_single_failure_in_small_cluster_applies_immediately() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        await add_probed_checks(registry, 2)
        registry.probes.health["p0:80"] = C
        await registry.until(lambda: registry.health("p0") is C, 6)
        assert not checks.is_suppressing_failures

    run_scenario(scenario)


def test_mass_failure_triggers_self_preservation_until_recovery() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        definitions = await add_probed_checks(registry, 100)
        registry.probes.health = {check.target: C for check in definitions}
        await asyncio.sleep(30)
        assert critical_count(registry) == 15
        assert checks.is_suppressing_failures
        assert checks.suppressed_transitions == 85
        assert checks.counters.held_back == 85
        registry.probes.health.clear()
        await asyncio.sleep(12)
        assert critical_count(registry) == 0
        assert not checks.is_suppressing_failures

    run_scenario(scenario)


@pytest.mark.slow
def test_lasting_mass_failure_is_applied_after_window() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        definitions = await add_probed_checks(registry, 100)
        registry.probes.health = {check.target: C for check in definitions[:50]}
        await asyncio.sleep(100)
        assert critical_count(registry) == 15
        await registry.until(lambda: critical_count(registry) == 50, 40)
        assert not checks.is_suppressing_failures

    run_scenario(scenario)


def test_client_reported_status_is_never_held_back() -> None:
    """TTL expiry is not held back either, because all instances of a service may stop at once."""

    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        for number in range(100):
            await registry.add(ttl(f"t{number}"), instance=f"i{number}")
            await registry.heartbeat(f"t{number}")
        for number in range(100):
            await registry.heartbeat(f"t{number}", C)
        assert critical_count(registry) == 100
        for number in range(100):
            await registry.heartbeat(f"t{number}")
        await asyncio.sleep(TTL_S)
        assert critical_count(registry) == 0
        for number in range(100):
            registry.store.expire("orrery", f"t{number}")
        await registry.until(lambda: critical_count(registry) == 100, 5)
        assert checks.suppressed_transitions == 0

    run_scenario(scenario)


def test_error_responses_bypass_self_preservation() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        definitions = await add_probed_checks(registry, 100)
        registry.probes.by_itself = True
        registry.probes.health = {check.target: C for check in definitions}
        await registry.until(lambda: critical_count(registry) == 100, 10)
        assert checks.suppressed_transitions == 0

    run_scenario(scenario)


@pytest.mark.slow
def test_self_preservation_suspends_deregistration() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        await registry.add(ttl("dead", deregister_critical_after_ms=60_000), instance="dead")
        await asyncio.sleep(30)
        definitions = await add_probed_checks(registry, 100)
        registry.probes.health = {check.target: C for check in definitions}
        await asyncio.sleep(60)
        assert checks.is_suppressing_failures
        assert registry.catalogue.instance("orrery", "dead") is not None
        registry.probes.health.clear()
        await registry.until(lambda: registry.catalogue.instance("orrery", "dead") is None, 60)

    run_scenario(scenario)


def test_deregistration_clears_held_back_transitions() -> None:
    async def scenario(registry: SimRegistry) -> None:
        checks = registry.start(options=SMALL)
        definitions = await add_probed_checks(registry, 30)
        registry.probes.health = {check.target: C for check in definitions}
        await asyncio.sleep(12)
        assert checks.suppressed_transitions == 20
        for number in range(30):
            await registry.registrar.deregister("orrery", f"i{number}")
        await asyncio.sleep(1)
        assert checks.suppressed_transitions == 0

    run_scenario(scenario)
