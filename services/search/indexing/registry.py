"""The shards of this node as searches see them: their records, their progress and their snapshots."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from cluster.replica.fixed_shards import FixedShards
from cluster.replica.shards import Shard
from services.search.engine.interface import Snapshot
from services.search.errors import ShardNotLocal
from services.search.indexing.local_shard import IndexState, LocalShard
from services.search.store.records import Header, Records, group_of

COMMIT_INTERVAL_S = 1.0
"""The time after which a write becomes searchable without a refresh."""
RESUME_WAIT_S = 1.0
"""The shortest wait for a suspended index, so that a search with a short timeout does not fail only because of it."""
VERIFY_INTERVAL_S = 60.0
THROTTLE_LAG = 50_000
"""The number of unwritten changes above which the writers of a shard are delayed."""


class ShardRegistry:
    """Tracks the index of each local shard. It changes no index, but wakes the `Feeder` when one must change."""

    def __init__(self, groups: FixedShards[Records], now_s: Callable[[], float]) -> None:
        self.shards: dict[bytes, LocalShard] = {}
        self._groups = groups
        self._now_s = now_s
        self._wake = asyncio.Event()
        """The event that starts the feeder's next pass early."""
        self._initial_replicas = {replica for replica in groups.shards if replica.state.index}
        """The replicas that had records when the process started. A new member starts with empty ones."""
        self._warm_replicas: set[Shard[Records]] = set()
        """The replicas that have finished warming up. They stay here if an index is rebuilt later."""
        groups.on_shard_removed.append(self._on_replica_removed)

    def local(self, key: bytes) -> LocalShard:
        """Returns the state of a shard's index, and starts to track the shard if it is new."""
        if key not in self.shards:
            self.shards[key] = LocalShard(key)
        return self.shards[key]

    def is_local(self, key: bytes) -> bool:
        """Returns whether this node has a replica of a shard that serves requests."""
        return self._groups.local(group_of(key)) is not None

    def records(self, key: bytes) -> Records:
        """Returns the local records of a shard's group. Do not keep them across an `await`. Raises ShardNotLocal."""
        if (replica := self._groups.local(group_of(key))) is None:
            raise ShardNotLocal
        return replica.state

    def headers(self) -> dict[bytes, Header]:
        """Returns the headers of the local shards."""
        headers: dict[bytes, Header] = {}
        for replica in self._groups.shards:
            if self._groups.serving(replica.group):
                headers |= replica.state.headers()
        return headers

    def _on_replica_removed(self, replica: Shard[Records]) -> None:
        self._initial_replicas.discard(replica)
        self._warm_replicas.discard(replica)
        for key, shard in self.shards.items():
            if self._groups.group_ids[group_of(key)] == replica.group:
                shard.must_discard = True
                shard.arrival_sequence = None
                shard.wake_waiters()
        self._wake.set()

    def required_sequence(self, key: bytes) -> int | None:
        """Returns the sequence number that a search must cover, or None if the shard has never had a document.

        Call it after a read barrier. An index on a replica that has moved here must also cover the writes that other
        nodes have made searchable without a refresh. Raises ShardNotLocal.
        """
        header = self.records(key).header(key)
        if not header.sequence:
            return None
        if not self.has_moved_here(key):
            return header.refreshed
        shard = self.local(key)
        if shard.arrival_sequence is None:
            shard.arrival_sequence = header.sequence
        return max(header.refreshed, shard.arrival_sequence)

    def has_moved_here(self, key: bytes) -> bool:
        """Returns whether a shard's replica has arrived since the process started."""
        return self._groups.is_sparse and self._groups.local(group_of(key)) not in self._initial_replicas

    def is_warming_up(self, replica: Shard[Records]) -> bool:
        """Returns whether a replica has yet to open or build its first indexes, except those that lack disk space."""
        if replica in self._warm_replicas or self._groups.serving(replica.group) is None:
            return False
        for key in replica.state.headers():
            shard = self.local(key)
            if not shard.watermark and shard.state is not IndexState.PAUSED:
                return True
        self._warm_replicas.add(replica)
        return False

    def is_building(self, key: bytes) -> bool:
        """Returns whether the index of a replica that has moved here is incomplete. Call `required_sequence` first."""
        shard = self.shards.get(key)
        if shard is None or shard.arrival_sequence is None:
            return False
        return shard.watermark < shard.arrival_sequence

    def lag(self, key: bytes) -> int:
        """Returns the number of a shard's changes that are not yet searchable on this node, or 0 if it is not local."""
        if not self.is_local(key):
            return 0
        watermark = self.shards[key].watermark if key in self.shards else 0
        return max(0, self.records(key).header(key).sequence - watermark)

    def is_far_behind(self, key: bytes) -> bool:
        """Returns whether writers must pause, so that the feeder can reach the end of a local shard and commit."""
        if not self.is_local(key):
            return False
        position = self.shards[key].position if key in self.shards else 0
        return self.records(key).header(key).sequence - position > THROTTLE_LAG

    async def wait_for(self, key: bytes, sequence: int, timeout_s: float) -> Snapshot | None:
        """Returns a snapshot that covers a sequence number, or None after the timeout or once the shard is gone."""
        shard = self.local(key)
        shard.searched_s = self._now_s()
        if shard.is_commit_deferred:
            await self._wait(shard, shard.position, min(timeout_s, COMMIT_INTERVAL_S))
            shard.is_commit_deferred = False
        if shard.covers(sequence):
            return shard.snapshot
        if shard.is_suspended:
            timeout_s = max(timeout_s, RESUME_WAIT_S)
        await self._wait(shard, sequence, timeout_s)
        return shard.snapshot if shard.covers(sequence) else None

    async def _wait(self, shard: LocalShard, sequence: int, timeout_s: float) -> None:
        shard.waiters += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    if shard.is_suspended:
                        await asyncio.shield(shard.resume())  # It continues after the timeout.
                    if not shard.covers(sequence):
                        self._wake.set()
                    while not shard.covers(sequence) and not self._is_gone(shard):
                        await shard.published.wait()
        finally:
            shard.waiters -= 1

    def _is_gone(self, shard: LocalShard) -> bool:
        """Returns whether a shard that had documents has been deleted, or its replica has left."""
        if shard.must_discard:
            return True
        return self.is_local(shard.key) and not self.records(shard.key).header(shard.key).sequence

    def verify(self, key: bytes) -> None:
        """Schedules a verification of an index's checksums, at most once per `VERIFY_INTERVAL_S`."""
        shard = self.local(key)
        if self._now_s() - shard.verified_s > VERIFY_INTERVAL_S:
            shard.verified_s = self._now_s()
            shard.must_verify = True
            self._wake.set()

    def activity(self) -> object:
        """Returns a value that changes with each write, compaction, search and change of an index."""
        replicas = [(replica.state.index, replica.engine.size_bytes) for replica in self._groups.shards]
        shards = [(shard.state, shard.position, shard.searched_s) for shard in self.shards.values()]
        return replicas, shards
