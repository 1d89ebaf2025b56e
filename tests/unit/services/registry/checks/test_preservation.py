import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.registry.checks.metrics import CheckCounters
from services.registry.checks.preservation import FailureBudget, FailureWindow, MassFailureGuard


def fail(account: FailureWindow, keys: range, well: int, now_s: float) -> list[int]:
    """Fails the checks in order, and returns those that are allowed to become critical."""
    believed = []
    for number in keys:
        if account.may_become_critical(f"c{number}", well, now_s):
            believed.append(number)
            well -= 1
    return believed


def test_failures_in_small_cluster_are_applied() -> None:
    assert fail(FailureWindow(FailureBudget()), range(1), 2, 0.0) == [0]
    assert fail(FailureWindow(FailureBudget()), range(10), 10, 0.0) == list(range(10))


def test_at_most_half_of_large_cluster_becomes_critical() -> None:
    assert len(fail(FailureWindow(FailureBudget()), range(500), 1_000, 0.0)) == 500
    account = FailureWindow(FailureBudget())
    assert fail(account, range(900), 1_000, 0.0) == list(range(500))
    assert account.suppressed_count == 400


def test_failure_lasting_whole_window_is_applied() -> None:
    account = FailureWindow(FailureBudget(share_max=0.15, window_s=300.0))
    fail(account, range(500), 1_000, 100.0)
    assert account.checks_to_unsuppress(850, 399.9, 1_000) == []
    ready = account.checks_to_unsuppress(850, 400.0, 1_000)
    assert ready == [f"c{number}" for number in range(150, 500)]
    assert all(account.may_become_critical(key, 850, 400.0) for key in ready)
    assert account.suppressed_count == 0


def test_recovery_releases_longest_held_failure() -> None:
    account = FailureWindow(FailureBudget(share_max=0.0, count_min=10))
    fail(account, range(12), 100, 0.0)
    assert account.checks_to_unsuppress(90, 1.0, 9) == []
    assert not account.record_recovery("c3")
    assert account.checks_to_unsuppress(91, 1.0, 9) == ["c10"]
    # A new failure does not overtake those that are already held back.
    assert not account.may_become_critical("new", 91, 1.0)
    assert account.may_become_critical("c10", 91, 1.0)
    assert account.record_recovery("c11")
    assert account.suppressed_count == 1


def test_healed_partition_leaves_no_state() -> None:
    account = FailureWindow(FailureBudget())
    fail(account, range(100), 100, 0.0)
    assert account.suppressed_count == 50
    for number in range(100):
        account.record_recovery(f"c{number}")
    assert account.suppressed_count == 0
    assert not any(account.is_failure_accepted(f"c{number}") for number in range(100))


def test_repeated_request_consumes_no_allowance() -> None:
    account = FailureWindow(FailureBudget(share_max=0.0, count_min=1))
    assert all(account.may_become_critical("a", 10, float(second)) for second in range(5))
    assert not account.may_become_critical("b", 9, 5.0)


def test_invalid_allowance_is_rejected() -> None:
    for share, count, window in ((1.1, 1, 1.0), (0.5, 0, 1.0), (0.5, 1, 0.0)):
        with pytest.raises(ValueError, match="allowance"):
            FailureBudget(share, count, window)


@settings(max_examples=150)
@given(
    st.integers(1, 30),
    st.integers(1, 4),
    st.floats(0, 0.5),
    st.lists(st.tuples(st.integers(0, 29), st.booleans(), st.floats(0, 40)), max_size=80),
)
def test_allowance_and_window_are_never_exceeded(
    total: int, count_min: int, share: float, steps: list[tuple[int, bool, float]]
) -> None:
    """Checks fail and recover at random. `critical` holds the transitions that the account allowed."""
    allowance = FailureBudget(share, count_min, window_s=100.0)
    account = FailureWindow(allowance)
    now_s = 0.0
    failing: dict[str, float] = {}
    critical: dict[str, float] = {}

    def ask(key: str) -> None:
        well = total - len(critical)
        if account.may_become_critical(key, well, now_s):
            critical[key] = now_s
            waited_s = now_s - failing[key]
            lately = [at for at in critical.values() if now_s - at < 100.0]
            assert waited_s >= 100.0 or len(lately) <= allowance.allowed_failure_count(total) + len(
                [key for key, at in critical.items() if at - failing[key] >= 100.0]
            )

    for number, fails, step_s in steps:
        now_s += step_s
        key = f"c{number % total}"
        if fails:
            failing.setdefault(key, now_s)
            if key not in critical:
                ask(key)
        else:
            failing.pop(key, None)
            critical.pop(key, None)
            account.record_recovery(key)
        for ready in account.checks_to_unsuppress(total - len(critical), now_s, 100):
            ask(ready)
            assert ready in critical
        for held, since_s in failing.items():
            assert held in critical or now_s - since_s < 100.0
            assert account.is_suppressed(held) is (held not in critical)
        assert account.suppressed_count == len(failing) - len(critical)


def make_self_preservation(count_min: int = 2, share: float = 0.0) -> tuple[MassFailureGuard, CheckCounters]:
    counters = CheckCounters()
    return MassFailureGuard(FailureBudget(share, count_min, 100.0), FailureBudget(0.5, 1, 100.0), counters), counters


def test_allowed_transition_counts_before_it_is_written() -> None:
    """Otherwise transitions with pending writes would inflate the population, and with it the allowance."""
    found, counters = make_self_preservation(count_min=1, share=0.15)
    for number in range(100):
        found.record_check_state(f"c{number}", critical=False)
    believed = [number for number in range(100) if found.may_become_critical(f"c{number}", 1.0)]
    assert len(believed) == 15
    assert found.suppressed_count == counters.held_back == 85


def test_all_nodes_count_but_only_owned_are_reported() -> None:
    found, counters = make_self_preservation()
    for number in range(8):
        found.record_node_state(f"n{number}", critical=False, own=number >= 6)
    turned = [found.may_become_critical(f"n{number}", 1.0) for number in range(8)]
    assert turned == [True] * 4 + [False] * 4
    assert found.suppressed_count == counters.held_back == 2
    assert found.checks_to_unsuppress(101.0) == ["n6", "n7"]
    found.record_node_state("n6", critical=True, own=True)
    found.remove_node("n7")
    assert found.suppressed_count == 0


def test_nodes_and_checks_have_separate_allowances() -> None:
    found, _ = make_self_preservation(count_min=1)
    found.record_node_state("n", critical=False, own=True)
    for key in ("a", "b"):
        found.record_check_state(key, critical=False)
    assert found.may_become_critical("n", 1.0)
    assert found.may_become_critical("a", 1.0)
    assert not found.may_become_critical("b", 1.0)
    found.remove_check("a")
    assert found.checks_to_unsuppress(1.0) == ["b"]


KEYS = st.integers(0, 5).map("k{}".format)


@given(st.lists(st.tuples(st.integers(0, 4), KEYS, st.booleans(), st.floats(0, 60)), max_size=60))
def test_healthy_population_count_is_accurate(steps: list[tuple[int, str, bool, float]]) -> None:
    found, _ = make_self_preservation(count_min=1, share=0.5)
    kept: dict[str, bool] = {}
    now_s = 0.0
    for kind, key, critical, step_s in steps:
        now_s += step_s
        if kind == 0:
            found.record_check_state(key, critical=critical)
            kept[key] = critical
        elif kind == 1:
            found.remove_check(key)
            kept.pop(key, None)
        elif kind == 2 and key in kept:
            found.record_recovery(key)
        elif kind == 3 and not kept.get(key, True):
            found.may_become_critical(key, now_s)
        population = found._checks
        for each in kept:  # an event for a key refreshes only that key's count
            population._update_failing(each)
        well = {
            each
            for each, is_critical in kept.items()
            if not is_critical and not population.window.is_failure_accepted(each)
        }
        assert population.healthy_count == len(well)
        assert 0 <= found.suppressed_count <= len(kept)
