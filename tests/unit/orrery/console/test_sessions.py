"""The record of open sessions."""

import errno
import time

from orrery.console import sessions as module
from orrery.console.sessions import Sessions


def tokens(sessions):
    return [sessions.find_token(name) for name in "abc"]


def test_only_open_sessions_survive_a_restart(tmp_path):
    sessions = Sessions(tmp_path / "sessions")
    for name, lifetime_s in (("a", 600), ("b", 600), ("c", -1)):
        sessions.begin(name, time.time() + lifetime_s, f"token of {name}")
    sessions.end("a")
    assert tokens(sessions) == tokens(Sessions(tmp_path / "sessions")) == [None, "token of b", None]
    (tmp_path / "sessions").write_bytes(b'{"\xff')
    assert tokens(Sessions(tmp_path / "sessions")) == [None] * 3


def test_a_logout_on_a_full_disk_outlasts_a_restart(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    sessions = Sessions(tmp_path / "sessions")
    sessions.begin("a", time.time() + 600)
    monkeypatch.setattr(module, "write_atomically", fail)
    sessions.end("a")
    assert Sessions(tmp_path / "sessions").find_token("a") is None


def test_the_oldest_session_ends_at_the_limit(monkeypatch):
    monkeypatch.setattr(module, "SESSIONS_MAX", 2)
    sessions = Sessions()
    for name in "abc":
        sessions.begin(name, time.time() + 600, name)
    assert tokens(sessions) == [None, "b", "c"]
