"""Aligns periodic timers, so that they share wakeups.

An idle process spends more CPU time on waking up than on a typical periodic check. Timers whose intervals are multiples
of each other expire together if each one waits for the next multiple of its interval. The processes of a machine have
the same monotonic clock, so they also wake up together: all but the first find the CPU awake and their shared code in
its caches. Different machines have different phases.
"""

import asyncio

EARLY_S_MAX = 0.002
"""The time by which a timer may expire early. Event loops round timers to a millisecond."""
COALESCED_DELAY_S_MIN = 4.0

_phase_s = 0.0
"""The loop time at which all intervals begin. Only tests change it, to be independent of the machine's uptime."""


def aligned_delay_s(interval_s: float) -> float:
    """Returns the delay until the next multiple of `interval_s`, which is at most `interval_s` plus EARLY_S_MAX.

    Use it for periodic checks. It can be almost zero, so it is not suitable for a timeout or a backoff.
    """
    if interval_s <= EARLY_S_MAX:
        return interval_s
    return interval_s + EARLY_S_MAX - (asyncio.get_running_loop().time() - _phase_s + EARLY_S_MAX) % interval_s


def coalesced_delay_s(delay_s: float) -> float:
    """Shortens a long delay by less than a second, so that it ends together with the aligned timers.

    Use it for a delay that must not be almost zero. One below COALESCED_DELAY_S_MIN is returned unchanged.
    """
    if delay_s < COALESCED_DELAY_S_MIN:
        return delay_s
    end_s = asyncio.get_running_loop().time() - _phase_s + delay_s
    return delay_s + EARLY_S_MAX - (end_s + EARLY_S_MAX) % 1.0
