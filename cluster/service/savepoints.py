"""Savepoints: earlier states to which a running service can return without a restart.

They exist only in a cluster whose services share one process, and only until the service stops. A service that cannot
roll back is restarted from the files of a checkpoint. Decision: docs/decisions/0241-snapshots.md.
"""

from collections.abc import Callable
from typing import Protocol

UNKNOWN_COUNT = -1
"""The result of `Service.count_changes` while the service cannot tell."""


class Savepoints(Protocol):
    """The savepoints of one service. The methods are never called concurrently, but clients may be active."""

    async def set(self, name: str) -> None:
        """Records the current data under a name, in place of any earlier savepoint with that name."""

    async def roll_back(self, name: str) -> bool:
        """Returns True if the service now has the savepoint's data, as durably as after a write.

        Returns False if the service must be restarted from files, for example because the name is unknown.
        """

    async def release(self, name: str) -> None:
        """Forgets a savepoint, if it exists."""


class UnchangedSavepoints:
    """The savepoints of a service that can only tell whether it has changed."""

    def __init__(self, count_changes: Callable[[], int]) -> None:
        self._count_changes = count_changes
        self._counts: dict[str, int] = {}

    async def set(self, name: str) -> None:
        self._counts[name] = self._count_changes()

    async def roll_back(self, name: str) -> bool:
        count = self._count_changes()
        return count != UNKNOWN_COUNT and count == self._counts.get(name)

    async def release(self, name: str) -> None:
        self._counts.pop(name, None)
