"""The interface through which replication controls when commands run and when their replies are sent."""

from collections.abc import Callable
from typing import Protocol


class ReplyGate(Protocol):
    """Decides when replies may be sent."""

    @property
    def holds(self) -> bool:
        """Whether the connection must delay the replies to the commands that it has just run."""
        ...

    def call_when_committed(self, release: Callable[[], None]) -> None:
        """Calls `release` once the pending writes are committed, so that the withheld replies may be sent."""
        ...


class CommandGate(ReplyGate, Protocol):
    """Decides when commands may run and when their replies may be sent."""

    @property
    def is_open(self) -> bool:
        """Whether this node serves clients. If it does not, their connections are aborted."""
        ...

    @property
    def has_capacity(self) -> bool: ...

    def call_when_capacity_available(self, callback: Callable[[], None]) -> None: ...
