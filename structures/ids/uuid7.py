"""Version 7 UUIDs: 128-bit IDs that sort by creation time and need no coordination.

    | 48 bits: Unix milliseconds | version | 12 bits: counter | variant | 30 bits: counter | 32 bits: random |

The 42-bit counter starts each millisecond at a random value whose top bit is zero. The last 32 bits are random in every
UUID, so one UUID does not reveal the next.

Complexity: O(1) amortized time per UUID, and O(1) space.
Source: RFC 9562, section 5.7, with the fixed-length counter of section 6.2 (method 1).
"""

import re
from collections.abc import Callable
from struct import Struct
from typing import NamedTuple
from uuid import UUID  # noqa: TID251 - only the type, which uses no randomness

from structures.ids.errors import IdsExhausted, InvalidId

_TIMESTAMPS = 1 << 48
_COUNTERS = 1 << 42
_RANDOM_BATCH = Struct(">256I")
"""The format of a batch of 256 random 32-bit words. Batching avoids a system call per UUID."""
_TEXT = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE)


class Uuid7(NamedTuple):
    """A parsed UUIDv7."""

    timestamp_ms: int
    """Milliseconds since the Unix epoch."""
    value: int
    """The UUID as a 128-bit integer."""


class Uuid7Generator:
    """Generates strictly increasing UUIDs. A forked process needs a new generator."""

    __slots__ = ("_counter", "_prefix", "_random_bytes", "_tick_s", "_timestamp_ms", "_wall_s", "_words")

    def __init__(self, wall_s: Callable[[], float], random_bytes: Callable[[int], bytes]) -> None:
        """Creates a generator. `wall_s` returns Unix time in seconds, and `random_bytes(n)` returns n random bytes."""
        self._wall_s = wall_s
        self._random_bytes = random_bytes
        self._timestamp_ms = -1
        self._counter = _COUNTERS - 1  # The first call overflows the counter and selects a timestamp.
        self._tick_s = 0.0
        """The clock reading at which the current millisecond ends."""
        self._prefix = ""
        """The cached UUID text that precedes the low 16 bits of the counter."""
        self._words: list[int] = []
        """The pregenerated random 32-bit integers that have not been used yet."""

    def next(self) -> str:
        """Returns a new UUID in its 36-character form. Raises IdsExhausted if the timestamp exceeds 48 bits."""
        now_s = self._wall_s()
        counter = self._counter + 1
        if now_s >= self._tick_s or not counter & 0xFFFF:
            counter = self._advance_timestamp(now_s, counter)
        self._counter = counter
        word = self._words.pop() if self._words else self._random_word()
        return self._prefix + ((counter & 0xFFFF) << 32 | word).to_bytes(6).hex()

    def _advance_timestamp(self, now_s: float, counter: int) -> int:
        """Starts a new millisecond if necessary, rebuilds the prefix, and returns the counter to use."""
        if now_s >= self._tick_s or counter == _COUNTERS:
            timestamp_ms = max(int(now_s * 1000), self._timestamp_ms + 1)
            if timestamp_ms >= _TIMESTAMPS:
                raise IdsExhausted(f"timestamp {timestamp_ms} does not fit in a UUIDv7")
            self._timestamp_ms = timestamp_ms
            self._tick_s = (timestamp_ms + 1) / 1000
            counter = self._random_word() << 9 | self._random_word() >> 23
        high = self._timestamp_ms << 32 | 0x7000_8000 | counter >> 30 << 16 | counter >> 16 & 0x3FFF
        digits = high.to_bytes(10).hex("-", 2)
        self._prefix = f"{digits[:4]}{digits[5:]}-"
        return counter

    def _random_word(self) -> int:
        if not self._words:
            self._words = list(_RANDOM_BATCH.unpack(self._random_bytes(_RANDOM_BATCH.size)))
        return self._words.pop()


def parse_uuid7(value: object) -> Uuid7:
    """Parses a UUID or its 36-character form in either case. Raises InvalidId, also for other UUID versions."""
    text = str(value) if isinstance(value, UUID) else value
    if not isinstance(text, str) or _TEXT.fullmatch(text) is None:
        raise InvalidId("a UUIDv7 must have the form xxxxxxxx-xxxx-7xxx-yxxx-xxxxxxxxxxxx, where y is 8, 9, a or b")
    bits = int(text.replace("-", ""), 16)
    return Uuid7(bits >> 80, bits)
