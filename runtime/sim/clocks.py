"""The clocks and the randomness of a simulated host."""

import random

from runtime.sim.loop import SimLoop

EPOCH_S = 1_700_000_000.0
"""The true wall-clock time at the start of every run, in seconds since the Unix epoch."""


class SimClock:
    """The clocks of a host. Both drift at the same rate, and only the wall clock can be stepped."""

    def __init__(self, loop: SimLoop, *, rate: float, start_s: float, wall_offset_s: float) -> None:
        self._loop = loop
        self._rate = rate
        self._start_s = start_s
        self._wall_s = EPOCH_S + wall_offset_s

    def wall_s(self) -> float:
        return self._wall_s + self._loop.virtual_s * self._rate

    def monotonic_s(self) -> float:
        """Returns seconds since a random origin. It differs from the loop's clock, so code that mixes them fails."""
        return self._start_s + self._loop.virtual_s * self._rate

    def step(self, seconds: float) -> None:
        """Sets the wall clock forward or back, as an operator or NTP does."""
        self._wall_s += seconds

    def set_rate(self, rate: float) -> None:
        kept_s = self._loop.virtual_s * (self._rate - rate)
        self._wall_s += kept_s
        self._start_s += kept_s
        self._rate = rate


class SeededRandomness:
    """A `Randomness` backed by a seeded generator."""

    def __init__(self, source: random.Random) -> None:
        self._source = source

    def random(self) -> float:
        return self._source.random()

    def integer(self, low: int, high: int) -> int:
        return self._source.randrange(low, high)

    def bytes(self, length: int) -> bytes:
        return self._source.randbytes(length)
