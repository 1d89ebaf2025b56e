"""The base class of services that store sharded state on disk.

async def open(self) -> None:
    await super().open()
    self.indexes = await self.replicate_shards(1, "indexes", IndexState, 4)     # a fixed number of shards
    self.items = await self.replicate_ranges(5, "items", ItemState)             # shards that split

def start_tasks(self, scope: TaskScope) -> None:
    super().start_tasks(scope)
    scope.spawn(self.indexes.run(), name="indexes")
    scope.spawn(self.items.run(), name="items")
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Any

from cluster.replica.fixed_shards import FixedShards
from cluster.replica.range_shards import RangeShards
from cluster.replica.range_state import RangeStateT
from cluster.replica.record_machine import RecordStateT
from cluster.replica.shards import MakeMachine, Routing, ShardSet, ShardStore
from cluster.replica.space_reclaimer import SpaceReclaimer
from cluster.replica.split_policy import SplitPolicy
from cluster.service.process import Process
from cluster.service.replicated import ConfigT, ReplicatedService
from storage.lsm.options import LsmOptions

ENGINE_BUDGET = LsmOptions(
    memtable_bytes_max=48 << 20,
    frozen_memtables_max=1,
    row_cache_bytes=32 << 20,
    block_cache_bytes=32 << 20,
    level1_bytes=64 << 20,
    table_bytes_max=16 << 20,
)
"""The default engine options. The memtable and cache sizes apply to all shards of a process together."""
DEFAULT_POLICY = SplitPolicy()


class ShardedService(ReplicatedService[ConfigT]):
    """A replicated service whose states are stored on disk, in one engine per shard."""

    shard_store: ShardStore
    """The store that opens shards. It is available after `open`."""
    routing: Routing | None = None
    """The means to reach shards on other members. Only a `PlacedService` has them."""

    def __init__(self, process: Process, config: ConfigT, engine_budget: LsmOptions = ENGINE_BUDGET) -> None:
        """Creates the service. The memtable and cache sizes in `engine_budget` are totals for the process."""
        super().__init__(process, config)
        self._engine_budget = engine_budget
        self._range_states: list[RangeShards[Any]] = []
        self.space_reclaimer = SpaceReclaimer(process.runtime.disk, lambda: bool(self.free_space.reject_reason))

    async def open(self) -> None:
        await super().open()
        self.shard_store = ShardStore(self.process.runtime, self.host, self._engine_budget, self.durable_states)

    async def replicate_shards(
        self,
        first_group: int,
        directory: str,
        kind: type[RecordStateT],
        count: int | None = None,
        *,
        nodes: Collection[str] = (),
        make_machine: MakeMachine[RecordStateT] | None = None,
    ) -> FixedShards[RecordStateT]:
        """Opens `count` shards in consecutive Raft groups, each in a subdirectory, or by default one in `directory`.

        The caller starts the `run` method of the result if there are several. The members in `nodes` (default: all)
        have replicas, and only they may call this method. Raises OSError.
        """
        paths = [directory] if count is None else [f"{directory}/{number}" for number in range(count)]
        path_by_group = dict(enumerate(paths, first_group))
        members = partial(self._member_ids, nodes)
        routing = None if nodes else self.routing
        state = FixedShards(self.shard_store, members, kind, path_by_group, make_machine=make_machine, routing=routing)
        self.host.first_group = self.host.first_group or first_group
        if nodes:
            self.replica_nodes.update(dict.fromkeys(path_by_group, nodes))
        await state.open()
        if routing is not None:
            self._on_state_opened(state)
        return state

    async def replicate_ranges(
        self,
        first_group: int,
        directory: str,
        kind: type[RangeStateT],
        *,
        boundaries: Sequence[bytes] = (),
        policy: SplitPolicy = DEFAULT_POLICY,
    ) -> RangeShards[RangeStateT]:
        """Opens range shards. The caller must start the `run` method of the result.

        `boundaries` separate the initial shards, which use consecutive Raft groups. They are part of the stored format
        and must never change. Raises OSError, ValueError.
        """
        shards = RangeShards(self.shard_store, self._member_ids, directory, kind, policy, routing=self.routing)
        self.host.first_group = self.host.first_group or first_group
        await shards.open(first_group, boundaries)
        self._range_states.append(shards)
        self._on_state_opened(shards)
        return shards

    def _on_state_opened(self, state: ShardSet[Any]) -> None:
        """Lets `PlacedService` take over a state whose replicas can move."""

    def has_unopened_groups(self) -> bool:
        return any(shards.has_unopened_groups() for shards in self._range_states)

    def new_groups(self) -> Collection[int]:
        return {group for shards in self._range_states for group in shards.new_groups()}

    def _member_ids(self, nodes: Collection[str] = ()) -> list[int]:
        return [member.id for member in self.identity.members if not nodes or member.name in nodes]
