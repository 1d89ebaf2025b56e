"""An in-process test cluster of real hosts on an `InMemoryNetwork`, with ticks driven by the test.

    cluster = InProcessCluster(Journal, {1: runtime_1, 2: runtime_2, 3: runtime_3})
    await cluster.start()
    leader = await cluster.leader()
    await cluster.drive(cluster.replica(leader).propose(b"x", timeout_s=60))
    await cluster.crash(leader)          # like kill -9; can be followed by `disk.crash()`
    await cluster.boot(leader)

Time advances only on request: `tick` ticks every host, and `drive` and `until` tick until a condition is met.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from typing import Generic, TypeVar

from cluster.raft.driver import HostOptions
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import DurableState, StateMachine
from cluster.replica.replica import Replica
from runtime import Runtime
from tests.unit.cluster.raft.driver.memory_network import InMemoryNetwork

ResultT = TypeVar("ResultT")
ValueT = TypeVar("ValueT")

ITERATIONS_PER_TICK = 30
"""Event-loop iterations per tick: enough for a request, a write to an in-memory disk and the response."""
TICKS_MAX = 600
"""Ticks after which `drive` and `until` fail."""


class InProcessCluster(Generic[ResultT]):
    """Members 1..n, each with its own runtime that persists across crashes."""

    def __init__(
        self,
        machine_factory: Callable[[], StateMachine[ResultT]],
        runtimes: Mapping[int, Runtime],
        *,
        open_stored: Callable[[Runtime], Awaitable[tuple[StateMachine[ResultT], DurableState]]] | None = None,
        options: HostOptions | None = None,
        groups: Sequence[int] = (1,),
    ) -> None:
        """With `open_stored`, each boot opens state machines that keep their state on the member's disk."""
        self.network = InMemoryNetwork()
        self.hosts: dict[int, ReplicaHost] = {}
        """The running hosts."""
        self.machines: dict[tuple[int, int], StateMachine[ResultT]] = {}
        """State machines by member and group."""
        self._replicas: dict[tuple[int, int], Replica[ResultT]] = {}
        self._factory = machine_factory
        self._open_stored = open_stored
        self._runtimes = runtimes
        self.options = replace(options or HostOptions(), tick_s=None, rest_s_max=0)
        self.groups = tuple(groups)
        self.runs: dict[int, asyncio.Task[None]] = {}
        """Each host's `run` task, retained after it fails."""

    async def start(self) -> None:
        """Boots every member."""
        for member in self._runtimes:
            await self.boot(member)

    async def boot(self, member: int) -> None:
        """Starts one member from its disk. Raises what ReplicaHost raises."""
        host = await ReplicaHost.open(
            self._runtimes[member],
            "raft",
            member_id=member,
            voters=tuple(self._runtimes),
            transport=self.network.transport(member),
            options=self.options,
        )
        for group in self.groups:
            durable = None
            if self._open_stored is None:
                machine = self._factory()
            else:
                machine, durable = await self._open_stored(self._runtimes[member])
            self._replicas[member, group] = await host.open_replica(group, machine, durable)
            self.machines[member, group] = machine
        self.hosts[member] = host
        self.runs[member] = asyncio.create_task(host.run(), name=f"host-{member}")
        await asyncio.sleep(0)

    async def crash(self, member: int) -> None:
        """Stops one member without a graceful shutdown. In-flight disk writes may still complete."""
        self.network.detach(member)
        self.hosts.pop(member, None)
        run = self.runs[member]
        run.cancel()
        await asyncio.wait([run])

    async def stop(self) -> None:
        """Stops the running members gracefully and discards the failed ones."""
        for member, host in list(self.hosts.items()):
            if self.runs[member].done():
                continue
            await host.stop(hand_over_s=0)
        self.hosts.clear()
        if self.runs:
            await asyncio.wait(self.runs.values())

    def replica(self, member: int, group: int = 1) -> Replica[ResultT]:
        """Returns a member's replica from its latest start."""
        return self._replicas[member, group]

    async def tick(self, count: int = 1) -> None:
        """Ticks all members `count` times, running the event loop after each tick."""
        for _ in range(count):
            await self._tick_once(lambda: False)

    async def _tick_once(self, is_finished: Callable[[], bool]) -> None:
        """Ticks all members and runs the event loop. Returns early if the loop is idle and `is_finished()` is true."""
        for host in self.hosts.values():
            host.raft.tick()
        loop = asyncio.get_running_loop()
        for _ in range(ITERATIONS_PER_TICK):
            await asyncio.sleep(0)
            if not loop._ready and is_finished():
                return

    async def until(self, condition: Callable[[], bool], *, ticks_max: int = TICKS_MAX) -> None:
        """Ticks until the condition holds. Raises AssertionError after `ticks_max` ticks."""
        for _ in range(ticks_max):
            if condition():
                return
            await self._tick_once(condition)
        raise AssertionError(f"not reached within {ticks_max} ticks")

    async def drive(self, work: Coroutine[object, None, ValueT], *, ticks_max: int = TICKS_MAX) -> ValueT:
        """Ticks until the work is done, and returns its result or raises its error."""
        task = asyncio.get_running_loop().create_task(work)
        try:
            await self.until(task.done, ticks_max=ticks_max)
        finally:
            if not task.done():
                task.cancel()
        return await task

    async def leader(self, group: int = 1) -> int:
        """Ticks until one member leads in the newest term and has applied an entry of it; returns its id."""
        found = 0

        def elected() -> bool:
            nonlocal found
            up = [member for member in self.hosts if not self.runs[member].done()]
            terms = [self.replica(member, group).status.term for member in up]
            leaders = [member for member in up if self.replica(member, group).leadership.is_self]
            newest = [member for member in leaders if self.replica(member, group).status.term == max(terms)]
            found = newest[0] if newest else 0
            return bool(newest)

        await self.until(elected)
        return found
