"""The sessions that a logout has ended. A session is a signed cookie, so a copy would be valid until it expires."""

import time
from collections.abc import Hashable

SESSIONS_MAX = 10_000


class Logouts:
    """Keeps ended sessions in memory until they expire."""

    def __init__(self) -> None:
        self._expiries_s: dict[Hashable, int] = {}
        self._cutoff_s = 0
        """All sessions that expire by this time have ended. It advances when a session is evicted."""

    def add(self, session: Hashable, expires_s: int) -> None:
        self._expiries_s[session] = expires_s
        if len(self._expiries_s) > SESSIONS_MAX:
            earliest = min(self._expiries_s, key=self._expiries_s.__getitem__)
            self._cutoff_s = max(self._cutoff_s, self._expiries_s.pop(earliest))

    def has_ended(self, session: Hashable, expires_s: int) -> bool:
        return expires_s <= self._cutoff_s or session in self._expiries_s

    @property
    def has_unexpired(self) -> bool:
        """Whether a restart of the process would make an ended session valid again."""
        return max(self._expiries_s.values(), default=0) > time.time()
