"""Backs up and restores a service through the snapshots of its Raft groups.

A service that stores more than these, or whose state must change on restore, defines a subclass named BACKUP in its
`operations/backup.py`.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from cluster.raft.core.types import Configuration, SnapshotMeta
from cluster.raft.driver.quorum_loss import force_single_voter, read_logs
from cluster.raft.driver.snapshots import SnapshotStore
from cluster.replica.bootstrap import DIRECTORY, BootstrapState, write_bootstrap_log
from cluster.replica.sessions import ENVELOPE, ENVELOPE_VERSION
from cluster.service import fixed_settings
from plugin.backup.files import BackupReader, BackupWriter, GroupRecord
from plugin.backup.source import PeerClient, PeerReplicaHost
from plugin.errors import OperatorError
from runtime import Disk, Runtime

RESTORE_TERM_INCREMENT = 1_000_000
"""The amount that a restore adds to each Raft term. The old cluster may have run on after the backup, and derived
values such as leader epochs must not decrease.
"""
StateChunks = Callable[[], AsyncGenerator[bytes, None]]
"""A function that yields a Raft group's state machine snapshot as chunks of bytes."""


class RestoredMember(NamedTuple):
    """A member of the cluster that is being restored."""

    node: str
    id: int
    cluster_id: int
    runtime: Runtime | None
    """A runtime whose disk is the member's empty data directory, or None if it is restored on another machine."""
    is_late: bool = False
    """Whether the other restored members have already elected a leader."""
    data_dir: str = ""
    """The path of the disk of `runtime`, for external programs."""
    settings: Mapping[str, object] = {}
    """The member's settings by dotted name. Those with their default value may be missing."""


class ServiceBackup:
    """Backs up and restores a service whose processes store only Raft replicas."""

    restored_entry = DIRECTORY
    """The name in a member's data directory whose presence marks a restore as complete."""
    first_group_directory = ""
    """The directory of the first Raft group's state in a member's data directory, or empty if that is in memory."""
    skipped_log_entries = 0
    """The log indexes that a restore skips, because clients may have seen them after the backup."""
    has_foreign_users = False
    """Whether the file that `read_foreign_snapshot` has read contains users, so that the cluster needs `--users`."""

    def has_data(self, data_dir: Path) -> bool:
        """Returns whether a member's data directory has data of its own, or a complete restore."""
        return (data_dir / self.restored_entry).exists()

    def __init__(self, service: str, *, is_exact: bool = False) -> None:
        """Creates the handler. An `is_exact` restore keeps terms and revisions, so old clients must not connect."""
        self.service = service
        self.is_exact = is_exact
        self._child_groups: dict[int, list[int]] = {}
        """The groups that had been split off each group when its latest downloaded snapshot was taken."""

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        """Adds all data to the backup and returns the snapshots by Raft group number.

        `scratch` is temporary storage for the snapshots. Raises OperatorError, OSError.
        """
        records: dict[int, GroupRecord] = {}
        pending = await source.list_groups()
        while pending:
            group = pending.pop(0)
            records[group] = await self.back_up_group(source, group, backup.add_file)
            # Following the snapshots' own lineage puts each key into exactly one snapshot, even during a split.
            pending += self._child_groups.pop(group, ())
        return records

    async def back_up_group(
        self, source: PeerClient, group: int, store: Callable[[str, AsyncIterator[bytes]], Awaitable[None]]
    ) -> GroupRecord:
        """Reads a group's snapshot and passes its file name and content to `store`, again after each failure.

        The snapshot is always transferred: an index and a term identify a state only within one log.
        """

        async def download(member: PeerReplicaHost) -> GroupRecord:
            began_s = source.clock.wall_s()
            call = SnapshotsStub(member.channel).Read(pb.ReadSnapshotRequest(group=group))
            try:
                pieces = aiter(call)
                first = await anext(pieces)
                ended_s = source.clock.wall_s()
                taken_ms = int(began_s * 1000), int(ended_s * 1000) + 1  # Rounded outward.
                name = f"{self.service}/{group}/{first.index}-{first.term}"
                await store(name, _snapshot_chunks(first, pieces))
                self._child_groups[group] = list(first.child_groups)
                return GroupRecord(name, first.index, first.term, taken_ms)
            finally:
                call.cancel()

        try:
            return await source.call_any_member(download)
        except OperatorError as error:
            raise OperatorError(f"cannot read Raft group {group}: {error}") from error

    async def find_object_etag(self, source: PeerClient, bucket: str, key: str) -> str | None:
        """Returns an object's ETag, if this service stores the object. Raises OperatorError."""
        return None

    async def restore(
        self, backup: BackupReader, groups: Mapping[int, GroupRecord], members: Sequence[RestoredMember], scratch: Disk
    ) -> None:
        """Restores a backup into the data directories of a new cluster's members.

        `scratch` is the disk for temporary snapshot files. Members that are restored separately from one backup get
        equal states. Raises DamagedBackup, ReplicaCorrupted, OSError.
        """
        # The old cluster may have had other members.
        voters = frozenset(member.id for member in members)
        states = []
        # A late member must not be ahead of the leader, which release 0.4 may have restored without skipping.
        has_late_member = any(member.is_late for member in members)
        skipped = 0 if self.is_exact or has_late_member else self.skipped_log_entries
        for group, record in groups.items():
            meta, chunks = await self.read_group_snapshot(backup, group, record, scratch)
            term = meta.term if self.is_exact else meta.term + RESTORE_TERM_INCREMENT
            restored_meta = SnapshotMeta(meta.index + skipped, term, Configuration(voters))
            states.append(BootstrapState(group, restored_meta, chunks))
        intervals_ms = [record.taken_ms for record in groups.values()]
        last_taken_ms = max(end_ms for _, end_ms in intervals_ms)
        states = await self.transform_snapshots_for_restore(states, last_taken_ms)
        await self.restore_external_data(backup, members, states)
        await self.bootstrap_members(members, states)

    def recovery_commands(self, group: int) -> Sequence[bytes]:
        """Returns the commands that a Raft group applies first after `orrery recover`, which can lose writes."""
        return ()

    async def recover_member(self, runtime: Runtime, member: int) -> None:
        """Makes a stopped member the only voter. Raises ReplicaCorrupted, InvalidWalRecord, OSError."""
        if not await runtime.disk.exists(fixed_settings.FILE):
            # Afterwards, the log no longer shows which groups were never used.
            used, removed = await read_logs(runtime, DIRECTORY)
            if used and not removed:
                groups = range(min(used), max(used) + 1)
                implied_settings = self.required_settings(groups)
                if implied_settings:
                    await fixed_settings.record_fixed_settings(runtime.disk, implied_settings)
        await force_single_voter(runtime, DIRECTORY, member, self.recovery_entries)

    def recovery_entries(self, group: int, term: int) -> list[bytes]:
        """Returns `recovery_commands` as the data of log entries."""
        # No member has the ID 0, and the term distinguishes this recovery from earlier ones.
        commands = enumerate(self.recovery_commands(group), 1)
        return [ENVELOPE.pack(ENVELOPE_VERSION, 0, term, number, 1) + command for number, command in commands]

    def required_settings(self, groups: Collection[int]) -> dict[str, int]:
        """Returns the settings, such as the shard count, that a cluster needs to read these Raft group snapshots."""
        return {}

    async def bootstrap_members(self, members: Sequence[RestoredMember], seeds: Sequence[BootstrapState]) -> None:
        for member in members:
            if member.runtime is not None:
                await write_bootstrap_log(member.runtime, member.id, seeds, is_late=member.is_late)

    def read_foreign_snapshot(self, path: Path, members: Sequence[RestoredMember]) -> list[BootstrapState]:
        """Converts another program's snapshot file to Raft group snapshots; none if its format is unknown.

        Raises DamagedBackup.
        """
        return []

    async def transform_snapshots_for_restore(self, seeds: list[BootstrapState], taken_ms: int) -> list[BootstrapState]:
        """Returns the state machine snapshot with which each restored Raft group starts, given those in the backup."""
        return seeds

    async def restore_external_data(
        self, backup: BackupReader, members: Sequence[RestoredMember], seeds: Sequence[BootstrapState]
    ) -> None:
        """Restores the data that is stored outside the Raft groups."""

    async def read_group_snapshot(
        self, backup: BackupReader, group: int, record: GroupRecord, scratch: Disk
    ) -> tuple[SnapshotMeta, StateChunks]:
        """Copies a group's snapshot to `scratch`, and returns its log position and its state."""
        path = f"{self.service}-{group}"
        await backup.copy_to_disk(record.file, scratch, path)
        return await self.open_snapshot_file(scratch, path, group)

    async def open_snapshot_file(self, scratch: Disk, path: str, group: int) -> tuple[SnapshotMeta, StateChunks]:
        """Returns the log position and the state of a group's snapshot file on `scratch`."""
        store = SnapshotStore(scratch, self.service)
        _, meta = await store.read_header(path)
        return meta, partial(_read_state_chunks, store, path, group, meta)


async def _snapshot_chunks(first: pb.SnapshotPiece, rest: AsyncIterator[pb.SnapshotPiece]) -> AsyncIterator[bytes]:
    yield first.data
    async for piece in rest:
        yield piece.data


async def _read_state_chunks(
    store: SnapshotStore, path: str, group: int, meta: SnapshotMeta
) -> AsyncGenerator[bytes, None]:
    async with aclosing(store.read(path, group, meta)) as chunks:
        # The first chunk is the session table of the old members.
        await anext(chunks)
        async for chunk in chunks:
            yield chunk
