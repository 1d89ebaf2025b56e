"""Ending the processes that a command has left behind."""

import signal

from orrery.project.leftovers import end_leftovers
from orrery.supervision import processes


def test_another_users_process_does_not_protect_the_others(monkeypatch):
    signalled = []

    def signal_process(pid, number, _):
        if pid == 101:
            raise PermissionError
        signalled.append((pid, number))
        return False

    monkeypatch.setattr(processes, "signal_process", signal_process)
    end_leftovers("NAME=value", [], [(101, "start"), (102, "start")])
    assert signalled == [(102, signal.SIGTERM)]
