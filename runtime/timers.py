"""Aligns the periodic timers of a process, so that they share wakeups.

An idle process spends more CPU time on waking up than on a typical periodic check. Timers whose intervals are multiples
of each other expire together if each one waits for the next multiple of its interval.
"""

import asyncio

EARLY_S_MAX = 0.002
"""The time by which a timer may expire early. Event loops round timers to a millisecond."""
_PHASE_STEP_MS = 383
"""The phase difference of consecutive processes. It is near the golden section of a second, which spreads them."""

_phase_s = 0.0


def set_timer_phase(process_id: int) -> None:
    """Shifts this process's aligned timers, so that the processes on one machine do not all wake up at once."""
    global _phase_s
    _phase_s = process_id * _PHASE_STEP_MS % 10_000 / 1000


def aligned_delay_s(interval_s: float) -> float:
    """Returns the delay until the next multiple of `interval_s`, which is at most `interval_s` plus EARLY_S_MAX.

    Use it for periodic checks. It can be almost zero, so it is not suitable for a timeout or a backoff.
    """
    if interval_s <= EARLY_S_MAX:
        return interval_s
    return interval_s + EARLY_S_MAX - (asyncio.get_running_loop().time() - _phase_s + EARLY_S_MAX) % interval_s
