"""This member's access to the catalog and the item shards."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar, cast

from cluster.aws.regions import Regions
from cluster.replica.commands import Command, Query
from cluster.replica.interface import NoLeader, ReplicaError
from cluster.replica.range_shards import RangeShards
from cluster.replica.range_state import SpansShards
from cluster.replica.state import LocalReplicatedState
from runtime import Clock, Randomness
from services.documents.metrics import DocumentMetrics
from services.documents.model.keys import ROUTING_BYTES, prefix_end
from services.documents.model.tables import Table
from services.documents.state.catalog import Catalog
from services.documents.state.queries import LocalShard, ReadProgress, ShardProgress
from services.documents.state.shard import ItemShard

RESOLVE_S_MAX = 40.0
"""The time for which the server resolves an unknown outcome. It is below the read timeout of the AWS SDKs."""
RETRY_INTERVAL_S = 0.2
FIRST_POLL_S = 0.001

ElementT = TypeVar("ElementT")
ResultT = TypeVar("ResultT")
_LOCAL_SHARD = LocalShard()
_READ_PROGRESS = ReadProgress()


class StaleCatalog(Exception):
    """A request names a table or index that has been dropped. It must be parsed again with a current catalog."""


class Unavailable(ReplicaError):
    """The request cannot be served now, and had no effect."""

    definite = True


def routing_key(key: bytes) -> bytes:
    """Returns the routing key of a storage key or of a range bound."""
    return key[:ROUTING_BYTES].ljust(ROUTING_BYTES, b"\0")


async def gather_all(calls: Sequence[Awaitable[ResultT]]) -> list[ResultT]:
    """Runs calls concurrently until all have ended. Raises the first exception, preferring an indefinite one."""
    if len(calls) == 1:
        return [await calls[0]]
    results = await asyncio.gather(*calls, return_exceptions=True)
    if errors := [result for result in results if isinstance(result, BaseException)]:
        raise min(errors, key=lambda error: getattr(error, "definite", False))
    return cast("list[ResultT]", results)


@dataclass(frozen=True, slots=True)
class Store:
    """The Raft groups and the process facilities that all operations use. Methods raise ReplicaError."""

    catalog_group: LocalReplicatedState[Catalog]
    shards: RangeShards[ItemShard]
    clock: Clock
    retention_clock: Clock
    """The clock that decides when data may be deleted. Its wall time is 0 while the members' clocks disagree."""
    random: Randomness
    metrics: DocumentMetrics
    disk_full_reason: Callable[[], str]
    deletion_reject_reason: Callable[[], str] = lambda: ""
    regions: Regions = field(default_factory=Regions)

    @property
    def catalog(self) -> Catalog:
        """The local copy of the catalog, which may be stale."""
        return self.catalog_group.shards[0].machine.state

    async def refresh_catalog(self) -> None:
        await self.catalog_group.shards[0].read()

    def now_ms(self) -> int:
        return int(self.clock.wall_s() * 1000)

    def new_id(self) -> bytes:
        return self.random.bytes(16)

    def require_space(self, *, is_deletion: bool = False) -> None:
        reason = self.deletion_reject_reason() if is_deletion else self.disk_full_reason()
        if reason:
            raise Unavailable(reason)

    async def query(self, key: bytes, query: Query[ItemShard, ResultT], *, fresh: bool) -> ResultT:
        """Runs a query in the shard that owns a key, on any member."""
        return await self.shards.query(routing_key(key), query, fresh=fresh)

    async def state_for(self, key: bytes, *, fresh: bool) -> ItemShard:
        """Returns the state of the shard that owns a key, while all shards are local. It is valid until the caller's
        next `await`.
        """
        state: ItemShard = await self.query(key, _LOCAL_SHARD, fresh=fresh)
        return state

    def missing_definitions(self, key: bytes, tables: Iterable[Table]) -> list[Table]:
        """Returns the definitions that a command must carry, because the shard of `key` may not have them yet."""
        group = self.shards.group_for(routing_key(key))
        shard = self.shards.by_group.get(group)
        oldest_first = sorted(tables, key=lambda table: table.version)
        newest = {table.id: table for table in oldest_first}
        return [table for table in newest.values() if shard is None or shard.state.needs_definition(table)]

    async def propose_by_shard(
        self,
        elements: Sequence[ElementT],
        key_of: Callable[[ElementT], bytes],
        make_command: Callable[[list[ElementT]], Command[ItemShard, ResultT]],
        *,
        has_siblings: bool = False,
    ) -> list[ResultT]:
        """Proposes one command to each shard, for all elements that the shard owns, and returns the results.

        See `RangeShards.propose` for `has_siblings`.
        """

        def bounds(part: Sequence[ElementT]) -> tuple[bytes, bytes]:
            keys = list(map(key_of, part))
            return routing_key(min(keys)), routing_key(max(keys))

        async def propose(part: list[ElementT]) -> list[ResultT]:
            try:
                return [await self.shards.propose(bounds(part), make_command(part), has_siblings=has_siblings)]
            except SpansShards:
                return await self.propose_by_shard(part, key_of, make_command, has_siblings=has_siblings)

        if elements:
            low, high = bounds(elements)
            if self.shards.group_for(low) == self.shards.group_for(high):
                return await propose(list(elements))
        parts: dict[int, list[ElementT]] = {}
        for element in elements:
            group = self.shards.group_for(routing_key(key_of(element)))
            parts.setdefault(group, []).append(element)
        try:
            results_by_part = await gather_all([propose(part) for part in parts.values()])
        except ReplicaError as error:
            if error.definite and len(parts) > 1:
                raise ReplicaError(f"only some shards may have applied the command: {error}") from error
            raise
        return [result for results in results_by_part for result in results]

    async def propose_to_table(self, identifier: bytes, command: Command[ItemShard, bytes | None]) -> None:
        """Applies a command in every shard of a table or global index. The command returns the shard's upper bound."""
        key: bytes | None = identifier
        while key is not None and key < prefix_end(identifier):
            key = await self.shards.propose(routing_key(key), command)

    async def progress_of(self, key: bytes, *, fresh: bool) -> ShardProgress:
        return await self.query(key, _READ_PROGRESS, fresh=fresh)

    async def all_shards(self, *, fresh: bool) -> list[ShardProgress]:
        """Returns shards that together cover all keys, in key order, even if they split meanwhile."""
        shards = [await self.progress_of(b"", fresh=fresh)]
        while (key := shards[-1].descriptor.high) is not None:
            shards.append(await self.progress_of(key, fresh=fresh))
        return shards

    async def wait_for_delivery(self, shards: Iterable[ShardProgress], poll_s_max: float) -> None:
        """Waits until the shards have delivered the index changes that they had made. It has no time limit."""
        for shard in shards:
            current = shard
            poll_s = FIRST_POLL_S
            while not current.has_delivered(shard.index):
                await asyncio.sleep(poll_s)
                current = await self.progress_of(shard.descriptor.low, fresh=False)
                poll_s = min(2 * poll_s, poll_s_max)

    async def resolve_outcome(self, attempt: Callable[[], Awaitable[ResultT]]) -> ResultT:
        """Repeats an idempotent proposal until its outcome is known, for at most RESOLVE_S_MAX.

        It gives up earlier if this member has no quorum, so that the client can turn to another.
        """
        deadline_s = self.clock.monotonic_s() + RESOLVE_S_MAX
        first_indefinite_error: ReplicaError | None = None
        while True:
            try:
                return await attempt()
            except ReplicaError as error:
                if first_indefinite_error is None:
                    if error.definite:
                        raise
                    first_indefinite_error = error
                    self.metrics.unknown_outcomes.inc()
                has_no_quorum = isinstance(error.__cause__ or error, NoLeader)
                if has_no_quorum or self.clock.monotonic_s() >= deadline_s:
                    raise first_indefinite_error from None
            await asyncio.sleep(RETRY_INTERVAL_S)
