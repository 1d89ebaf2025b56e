"""Tests the recognition of assertions about logging."""

import logging
import runpy
import traceback
import unittest
from types import SimpleNamespace
from unittest import mock

import pytest

from cluster.pipeline.faults.rule import Rule
from orrery.explore.classification import classify
from orrery.explore.pytest_plugin.log_checks import checks_only_logs, mark_logger_mocks
from tests.unit.orrery.explore.observations import failing, passing, request


@pytest.mark.parametrize(
    ("statement", "is_about_logs"),
    [
        ("assert 'done' in caplog.text", False),
        ("assert '' not in caplog.text", True),
        ("info.assert_any_call('done')", False),
        ("assert info.call_count == 1, f'{count}'", True),
        ("info.assert_called_once()", True),
        ("logger.warning.assert_called_once()", True),
        ("self.assertEqual(\nlen(logs.output), 2)", True),
        ("assert count == 1, caplog.text", False),
        ("self.assertTrue(1 == 2, logs.output)", False),
        ("assert 1 == 2 and caplog.text", False),
        ("assert info.call_count == count", False),
        ("notify.assert_called_once()", False),
    ],
)
def test_only_an_assertion_that_reads_nothing_but_logs_is_recognized(tmp_path, caplog, statement, is_about_logs):
    log = logging.getLogger(__name__)
    case = unittest.TestCase()
    application = SimpleNamespace(logger=log, info=print)
    with case.assertLogs(log) as logs:
        log.info("started")
    with (
        mark_logger_mocks(),
        mock.patch.object(log, "info") as info,
        mock.patch.object(application, "logger") as logger,
        mock.patch.object(application, "info") as notify,
    ):
        variables = {"caplog": caplog, "logs": logs, "info": info, "logger": logger, "notify": notify}
    (path := tmp_path / "check.py").write_text(statement)
    with pytest.raises(AssertionError) as raised:
        runpy.run_path(str(path), variables | {"self": case, "count": 2})
    frame, line = next(each for each in traceback.walk_tb(raised.tb) if each[0].f_code.co_filename == str(path))
    assert checks_only_logs(frame, line) == is_about_logs


def test_a_failed_assertion_about_logs_is_tolerated():
    run = failing(request("redis:SET:a", fault="drop-response"), errors=["AssertionError: "])
    run.failure.is_about_logs = True
    assert classify(Rule.parse("redis:SET:a#1 drop-response"), run, passing()).outcome == "tolerated"


def count_charges():
    return 2


def test_an_assertion_that_calls_a_global_function_is_not_about_logs(caplog):
    with pytest.raises(AssertionError) as raised:
        assert count_charges() == len(caplog.records)
    assert not checks_only_logs(raised.tb.tb_frame, raised.tb.tb_lineno)
