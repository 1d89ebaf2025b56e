"""A state that is sharded by ranges of routing keys, and whose shards split while they serve requests.

Every member has a replica of every shard, and derives its range map from the descriptors of those replicas. The map may
be stale. A shard then rejects the request without effect, the member has by then applied the split, and the request is
redirected to the child.

Each member applies a split in these steps, and repeats them after a crash until step 2 is durable:

    1. It checkpoints the parent's engine into the child's directory, deletes the lower half there, and flushes.
    2. It writes the first record of the child's Raft log, and opens the group.
    3. It deletes the upper half from the parent, atomically with the parent's new descriptor.

A member that receives a later snapshot of the parent never applies the split. It finds the child in the descriptor and
opens it empty. That replica has no configuration, so it cannot campaign until the child's leader has sent a snapshot.
Decision: docs/decisions/0098-range-shards.md.
"""

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple, cast

from cluster.jobs import spawn_job
from cluster.raft.core import ProposalDropped
from cluster.raft.core.types import Configuration, Role, SnapshotMeta
from cluster.raft.driver.startup import GroupOrigin
from cluster.replica.commands import Command, CommandRefused, Query, ResultT, result_or_raise
from cluster.replica.interface import NoLeader, ReplicaError
from cluster.replica.range_machine import RangeMachine, encode_routed, encode_split, range_machine
from cluster.replica.range_state import RangeStateT, ShardDescriptor, SpansShards, Split, WrongShard
from cluster.replica.record_machine import RecordStateMachine
from cluster.replica.replica import COMMAND_BYTES_MAX
from cluster.replica.shards import Shard, ShardSet, ShardStore
from cluster.replica.split_policy import SplitPolicy, choose_split_key, sample_sizes
from cluster.replica.state import PROPOSE_TIMEOUT_S, QUERY_TIMEOUT_S
from runtime.failpoints import failpoint, register
from runtime.tasks import TaskScope, wait_for_event
from runtime.timers import aligned_delay_s

CHILD_GROUPS = range(1 << 32, 1 << 53)
"""The IDs from which a split draws that of the new Raft group at random. JSON numbers represent them exactly."""
REDIRECTS_MAX = 64
CAMPAIGN_INTERVAL_S = 0.03
CAMPAIGNS_MAX = 30
FIRST_ELECTION_S_MAX = 5.0
"""The time for which a member stays ready while a shard that it has split off has no leader."""

CHECKPOINT_OPENED = register("split.checkpoint_opened")
CHILD_FLUSHED = register("split.child_flushed")
CHILD_OPENED = register("split.child_opened")

_log = logging.getLogger(__name__)


class CommandTooLarge(ReplicaError):
    """The command does not fit in a log entry, and was never proposed."""

    definite = True


class ShardStatistics(NamedTuple):
    """The range, size and load of a shard, as this member sees them."""

    descriptor: ShardDescriptor
    leader: int
    size_bytes: int
    requests_per_s: float


class RangeShards(ShardSet[RangeStateT]):
    """The range shards of one state. `shards` is in key order. Requests raise CommandRefused or ReplicaError."""

    def __init__(
        self,
        store: ShardStore,
        members: Callable[[], Sequence[int]],
        directory: str,
        kind: type[RangeStateT],
        policy: SplitPolicy,
    ) -> None:
        super().__init__(store, members)
        self.policy = policy
        self.by_group: dict[int, Shard[RangeStateT]] = {}
        self._directory = directory
        self._kind = kind
        self._group_by_low_key: dict[bytes, int] = {}
        self._low_keys: list[bytes] = []
        self._opening = asyncio.Lock()
        self._created_s: dict[int, float] = {}

    async def open(self, first_group: int, boundaries: Sequence[bytes]) -> None:
        """Opens the initial shards, which `boundaries` separate, and their descendants. Raises OSError, ValueError."""
        lows = [b"", *boundaries]
        if any(low >= high for low, high in pairwise(lows)):
            raise ValueError("the shard boundaries must be non-empty and in ascending order")
        for group, (low, high) in enumerate(zip(lows, [*boundaries, None], strict=True), first_group):
            self._group_by_low_key[low] = group
            make_machine = partial(self._make_machine, initial=ShardDescriptor(group, low, high))
            self._add(await self._store.open(group, self._path(group), self._kind, make_machine=make_machine))
        await self._open_missing_children()

    async def run(self) -> None:
        """Balances the leaders, opens the children that snapshots name, and splits shards, until it is cancelled."""
        async with TaskScope(self._directory) as scope:
            scope.spawn(super().run(), name="balance")
            spawn_job(scope, "shard splits", self._enforce_limits)
            while True:
                changed = self._changed
                if self._find_missing_child() is not None:
                    # As a task of the host, it is cancelled when the host stops, and its failure stops the host.
                    await asyncio.wait([self._store.host.raft.spawn(self._open_missing_children(), "open-children")])
                await changed.wait()

    # Requests

    def group_for(self, key: bytes) -> int:
        """Returns the ID of the group that owns a routing key according to the local range map, which may be stale."""
        return self._group_by_low_key[self._low_keys[bisect_right(self._low_keys, key) - 1]]

    async def propose(self, keys: bytes | Collection[bytes], command: Command[RangeStateT, ResultT]) -> ResultT:
        """Applies a command at most once in the shard that owns the routing keys, and returns its result.

        The command may access only records of these keys. Raises SpansShards if no single shard owns them all.
        """
        low, high = (keys, keys) if isinstance(keys, bytes) else (min(keys), max(keys))
        data = encode_routed(low, high, self.shards[0].machine.codec.encode(command))
        if len(data) > COMMAND_BYTES_MAX:
            raise CommandTooLarge(f"the command has {len(data)} bytes; the limit is {COMMAND_BYTES_MAX}")
        for _ in range(REDIRECTS_MAX):
            shard = self.by_group.get(self.group_for(low)) or await self._wait_for_shard(low)
            if low != high and self.group_for(high) != self.group_for(low):
                raise SpansShards("the routing keys belong to different shards")
            if not shard.state.descriptor.group:
                # The result of a command that arrives as part of the first snapshot would be unknown.
                await shard.replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
                continue
            result = await shard.replica.propose(data, timeout_s=PROPOSE_TIMEOUT_S)
            # Only the parent can recognize a duplicate, so only its own rejection may send a command to the child.
            if not isinstance(result, WrongShard):
                return cast("ResultT", result_or_raise(result))
        raise WrongShard(f"the command was redirected {REDIRECTS_MAX} times")

    async def query(self, key: bytes, query: Query[RangeStateT, ResultT], *, fresh: bool = True) -> ResultT:
        """Runs a query in the shard that owns a routing key. With `fresh` it is linearizable.

        A scan reads up to `state.descriptor.high`, and continues with another query for that key.
        """
        for _ in range(REDIRECTS_MAX):
            shard = self.by_group.get(self.group_for(key)) or await self._wait_for_shard(key)
            machine = range_machine(shard.machine)
            if fresh or not machine.state.descriptor.group or shard.replica.recovery_status:
                await shard.replica.read_barrier(timeout_s=QUERY_TIMEOUT_S)
            if not machine.owns(key, key):
                continue
            machine.load.record(key)
            # A split can happen between the steps of a long-running query.
            try:
                result = await machine.run_query(query)
            except CommandRefused:
                if machine.owns(key, key):
                    raise
            else:
                if machine.owns(key, key):
                    return result
        raise WrongShard(f"the query was redirected {REDIRECTS_MAX} times")

    def local_state(self, key: bytes) -> RangeStateT | None:
        """Returns the possibly stale state that owns a routing key, or None if a `query` would have to wait for it."""
        shard = self.by_group.get(self.group_for(key))
        if shard is None:
            return None
        machine = range_machine(shard.machine)
        if not machine.state.descriptor.contains(key) or shard.replica.recovery_status:
            return None
        machine.load.record(key)
        return machine.state

    async def _wait_for_shard(self, key: bytes) -> Shard[RangeStateT]:
        while (shard := self.by_group.get(self.group_for(key))) is None:
            if not await wait_for_event(self._changed, QUERY_TIMEOUT_S):
                raise NoLeader(f"Raft group {self.group_for(key)} is not open on this member yet")
        return shard

    def statistics(self, shard: Shard[RangeStateT]) -> ShardStatistics:
        """Returns a shard's statistics. It takes up to a few milliseconds."""
        size_bytes = sum(size for _, size in sample_sizes(shard.state, shard.engine))
        rate = range_machine(shard.machine).load.requests_per_s
        return ShardStatistics(shard.state.descriptor, shard.replica.leadership.leader, size_bytes, rate)

    # Proposing splits

    def try_split(self, key: bytes) -> bool:
        """Proposes to split the shard that owns `key` at that key. Returns False if this member does not lead the shard
        or cannot split it now, and logs the reason at debug level. A leader change can still discard a proposed split.
        """
        reason = self._propose_split(key)
        if reason:
            _log.debug("declined a split", extra={"group": self.group_for(key), "key": key.hex(), "reason": reason})
        return not reason

    def _propose_split(self, key: bytes) -> str:
        """Proposes a split and returns an empty string, or returns the reason that it is not possible."""
        if (shard := self.by_group.get(self.group_for(key))) is None:
            return "the shard is not open on this member yet"
        if key == shard.state.descriptor.low:
            return "the key is already the lowest key of its shard"
        core, own = shard.replica.group.core, shard.replica.member_id
        if not shard.replica.leadership.is_self or core.role is not Role.LEADER:
            return "this member does not lead the shard"
        if core.has_pending_configuration:
            return "a membership change is pending"
        log_ids = {member: progress.log_id for member, progress in core.progress.items() if progress.counts}
        log_ids[own] = core.recovery_state.log_id
        # A voter without a known log ID could not vote in the child, which would then tolerate one failure fewer.
        if core.configuration != Configuration(frozenset(log_ids)) or not all(log_ids.values()):
            return "a member is joining, is recovering, or has not responded in this term"
        child = self._store.runtime.random.integer(CHILD_GROUPS.start, CHILD_GROUPS.stop)
        try:
            # A proposal that is repeated could follow a membership change, and give the child obsolete voters.
            shard.replica.append_command(encode_split(Split(key, child, log_ids, own)))
        except ProposalDropped as error:
            return f"the leader dropped the proposal: {error}"
        return ""

    async def _enforce_limits(self) -> None:
        """Periodically limits the memory of the logs, and splits at most one large or hot shard."""
        clock, host = self._store.runtime.clock, self._store.host
        while True:
            began_s = clock.monotonic_s()
            await asyncio.sleep(aligned_delay_s(self.policy.interval_s))
            elapsed_s = clock.monotonic_s() - began_s
            self._limit_log_memory()
            for shard in self.shards:
                range_machine(shard.machine).load.end_interval(elapsed_s, self.policy)
            if len(self.shards) >= self.policy.shards_max or self.has_unopened_groups() or host.raft.disk_full_members:
                continue
            for shard in self.shards:
                if shard.replica.leadership.is_self:
                    key = choose_split_key(shard.state, shard.engine, range_machine(shard.machine).load, self.policy)
                    if key is not None and self.try_split(key):
                        break
                    await asyncio.sleep(0)

    # Applying splits

    def has_unopened_groups(self) -> bool:
        """Returns whether this member is applying a split, or knows of a child that it has not opened yet."""
        is_splitting = any(range_machine(shard.machine).is_splitting for shard in self.shards)
        return is_splitting or self._find_missing_child() is not None

    def new_groups(self) -> list[int]:
        """Returns the groups that this member has split off within FIRST_ELECTION_S_MAX."""
        since_s = self._store.runtime.clock.monotonic_s() - FIRST_ELECTION_S_MAX
        return [group for group, created_s in self._created_s.items() if created_s > since_s]

    async def _create_child(self, parent_group: int, split: Split) -> None:
        """Performs steps 1 and 2 of a split, unless they were completed before a restart."""
        parent, host = self.by_group[parent_group], self._store.host
        async with self._opening:
            if self._has_log(split.child):
                await self._open_child(parent, split)
                return
            disk = await self._store.open_checkpoint(parent, self._path(split.child), self._kind)
            failpoint(CHECKPOINT_OPENED)
            machine = disk.machine = self._make_machine(disk.machine)
            machine.state.descriptor = parent.state.descriptor
            machine.state.apply_split(split, is_child=True)
            machine.reload_state()
            await disk.reset_replica_metadata(split.index)
            failpoint(CHILD_FLUSHED)
            meta = SnapshotMeta(split.index, 1, Configuration(frozenset(split.log_ids)))
            origin = GroupOrigin(meta, self._is_first_log(parent, split))
            self._created_s[split.child] = self._store.runtime.clock.monotonic_s()
            child = Shard(split.child, await host.open_replica(split.child, machine, disk, origin=origin), disk)
            failpoint(CHILD_OPENED)
            self._add(child)
        _log.info("split a shard", extra={"group": parent_group, "child": split.child, "key": split.key.hex()})
        if split.leader == child.replica.member_id:
            host.raft.spawn(self._campaign(child), "first-election")

    def _has_log(self, group: int) -> bool:
        return group in self.by_group or self._store.host.raft.has_recovered_group(group)

    @staticmethod
    def _is_first_log(parent: Shard[RangeStateT], split: Split) -> bool:
        """Returns whether this member cannot have voted in the child before.

        All groups share one write-ahead log. If the member's log in the parent is older than the split, then an earlier
        log of the child would still be there.
        """
        return split.log_ids.get(parent.replica.member_id) == parent.replica.group.core.recovery_state.log_id

    @staticmethod
    async def _campaign(child: Shard[RangeStateT]) -> None:
        """Elects the child's first leader without an election timeout. Members that are still splitting ignore it."""
        for _ in range(CAMPAIGNS_MAX):
            if child.replica.status.term > 1:
                return
            child.replica.campaign()
            await asyncio.sleep(CAMPAIGN_INTERVAL_S)

    def _find_missing_child(self) -> tuple[Shard[RangeStateT], Split] | None:
        splits = ((shard, split) for shard in self.shards for split in shard.state.descriptor.splits)
        return next(((shard, split) for shard, split in splits if split.child not in self.by_group), None)

    async def _open_missing_children(self) -> None:
        async with self._opening:
            while (missing := self._find_missing_child()) is not None:
                await self._open_child(*missing)

    async def _open_child(self, parent: Shard[RangeStateT], split: Split) -> None:
        """Opens a child from its log, or as an empty replica if it has none."""
        if split.child not in self.by_group:
            origin = GroupOrigin(SnapshotMeta(), self._is_first_log(parent, split))
            path = self._path(split.child)
            self._add(
                await self._store.open(split.child, path, self._kind, origin=origin, make_machine=self._make_machine)
            )

    def _path(self, group: int) -> str:
        return f"{self._directory}/{group}"

    def _make_machine(
        self, opened: RecordStateMachine[RangeStateT], initial: ShardDescriptor | None = None
    ) -> RangeMachine[RangeStateT]:
        return RangeMachine(opened, initial, self._create_child, self._update_range_map)

    def _add(self, shard: Shard[RangeStateT]) -> None:
        self.by_group[shard.group] = shard
        self._store.host.child_groups[shard.group] = lambda index: [
            split.child for split in shard.state.descriptor.splits if split.index <= index
        ]
        self._update_range_map()

    def _update_range_map(self) -> None:
        # A shard keeps its lowest key forever, so the map only grows.
        groups = self._group_by_low_key
        for shard in self.by_group.values():
            groups.update((split.key, split.child) for split in shard.state.descriptor.splits)
        self._low_keys = sorted(groups)
        self.shards = [self.by_group[groups[low]] for low in self._low_keys if groups[low] in self.by_group]
        self._notify_change()
