"""The choice of the line that describes a command's failure."""

import pytest

from orrery.explore.command_output import failure_of_command

TITLE = "should properly set the expected value"
ERROR = "TypeError: Cannot read properties of undefined (reading 'total')"


@pytest.mark.parametrize("mark", ["✓", "\x1b[32m✔\x1b[0m", "ok 1 -", "--- PASS:", "=== RUN", "# Subtest:"])
def test_a_passing_test_is_not_the_failure(mark):
    assert failure_of_command(f"  {mark} {TITLE} (46ms)\nrequest failed\n", "").message == "request failed"


def test_an_exception_takes_precedence_over_a_title():
    assert failure_of_command(f"  1) {TITLE}:\n     {ERROR}\n", "").message == ERROR


def test_the_lines_of_the_run_without_faults_are_skipped():
    usual = f"Error: no cache file\n  ✓ {TITLE} (46ms)\n"
    output = f"Error: no cache file\n  1) {TITLE}\n  {TITLE}:\n"
    assert failure_of_command(output, "exit 1", usual).message == "exit 1"
    assert failure_of_command(f"{output}{ERROR}\n", "exit 1", usual).message == ERROR


def test_a_failed_assertion_precedes_a_logged_exception():
    output = "redis.JedisConnectionException: Unexpected end of stream.\njava.lang.AssertionError: Triggered tasks"
    assert failure_of_command(output, "").message == "java.lang.AssertionError: Triggered tasks"
