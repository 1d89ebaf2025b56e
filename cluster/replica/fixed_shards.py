"""A state with a fixed number of shards on disk."""

import asyncio
from collections.abc import Callable, Sequence
from typing import cast

from cluster.raft.driver.startup import MOVED_HERE, GroupOrigin
from cluster.replica.commands import Command, Query, ResultT, StateCodec, result_decoder
from cluster.replica.interface import ReplicaError, ReplicaStopped
from cluster.replica.member_table import Placement
from cluster.replica.record_machine import RecordStateT
from cluster.replica.shard_router import RETRY_INTERVAL_S, ShardCall
from cluster.replica.shards import MakeMachine, Routing, Shard, ShardSet, ShardStore
from cluster.replica.state import LocalReplicatedState


class FixedShards(ShardSet[RecordStateT], LocalReplicatedState[RecordStateT]):
    """A fixed number of shards, as a `ReplicatedState`. The `shard` method of a command or query selects its shard.

    Without `routing`, a shard's number is its position in `shards`. With it, use `local`.
    """

    shards: list[Shard[RecordStateT]]

    def __init__(
        self,
        store: ShardStore,
        members: Callable[[], Sequence[int]],
        kind: type[RecordStateT],
        paths: dict[int, str],
        *,
        make_machine: MakeMachine[RecordStateT] | None = None,
        routing: Routing | None = None,
    ) -> None:
        """Creates the set. `paths` has the directory of each shard, by Raft group."""
        super().__init__(store, members, routing)
        self.group_ids = list(paths)
        """The Raft group of each shard, by the shard's number."""
        self.measure: Callable[[Shard[RecordStateT]], int] = super().size_bytes
        """The function that returns a shard's size in bytes, by which shards are spread over the members."""
        self._kind = kind
        self._paths = paths
        self._make_machine = make_machine
        self._codec = StateCodec(kind)

    async def open(self) -> None:
        """Opens the shards that have not moved to other members. Raises OSError."""
        for group in self.group_ids:
            if not self._is_moved_away(group):
                await self._open_group(group, None)

    async def _open_group(self, group: int, origin: GroupOrigin | None) -> None:
        path = self._paths[group]
        voters = self._members()
        make_machine = self._make_machine
        shard = await self._store.open(group, path, self._kind, voters=voters, origin=origin, make_machine=make_machine)
        self._add(shard)

    async def open_moved_replica(self, group: int) -> None:
        await self._open_group(group, MOVED_HERE)

    def known_groups(self) -> dict[int, Placement]:
        return dict.fromkeys(self.group_ids, Placement(()))

    def size_bytes(self, shard: Shard[RecordStateT]) -> int:
        return self.measure(shard)

    def _path(self, group: int) -> str:
        return self._paths[group]

    def local(self, number: int) -> Shard[RecordStateT] | None:
        """Returns the local replica of a shard if it serves requests."""
        return self.serving(self.group_ids[number])

    async def propose(self, command: Command[RecordStateT, ResultT]) -> ResultT:
        number = command.shard(len(self.group_ids))
        group = self.group_ids[number]
        try:
            while (shard := self.serving(group)) is None:
                call = ShardCall(group, "propose", self._codec.encode(command))
                reply = await self._call_remote(call)
                if reply is not None:
                    return cast("ResultT", reply.value(result_decoder(type(command)), self.refused))
            return await shard.propose(command)
        except ReplicaError as error:
            raise self.refused.unavailable(error) from error

    async def query(self, query: Query[RecordStateT, ResultT], *, fresh: bool = True) -> ResultT:
        count = len(self.group_ids)
        if (number := query.shard(count)) is not None:
            return await self.query_number(number, query, fresh=fresh)
        answers = await asyncio.gather(*(self.query_number(number, query, fresh=fresh) for number in range(count)))
        return query.merge(answers)

    async def query_number(self, number: int, query: Query[RecordStateT, ResultT], *, fresh: bool = True) -> ResultT:
        """Runs a query in the shard with this number, on any member."""
        group = self.group_ids[number]
        try:
            while True:
                if (shard := self.serving(group)) is None:
                    call = ShardCall(group, "query", self._codec.encode(query), fresh=fresh)
                    reply = await self._call_remote(call)
                    if reply is not None:
                        return cast("ResultT", reply.value(result_decoder(type(query)), self.refused))
                    continue
                try:
                    return await shard.query(query, fresh=fresh)
                except ReplicaStopped:
                    if not self._is_moved_away(group):
                        raise
                    await asyncio.sleep(RETRY_INTERVAL_S)
        except ReplicaError as error:
            raise self.refused.unavailable(error) from error
