"""The start order of services that share one operating system process.

Services on separate machines find each other by retrying with backoff, which adds about a second to a start. In one
process, each can instead begin as soon as its dependencies are ready. The order is only an optimization: every wait for
a started service is bounded, and the retries remain.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from cluster.presence.presence import REGISTRY
from net.http import Handler
from runtime.clock_offset import ClockOffset
from runtime.process import StopSignal

WAIT_S_MAX = 3.0
POLL_S = 0.002


class StartupStatus(NamedTuple):
    """The callbacks that report whether a starting service is ready and whether it is registered."""

    is_ready: Callable[[], bool]
    is_registered: Callable[[], bool]


class StartupCoordinator:
    """Orders the startup of services that share one process, according to their dependencies."""

    def __init__(self, needs: Mapping[str, Collection[str]], stop: StopSignal) -> None:
        """Creates the coordinator. `needs` maps each service of the process to the services that it depends on."""
        self._needs = needs
        self._stop = stop
        self.progress: dict[str, StartupStatus] = {}
        """The startup status of each service, which the service adds when it begins to start."""
        self.aws_handlers: dict[str, Handler] = {}
        """The handler of each open AWS port, by service. The ports of one process call each other directly."""
        self.nodes: set[str] = set()
        """The names of the nodes that have begun to start."""
        self.clock_offset = ClockOffset(is_adjustable=True)

    async def wait_for_dependencies(self, name: str) -> None:
        """Waits for a service's dependencies. A registry client also waits for non-client services to register."""
        await self._wait_until(lambda: all(self.is_ready(other) for other in self._needs[name]))
        if REGISTRY in self._needs[name]:
            others = [other for other, needs in self._needs.items() if REGISTRY not in needs]
            await self._wait_until(
                lambda: all(each in self.progress and self.progress[each].is_registered() for each in others)
            )

    async def wait_until_healthy(self, name: str) -> None:
        """Waits until the first report of a service's health can be positive."""
        await self._wait_until(lambda: self.is_ready(name))

    async def wait_until_registrable(self) -> None:
        """Waits until the first registration can succeed."""
        await self._wait_until(lambda: self.is_ready(REGISTRY))

    def is_ready(self, name: str) -> bool:
        """Returns whether a service is ready, or is not in this process."""
        return name not in self._needs or (name in self.progress and self.progress[name].is_ready())

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S_MAX):
                while not (condition() or self._stop.is_set):  # noqa: ASYNC110 - readiness checks have no events
                    await asyncio.sleep(POLL_S)
