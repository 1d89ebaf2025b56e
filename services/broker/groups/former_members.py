"""The members of consumer groups that were connected before a restore. See `services/broker/handover.py`."""

import asyncio
from collections import Counter
from typing import TypeAlias

REJOIN_S_MAX = 6.0
"""The longest wait for a member to rejoin. Clients send heartbeats every 3 to 5 seconds."""

MemberCounts: TypeAlias = Counter[tuple[str, str]]
"""Numbers of members, by group and client ID. A fetch identifies its sender only by the latter."""


class FormerMembers:
    """Tracks which of the members have rejoined. There are none after an ordinary start."""

    def __init__(self) -> None:
        self._awaited: MemberCounts = Counter()
        self._deadline_s = 0.0

    def expect(self, members: MemberCounts) -> None:
        self._awaited = members.copy()
        self._deadline_s = asyncio.get_running_loop().time() + REJOIN_S_MAX

    @property
    def awaited(self) -> MemberCounts:
        """The members that may still have their positions from before the restore."""
        if self._awaited and asyncio.get_running_loop().time() < self._deadline_s:
            return +self._awaited
        return Counter()

    def must_rejoin(self, client_id: str) -> bool:
        return any(client_id == awaited_id for _, awaited_id in self.awaited)

    def on_offset_fetch(self, group: str, client_id: str) -> bool:
        """Notes that a member has rejoined. Returns whether it was a member before the restore.

        Once all have rejoined and the wait has ended, the same client ID belongs to a new consumer.
        """
        if (group, client_id) not in self._awaited:
            return False
        if self._awaited[group, client_id] <= 0 and asyncio.get_running_loop().time() >= self._deadline_s:
            return False
        self._awaited[group, client_id] -= 1
        return True
