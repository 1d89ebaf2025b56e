"""Tests the reports of errors that end a green thread. The hubs have the signatures of gevent's and eventlet's."""

import sys
from types import SimpleNamespace

import pytest

from orrery.explore.pytest_plugin.tasks import report_unhandled_task_errors

ERROR = ConnectionError("closed")
EXC_INFO = (ConnectionError, ERROR, None)


@pytest.mark.parametrize(
    ("module", "owner", "method", "arguments"),
    [
        ("gevent.hub", "Hub", "handle_error", (None, *EXC_INFO)),
        ("eventlet.hubs.hub", "BaseHub", "squelch_exception", (3, EXC_INFO)),
        ("eventlet.hubs.hub", "BaseHub", "squelch_timer_exception", (None, EXC_INFO)),
    ],
)
def test_the_error_of_a_green_thread_is_reported(monkeypatch, module, owner, method, arguments):
    hub = type(owner, (), {method: lambda _, *received: received})
    reported = []
    monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{owner: hub}))
    with report_unhandled_task_errors(reported.append):
        assert getattr(hub(), method)(*arguments) == arguments
    assert reported == [ERROR]
