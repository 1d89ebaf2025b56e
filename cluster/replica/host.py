"""Opens replicas for a service.

    host = await ReplicaHost.open(
        runtime, "raft", member_id=1, voters=[1, 2, 3],
        transport=StreamTransport(
            member_id=1, cluster_id=7, addresses={1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"},
            net=runtime.net, server=server, random=runtime.random,
        ),
    )
    replica = await host.open_replica(1, state_machine)  # restored; not serving yet
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(host.run())                    # raises when the disk or the state machine fails
        await replica.propose(command, timeout_s=5)
        await replica.read_barrier(timeout_s=5)
        await host.stop()

A replica is healthy if `replica.leadership.leader != 0` and `read_barrier` returns. The driver's counters are
`host.raft.counters`, `host.raft.wal.statistics` and `transport.counters[peer]`.

`server` is a `net.rpc` server that the service creates, starts and stops; the transport only registers its handlers
there. The service starts it after opening its replicas.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from cluster.raft.core import JoinQuorum
from cluster.raft.driver import HostOptions, PeerTransport, RaftHost
from cluster.raft.driver.startup import GroupOrigin
from cluster.replica.engine_directory import remove_state_directory
from cluster.replica.interface import DurableState, StateMachine
from cluster.replica.leadership_log import LeadershipLogger
from cluster.replica.replica import Replica
from runtime import Disk, Runtime
from runtime.failpoints import failpoint, register

ResultT = TypeVar("ResultT")

TOMBSTONE_WRITTEN = register("removal.tombstone_written")
STATE_DELETED = register("removal.state_deleted")


class ReplicaHost:
    """All replicas of a process. `raft` is the underlying Raft driver, with its counters and groups."""

    def __init__(
        self, raft: RaftHost, disk: Disk, voters: Sequence[int], names: Mapping[int, str], *, may_rebuild: bool
    ) -> None:
        self.raft = raft
        self.may_rebuild = may_rebuild
        """Whether lost data can be rebuilt from the other members."""
        self.replicas: dict[int, Replica[Any]] = {}
        self.first_group = 0
        """The group that holds the member table, which is the first that the service opens."""
        self.on_replica_opened: list[Callable[[Replica[Any]], None]] = []
        """Callbacks that receive each newly opened replica."""
        self.on_replica_removed: list[Callable[[Replica[Any]], None]] = []
        """Callbacks that receive each removed replica, before its stored state is closed."""
        self.child_groups: dict[int, Callable[[int], list[int]]] = {}
        """For each group that can split, a function that returns the groups split off up to a given log index."""
        self.split_groups: set[int] = set()
        """The groups that a split created."""
        self._voters = tuple(voters)
        self._names = names
        self._disk = disk
        self._removing: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._returning = asyncio.Lock()

    @staticmethod
    async def open(
        runtime: Runtime,
        directory: str,
        *,
        member_id: int,
        voters: Sequence[int],
        transport: PeerTransport,
        options: HostOptions | None = None,
        observe_sync: Callable[[float], None] | None = None,
        names: Mapping[int, str] | None = None,
        progress: Callable[[int, int], None] = lambda done, total: None,
    ) -> "ReplicaHost":
        """Locks and reads `directory` (relative to the disk's root).

        `voters` are the initial members of new groups, and must be the same on each of them; later membership changes
        are in the log. A member that joins an existing cluster passes none. A corrupt log is rebuilt from the other
        members if the group tolerates the loss of one.

        `observe_sync` receives the duration of each synced log write, in seconds. `progress` receives the bytes read
        and the total size of the log. `names` are used for members in log messages.

        Raises DirectoryInUse, ReplicaCorrupted, SyncFailed, OSError, ValueError.
        """
        if voters and member_id not in voters:
            raise ValueError(f"member {member_id} is not among the voters {sorted(voters)}")
        options = options or HostOptions()
        tolerates_loss = not voters or JoinQuorum.for_voters(len(voters)).spares > 0
        may_rebuild = tolerates_loss and options.safeguards.recover_before_voting
        raft = await RaftHost.open(
            runtime,
            directory,
            member_id=member_id,
            transport=transport,
            options=options,
            may_rebuild=may_rebuild,
            observe_sync=observe_sync,
            progress=progress,
        )
        host = ReplicaHost(raft, runtime.disk, voters, names or {}, may_rebuild=may_rebuild)
        for group_id in raft.tombstones.groups:
            await raft.remove_group(group_id)
            await host._delete_state(group_id)
        return host

    async def open_replica(
        self,
        group_id: int,
        state_machine: StateMachine[ResultT],
        durable: DurableState | None = None,
        *,
        voters: Sequence[int] = (),
        origin: GroupOrigin | None = None,
    ) -> Replica[ResultT]:
        """Opens the replica of a Raft group.

        Without `durable`, `state_machine` must be empty and is restored from the latest snapshot. With it,
        `state_machine` holds the stored state and is restored only if the log starts after that state. `voters`
        overrides the group's initial members, except on a joining member; they must suffice to rebuild a lost one.
        A group that a split creates has an `origin` instead. Raises GroupRemoved if the group has been removed.
        """
        self.first_group = self.first_group or group_id
        if origin is not None and origin.may_return and self.is_removed(group_id):
            async with self._returning:
                await self.raft.begin_incarnation()
        leadership_log = LeadershipLogger(group_id, self._names, asyncio.get_running_loop().time())
        replica = Replica(state_machine, self.raft, leadership_log, durable)
        is_joining = not self._voters
        if origin is not None or is_joining:
            initial_voters: Sequence[int] = ()
        else:
            initial_voters = voters or self._voters
        group = await self.raft.add_group(group_id, replica, voters=initial_voters, origin=origin)
        replica.bind(group)
        self.replicas[group_id] = replica
        for callback in self.on_replica_opened:
            callback(replica)
        return replica

    def is_removed(self, group_id: int) -> bool:
        return group_id in self.raft.tombstones.groups

    async def remove_replica(self, group_id: int, state_directory: str = "") -> None:
        """Permanently removes a Raft group from this member, whether or not it is open. Repeating it has no effect.

        Pending and later calls fail with ReplicaStopped. The group's stored state is closed, and its snapshots, its log
        records and the files in `state_directory` are deleted. If the process crashes after the first step, the next
        start completes the removal. The caller must not be opening the group at the same time.

        Raises ValueError for the first group, which holds the member table, and for a range shard, whose keys would
        have no owner. Raises HostStopped, SyncFailed, OSError.
        """
        may_be_first = not self.first_group or self.first_group == group_id
        if may_be_first or group_id in self.child_groups:
            raise ValueError(f"Raft group {group_id} cannot be removed: it is the first group or a range shard")
        await self.delete_replica(group_id, state_directory)

    async def delete_replica(self, group_id: int, state_directory: str) -> None:
        """Does the work of `remove_replica` for any group, such as a shard that has moved to other members."""
        async with self._removing[group_id]:
            if not self.is_removed(group_id):
                await self.raft.tombstones.write(group_id, state_directory)
                failpoint(TOMBSTONE_WRITTEN)
            await self.raft.remove_group(group_id)
            if (replica := self.replicas.pop(group_id, None)) is not None:
                self.split_groups.discard(group_id)
                self.child_groups.pop(group_id, None)
                replica.on_removed()
                for callback in self.on_replica_removed:
                    callback(replica)
                if replica.durable is not None:
                    await replica.durable.close()
            await self._delete_state(group_id)

    async def _delete_state(self, group_id: int) -> None:
        if directory := self.raft.tombstones.groups[group_id]:
            await remove_state_directory(self._disk, directory)
            failpoint(STATE_DELETED)
            await self.raft.tombstones.write(group_id, "")

    async def run(self) -> None:
        """Runs the Raft host until `stop` is called. Raises the error that stopped the host, if any."""
        await self.raft.run()

    async def stop(self, *, hand_over_s: float = 1.0) -> None:
        """Transfers leadership, waiting at most `hand_over_s` seconds, then fails pending calls with ReplicaStopped and
        closes the log. Raises SyncFailed.
        """
        await self.raft.transfer_leadership(timeout_s=hand_over_s)
        await self.raft.stop()
