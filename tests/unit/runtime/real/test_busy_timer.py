"""Tests that pulse listeners are called while a process is busy, and not while it is idle."""

import hashlib
import signal
import threading
import time

import pytest

from runtime.real.busy_timer import CPU_INTERVAL_S, WATCHDOG_S, notify_while_busy


def test_pulse_fires_when_busy_but_not_when_idle() -> None:
    calls: list[float] = []
    with notify_while_busy(lambda: calls.append(time.process_time())):
        began_s = time.process_time()
        time.sleep(2 * CPU_INTERVAL_S)
        while len(calls) < 2:
            pass
    assert calls[1] - began_s > CPU_INTERVAL_S
    assert signal.getitimer(signal.ITIMER_PROF) == (0, 0)


@pytest.mark.slow
def test_watchdog_calls_listeners_only_during_native_calls() -> None:
    returned = False
    overlaps = []

    def listener() -> None:
        if threading.current_thread() is not threading.main_thread():
            before = returned
            time.sleep(WATCHDOG_S)
            overlaps.append(returned != before)

    with notify_while_busy(listener):
        iterations = 500_000
        while not overlaps:
            returned = False
            hashlib.pbkdf2_hmac("sha256", b"", b"", iterations)
            time.process_time()  # Python checks for signals after a call.
            returned = True
            iterations *= 2
            assert iterations < 50_000_000
    assert not any(overlaps)
