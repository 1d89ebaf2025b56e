"""A cluster on simulated disks whose state machine records all commands."""

import random
from collections.abc import AsyncIterator, Callable, Container, Iterator, Sequence

from cluster.raft.driver import HostOptions
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from tests.unit.cluster.replica.in_process import InProcessCluster


class Journal:
    """A state machine that records commands in order and returns each command's position."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
        results = []
        for _, command in commands:
            self.commands.append(command)
            results.append(len(self.commands))
        return results

    def snapshot(self) -> Iterator[bytes]:
        commands = list(self.commands)
        for start in range(0, len(commands), 10):
            yield b"".join(len(command).to_bytes(4, "big") + command for command in commands[start : start + 10])

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        commands = []
        async for chunk in chunks:
            at = 0
            while at < len(chunk):
                length = int.from_bytes(chunk[at : at + 4], "big")
                commands.append(chunk[at + 4 : at + 4 + length])
                at += 4 + length
        self.commands = commands


class Cluster(InProcessCluster[int]):
    """A cluster of `Journal` replicas on simulated disks."""

    def __init__(
        self,
        *,
        seed: int = 1,
        options: HostOptions | None = None,
        groups: Sequence[int] = (1,),
        size: int = 3,
        factory: Callable[[], Journal] = Journal,
    ) -> None:
        self.disks = {member: SimDisk(random.Random(seed * 100 + member)) for member in range(1, size + 1)}
        runtimes = {
            member: Runtime(SystemClock(), SeededRandomness(random.Random(seed * 1000 + member)), disk, EventLoopNet())
            for member, disk in self.disks.items()
        }
        super().__init__(factory, runtimes, options=options, groups=groups)

    def journal(self, member: int, group: int = 1) -> list[bytes]:
        machine = self.machines[member, group]
        assert isinstance(machine, Journal)
        return machine.commands

    async def propose(self, member: int, command: bytes, *, group: int = 1) -> int:
        return await self.drive(self.replica(member, group).propose(command, timeout_s=60))

    async def power_cut(self, *members: int) -> None:
        for member in members:
            await self.crash(member)
            self.disks[member].crash()

    async def converge(self, group: int = 1) -> list[bytes]:
        """Ticks until all running members have applied the same commands, and returns them."""

        def same() -> bool:
            statuses = [self.replica(member, group).status for member in self.hosts]
            return len({status.applied_index for status in statuses}) == 1 and all(
                status.applied_index == status.last_index for status in statuses
            )

        await self.leader(group)
        await self.until(same)
        journals = [self.journal(member, group) for member in self.hosts]
        assert all(journal == journals[0] for journal in journals)
        return journals[0]
