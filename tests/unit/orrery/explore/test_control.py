"""Tests the control run for a client's pause before its retry."""

import pytest

from cluster.pipeline.faults.rule import Rule
from orrery.explore.control import choose_control, is_explained_by_pause
from orrery.explore.planning import plan
from orrery.explore.reruns import Baseline, run_trial
from tests.unit.orrery.explore.observations import failing, passing, request
from tests.unit.orrery.explore.test_agenda import SETTINGS, TARGET, ScriptedRunner

KINDS = ("drop-response", "delay-response")
PASSES = passing(request("redis:INCR:a", KINDS))


def failed(fault, retry_time=None, message="job 1767078000 is finished", location="t.py:3"):
    retries = [] if retry_time is None else [request("redis:INCR:a", KINDS, time=retry_time)]
    run = failing(request("redis:INCR:a", KINDS, fault=fault), *retries, errors=["AssertionError: "])
    run.failure.message = message
    run.failure.location = location
    return run


@pytest.mark.parametrize(
    ("retry_time", "control"), [(0.8, "redis:INCR:a#1 delay-response=1s"), (0.01, None), (11, None), (None, None)]
)
def test_only_a_pause_before_a_retry_gets_a_control_run(retry_time, control):
    rule = choose_control(Rule.parse("redis:INCR:a#1 drop-response"), failed("drop-response", retry_time))
    assert (rule and rule.text) == control


@pytest.mark.parametrize(
    ("control", "outcome"),
    [
        (failed("delay-response", message="job 1767078999 is finished"), "surfaced"),
        (failed("delay-response", message="job 1767078000 is queued"), "wrong-result"),
        (failed("delay-response", location="t.py:4"), "wrong-result"),
        (failed("delay-response", retry_time=0.5), "wrong-result"),
        (PASSES, "wrong-result"),
    ],
)
def test_the_same_failure_after_a_mere_delay_is_not_a_finding(control, outcome):
    run = failed("drop-response", 0.8)
    (trial,) = plan(TARGET.name, PASSES, PASSES, {"drop-response"})
    runner = ScriptedRunner(run, control, PASSES, run)
    assert run_trial(runner, SETTINGS, Baseline(TARGET, PASSES, forks=True), trial).outcome == outcome


def test_a_lock_that_expires_during_the_pause_remains_a_finding():
    run = failed("drop-response", 0.8)
    control = failed("delay-response")
    control.requests = [request("redis:SET:lock", expiry_s=0.5), *control.requests, request("redis:SET:lock", time=0.6)]
    control.ended = 2.0
    assert not is_explained_by_pause(
        choose_control(Rule.parse("redis:INCR:a#1 drop-response"), run), control, run, PASSES
    )


@pytest.mark.parametrize(("message", "is_explained"), [("1 job after 1.04 s", True), ("0 job after 0.83 s", False)])
def test_only_the_measurements_in_the_messages_may_differ(message, is_explained):
    run = failed("drop-response", 0.8, "1 job after 0.83 s")
    control = failed("delay-response", message=message)
    assert is_explained_by_pause(Rule.parse("redis:INCR:a#1 delay-response=1s"), control, run, PASSES) == is_explained


def test_the_text_in_which_a_string_is_missing_may_differ():
    run = failed("drop-response", 0.8, "assert '0 s' in 'after 1 s'")
    control = failed("delay-response", message="assert '0 s' in 'delayed, after 1 s'")
    assert is_explained_by_pause(Rule.parse("redis:INCR:a#1 delay-response=1s"), control, run, PASSES)


@pytest.mark.parametrize(
    ("during", "connection", "outcome"),
    [
        ("redis:PUBLISH:commands", "", "surfaced"),
        ("redis:SET:a", "", "hang"),
        ("redis:PUBLISH:commands", "a new one", "hang"),
        (None, "", "hang"),
    ],
)
def test_a_hang_is_due_to_the_pause_only_if_it_has_missed_an_unrelated_write(during, connection, outcome):
    run = failed("drop-response", 0.8)
    control = failed("delay-response")
    run.status = control.status = "hang"
    control.requests += [request(during, time=0.3)] if during else []
    control.requests.append(request("redis:GET:b", time=1.0, connection=connection))
    (trial,) = plan(TARGET.name, PASSES, PASSES, {"drop-response"})
    runner = ScriptedRunner(run, control, PASSES, run)
    assert run_trial(runner, SETTINGS, Baseline(TARGET, PASSES, forks=True), trial).outcome == outcome
