"""The generation of a member's data. Members of different generations reject each other's connections.

A cluster that started on empty disks has generation 0. Restoring members from a backup gives them a generation that is
derived from the backup. A process without data has no generation and communicates with any member.
See docs/decisions/0078-generations.md.
"""

import asyncio
from collections.abc import Callable

GENERATION_BYTES = 4
ORIGINAL_GENERATION = 0
"""The restore generation of data that was never restored. Releases up to 0.3 know no other."""


class RestoreGeneration:
    """Identifies the backup, if any, from which this process's data was restored. It is set once per data set."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forgets the generation, because the process's data is being replaced."""
        self.has_data: Callable[[], bool] | None = None
        """A callback that returns whether the process has joined a cluster, or None if it never stores data."""
        self._value: int | None = None
        self._provisional: list[tuple[asyncio.Transport, int]] = []
        """Connections opened before this process's restore generation was set, with the generation of each."""

    def current(self) -> int | None:
        """Returns the restore generation: ORIGINAL_GENERATION if never restored, None while there is no data."""
        if self._value is None and self.has_data is not None and self.has_data():
            self.bind(ORIGINAL_GENERATION)
        return self._value

    def bind(self, value: int) -> None:
        """Sets this process's restore generation, and aborts connections to peers that have a different one."""
        assert self._value is None, "a generation is bound once"
        self._value = value
        provisional, self._provisional = self._provisional, []
        for transport, generation in provisional:
            if generation != value:
                transport.abort()

    def admit_connection(self, transport: asyncio.Transport, generation: int) -> bool:
        """Returns whether a connection may be used, given the restore generation from its handshake."""
        own = self.current()
        if own is None and self.has_data is not None:
            self._provisional = [each for each in self._provisional if not each[0].is_closing()]
            self._provisional.append((transport, generation))
        return own in (None, generation)
