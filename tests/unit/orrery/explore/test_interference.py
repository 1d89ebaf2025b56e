"""Tests that the plugin's patches are invisible to a test that patches or inspects the same things."""

import asyncio
import logging
import socket
import sys
from contextlib import contextmanager
from unittest import mock

import pytest

from orrery.explore.pytest_plugin.failures import describe_errors
from orrery.explore.pytest_plugin.logged_errors import record_logged_errors
from orrery.explore.pytest_plugin.origins import record_origins
from orrery.explore.pytest_plugin.tasks import report_unhandled_task_errors


@pytest.fixture
def plugin(request):
    @contextmanager
    def plugin():
        with record_logged_errors(), report_unhandled_task_errors(print), record_origins(request.node):
            yield

    return plugin


@pytest.fixture
def sender():
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 0))
        sender.connect(sender.getsockname())
        yield sender


@pytest.mark.parametrize("replacement", [lambda: None, type("GreenSocket", (), {"send": lambda _: 7})])
def test_a_fixture_may_replace_the_socket_class(plugin, replacement):
    before = dict(vars(replacement))
    with mock.patch("socket.socket", replacement), plugin():
        assert vars(socket.socket) == before


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (socket.socket, "sendall"),
        (asyncio.BaseEventLoop, "create_task"),
        (asyncio.BaseEventLoop, "call_exception_handler"),
        (logging.Logger, "isEnabledFor"),
    ],
)
def test_a_fixtures_mock_stays_in_place(plugin, owner, name, autospec):
    with mock.patch.object(owner, name, autospec=autospec) as method, plugin():
        assert getattr(owner, name) is method


def test_a_socket_gets_no_further_calls(plugin, sender):
    with mock.patch("socket.socket.getsockname") as method, mock.patch("asyncio.current_task") as function, plugin():
        assert sender.send(b"x") == 1
    assert (method.call_count, function.call_count) == (0, 0)


def test_a_patch_of_the_body_lasts_until_the_teardown(plugin, sender):
    depths = set()
    for _ in range(3):
        with pytest.MonkeyPatch.context() as patch:
            with plugin():
                with pytest.raises(TypeError) as raised:
                    sender.send(None)
                depths.add(len(raised.traceback))
                patch.setattr(socket.socket, "send", lambda *_: 7)
            assert sender.send(b"x") == 7
    assert len(depths) == 1
    with plugin():
        pass
    assert "send" not in vars(socket.socket)


def test_filters_and_handlers_find_the_caller_of_a_logger(plugin):
    callers = []

    def note_caller(_):
        frame = sys._getframe(1)
        while frame.f_code.co_filename == logging.__file__:
            frame = frame.f_back
        callers.append(frame.f_code.co_filename)
        return True

    log, handler = logging.Logger("application"), logging.Handler()  # noqa: LOG001 - it must not outlast the test
    handler.emit = note_caller
    log.addFilter(note_caller)
    log.addHandler(handler)
    with plugin():
        log.warning("saved")
    assert callers == [__file__] * 2


def test_an_exception_may_reject_unknown_attributes():
    class ResponseError(Exception):
        def __getattr__(self, name):
            raise KeyError(name)

    assert [each["message"] for each in describe_errors([ResponseError("a")])] == ["a"]
