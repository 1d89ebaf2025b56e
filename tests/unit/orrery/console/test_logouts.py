"""The bounded record of ended sessions."""

from orrery.console.logouts import SESSIONS_MAX, Logouts


def test_an_evicted_session_stays_ended() -> None:
    logouts = Logouts()
    for number in range(1, SESSIONS_MAX + 3):
        logouts.add(number, number)
    assert all(logouts.has_ended(number, number) for number in range(1, SESSIONS_MAX + 3))
    assert not logouts.has_ended("another", 3)
    assert not logouts.has_unexpired
