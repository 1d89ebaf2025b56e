"""The crashes, errors and races of the calls of pytest tests, in a real cluster."""

import json
import sys

import pytest

from orrery.explore.state.aging import TIMED_RECOVERY
from services.postgres.server.installation import find_installation
from tests.conformance.explore.test_explore import PYTEST, Project
from tests.conformance.explore.test_explore import project as project


def explore(project: Project, options: str, *selection: str) -> dict:
    project.copy("calls")
    _, output, errors = project.run("explore", "--json", "--jobs=1", *options.split(), "--", *PYTEST, *selection)
    assert output, errors
    return json.loads(output)


def rules_of(results: list[dict]) -> set[str]:
    return {result["rule"] for result in results}


def test_a_crash_is_found_in_synchronous_and_asynchronous_calls(project):
    report = explore(
        project, "--faults crash", "redis_cases.py", "-k", "lock or order or pipeline or transfer or thread"
    )
    findings = {finding["rule"]: finding for finding in report["findings"]}
    assert set(findings) == {
        "crash in lock_in_two_steps at redis:EXPIRE#1",
        "crash in Bank.transfer at redis:INCRBY#1",
    }, json.dumps(report)
    assert len(report["incomplete_tests"]) == 1, json.dumps(report)
    [(test, [reason])] = report["incomplete_tests"].items()
    assert (test, "a thread" in reason) == ("redis_cases.py::test_thread", True)
    transfer = findings["crash in Bank.transfer at redis:INCRBY#1"]
    assert transfer["function"] == "Bank._call"
    assert transfer["interruption"] == {"cause": "crash", "before": "redis:DECRBY alice", "after": "redis:INCRBY bob"}
    assert [(each["actual"], each["expected"]) for each in transfer["differences"]] == [("value=80", "value=90")]


def test_data_is_lost_if_only_the_memory_of_the_crashed_process_can_restore_it(project):
    report = explore(project, "--faults crash", "redis_cases.py::test_profile")
    [finding] = report["findings"]
    assert finding["rule"] == "crash in Profile.save_in_place at redis:HSET#1"
    assert [(each["actual"], each["expected"]) for each in finding["differences"]] == [("", "name=ann")]
    assert rules_of(report["suspicions"]) == {"crash in Profile.save_by_renaming at redis:RENAME#1"}
    assert report["complete"]


def test_a_job_that_fails_after_a_timeout_of_the_application_is_a_suspicion(project):
    report = explore(project, "--faults crash", "redis_cases.py::test_stale_jobs")
    [suspicion] = report["suspicions"]
    assert (report["findings"], suspicion["doubt"]) == ([], TIMED_RECOVERY)
    assert [(each["actual"], each["expected"]) for each in suspicion["differences"]] == [("failed=1", "done=1")]


def test_a_handler_that_loses_a_job_is_found_and_replayed(project):
    [finding] = explore(project, "--faults interrupt,crash", "redis_cases.py::test_acknowledgement")["findings"]
    assert finding["rule"] == "error in process_and_always_acknowledge at redis:SADD#1"
    code, output, errors = project.replay(finding)
    assert (code, "done" in output, "1 rerun of 1 test" in output) == (1, True, True), errors


def test_two_winners_are_found_and_a_lock_is_accepted(project):
    report = explore(project, "--faults race", "redis_cases.py", "-k", "claim or deposit")
    assert rules_of(report["findings"]) == {
        "race in claim_after_check at redis:SET#1",
        "race in claim_on_busy_machine at redis:SET#1",
    }
    assert (report["suspicions"], report["complete"]) == ([], True)


def test_a_key_that_loses_its_ttl_by_expiring_within_a_call_is_found(project):
    report = explore(project, "--faults race", "redis_cases.py::test_hits")
    [finding] = report["findings"]
    assert finding["rule"] == "expiry in count_hit_after_check at redis:INCR#1"
    assert [each["place"] for each in finding["differences"]] == ["redis:hits (database 3)"]
    assert (report["suspicions"], report["complete"]) == ([], True)


def test_a_coverage_check_passes_and_its_tests_are_interrupted(project):
    project.copy("calls")
    command = [sys.executable, "measure_coverage.py", "redis_cases.py::Locks"]
    _, output, errors = project.run("explore", "--json", "--jobs=1", "--faults=crash", "--", *command)
    report = json.loads(output)
    assert rules_of(report["findings"]) == {"crash in lock_in_two_steps at redis:EXPIRE#1"}, errors
    assert report["complete"], errors


@pytest.mark.rotating
def test_a_twin_gets_a_copy_of_an_open_postgresql_session(project):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    report = explore(project, "--services postgres --faults crash --races", "postgres_cases.py")
    assert rules_of(report["findings"]) == {
        "crash in run_task at postgres:UPDATE#2",
        "race in count_attempt at postgres:UPDATE#1",
    }
    assert report["suspicions"] == []
    [(test, [reason])] = report["incomplete_tests"].items()
    assert (test, "rolled back" in reason) == ("postgres_cases.py::test_rolled_back", True)
