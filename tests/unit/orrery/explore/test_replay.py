"""Tests when Ctrl-C kills the command of a replay."""

import threading
from contextlib import closing

import pytest

from orrery.explore import replay as replay_module
from orrery.explore.pytest_plugin.connection import SOCKET_VARIABLE, Connection
from orrery.explore.replay import Replay


@pytest.fixture
def replay(tmp_path, monkeypatch):
    monkeypatch.setattr(replay_module, "local_nodes", lambda _: [])
    monkeypatch.setattr(replay_module, "INTERRUPT_S_MAX", 0.0)
    with closing(Replay(str(tmp_path), [], "")) as replay:
        yield replay


@pytest.fixture
def killed(replay):
    replay.serve((killed := threading.Event()).set)
    return killed


def start_pytest(replay):
    connection = Connection(replay.environment({})[SOCKET_VARIABLE])
    connection.call("hello")
    return connection


def run_test(connection):
    assert connection.call("body-start")
    assert connection.call("body-end")


def test_a_pytest_that_keeps_running_is_killed(replay, killed):
    start_pytest(replay)
    replay.on_interrupt()
    assert killed.wait(30)


def test_an_interactive_shell_and_its_next_pytest_are_not_killed(replay, killed):
    replay.on_interrupt()
    run_test(start_pytest(replay))
    assert not killed.is_set()


def test_a_debugger_is_not_killed(replay, killed):
    connection = start_pytest(replay)
    connection.send("debugger")
    run_test(connection)
    replay.on_interrupt()
    run_test(connection)
    assert not killed.is_set()
