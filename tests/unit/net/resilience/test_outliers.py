"""Outlier ejection with explicit time: a state machine checks the invariants, and examples check the exact values."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from net.resilience.outliers import EjectionReason, OutlierDetector, OutlierOptions, OutlierRecord

OPTIONS = OutlierOptions(consecutive_failures=3, interval_s=10.0, base_ejection_s=5.0, ejection_s_max=12.0)


def make_outliers(count: int, options: OutlierOptions = OPTIONS) -> tuple[OutlierDetector, list[OutlierRecord]]:
    outliers = OutlierDetector(options, 0.0)
    return outliers, [outliers.track(str(number)) for number in range(count)]


def fail(outliers: OutlierDetector, record: OutlierRecord, times: int, now_s: float) -> list[bool]:
    return [outliers.record_failure(record, now_s) for _ in range(times)]


def test_consecutive_failures_eject_temporarily() -> None:
    outliers, records = make_outliers(4)
    assert fail(outliers, records[0], 2, 1.0) == [False, False]
    outliers.record_success(records[0])
    assert fail(outliers, records[0], 3, 1.0) == [False, False, True]
    assert outliers.ejected == 1
    assert outliers.next_sweep_s() == 6.0
    assert not outliers.sweep(5.9)
    assert outliers.sweep(6.0)
    assert records[0].ejected_until_s is None
    assert outliers.ejections == {EjectionReason.CONSECUTIVE: 1, EjectionReason.SUCCESS_RATE: 0}


def test_ejection_time_grows_to_limit_and_decays() -> None:
    outliers, records = make_outliers(4, OutlierOptions(consecutive_failures=1, interval_s=1000.0, base_ejection_s=5.0,
                                               ejection_s_max=12.0))  # fmt: skip
    now_s = 0.0
    lengths = []
    for _ in range(4):
        assert outliers.record_failure(records[0], now_s)
        lengths.append((records[0].ejected_until_s or 0.0) - now_s)
        now_s += lengths[-1]
        assert outliers.sweep(now_s)
    assert lengths == [5.0, 10.0, 12.0, 12.0]
    for interval in range(1, 5):
        outliers.sweep(interval * 1001.0)
    outliers.record_failure(records[0], 5000.0)
    assert records[0].ejected_until_s == 5005.0


@pytest.mark.parametrize(("count", "out"), [(1, 0), (2, 1), (3, 1), (4, 2), (10, 5)])
def test_ejected_share_is_limited(count: int, out: int) -> None:
    outliers, records = make_outliers(count)
    for record in records:
        fail(outliers, record, 3, 0.0)
    assert outliers.ejected == out
    assert outliers.skipped_ejections == count - out


def test_one_ejection_is_allowed_despite_share_limit() -> None:
    outliers, records = make_outliers(3, OutlierOptions(consecutive_failures=1, ejected_share_max=0.1))
    assert outliers.record_failure(records[0], 0.0)
    assert not outliers.record_failure(records[1], 0.0)


def record_calls(outliers: OutlierDetector, record: OutlierRecord, good: int, bad: int) -> None:
    """Records successes and failures, interleaved so that three failures never occur in a row."""
    for number in range(good + bad):
        if number < 2 * bad and number % 2:
            outliers.record_failure(record, 1.0)
        else:
            outliers.record_success(record)


def test_a_low_success_rate_ejects() -> None:
    outliers, records = make_outliers(6)
    for record in records[:5]:
        record_calls(outliers, record, 199, 1)
    record_calls(outliers, records[5], 130, 70)
    assert outliers.sweep(10.0)
    assert outliers.ejections[EjectionReason.SUCCESS_RATE] == 1
    assert records[5].ejected_until_s == 15.0
    assert all(record.successes == record.failures == 0 for record in records)


def test_success_rate_needs_enough_calls_and_endpoints() -> None:
    outliers, records = make_outliers(6)
    for record in records[:5]:
        record_calls(outliers, record, 200, 0)
    record_calls(outliers, records[5], 50, 40)
    assert not outliers.sweep(10.0)
    for record in records[:3]:
        record_calls(outliers, record, 200, 0)
    record_calls(outliers, records[5], 100, 100)
    assert not outliers.sweep(20.0)


def test_equal_success_rates_eject_nothing() -> None:
    outliers, records = make_outliers(5)
    for record in records:
        record_calls(outliers, record, 100, 50)
    assert not outliers.sweep(10.0)


class OutlierModel(RuleBasedStateMachine):
    """Checks that the ejection count is correct and that ejections end in time, over random histories."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self.outliers = OutlierDetector(OPTIONS, 0.0)
        self.records: dict[str, OutlierRecord] = {}

    @rule(name=st.sampled_from("abcdef"))
    def add_endpoint(self, name: str) -> None:
        self.records[name] = self.outliers.track(name)

    @rule(name=st.sampled_from("abcdef"))
    def remove_endpoint(self, name: str) -> None:
        self.records.pop(name, None)
        self.outliers.untrack(name)

    @rule(name=st.sampled_from("abcdef"), bad=st.integers(0, 4), good=st.integers(0, 2))
    def record_results(self, name: str, bad: int, good: int) -> None:
        if name in self.records:
            out_before = self.outliers.ejected
            changed = fail(self.outliers, self.records[name], bad, self.now_s)
            assert sum(changed) == self.outliers.ejected - out_before
            for _ in range(good):
                self.outliers.record_success(self.records[name])

    @rule(step_s=st.sampled_from([0.0, 0.5, 5.0, 20.0]))
    def advance_time(self, step_s: float) -> None:
        self.now_s += step_s
        self.outliers.sweep(self.now_s)
        assert self.outliers.next_sweep_s() > self.now_s

    @invariant()
    def ejections_are_consistent(self) -> None:
        out = [record for record in self.records.values() if record.ejected_until_s is not None]
        assert self.outliers.ejected == len(out)
        assert all(record.ejected_until_s is not None and record.ejected_until_s <= self.now_s + 12.0 for record in out)


OutlierModel.TestCase.settings = settings(max_examples=60, stateful_step_count=30, deadline=None)
TestOutlierModel = OutlierModel.TestCase


def test_health_check_restores_endpoint_on_probation() -> None:
    outliers, records = make_outliers(4)
    fail(outliers, records[0], 3, 0.0)
    assert outliers.end_ejection(records[0])
    assert outliers.ejected == 0
    assert not outliers.end_ejection(records[0])
    assert outliers.record_failure(records[0], 1.0)
    assert records[0].ejected_until_s == 11.0  # The second consecutive ejection lasts longer.
