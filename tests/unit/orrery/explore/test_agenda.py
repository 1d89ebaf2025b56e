import pytest

from cluster.pipeline.faults.rule import KINDS
from orrery.explore import agenda as reasons
from orrery.explore.agenda import Agenda, BaselineTask, TrialTask
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import plan
from orrery.explore.reruns import Baseline, run_baseline, run_trial
from orrery.explore.results import Exploration
from orrery.explore.settings import Settings
from tests.unit.orrery.explore.observations import failing, passing, request

TARGET = Target("t.py::a", ("pytest", "t.py::a"), is_pytest=True)
SETTINGS = Settings(
    command=("pytest",), cluster_options={}, kinds=frozenset(KINDS), budget_s=9, jobs=1, hang_after_s=30
)
PASSES = passing(request("redis:INCR:a"))
FAILS = failing(request("redis:INCR:a", fault="drop-response", message="a value"), errors=["AssertionError: "])


class ScriptedRunner:
    def __init__(self, *runs: Observation) -> None:
        self.runs = list(runs)

    def run(self, target, rule, limit_s, *, forks, is_baseline=False):
        return self.runs.pop(0)


@pytest.mark.parametrize(
    ("runs", "outcome"),
    [((FAILS, PASSES, FAILS), "wrong-result"), ((FAILS, FAILS), "flaky"), ((FAILS, PASSES, PASSES), "flaky")],
)
def test_a_failure_is_confirmed_without_and_with_the_rule(runs, outcome):
    runner = ScriptedRunner(*runs)
    (trial,) = plan(TARGET.name, PASSES, PASSES)
    rerun = run_trial(runner, SETTINGS, Baseline(TARGET, PASSES, forks=True), trial)
    assert (rerun.outcome, runner.runs) == (outcome, [])
    assert [entry.message for entry in rerun.requests] == [""] * rerun.is_finding


def test_a_flaky_rerun_raises_the_number_of_confirmations():
    agenda = Agenda(Exploration(command=[]), KINDS)
    run = passing(request("redis:INCR:a"), request("redis:INCR:b"))
    agenda.add_test(TARGET, run)
    agenda.add_baseline(agenda.take(), Baseline(TARGET, run, forks=True))
    agenda.add_rerun(run_trial(ScriptedRunner(FAILS, FAILS), SETTINGS, *agenda.take()))
    assert run_trial(ScriptedRunner(FAILS, PASSES, FAILS, FAILS, PASSES), SETTINGS, *agenda.take()).outcome == "flaky"


def test_a_trial_starts_before_other_tests_with_the_same_requests_run_alone():
    agenda = Agenda(Exploration(command=[]), KINDS)
    for target in TARGET, Target("other", ()):
        agenda.add_test(target, PASSES)
    agenda.add_baseline(agenda.take(), Baseline(TARGET, PASSES, forks=True))
    assert [type(agenda.take()), type(agenda.take())] == [TrialTask, BaselineTask]


def test_a_test_that_fails_in_a_fork_gets_a_new_process():
    assert run_baseline(ScriptedRunner(PASSES), SETTINGS, TARGET, 1.0).forks
    assert run_baseline(ScriptedRunner(FAILS, PASSES), SETTINGS, TARGET, 1.0) == Baseline(TARGET, PASSES, forks=False)


def test_a_test_is_planned_again_from_its_run_alone():
    agenda = Agenda(exploration := Exploration(command=[]), KINDS)
    agenda.add_test(TARGET, passing(request("redis:INCR:job:abc")))
    task = agenda.take()
    assert isinstance(task, BaselineTask)
    assert (agenda.take(), agenda.unexplored, agenda.has_running_baselines) == (None, 1, True)
    agenda.add_baseline(task, Baseline(TARGET, passing(request("redis:INCR:job:xyz")), forks=True))
    task = agenda.take()
    assert isinstance(task, TrialTask)
    assert (task.trial.rule, exploration.tests) == ("redis:INCR:job:*#1 drop-response", [TARGET.name])


@pytest.mark.parametrize(
    ("first", "alone", "reason"),
    [
        (FAILS, None, reasons.FAILS),
        (passing(), None, reasons.NO_REQUESTS),
        (passing(request("redis:PING", worthwhile=())), None, reasons.NO_FAULTS),
        (None, passing(), reasons.NOT_SELECTED),
        (PASSES, FAILS, reasons.NEEDS_OTHERS),
        (PASSES, passing(), reasons.NO_REQUESTS_ALONE),
    ],
)
def test_each_test_that_is_not_explored_has_a_reason(first, alone, reason):
    agenda = Agenda(exploration := Exploration(command=[]), KINDS)
    agenda.add_test(TARGET, first)
    if alone is not None:
        agenda.add_baseline(agenda.take(), Baseline(TARGET, alone, forks=True))
    assert (exploration.skipped_tests, agenda.unexplored) == ({TARGET.name: reason}, 0)
    assert exploration.failing_tests == [TARGET.name] * (reason == reasons.FAILS)


def test_a_finding_lists_the_end_of_a_stream_after_its_messages():
    stream = request("etcd:Watch", ends_stream=True, duration_s=2.0), request("etcd:Watch", outcome="received", time=1)
    run = failing(*FAILS.requests, *stream, errors=["AssertionError: "])
    (trial,) = plan(TARGET.name, PASSES, PASSES)
    rerun = run_trial(ScriptedRunner(run, PASSES, run), SETTINGS, Baseline(TARGET, PASSES, forks=True), trial)
    assert [(entry.outcome, entry.time) for entry in rerun.requests[1:]] == [("received", 1), ("ok", 2)]


def test_a_trial_starts_before_all_tests_of_a_junit_file_have_run_alone():
    agenda = Agenda(Exploration(command=[]), KINDS)
    tasks = []
    for name in "abc":
        agenda.add_test(Target(name, ()), None)
    while task := agenda.take():
        tasks.append(type(task))
        if isinstance(task, BaselineTask):
            agenda.add_baseline(task, Baseline(task.target, PASSES, forks=True))
    assert tasks == [BaselineTask, BaselineTask, TrialTask] * 3
