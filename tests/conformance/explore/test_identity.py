"""How `orrery explore` distinguishes requests and their senders, and what a rule without a hit reports."""

import json
import shlex
import sys

import pytest

from services.postgres.server.installation import find_installation
from tests.conformance.explore.test_explore import LOST, PYTEST
from tests.conformance.explore.test_explore import project as project

BANK = """
import os, psycopg

def run(statement):
    for is_last in (False, True):
        try:
            with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
                cursor = connection.execute(statement)
                return cursor.fetchall() if cursor.description else None
        except psycopg.OperationalError:
            if is_last:
                raise

def deposit():
    run("UPDATE public.accounts SET state = 'open'")
    run("UPDATE public.accounts SET balance = balance + 10")
    run("SELECT credit()")
"""
BANK_TEST = """
import bank, pytest

@pytest.fixture(autouse=True)
def schema():
    bank.run("CREATE TABLE accounts (state text, balance int); INSERT INTO accounts VALUES ('new', 0)")
    bank.run("CREATE FUNCTION credit() RETURNS void LANGUAGE sql AS 'UPDATE accounts SET balance = balance + 1'")

def test_deposit():
    bank.deposit()
    assert bank.run("SELECT balance FROM accounts") == [(11,)]
"""
SCRIPTS = """
from counter import call

def run(script):
    digest = call(f'SCRIPT LOAD "{script}"')
    try:
        return call(f"EVALSHA {digest} 1 stock")
    except ConnectionError:
        return call(f'EVAL "{script}" 1 stock')

def restock():
    run("return redis.call('SET', KEYS[1], 5)")
    run("return redis.call('INCR', KEYS[1])")
"""
WORKER = """
import queue, random, threading, time
from counter import call

done = queue.Queue()
SCRIPT = 'EVAL "return redis.call(ARGV[1], KEYS[1])" 1 jobs'

def poll():
    try:
        call(f"{SCRIPT} EXISTS")
    except ConnectionError:
        pass

def acknowledge():
    call(f"{SCRIPT} DEL")

def work():
    for _ in range(random.randint(1, 30)):
        poll()
    acknowledge()
    done.put(True)

def start():
    threading.Thread(target=work, daemon=True).start()
"""


@pytest.fixture
def bank(project):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    (project.path / "orrery.toml").write_text('services = ["postgres"]\n')
    (project.path / "bank.py").write_text(BANK)
    (project.path / "test_bank.py").write_text(BANK_TEST)
    return project


@pytest.mark.rotating
def test_each_statement_on_a_table_and_a_call_of_a_function_get_faults(bank):
    code, output, errors = bank.run("explore", *LOST, "--jobs=1", "--", *PYTEST)
    findings = json.loads(output)["findings"]
    assert {each["rule"]: each["message"] for each in findings} == {
        "postgres:UPDATE:accounts#2 drop-response": "assert [(21,)] == [(11,)]",
        "postgres:SELECT#1 drop-response": "assert [(12,)] == [(11,)]",
    }, errors
    assert {(each["function"], each["function_location"]) for each in findings} == {("run", "bank.py:8")}
    assert code == 1
    assert errors.endswith("2 findings with 2 causes.\n")


def test_a_rule_with_a_schema_matches_and_one_without_a_hit_names_similar_requests(bank):
    rules = ["postgres:UPDATE:public.accounts#2 drop-response", "postgres:UPDATE:audit.accounts drop-response"]
    _, output, errors = bank.run("run", *(f"--fault={rule}" for rule in rules), "--", *PYTEST)
    assert "assert [(21,)] == [(11,)]" in output
    assert f"1 request got the fault of '{rules[0]}'" in errors
    assert (
        f"no requests got the fault of '{rules[1]}'; similar requests that passed: postgres:UPDATE:accounts" in errors
    )


def test_each_script_on_a_key_gets_faults_and_eval_is_a_retry_of_evalsha(project):
    project.write_tests("import scripts\ndef test_restock(): scripts.restock()")
    (project.path / "scripts.py").write_text(SCRIPTS)
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *PYTEST)
    assert (code, json.loads(output)["runs"]) == (0, 2), errors
    assert "a write is applied twice when the response to redis:EVALSHA on stock is lost" in errors
    assert "--fault 'redis:EVALSHA:stock#2 drop-response'" in errors


@pytest.mark.rotating
def test_each_caller_of_a_shared_script_gets_faults_and_a_lost_thread_of_the_application_is_a_finding(project):
    project.write_tests(
        "import threading, worker\n"
        "def test_application_starts(): worker.start(); worker.done.get()\n"
        "def test_test_starts(): threading.Thread(target=worker.work, daemon=True).start(); worker.done.get()"
    )
    (project.path / "worker.py").write_text(WORKER)
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--hang-after=6s", "--", *PYTEST)
    findings = [(each["test"], each["rule"], each["outcome"]) for each in json.loads(output)["findings"]]
    rule = "redis:EVAL:jobs#1@acknowledge drop-response"
    assert (code, findings) == (1, [("test_it.py::test_application_starts", rule, "hang")]), errors
    assert "The error ended a thread that the application had started" in errors
    replay = shlex.split(json.loads(output)["findings"][0]["replay"])
    code, output, errors = project.run(replay[1], "--hang-after=6s", *replay[2:])
    assert (code, "1 rerun of 1 test" in output) == (1, True), output + errors
    code, _, errors = project.run("run", "--fault", rule, "--", *PYTEST)
    assert (code != 0, "needs `orrery explore --only`" in errors) == (True, True), errors


def test_a_skipped_subtest_and_a_path_argument_exclude_no_test(project):
    project.write_tests(
        "import pytest, unittest\n"
        "class Case(unittest.TestCase):\n"
        "    def test_a(self):\n"
        "        with self.subTest(): self.skipTest('optional')\n"
        "        call('SET a 1')\n"
        "def test_b(subtests):\n"
        "    with subtests.test(): pytest.skip()\n"
        "    call('SET b 1')\n"
        "def test_c():\n"
        "    call('SET c 1')\n"
        "    pytest.skip()"
    )
    program = "import pathlib, pytest, sys; sys.exit(pytest.main([pathlib.Path('test_it.py')]))"
    code, _, errors = project.run("explore", *LOST, "--jobs=1", "--", sys.executable, "-c", program)
    assert (code, "2 reruns of 2 tests" in errors) == (0, True), errors


def test_a_step_before_pytest_gets_no_fault_in_the_replay_of_one_test(project):
    project.write_tests("def test_a(): assert int(call('GET prepared')) == 1")
    prepare = shlex.join([sys.executable, "-c", "import counter; counter.call('INCR prepared')"])
    command = ("sh", "-c", f"{prepare} && {shlex.join(PYTEST)}")
    code, output, errors = project.run("run", "--fault=redis:INCR error", "--test=test_it.py::test_a", "--", *command)
    assert (code, "1 passed" in output) == (0, True), output + errors
    assert "no requests got the fault" in errors
