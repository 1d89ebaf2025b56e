"""The metadata as seen by a process whose set of local shards can change.

A query with `fresh=False` reads the local replica if one serves requests. Otherwise it is linearizable, because
consecutive requests can reach different replicas, and a process must see its own writes. The records that every request
needs are an exception: they are cached briefly, so that an upload makes one RPC instead of four. A local
replica serves these records only for the same time after a linearizable read, because it can fall behind unnoticed.
"""

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from cluster.replica.commands import Command, Query, ResultT
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.interface import Leadership
from cluster.replica.replica import Replica
from services.objects.errors import S3Error
from services.objects.metadata import buckets, cluster
from services.objects.metadata.interface import ShardState

CACHE_AGE_S_MAX = 0.5
"""The time for which a record is used without a linearizable read, from the start of the read. The README states it."""
_CACHED_QUERIES = (buckets.GetBucket, cluster.GetAccessKey, cluster.GetSecret, cluster.ListUsers)
_INVALIDATING_COMMANDS = frozenset({
    buckets.CompareAndSetBucketSetting, buckets.CreateBucket, buckets.DeleteBucket, buckets.EnableObjectLock,
    buckets.SetBucketSetting, buckets.SetVersioning,
    cluster.DeleteAccessKey, cluster.DeleteUser, cluster.PutAccessKey, cluster.PutUser,
})  # fmt: skip
"""The commands that can change a cached result."""


class _CachedResult(NamedTuple):
    value: object
    expires_s: float


class PlacedMetadata:
    """The `ShardedMetadata` of a process that can have replicas of any of the shards, or of none."""

    def __init__(self, shards: FixedShards[ShardState]) -> None:
        """Creates the metadata. The owner must pass each replica that is opened later to `on_replica_opened`."""
        shards.refused = S3Error
        self.shards = shards
        self.shard_count = len(shards.group_ids)
        self._cache: OrderedDict[object, _CachedResult] = OrderedDict()
        """The recent results for shards without a local replica, by query, oldest first."""
        self._current_until_s = [0.0] * self.shard_count
        """For each shard, the time until which its local replica may serve `_CACHED_QUERIES`."""
        self._loading: dict[object, asyncio.Event] = {}
        """The cacheable queries that are in flight, each with an event that is set when it ends."""
        self._leadership_callbacks: defaultdict[int, list[Callable[[Leadership], None]]] = defaultdict(list)

    async def propose(self, command: Command[ShardState, ResultT]) -> ResultT:
        try:
            return await self.shards.propose(command)
        finally:
            if type(command) in _INVALIDATING_COMMANDS:
                # Reads in flight may have missed the change. They store their results in the old dictionary.
                self._cache = OrderedDict()

    async def query(self, query: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        if (number := query.shard(self.shard_count)) is not None:
            return await self.query_number(number, query, fresh=fresh)
        queries = [self.query_number(number, query, fresh=fresh) for number in range(self.shard_count)]
        return query.merge(await asyncio.gather(*queries))

    async def query_number(self, number: int, query: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        local = None if fresh else self.shards.local(number)
        if fresh or not isinstance(query, _CACHED_QUERIES):
            return await self.shards.query_number(number, query, fresh=fresh or local is None)
        if local is None:
            return cast("ResultT", await self._query_cached(number, query))
        now_s = asyncio.get_running_loop().time()
        is_current = now_s < self._current_until_s[number]
        result = await self.shards.query_number(number, query, fresh=not is_current)
        if not is_current:
            self._current_until_s[number] = now_s + CACHE_AGE_S_MAX
        return cast("ResultT", result)

    async def _query_cached(self, number: int, query: Query[ShardState, Any]) -> object:
        """Returns a recent result of a query. The absence of a record is never cached."""
        if (loading := self._loading.get(query)) is not None:
            await loading.wait()  # Concurrent requests would otherwise each read the record when it expires.
        cache = self._cache
        now_s = asyncio.get_running_loop().time()
        cached = cache.get(query)
        if cached is not None and cached.expires_s > now_s:
            return cached.value
        while cache:
            oldest = next(iter(cache.values()))
            if oldest.expires_s > now_s:
                break
            cache.popitem(last=False)
        loaded = asyncio.Event()
        self._loading[query] = loaded
        try:
            value = await self.shards.query_number(number, query)
        finally:
            loaded.set()
            if self._loading.get(query) is loaded:
                del self._loading[query]
        if value is not None:
            cache[query] = _CachedResult(value, now_s + CACHE_AGE_S_MAX)
            cache.move_to_end(query)
        return value

    def leads(self, number: int) -> bool:
        shard = self.shards.by_group.get(self.shards.group_ids[number])
        return shard is not None and shard.replica.leadership.is_self

    def on_leadership(self, number: int, callback: Callable[[Leadership], None]) -> None:
        group = self.shards.group_ids[number]
        self._leadership_callbacks[group].append(callback)
        if (shard := self.shards.by_group.get(group)) is not None:
            shard.replica.on_leadership(callback)

    def on_replica_opened(self, replica: Replica[Any]) -> None:
        for callback in self._leadership_callbacks[replica.group.group_id]:
            replica.on_leadership(callback)
