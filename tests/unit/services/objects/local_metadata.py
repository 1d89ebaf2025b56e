"""In-memory metadata for the tests of the object store."""

from collections.abc import Callable, Sequence

from cluster.replica import LocalReplica
from cluster.replica.commands import Query, ResultT
from cluster.replica.interface import Leadership
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import LocalReplicatedState
from services.objects.errors import S3Error
from services.objects.metadata.interface import ShardState
from services.objects.metadata.replicated import Shard


class ReplicatedMetadata(LocalReplicatedState[ShardState]):
    """An implementation of `ShardedMetadata` for tests, with a local replica of every shard."""

    refused = S3Error

    def __init__(self, shards: Sequence[Shard]) -> None:
        super().__init__(shards)
        self.shard_count = len(shards)

    async def query_number(self, number: int, query: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        return await self.shards[number].query(query, fresh=fresh)

    def leads(self, number: int) -> bool:
        return self.shards[number].replica.leadership.is_self

    def on_leadership(self, number: int, callback: Callable[[Leadership], None]) -> None:
        self.shards[number].replica.on_leadership(callback)


def local_metadata(shards: int = 1) -> ReplicatedMetadata:
    """Returns in-memory metadata for tests: the real state machines without a Raft log."""
    machines = [in_memory_state_machine(ShardState) for _ in range(shards)]
    return ReplicatedMetadata([Shard(LocalReplica(machine), machine) for machine in machines])
