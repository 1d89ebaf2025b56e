"""Reports on stderr what a command is waiting for, on a terminal and in a log alike."""

import sys
import time
from collections.abc import Callable

from runtime.terminal import has_colour, print_error, show_status

QUIET_S = 2.0
"""Seconds that a wait must last before it is logged."""
REPEAT_S = 15.0


class WaitReporter:
    """A callable that prints why a command is waiting. The command calls it with the reason on each attempt."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._due_s = now_s() + QUIET_S

    def __call__(self, reason: str) -> None:
        if has_colour(sys.stderr):
            show_status(f"waiting: {reason}")
        elif self._now_s() >= self._due_s:
            self._due_s = self._now_s() + REPEAT_S
            print_error(f"waiting: {reason}")
