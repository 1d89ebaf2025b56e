"""The interface for reading and changing a replicated state, with or without a local replica.

ticket = await seats.propose(Reserve(seat="12A"))
free = await seats.query(FreeSeats())
"""

import asyncio
from collections.abc import Sequence
from typing import Generic, Protocol

from cluster.jobs import Work, run_job
from cluster.replica.command_machine import CommandStateMachine, StructStateMachine, StructT
from cluster.replica.commands import Command, CommandRefused, Query, ResultT, StateT
from cluster.replica.interface import ReplicaError, Replicated
from cluster.replica.local import LocalReplica
from runtime.tasks import TaskScope

PROPOSE_TIMEOUT_S = 10.0
"""The timeout in seconds for a proposed command. It is longer than a leader election."""
QUERY_TIMEOUT_S = 10.0


class ReplicatedState(Protocol[StateT]):
    """A replicated state. Its methods raise CommandRefused, or ReplicaError if the replicas are unavailable."""

    async def propose(self, command: Command[StateT, ResultT]) -> ResultT:
        """Proposes a command, and returns its result once it is synced on a majority."""

    async def query(self, query: Query[StateT, ResultT], *, fresh: bool = True) -> ResultT:
        """Runs a query. With `fresh` it is linearizable; otherwise it reads the replica's possibly stale state."""


class StateReplica(Generic[StateT]):
    """This process's replica of one shard, with its state machine. It is a `ReplicatedState` that does no routing."""

    def __init__(self, replica: Replicated[object], machine: CommandStateMachine[StateT]) -> None:
        self.replica = replica
        self.machine = machine

    @property
    def state(self) -> StateT:
        """The local state, which may be stale. A snapshot or a split replaces it, so do not keep it across an await."""
        return self.machine.state

    async def propose(self, command: Command[StateT, ResultT]) -> ResultT:
        result = await self.replica.propose(self.machine.codec.encode(command), timeout_s=PROPOSE_TIMEOUT_S)
        if not isinstance(result, Exception):  # This is `result_or_raise` without the cost of a call.
            return result  # type: ignore[return-value]
        try:
            raise result
        finally:
            del result  # Break the reference cycle through the traceback.

    async def query(self, query: Query[StateT, ResultT], *, fresh: bool = True) -> ResultT:
        if fresh:
            await self.replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
        return await self.machine.run_query(query)

    async def read(self) -> StateT:
        """Returns the local state once it contains all acknowledged changes. Raises ReplicaError."""
        await self.replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
        return self.machine.state

    async def run_while_leader(self, work: Work, job: str, item: str = "") -> None:
        """Runs `work` as a background job (see `run_job`) once in each term in which this member leads. Never returns.

        Losing leadership cancels it. A deposed leader may notice that late, so commands must tolerate two such jobs.
        """
        changed = asyncio.Event()
        self.replica.on_leadership(lambda _: changed.set())
        while True:
            leadership = self.replica.leadership
            async with TaskScope("leader") as scope:
                if leadership.is_self:
                    scope.spawn(run_job(job, work, item), name=job)
                while self.replica.leadership == leadership:
                    await changed.wait()
                    changed.clear()
                scope.cancel()


class LocalReplicatedState(Generic[StateT]):
    """A `ReplicatedState` in a process that has a replica of every shard; most states have one shard. Linearizable
    reads are served locally after a read barrier.
    """

    refused: type[CommandRefused] = CommandRefused

    def __init__(self, shards: Sequence[StateReplica[StateT]]) -> None:
        self.shards = shards

    async def propose(self, command: Command[StateT, ResultT]) -> ResultT:
        try:
            return await self.shards[command.shard(len(self.shards))].propose(command)
        except ReplicaError as error:
            raise self.refused.unavailable(error) from error

    async def query(self, query: Query[StateT, ResultT], *, fresh: bool = True) -> ResultT:
        try:
            if (number := query.shard(len(self.shards))) is not None:
                return await self.shards[number].query(query, fresh=fresh)
            return query.merge(await asyncio.gather(*(shard.query(query, fresh=fresh) for shard in self.shards)))
        except ReplicaError as error:
            raise self.refused.unavailable(error) from error


def local_state(state: StructT) -> LocalReplicatedState[StructT]:
    """Returns an unreplicated state for tests: the real state machine without a log."""
    machine = StructStateMachine(state)
    return LocalReplicatedState([StateReplica(LocalReplica(machine), machine)])
