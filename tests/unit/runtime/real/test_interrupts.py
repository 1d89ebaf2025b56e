"""Tests that steps are interrupted after their limits, in any thread, and that nothing else is."""

import importlib
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from contextvars import ContextVar

import pytest

from runtime.real import interrupts
from runtime.real.busy_timer import notify_while_busy
from runtime.real.interrupts import interrupt_overdue_steps, run_interruptibly

variable = ContextVar("variable", default="outer")


@pytest.fixture(autouse=True)
def short_grace(monkeypatch):
    monkeypatch.setattr(interrupts, "GRACE_PULSES", 1)


def spin():
    variable.set("inner")
    while True:
        with suppress(Exception):
            str(1)


def test_the_main_thread_is_interrupted_by_the_pulse():
    with notify_while_busy(interrupt_overdue_steps):
        for _ in range(2):
            with pytest.raises(TimeoutError):
                run_interruptibly(lambda: run_interruptibly(spin, 1000, ValueError), 0, TimeoutError)
    assert variable.get() == "outer"


def test_a_step_within_its_limit_an_import_or_a_marked_function_is_not_interrupted(tmp_path, monkeypatch):
    run_interruptibly(interrupts.uninterrupted(lambda: interrupt_overdue_steps()), 0, TimeoutError)
    assert run_interruptibly(lambda: [interrupt_overdue_steps(), interrupt_overdue_steps()], 1000, TimeoutError)
    (tmp_path / "long_import.py").write_text(f"import {interrupts.__name__} as own\nown.interrupt_overdue_steps()\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert run_interruptibly(lambda: importlib.import_module("long_import"), 0, TimeoutError).own is interrupts


def test_another_thread_is_interrupted_and_remains_usable():
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run_interruptibly, spin, 0, TimeoutError)
        while not wait([future], 0.01).done:
            interrupt_overdue_steps()
        assert isinstance(future.exception(), TimeoutError)
        assert pool.submit(variable.get).result() == "outer"


def test_an_interruption_never_reaches_the_code_after_its_step():
    started = threading.Semaphore(0)
    proceed = threading.Semaphore(0)

    def step():
        started.release()
        proceed.acquire()

    with ThreadPoolExecutor(1) as pool:
        for number in range(200):
            future = pool.submit(run_interruptibly, step, 0, TimeoutError)
            started.acquire()
            proceed.release()
            if number % 2:
                wait([future], 0.00005)
            interrupt_overdue_steps()
            assert isinstance(future.exception(), TimeoutError | None)
            assert pool.submit(lambda: sum(each for each in range(100))).result() == 4950


TRACED_AFTER_INTERRUPTION = """
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from runtime.real import interrupts

def spin():
    while True:
        pass

with ThreadPoolExecutor(1) as pool:
    future = pool.submit(interrupts.run_interruptibly, spin, 0, TimeoutError)
    while not wait([future], 0.001).done:
        interrupts.interrupt_overdue_steps()
sys.settrace(lambda *_: None)
print((lambda: type(future.exception()).__name__)())
"""


def test_a_debugger_can_trace_calls_after_an_interruption():
    command = [sys.executable, "-c", TRACED_AFTER_INTERRUPTION]
    assert subprocess.run(command, capture_output=True, text=True, timeout=30).stdout == "TimeoutError\n"
