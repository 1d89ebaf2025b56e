"""Shards: Raft groups whose states are stored on disk, and whose engines share the memory budget of a process."""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Generic, NamedTuple, TypeAlias, cast

from cluster.jobs import run_job
from cluster.raft.driver.startup import GroupOrigin
from cluster.replica.engine_directory import EngineDirectory
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import DurableState
from cluster.replica.leadership_balance import LeadershipBalancer, PreferredLeader
from cluster.replica.member_table import Placement
from cluster.replica.record_disk import RecordDisk
from cluster.replica.record_machine import RecordStateMachine, RecordStateT
from cluster.replica.replica import Replica
from cluster.replica.shard_router import ShardCall, ShardReply, ShardRouter, reply_with
from cluster.replica.state import PROPOSE_TIMEOUT_S, StateReplica
from cluster.replica.table_view import TableView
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


class Routing(NamedTuple):
    """The means to reach the shards of a state whose replicas move between members."""

    view: TableView
    router: ShardRouter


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
        if origin is None or not origin.may_return:
            self.host.raft.tombstones.check(group)
        disk = await self.open_disk(directory, kind, keep=self.host.raft.has_recovered_group(group))
        if make_machine is not None:
            disk.machine = make_machine(disk.machine)
        replica = await self.host.open_replica(group, disk.machine, disk, voters=voters, origin=origin)
        return Shard(group, replica, disk)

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
        for open_disk in self._disks:
            self._limit_memory(open_disk.throttled.engine)
        return disk

    def _on_replica_removed(self, replica: Replica[Any]) -> None:
        self._disks = [disk for disk in self._disks if disk is not replica.durable]
        for disk in self._disks:
            self._limit_memory(disk.throttled.engine)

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

    def __init__(self, store: ShardStore, members: Callable[[], Sequence[int]], routing: Routing | None = None) -> None:
        """Creates an empty set. `members` returns the IDs of the members that can have replicas, in ascending order.
        With `routing`, the placement table decides which of them do.
        """
        self.shards: list[Shard[RecordStateT]] = []
        """The shards that are open on this member, in the same order on every member."""
        self.by_group: dict[int, Shard[RecordStateT]] = {}
        self.on_shard_removed: list[Callable[[Shard[RecordStateT]], None]] = []
        """Callbacks that receive a shard that has moved to other members, before its engine is closed."""
        self.is_warming_up: Callable[[Shard[RecordStateT]], bool] = lambda _: False
        """Returns whether a replica still lacks derived data, such as an index. Optional moves of its shard wait."""
        self._store = store
        self._members = members
        self._routing = routing
        self._changed = asyncio.Event()
        self._has_removed_replica = False
        if routing is not None:
            routing.router.handlers.append(self._serve)
            store.host.on_replica_removed.append(self._on_replica_removed)

    # Placement

    @property
    def is_sparse(self) -> bool:
        """Whether a shard can be on other members only. Consecutive requests can then reach different replicas."""
        return self._routing is not None and (self._has_removed_replica or self._routing.view.table.replicas > 0)

    def placement(self, group: int) -> Placement | None:
        return None if self._routing is None else self._routing.view.table.shards.get(group)

    def serving(self, group: int) -> Shard[RecordStateT] | None:
        """Returns the local replica of a shard if requests should use it, which they do not while it moves."""
        shard = self.by_group.get(group)
        if shard is None or not self.is_sparse:
            return shard
        replica = shard.replica
        placement = self.placement(group)
        is_catching_up = replica.recovery_status or replica.group.is_restoring
        if is_catching_up or replica.member_id not in replica.configuration.voters:
            return None
        is_leaving = placement is not None and replica.member_id not in placement.voters
        return None if is_leaving else shard

    def holders(self, group: int) -> Sequence[int]:
        """Returns the members that can have a replica of a shard. The one that is still receiving it comes last."""
        if (placement := self.placement(group)) is None:
            return self._members()
        return sorted(placement.voters, key=lambda member: member == placement.joining)

    def leader(self, group: int) -> int:
        """Returns the member that leads a shard as far as this member knows, or 0."""
        if (shard := self.serving(group)) is not None:
            return shard.replica.leadership.leader
        return 0 if self._routing is None else self._routing.router.leader(group)

    def known_groups(self) -> dict[int, Placement]:
        """Returns the shards that this member knows of, each with its first placement. No voters means all members."""
        raise NotImplementedError

    def size_bytes(self, shard: Shard[RecordStateT]) -> int:
        return shard.engine.size_bytes

    def will_split(self, shard: Shard[RecordStateT]) -> bool:
        return False

    async def open_moved_replica(self, group: int) -> None:
        """Opens an empty replica of a shard that is moving to this member. It may decline, and is then called again."""
        raise NotImplementedError

    async def delete_replica(self, group: int) -> None:
        """Deletes the replica of a shard that has moved to other members. It may return without deleting, and the
        caller then retries. Raises HostStopped, SyncFailed, OSError.
        """
        await self._store.host.delete_replica(group, self._path(group))

    def _path(self, group: int) -> str:
        raise NotImplementedError

    def _add(self, shard: Shard[RecordStateT]) -> None:
        self.by_group[shard.group] = shard
        shard.replica.group.promotes_learners = lambda: not self.is_sparse
        self._update_shards()

    def _update_shards(self) -> None:
        self.shards = [self.by_group[group] for group in sorted(self.by_group)]
        self._notify_change()

    def _on_replica_removed(self, replica: Replica[Any]) -> None:
        if (shard := self.by_group.pop(replica.group.group_id, None)) is not None:
            self._has_removed_replica = True
            shard.machine.is_removed = True
            self._update_shards()
            for callback in self.on_shard_removed:
                callback(shard)

    def _is_moved_away(self, group: int) -> bool:
        """Returns whether this member has deleted its replica of a shard. If so, `is_sparse` becomes true."""
        is_moved = self._routing is not None and self._store.host.is_removed(group)
        if is_moved:
            self._has_removed_replica = True
        return is_moved

    async def _call_remote(self, call: ShardCall) -> ShardReply | None:
        """Returns another member's reply, or None, without effect, once this member serves the shard."""
        assert self._routing is not None
        return await self._routing.router.call(
            call, partial(self.holders, call.group), partial(self.serving, call.group)
        )

    async def _serve(self, call: ShardCall) -> ShardReply | None:
        shard = self.serving(call.group)
        if shard is None or not shard.replica.leadership.leader:
            return None
        return await self._execute(shard, call)

    async def _execute(self, shard: Shard[RecordStateT], call: ShardCall) -> ShardReply:
        """Executes another member's request."""
        leader = shard.replica.leadership.leader
        if call.action == "propose":
            return await reply_with(shard.replica.propose(call.data, timeout_s=PROPOSE_TIMEOUT_S), leader)
        query = shard.machine.codec.decode_query(call.data)
        return await reply_with(shard.query(query, fresh=call.fresh), leader)

    # Background tasks

    async def run(self) -> None:
        """Spreads the leaders of the shards evenly over the members, until it is cancelled."""
        store = self._store
        balancer = LeadershipBalancer(self._preferred_leaders, store.runtime.clock, store.host.raft.disk_full_members)
        await run_job("leader balancing", balancer.run)

    def _preferred_leaders(self) -> list[PreferredLeader[object]]:
        placements = self._routing.view.table.shards if self._routing is not None else {}
        if placements:
            led_counts = Counter[int]()
            preferred = []
            for group, placement in sorted(placements.items()):
                member = min(placement.voters, key=led_counts.__getitem__)
                led_counts[member] += 1
                if group in self.by_group and not placement.is_moving:
                    preferred.append(PreferredLeader(group, self.by_group[group].replica, member))
            return preferred
        members = self._members()
        return [
            PreferredLeader(number, shard.replica, members[number % len(members)])
            for number, shard in enumerate(self.shards)
        ]

    async def run_on_shards(self, work: ShardWork[RecordStateT]) -> None:
        """Runs `work(shard)` as a task for each current and future shard, while that is on this member."""
        tasks: dict[int, asyncio.Task[None]] = {}
        self.on_shard_removed.append(lambda shard: _cancel(tasks.pop(shard.group, None)))
        async with TaskScope("shard tasks") as scope:
            while True:
                for shard in self.shards:
                    if shard.group not in tasks:
                        tasks[shard.group] = scope.spawn(work(shard), name=str(shard.group))
                await self._changed.wait()

    async def run_on_leaders(self, work: ShardWork[RecordStateT], job: str = "leader tasks") -> None:
        """Runs `work(shard)` for each current and future shard while this member leads it; see `run_while_leader`."""

        def run_while_leader(shard: Shard[RecordStateT]) -> Coroutine[object, None, None]:
            return shard.run_while_leader(partial(work, shard), job, f"group {shard.group}")

        await self.run_on_shards(run_while_leader)

    async def release_idle_memory(self, log_bytes_max: int | None = None) -> None:
        """Frees the memtables and the log entries that a burst of writes has left. Call it when the node is idle."""
        threshold_bytes = log_bytes_max or IDLE_LOG_BYTES_MAX
        groups = [shard.replica.group for shard in self.shards]
        for group in groups:
            if group.log.size_bytes > threshold_bytes and not self._is_moved_away(group.group_id):
                await self._store.host.raft.snapshots.compact_idle_log(group)

    def _limit_log_memory(self) -> None:
        """Compacts the largest logs while the total is over budget. Raft's own limits apply to each group alone."""
        groups = [shard.replica.group for shard in self.shards if not self._is_moved_away(shard.group)]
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


def _cancel(task: "asyncio.Task[None] | None") -> None:
    if task is not None:
        task.cancel()
