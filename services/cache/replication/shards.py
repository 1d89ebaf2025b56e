"""Tracks the shards whose keys this node's clients may currently modify."""

import asyncio

from services.cache.keyspace.slots import SHARDS, shard_of
from services.cache.replication.roles import DELEGATES, Role
from services.cache.replication.state import CacheState

NONE = bytes(SHARDS + 1)
ALL = bytes([True]) * (SHARDS + 1)


class ServedShards:
    """Computes which keyspace shards this node serves, from its role and the shard delegations."""

    def __init__(self, state: CacheState) -> None:
        self.leaving: set[int] = set()
        """Shards whose transfer to another node is proposed. No node changes them until it is committed."""
        self._state = state
        state.node.keyspace.served_shards = NONE

    @property
    def served_shards(self) -> bytes:
        """Whether this node serves each shard: one byte per shard of database 0, then one for all other databases."""
        served = self._state.node.keyspace.served_shards
        return ALL if served is None else served

    def refresh(self) -> None:
        """Recomputes the shards that this node serves, after its role, the delegations or `leaving` changed."""
        node = self._state.node
        roles = self._state.roles
        holders = self._state.delegations.of_shards
        is_primary = roles.role is Role.PRIMARY
        if is_primary:
            own = 0
        elif roles.role in DELEGATES:
            own = roles.stream
        else:
            own = None
        self.leaving = {shard for shard in self.leaving if holders[shard] == own}
        flags = bytes([*(each == own and shard not in self.leaving for shard, each in enumerate(holders)), is_primary])
        served = None if flags == ALL or roles.role is Role.PARTITIONED else flags
        if served != node.keyspace.served_shards:
            node.keyspace.served_shards = served
            for database in node.keyspace.databases:
                database.deadlines.requeue_skipped_buckets()
                database.field_deadlines.requeue_skipped_buckets()
            node.refresh_fast_path()
            if served is not None:
                node.channels.drop_shard_channels(
                    [name for name in node.channels.sharded.subscribers if not served[shard_of(name)]]
                )
            self.retry_waiting_commands()

    def retry_waiting_commands(self) -> None:
        """Schedules a retry of the commands that wait for a shard, which may now be served or redirected."""
        if self._state.node.waiting:
            asyncio.get_running_loop().call_soon(self._state.node.retry_paused_commands)
