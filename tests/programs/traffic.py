"""Shared driver for the programs' traffic generators.

Each job has a number. A line of standard input gets a response once all earlier jobs are complete. At end of input the
traffic stops, and a JSON object reports any anomalies.
"""

import itertools
import json
import sys
import threading
import time
from collections.abc import Callable

WAIT_S = 90.0


class Traffic:
    def __init__(self, per_second: float) -> None:
        self.is_fed = threading.Event()
        """Set to stop producing jobs."""
        self.is_over = threading.Event()
        self.written = 0
        self._pause_s = 1 / per_second
        self._undone: set[int] = set()
        self._seen: set[int] = set()
        self._failures: list[str] = []

    def numbers(self) -> "itertools.takewhile[int]":
        """Returns an iterator of job numbers, paced at the configured rate."""

        def is_due(number: int) -> bool:
            if self.is_fed.wait(self._pause_s):
                return False
            self._undone.add(number)
            self.written = number + 1
            return True

        return itertools.takewhile(is_due, itertools.count())

    def mark_done(self, number: int) -> bool:
        """Records that a job is complete. Returns False if it was already recorded."""
        is_new = number not in self._seen
        self._seen.add(number)
        self._undone.discard(number)
        return is_new

    def run(
        self, feed: Callable[[], None], read: Callable[[], None], find_anomalies: Callable[[], dict[str, object]]
    ) -> None:
        """Runs the traffic until end of input. `read` must run until `is_over` is set."""
        feeder = self._start(feed)
        reader = self._start(read)
        print("begun", flush=True)
        for _ in sys.stdin:
            begun_s = time.monotonic()
            self._wait(self._undone.copy())
            print(f"{time.monotonic() - begun_s:.1f}", flush=True)
        self.is_fed.set()
        feeder.join(WAIT_S)
        self._wait(self._undone)
        self.is_over.set()
        reader.join(WAIT_S)
        assert not self._failures, self._failures
        print(json.dumps({"written": self.written, "wrong": find_anomalies()}))

    def _start(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - reported by the next wait
                self._failures.append(repr(error))

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _wait(self, numbers: set[int]) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while left := numbers & self._undone:
            assert not self._failures, self._failures
            assert time.monotonic() < deadline_s, f"{len(left)} are not done in {WAIT_S:g} s: {sorted(left)[:20]}"
            time.sleep(0.05)
