"""Steady traffic at one service, and the history of what its clients were told.

The clients are those of the simulator: they do everything that a service's judge can judge, wherever it runs.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, ClassVar

from lab.checkers.history import Invocation, Json, Recorder
from runtime import Runtime
from services.deployment.topology import Node

WRITES = frozenset({"put", "delete", "cas", "send", "acquire", "fenced-write", "write", "txn"})
"""Operations by which a service shows that it serves. Reads may be answered by a process that is cut off."""


@dataclass(frozen=True, slots=True)
class Site:
    """The cluster as its clients see it."""

    runtime: Runtime
    addresses: Mapping[str, list[str]]
    """`host:port` of all processes by service, and by `SERVICE.PORT` for other ports than that of clients. The lists
    change when processes come or go."""
    secrets: Mapping[str, str]
    """The variables with secrets that `orrery env` tells."""
    run: str
    """A name that nobody else uses: keys, locks, topics and buckets begin with it."""


def client_addresses(nodes: Sequence[Node]) -> dict[str, list[str]]:
    """Where clients reach processes, by service."""
    addresses: dict[str, list[str]] = {}
    for node in nodes:
        for port in node.ports:
            name = node.service.name if port == "client" else f"{node.service.name}.{port}"
            addresses.setdefault(name, []).append(str(node.address(port)))
    return addresses


class HistoryFile(Recorder):
    """A recorder into a new file, which knows when writes were acknowledged."""

    def __init__(self, path: Path) -> None:
        """Raises FileExistsError: a history is evidence and is never written over."""
        self.path = path
        self.acknowledged_ns: list[int] = []
        """When writes were, by `time.monotonic_ns`."""
        # Each line is handed to the kernel at once, so that a crash of this process loses none.
        self._file = path.open("xb", buffering=0)
        super().__init__(self._file.write, time.monotonic_ns)

    def ok(self, invocation: Invocation, value: Json = None) -> None:
        super().ok(invocation, value)
        if invocation.f in WRITES:
            self.acknowledged_ns.append(time.monotonic_ns())

    def close(self) -> None:
        self._file.close()

    def unserved_s(self, since_ns: int, until_ns: int) -> float:
        """The longest time between two acknowledged writes, as far as it lies between these moments."""
        times = [since_ns, *(each for each in self.acknowledged_ns if since_ns < each < until_ns), until_ns]
        return max(after - before for before, after in pairwise(times)) / 1e9


class Traffic(ABC):
    """What the clients of one service do. Each part may raise Contradiction: what no correct service does."""

    service: ClassVar[str]
    model: ClassVar[str]
    """Which judge knows the history (docs/checkers.md)."""

    def __init__(self, site: Site, history: HistoryFile) -> None:
        self.site = site
        self.history = history
        self.stopping = asyncio.Event()

    async def prepare(self) -> None:  # noqa: B027 - some need nothing
        """Makes what the clients need: a topic, a bucket."""

    @abstractmethod
    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        """The clients, which work until `stop`."""

    def stop(self) -> None:
        """Tells the clients to end, each after what it is about."""
        self.stopping.set()

    @abstractmethod
    async def audit(self) -> None:
        """Writes, and reads everything back, by way of every process. Nothing is broken, and nobody else writes; it
        asks until there is an answer.
        """

    async def clean(self) -> None:  # noqa: B027 - some leave nothing
        """Takes away what was made, as far as somebody could stumble over it."""
