"""A process's newest copy of the member table, whether or not it has a replica of the table's Raft group."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

import grpc.aio

from cluster.raft.core.types import RecoveryStage
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import NoLeader, ReplicaError
from cluster.replica.member_table import MemberTable, ReadTable
from cluster.replica.remote import RemoteStateClient
from cluster.replica.replica import Replica

RESPONSE_TIMEOUT_S = 2.0


class TableView:
    """The member table as this process knows it. It never goes back to an older version while the process runs."""

    def __init__(
        self, name: str, host: ReplicaHost, members: Collection[int], channel: Callable[[int], grpc.aio.Channel | None]
    ) -> None:
        """Creates the view. `name` is the table's gRPC service, and `members` is updated in place."""
        self.table = MemberTable()
        self.observers: list[Callable[[], None]] = []
        """Callbacks for changes of the table."""
        self.is_movable = False
        """Whether the table's own Raft group has a placement, so that it can be on other members only."""
        self._name = name
        self._host = host
        self._members = members
        self._channel = channel
        self._last_source = 0
        host.on_replica_opened.append(self._on_replica_opened)

    @property
    def replica(self) -> Replica[Any] | None:
        """The local replica of the table's Raft group."""
        return self._host.replicas.get(self._host.first_group)

    def _on_replica_opened(self, replica: Replica[Any]) -> None:
        if replica is self.replica:
            replica.on_members = lambda: self._update(replica.members)
            self._update(replica.members)

    def _update(self, table: MemberTable) -> None:
        if table.version >= self.table.version:
            self.table = table
            for observer in self.observers:
                observer()

    @property
    def is_remote(self) -> bool:
        """Whether only other members can supply the current table. A replica may not know that it was removed."""
        if not self.is_movable:
            return False
        # A recovering replica keeps its last leader even after that leader has removed it.
        if (replica := self.replica) is None or replica.recovery_stage is not RecoveryStage.SETTLED:
            return True
        return not replica.leadership.leader or replica.member_id not in replica.configuration.voters

    async def refresh(self) -> None:
        """Waits until `table` has all changes that were committed before the call. Raises ReplicaError."""
        if not self.is_remote and (replica := self.replica) is not None:
            await replica.read_barrier(timeout_s=RESPONSE_TIMEOUT_S)
            return
        placement = self.table.shards.get(self._host.first_group)
        holders = placement.voters if placement else ()
        for member in sorted(self._members, key=lambda each: (each != self._last_source, each not in holders)):
            if member != self._host.raft.member_id and member in self._members:
                remote: RemoteStateClient[MemberTable] = RemoteStateClient(self._name, self._channel, [member])
                with suppress(ReplicaError, TimeoutError):
                    async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                        table = await remote.query(ReadTable(self.table.version))
                    self._last_source = member
                    if table is not None:
                        self._update(table)
                    return
        raise NoLeader("no member could supply the member table")
