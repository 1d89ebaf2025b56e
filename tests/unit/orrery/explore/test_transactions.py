"""Tests the planning, classification and explanation of faults in SQL transactions."""

import pytest

from cluster.pipeline.faults.rule import Rule
from orrery.explore.classification import classify
from orrery.explore.error_matching import mentions_fault
from orrery.explore.planning import plan
from orrery.explore.report import explanation
from orrery.explore.report.summary import Summary
from orrery.explore.results import Exploration, Rerun
from tests.unit.orrery.explore.observations import error, failing, passing, request

KINDS = ("drop-request", "drop-response", "error")
ASSERTION = "AssertionError: assert 2 == 1"
BEGIN = request("postgres:BEGIN", (), access="read", has_effects=False, is_in_transaction=True)
SELECT = request("postgres:SELECT:t", KINDS[1:], access="read", has_effects=False, is_in_transaction=True)


def insert(**fields):
    return request("postgres:INSERT:t", KINDS, has_effects=False, is_in_transaction=True, **fields)


def commit(**fields):
    return request("postgres:COMMIT:t", KINDS, is_idempotent=False, **fields)


def verdict(rule, run):
    return classify(Rule.parse(f"postgres:{rule}"), run, passing(BEGIN, insert(), commit()))


def finding(rule, *requests, test="test", **fields):
    return Rerun(
        test=test,
        rule=f"postgres:{rule}",
        outcome="wrong-result",
        replay=[],
        duration_s=0,
        requests=[*requests],
        **fields,
    )


@pytest.mark.parametrize(
    ("rule", "first_attempt", "was_applied_twice"),
    [
        ("INSERT#1 drop-response", [insert(fault="drop-response")], False),
        ("COMMIT#1 drop-request", [insert(), commit(fault="drop-request", is_applied=False)], False),
        ("COMMIT#1 error", [insert(), commit(fault="error=serialization_failure", is_applied=False)], False),
        ("COMMIT#1 drop-response", [insert(), commit(fault="drop-response")], True),
    ],
)
def test_only_a_committed_transaction_is_applied_twice(rule, first_attempt, was_applied_twice):
    run = passing(BEGIN, *first_attempt, BEGIN, insert(), commit())
    assert verdict(rule, run)[:3] == ("tolerated", True, was_applied_twice)


def test_a_logged_write_in_a_transaction_is_a_finding():
    run = failing(BEGIN, insert(fault="drop-request", is_applied=False), errors=[ASSERTION])
    run.failure.logged = [error("OperationalError: the connection is lost")]
    assert verdict("INSERT#1 drop-request", run).outcome == "wrong-result"


def test_a_unique_violation_in_the_retry_of_a_commit_is_a_finding():
    rejected = insert(time=1.0, outcome="rejected", code="23505", is_applied=False)
    errors = ['UniqueViolation: duplicate key value violates unique constraint "t_pkey"', "Error: connection is lost"]
    run = failing(BEGIN, insert(), commit(fault="drop-response"), BEGIN, rejected, errors=errors)
    assert verdict("COMMIT#1 drop-response", run).outcome == "wrong-result"


@pytest.mark.parametrize(
    ("requests", "gets_drops"),
    [
        pytest.param([BEGIN, insert(), SELECT, commit()], True, id="committed"),
        pytest.param([BEGIN, SELECT], True, id="a session that has only read"),
        pytest.param([BEGIN, insert(), SELECT], False, id="rolled back by the teardown"),
        pytest.param([SELECT, request("redis:PING", (), connection="other")], False, id="begun by a fixture"),
    ],
)
def test_the_connection_of_a_test_s_transaction_is_not_dropped(requests, gets_drops):
    rules = [trial.rule for trial in plan("test", passing(*requests), None)]
    assert ("postgres:SELECT:t#1 error" in rules, any("drop" in rule for rule in rules)) == (True, gets_drops)


@pytest.mark.parametrize(
    "text",
    [
        "OperationalError: consuming input failed: server closed the connection unexpectedly",
        "InterfaceError: connection already closed",
        "InterfaceError: network error",
        "ConnectionDoesNotExistError: connection was closed in the middle of operation",
        "PendingRollbackError: Can't reconnect until invalid transaction is rolled back.",
        "TransactionManagementError: An error occurred in the current transaction. You can't execute queries",
        "Error: Connection terminated unexpectedly",
        "Error: Client has encountered a connection error and is not queryable",
        "insert: conn closed",
        "org.postgresql.util.PSQLException: An I/O error occurred while sending to the backend.",
    ],
)
def test_the_drivers_words_for_a_lost_connection_are_recognized(text):
    assert mentions_fault(text, "drop-request", insert(fault="drop-request"))


def test_an_injected_error_is_recognized_by_its_message_and_another_is_not():
    faulted = commit(fault="error=serialization_failure", code="40001")
    assert mentions_fault("error: could not serialize access due to concurrent update", "error", faulted)
    assert not mentions_fault("error: deadlock detected", "error", faulted)
    assert not mentions_fault('OperationalError: column "a" does not exist', "error", faulted)
    assert not mentions_fault("InterfaceError: network error", "drop-request", request("redis:GET"))


def test_findings_on_one_table_keep_their_causes():
    lost = commit(fault="drop-request", is_applied=False)
    twice = finding("COMMIT:t#1 drop-response", commit(fault="drop-response"), was_retried=True, was_applied_twice=True)
    ignored = finding("COMMIT:t#1 drop-request", lost, test="test_b")
    partial = finding("INSERT:t#1 error", insert(fault="error"), test="test_c", was_retried=True)
    groups = Summary(Exploration(command=["pytest"], reruns=[twice, ignored, partial]), lambda _: None).finding_groups
    causes = [explanation.COMMITTED_TWICE, explanation.SWALLOWED, explanation.ROLLED_BACK]
    assert [group.cause for group in groups] == causes
