"""Shards: Raft groups whose states are stored on disk, and whose engines share the memory budget of a process."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Generic, TypeAlias, cast

from cluster.jobs import run_job
from cluster.raft.driver.startup import GroupOrigin
from cluster.replica.commands import Command, Query, ResultT
from cluster.replica.engine_directory import EngineDirectory
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import DurableState
from cluster.replica.leadership_balance import LeadershipBalancer, PreferredLeader
from cluster.replica.record_disk import RecordDisk
from cluster.replica.record_machine import RecordStateMachine, RecordStateT
from cluster.replica.replica import Replica
from cluster.replica.state import LocalReplicatedState, StateReplica
from runtime import Runtime
from runtime.tasks import TaskScope
from storage.lsm.engine import LsmEngine
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache

MakeMachine: TypeAlias = Callable[[RecordStateMachine[RecordStateT]], RecordStateMachine[RecordStateT]]
"""A function that receives a shard's default state machine, and returns the one that the shard uses."""

LOG_BYTES_MAX = 32 << 20
"""The memory for applied log entries since the latest snapshots, for all range shards of a state together."""
TRAILING_BYTES_MAX = 32 << 20
"""The memory for the entries that are kept behind snapshots for lagging members, for all range shards together."""
LOG_ENTRY_OVERHEAD_BYTES = 150
IDLE_LOG_BYTES_MAX = 2 << 20
"""The size of an idle shard's log from which freeing it is worth a flush of the memtable."""


class Shard(StateReplica[RecordStateT]):
    """This process's replica of one shard on disk. Fixed shards and range shards are addressed alike through it."""

    replica: Replica[object]
    machine: RecordStateMachine[RecordStateT]

    def __init__(self, group: int, replica: Replica[object], disk: RecordDisk[RecordStateT]) -> None:
        super().__init__(replica, disk.machine)
        self.group = group
        self.disk = disk

    @property
    def engine(self) -> LsmEngine:
        return cast("LsmEngine", self.disk.throttled.engine)


ShardWork: TypeAlias = Callable[[Shard[RecordStateT]], Coroutine[object, None, None]]


class ShardStore:
    """Opens the shards of a process, and divides the memory budget evenly among their engines."""

    def __init__(
        self, runtime: Runtime, host: ReplicaHost, budget: LsmOptions, durable_states: list[DurableState]
    ) -> None:
        """Creates the store. The memtable and cache sizes in `budget` are totals for all engines. Each opened state is
        appended to `durable_states`, whose owner closes it.
        """
        self.runtime = runtime
        self.host = host
        self._budget = budget
        self._cache = BlockCache(budget.block_cache_bytes)
        self._durable_states = durable_states
        self._disks: list[RecordDisk[Any]] = []
        host.on_replica_removed.append(self._on_replica_removed)

    async def open(
        self,
        group: int,
        directory: str,
        kind: type[RecordStateT],
        *,
        voters: Sequence[int] = (),
        origin: GroupOrigin | None = None,
        make_machine: MakeMachine[RecordStateT] | None = None,
    ) -> Shard[RecordStateT]:
        """Opens or creates a shard. See `ReplicaHost.open_replica` for `voters`, `origin` and the errors."""
        self.host.raft.tombstones.check(group)
        disk = await self.open_disk(directory, kind, keep=self.host.raft.has_recovered_group(group))
        if make_machine is not None:
            disk.machine = make_machine(disk.machine)
        return Shard(group, await self.host.open_replica(group, disk.machine, disk, voters=voters, origin=origin), disk)

    async def open_checkpoint(
        self, source: Shard[RecordStateT], directory: str, kind: type[RecordStateT]
    ) -> RecordDisk[RecordStateT]:
        """Replaces `directory` with a copy of a shard's engine, made of hard links, and opens it. Raises OSError."""
        await EngineDirectory.create_from_checkpoint(self.runtime.disk, directory, source.engine.checkpoint)
        return await self.open_disk(directory, kind, keep=True, replaceable=False)

    async def open_disk(
        self, directory: str, kind: type[RecordStateT], *, keep: bool, replaceable: bool = True
    ) -> RecordDisk[RecordStateT]:
        """Opens a state without its Raft group. See `RecordDisk.open` for the arguments and errors."""
        disk = await RecordDisk.open(
            self.runtime,
            directory,
            kind,
            self._options_per_engine(len(self._disks) + 1),
            self._cache,
            keep=keep,
            replaceable=replaceable and self.host.may_rebuild,
        )
        self._durable_states.append(disk)
        self._disks.append(disk)
        disk.on_new_engine = self._limit_memory
        for each in self._disks:
            self._limit_memory(each.throttled.engine)
        return disk

    def _on_replica_removed(self, replica: Replica[Any]) -> None:
        self._disks = [disk for disk in self._disks if disk is not replica.durable]
        for each in self._disks:
            self._limit_memory(each.throttled.engine)

    def _options_per_engine(self, engines: int) -> LsmOptions:
        budget = self._budget
        return replace(
            budget,
            memtable_bytes_max=max(1, budget.memtable_bytes_max // engines),
            row_cache_bytes=budget.row_cache_bytes // engines,
        )

    def _limit_memory(self, engine: object) -> None:
        options = self._options_per_engine(len(self._disks))
        cast("LsmEngine", engine).set_memory_limits(options.memtable_bytes_max, options.row_cache_bytes)


class ShardSet(Generic[RecordStateT]):
    """The shards of one state. Subclasses add `propose` and `query`, which differ only in how they select a shard."""

    def __init__(self, store: ShardStore, members: Callable[[], Sequence[int]]) -> None:
        """Creates an empty set. `members` returns the IDs of the members that have replicas, in ascending order."""
        self.shards: list[Shard[RecordStateT]] = []
        """The open shards, in the same order on every member."""
        self._store = store
        self._members = members
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Spreads the leaders of the shards evenly over the members, until it is cancelled."""
        store = self._store
        balancer = LeadershipBalancer(self._preferred_leaders, store.runtime.clock, store.host.raft.disk_full_members)
        await run_job("leader balancing", balancer.run)

    def _preferred_leaders(self) -> list[PreferredLeader[object]]:
        members = self._members()
        return [
            PreferredLeader(number, shard.replica, members[number % len(members)])
            for number, shard in enumerate(self.shards)
        ]

    async def run_on_shards(self, work: ShardWork[RecordStateT]) -> None:
        """Runs `work(shard)` as a task for each current and future shard, until it is cancelled."""
        started: set[int] = set()
        async with TaskScope("shard tasks") as scope:
            while True:
                for shard in self.shards:
                    if shard.group not in started:
                        started.add(shard.group)
                        scope.spawn(work(shard), name=str(shard.group))
                await self._changed.wait()

    async def run_on_leaders(self, work: ShardWork[RecordStateT], job: str = "leader tasks") -> None:
        """Runs `work(shard)` for each current and future shard while this member leads it; see `run_while_leader`."""
        await self.run_on_shards(lambda each: each.run_while_leader(partial(work, each), job, f"group {each.group}"))

    async def propose_to(self, shard: Shard[RecordStateT], command: Command[RecordStateT, ResultT]) -> ResultT:
        return await shard.propose(command)  # The form in earlier releases.

    async def query_shard(self, shard: Shard[RecordStateT], query: Query[RecordStateT, ResultT]) -> ResultT:
        return await shard.query(query)  # The form in earlier releases.

    async def release_idle_memory(self, log_bytes_max: int | None = None) -> None:
        """Frees the memtables and the log entries that a burst of writes has left. Call it when the node is idle."""
        for group in [shard.replica.group for shard in self.shards]:
            if group.log.size_bytes > (log_bytes_max or IDLE_LOG_BYTES_MAX):
                await self._store.host.raft.snapshots.compact_idle_log(group)

    def _limit_log_memory(self) -> None:
        """Compacts the largest logs while the total is over budget. Raft's own limits apply to each group alone."""
        groups = [shard.replica.group for shard in self.shards]
        for group in groups:
            group.trailing_bytes = TRAILING_BYTES_MAX // len(groups)
        sizes = {
            group: group.since_snapshot.size_bytes + LOG_ENTRY_OVERHEAD_BYTES * group.since_snapshot.entries
            for group in groups
        }
        excess_bytes = sum(sizes.values()) - LOG_BYTES_MAX
        for group in sorted(groups, key=sizes.__getitem__, reverse=True):
            if excess_bytes <= 0:
                return
            self._store.host.raft.snapshots.take_snapshot(group)
            excess_bytes -= sizes[group]

    def _notify_change(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


class FixedShards(ShardSet[RecordStateT], LocalReplicatedState[RecordStateT]):
    """A fixed number of shards, as a `ReplicatedState`. The `shard` method of a command or query selects its shard."""

    shards: list[Shard[RecordStateT]]
