"""The base classes of faults (nemeses, in Jepsen's terms), and the selection of their targets.

    async with IsolateLeader().on(cluster):  # injects the fault, and heals only that fault on exit
        await asyncio.sleep(5)

A nemesis makes all choices with the world's generator and records its actions in the trace. Several may be active
together, so it never fails because a host is down or the same thing is already broken. If two break the same thing, the
first to heal restores it. `restore` heals everything.
"""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from typing import ClassVar, Literal, Protocol, TypeAlias

from runtime.sim import SimHost, World

FaultTarget: TypeAlias = Literal["one", "leader", "minority", "all", "client"]
"""A fault's target. one: any member. leader: the leader, or any member if none is known. minority: as many members as a
quorum can lose. all: every member. client: a client host.
"""


class Cluster(Protocol):
    """The interface of a cluster that faults use."""

    @property
    def world(self) -> World:
        """The simulated world of the cluster."""

    @property
    def members(self) -> Sequence[SimHost]:
        """The hosts of the cluster's processes."""

    @property
    def clients(self) -> Sequence[SimHost]:
        """The client hosts. Partitions include them, so that both sides receive requests."""

    def boot(self, member: SimHost) -> None:
        """Starts a member that is not running."""

    async def leader(self) -> SimHost | None:
        """Returns the leader that the members report, if any. May take virtual time."""


class Nemesis(ABC):
    """A fault injector. An instance injects one fault at a time, and can be reused after it has healed."""

    name: ClassVar[str]

    def __init__(self) -> None:
        self._undo_callbacks: list[Callable[[], object]] = []

    async def inject(self, cluster: Cluster) -> None:
        """Injects the fault. The call may advance the simulation's virtual time."""
        cluster.world.record_event(f"{self.name} strikes")
        await self._strike(cluster)

    async def heal(self, cluster: Cluster) -> None:
        """Undoes the fault that this instance injected. The call may advance the simulation's virtual time."""
        cluster.world.record_event(f"{self.name} heals")
        await self._heal(cluster)

    @contextlib.asynccontextmanager
    async def on(self, cluster: Cluster) -> AsyncIterator[None]:
        """Keeps the fault active for the duration of an `async with` block."""
        await self.inject(cluster)
        try:
            yield
        finally:
            await self.heal(cluster)

    @abstractmethod
    async def _strike(self, cluster: Cluster) -> None: ...

    async def _heal(self, cluster: Cluster) -> None:
        callbacks, self._undo_callbacks = self._undo_callbacks, []
        for undo in callbacks:
            undo()


class MemberNemesis(Nemesis):
    """A fault that targets individual members."""

    def __init__(self, target: FaultTarget = "one") -> None:
        super().__init__()
        self._target = target

    async def _strike(self, cluster: Cluster) -> None:
        for member in await choose_targets(cluster, self._target):
            self._undo_callbacks.append(self._inject_into_member(cluster, member))

    @abstractmethod
    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        """Injects the fault into one member, and returns a callback that heals it."""


def boot_if_down(cluster: Cluster, member: SimHost) -> None:
    """Boots a member unless it is running."""
    if member.process is None:
        cluster.boot(member)


async def choose_targets(cluster: Cluster, target: FaultTarget) -> list[SimHost]:
    """Selects the hosts for a fault according to `target`, and returns them in injection order."""
    random = cluster.world.random
    members = cluster.members
    if target == "leader":
        leader = await cluster.leader()
        return [leader or random.choice(members)]
    if target == "client":
        return [random.choice(cluster.clients)]
    count = {"one": 1, "minority": (len(members) - 1) // 2, "all": len(members)}[target]
    return random.sample(members, count)
