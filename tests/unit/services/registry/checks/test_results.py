import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.registry.checks.nodes import membership_check_definition
from services.registry.checks.results import (
    DEFAULT_DAMPING,
    DEREGISTER_AFTER_S_MIN,
    FlapDamping,
    ResultStreak,
    deregister_delay_s,
    next_check_state,
    truncate_output,
)
from services.registry.domain import NO_RESULT, CheckDefinition, CheckKind, CheckState, Health, initial_check_state
from services.registry.limits import OUTPUT_BYTES_MAX

HTTP = CheckDefinition(id="c", name="c", kind=CheckKind.HTTP, instance_id="i", interval_ms=1000)
TTL = CheckDefinition(id="c", name="c", kind=CheckKind.TTL, instance_id="i", ttl_ms=1000)
NODE = CheckDefinition(id="serfHealth", name="n", kind=CheckKind.NODE)
HEALTHS = st.sampled_from(list(Health))
P = Health.PASSING
W = Health.WARNING
C = Health.CRITICAL


def test_unchanged_result_keeps_same_state() -> None:
    for health in (P, W, C):
        state = CheckState(health=health, output="once", changed_at_ms=5)
        assert next_check_state(HTTP, state, health, "twice", 99) is state


def test_transition_records_time_and_output() -> None:
    state = next_check_state(HTTP, CheckState(health=P, changed_at_ms=5), C, "boom", 1_000)
    assert (state.health, state.output, state.changed_at_ms, state.critical_since_ms) == (C, "boom", 1_000, 1_000)
    again = next_check_state(HTTP, state, W, "better", 2_000)
    assert (again.health, again.output, again.changed_at_ms, again.critical_since_ms) == (W, "better", 2_000, 0)


def test_initial_critical_state_has_no_penalty() -> None:
    state = initial_check_state(HTTP, 1_000)
    assert state.health is C
    assert state.critical_since_ms == 1_000
    assert next_check_state(HTTP, state, P, "", 1_001).penalty == 0.0
    passing = CheckDefinition(id="c", name="c", kind=CheckKind.HTTP, initial=P)
    assert initial_check_state(passing, 7) == CheckState(health=P, changed_at_ms=7)


def flap(definition: CheckDefinition, times: int, every_ms: int) -> tuple[CheckState, int]:
    state = CheckState(health=P)
    now_ms = 1_000_000
    for _ in range(times):
        now_ms += every_ms
        state = next_check_state(definition, state, C, "down", now_ms)
        now_ms += every_ms
        state = next_check_state(definition, state, P, "up", now_ms)
    return state, now_ms


def test_flapping_check_is_held_critical_then_released() -> None:
    assert flap(HTTP, 4, 100)[0].health is P
    state, now_ms = flap(HTTP, 5, 100)
    assert state.health is C
    assert state.held
    assert "up" in state.output
    until_ms = DEFAULT_DAMPING.held_until_ms(state)
    assert 120_000 < until_ms - now_ms < 150_000
    assert next_check_state(HTTP, state, P, "up", until_ms - 1_000) is state
    free = next_check_state(HTTP, state, W, "up", until_ms)
    assert (free.health, free.held, free.critical_since_ms) == (W, False, 0)


def test_a_slow_flapper_is_not_held() -> None:
    state, _ = flap(HTTP, 200, 30_000)
    assert state.health is P


def test_held_check_that_fails_resets_critical_time() -> None:
    state, now_ms = flap(HTTP, 5, 100)
    failed = next_check_state(HTTP, state, C, "down", now_ms + 50)
    assert (failed.held, failed.critical_since_ms) == (False, now_ms + 50)
    assert failed.penalty > state.penalty


def test_the_hold_is_bounded_however_often_it_flapped() -> None:
    state, now_ms = flap(HTTP, 1_000, 10)
    assert state.held
    assert DEFAULT_DAMPING.held_until_ms(state) - now_ms <= DEFAULT_DAMPING.hold_ms_max + 2


def test_backward_clock_does_not_increase_penalty() -> None:
    state = CheckState(P, penalty=1.0, changed_at_ms=10_000_000)
    assert DEFAULT_DAMPING.decayed_penalty(state, 0) == 1.0
    assert next_check_state(HTTP, state, C, "", 0).penalty == 2.0


@pytest.mark.parametrize("definition", [NODE, TTL])
def test_node_and_ttl_checks_are_not_damped(definition: CheckDefinition) -> None:
    state, now_ms = flap(definition, 50, 10)
    assert state.health is P
    assert state.penalty == 0
    # A hold set by an earlier release ends with the next report.
    held = CheckState(C, held=True, penalty=9.0, changed_at_ms=now_ms, critical_since_ms=now_ms)
    assert next_check_state(definition, held, P, "up", now_ms + 1) == CheckState(P, "up", now_ms + 1)


@given(st.lists(st.tuples(HEALTHS, st.integers(-1_000, 100_000)), max_size=60))
def test_invariants(results: list[tuple[Health, int]]) -> None:
    """The state invariants hold after any history of results, even if the clock goes backward."""
    state = initial_check_state(HTTP, 1_000_000)
    now_ms = 1_000_000
    last_turn_ms = 0
    for health, step_ms in results:
        now_ms += step_ms
        before, state = state, next_check_state(HTTP, state, health, "o", now_ms)
        if state is before:
            assert health is before.health or before.held or before.health is C
        assert 0.0 <= state.penalty <= DEFAULT_DAMPING.penalty_max
        assert (state.critical_since_ms > 0) == (state.health is C)
        assert not state.held or state.health is C
        if health is C:
            assert state.health is C
            assert not state.held
            if state is not before:
                last_turn_ms = now_ms
        else:
            assert state.held or state.health is not C
        if state.held:
            assert DEFAULT_DAMPING.held_until_ms(state) <= max(now_ms, last_turn_ms, state.changed_at_ms) + (
                DEFAULT_DAMPING.hold_ms_max + 2
            )


@given(HEALTHS, st.floats(1.001, 32.0), st.sampled_from([P, W]))
def test_hold_is_released_exactly_on_time(raw: Health, penalty: float, better: Health) -> None:
    state = CheckState(health=C, held=True, penalty=penalty, changed_at_ms=1_000_000, critical_since_ms=1)
    until_ms = DEFAULT_DAMPING.held_until_ms(state)
    assert next_check_state(HTTP, state, better, "", until_ms).health is better
    if until_ms - 2 > state.changed_at_ms:
        assert next_check_state(HTTP, state, better, "", until_ms - 2) is state


def test_invalid_damping_parameters_are_rejected() -> None:
    with pytest.raises(ValueError, match="reuse"):
        FlapDamping(reuse=5.0)
    with pytest.raises(ValueError, match="hold_ms_max"):
        FlapDamping(hold_ms_max=60_000)


@given(st.text(st.characters(codec=None), max_size=6_000))
def test_output_is_truncated_to_valid_utf8_prefix(text: str) -> None:
    cut = truncate_output(text)
    raw = cut.encode()  # a lone surrogate would raise
    assert len(raw) <= OUTPUT_BYTES_MAX
    clean = text.encode("utf-8", "replace").decode()
    for before, after in zip(clean, cut, strict=False):
        assert after == before or (after == "?" and not before.isprintable())
    if len(clean.encode()) <= OUTPUT_BYTES_MAX:
        assert len(cut) == len(clean)


def test_control_characters_are_replaced() -> None:
    assert truncate_output("a\x1b[2Jb\n\tc\x00\u202e") == "a?[2Jb\n\tc??"


def test_output_is_truncated_at_character_boundary() -> None:
    assert truncate_output("x" + "€" * 3_000) == "x" + "€" * 1365
    assert len(truncate_output("y" * 10_000)) == OUTPUT_BYTES_MAX


def test_the_first_output_of_a_check_that_began_critical_is_kept() -> None:
    began = initial_check_state(HTTP, 1_000)
    assert began.output == NO_RESULT
    told = next_check_state(HTTP, began, C, "connection refused", 2_000)
    assert (told.health, told.output, told.changed_at_ms) == (C, "connection refused", 1_000)
    assert told.critical_since_ms == began.critical_since_ms == 1_000
    assert next_check_state(HTTP, told, C, "another reason", 3_000) is told
    assert next_check_state(HTTP, began, C, "", 2_000) is began


@given(st.integers(1, 5), st.integers(1, 5), st.lists(st.sampled_from(list(Health)), max_size=50))
def test_result_applies_after_required_streak(successes: int, failures: int, results: list[Health]) -> None:
    definition = CheckDefinition(
        id="c",
        name="c",
        kind=CheckKind.TCP,
        successes_before_passing=successes,
        failures_before_critical=failures,
    )
    streak = ResultStreak()
    for index, health in enumerate(results):
        failing = health is Health.CRITICAL
        needed = failures if failing else successes
        latest = results[max(0, index + 1 - needed) : index + 1]
        expected = len(latest) == needed and all((each is Health.CRITICAL) is failing for each in latest)
        assert streak.add(definition, health) is expected


def test_zero_threshold_means_one() -> None:
    definition = CheckDefinition(
        id="c", name="c", kind=CheckKind.TCP, successes_before_passing=0, failures_before_critical=0
    )
    assert ResultStreak().add(definition, Health.CRITICAL)
    assert ResultStreak().add(definition, Health.WARNING)


def definition(after_ms: int) -> CheckDefinition:
    return CheckDefinition(id="c", name="c", kind=CheckKind.TTL, instance_id="i", deregister_critical_after_ms=after_ms)


def critical(since_ms: int, *, held: bool = False) -> CheckState:
    return CheckState(Health.CRITICAL, critical_since_ms=since_ms, changed_at_ms=since_ms, held=held)


def test_reap_delay_follows_definition_with_minimum() -> None:
    assert deregister_delay_s(definition(600_000), critical(1)) == 600.0
    assert deregister_delay_s(definition(1), critical(1)) == DEREGISTER_AFTER_S_MIN


def test_no_reaping_when_disabled_healthy_or_held() -> None:
    assert deregister_delay_s(definition(0), critical(5)) is None
    assert deregister_delay_s(definition(60_000), CheckState(Health.WARNING, changed_at_ms=5)) is None
    assert deregister_delay_s(definition(60_000), critical(5, held=True)) is None


def test_only_membership_check_can_reap_node() -> None:
    of_node = CheckDefinition(id="c", name="c", kind=CheckKind.TCP, deregister_critical_after_ms=60_000)
    assert deregister_delay_s(of_node, critical(1)) is None
    assert deregister_delay_s(membership_check_definition(60_000), critical(1)) is not None
