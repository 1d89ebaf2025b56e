"""Restores kv from a backup or from an etcd snapshot file.

The old cluster may have accepted writes after the backup, and clients have seen those revisions. A restore therefore
raises the revision far beyond them and compacts the history, so that watchers must list again. This matches
`etcdutl snapshot restore --bump-revision --mark-compacted`. `orrery recover` does the same.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.pb.orrery.kv.v1.command_pb2 import SkipRevisions
from cluster.raft.core.types import Configuration, SnapshotMeta
from cluster.replica.bootstrap import BootstrapState
from cluster.users.directory import VERSION_KEY
from cluster.users.records import Record, encode_record, record_key
from cluster.users.store import PREFIX
from plugin.backup.files import DamagedBackup
from plugin.backup.service import RestoredMember, ServiceBackup, StateChunks
from plugin.backup.system_keys import obsolete_system_keys, prefixes_deleted_by_recovery
from services.kv import commands
from services.kv.api.peer import USERS_GROUP
from services.kv.auth.snapshot_buckets import read_auth_buckets
from services.kv.mvcc.etcd_file import check_etcd_file, read_etcd_file, summarize_etcd_file
from services.kv.mvcc.revision import is_tombstone
from services.kv.mvcc.snapshots import decode_chunk, encode_frame
from services.kv.node import SystemGroup
from services.kv.state_machine import KvStateMachine
from storage.bolt import BadBoltFile, BoltFile

REVISIONS_AHEAD = 1_000_000_000


class KvBackup(ServiceBackup):
    """Backs up both Raft groups of kv: the users' keys and the cluster's own records."""

    async def transform_snapshots_for_restore(self, seeds: list[BootstrapState], taken_ms: int) -> list[BootstrapState]:
        states = []
        for seed in seeds:
            restored = await self._restored_state(seed)
            states.append(await _add_cleanup_commands(restored))
        return states

    def recovery_commands(self, group: int) -> Sequence[bytes]:
        prefixes = prefixes_deleted_by_recovery() if group == SystemGroup.group_id else []
        deletes = (DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)) for prefix in prefixes)
        skip = commands.encode(commands.SKIP_REVISIONS, SkipRevisions(count=REVISIONS_AHEAD))
        return [skip, *(commands.encode(commands.DELETE_RANGE, delete) for delete in deletes)]

    def read_foreign_snapshot(self, path: Path, members: Sequence[RestoredMember]) -> list[BootstrapState]:
        with path.open("rb") as file:
            if not BoltFile.is_bolt_file(file):
                return []
            try:
                check_etcd_file(file)
                summary = summarize_etcd_file(file)
                records = read_auth_buckets(BoltFile(file))
            except BadBoltFile as error:
                raise DamagedBackup(f"{path}: {error}") from error
        voters = frozenset(member.id for member in members)
        meta = SnapshotMeta(index=1, term=1, configuration=Configuration(voters))
        self.has_foreign_users = bool(records)
        keys_state = BootstrapState(USERS_GROUP, meta, partial(_etcd_file_chunks, path))
        states = [self._with_bumped_revision(keys_state, summary.revision)]
        if records:
            states.append(_user_store_state(meta, records))
        return states

    async def _restored_state(self, seed: BootstrapState) -> BootstrapState:
        assert seed.state is not None, "kv's states are in its groups"
        async with aclosing(seed.state()) as chunks:
            header = decode_chunk(await anext(chunks)).header
            return self._with_bumped_revision(seed, header.revision)

    def _with_bumped_revision(self, seed: BootstrapState, revision: int) -> BootstrapState:
        """Returns `seed` compacted at a revision raised by REVISIONS_AHEAD. An exact restore keeps its revision."""
        assert seed.state is not None
        if self.is_exact:
            return seed._replace(state=partial(_rewrite_state, seed.state, 0))
        compaction = commands.encode(commands.COMPACT, CompactionRequest(revision=revision + REVISIONS_AHEAD))
        return seed._replace(state=partial(_rewrite_state, seed.state, REVISIONS_AHEAD), commands=[compaction])


async def _add_cleanup_commands(seed: BootstrapState) -> BootstrapState:
    """Adds the commands that delete the old cluster's processes and identity from the system group."""
    if seed.group == USERS_GROUP or seed.state is None:
        return seed
    stored: dict[bytes, bytes] = {}
    async for chunk in seed.state():
        revisions = decode_chunk(chunk).revisions
        for revision, pair in zip(revisions.keys, map(KeyValue.FromString, revisions.values), strict=True):
            if is_tombstone(revision):
                stored.pop(pair.key, None)
            else:
                stored[pair.key] = pair.value
    deletes = [DeleteRangeRequest(key=key) for key in obsolete_system_keys(stored)]
    cleanup = [commands.encode(commands.DELETE_RANGE, delete) for delete in deletes]
    return seed._replace(commands=[*seed.commands, *cleanup])


def _user_store_state(meta: SnapshotMeta, records: Sequence[Record]) -> BootstrapState:
    """Returns a system group that contains only these records of the user store."""

    async def empty_state() -> AsyncGenerator[bytes, None]:
        for chunk in KvStateMachine().snapshot():
            yield chunk

    values = {record_key(record): encode_record(record) for record in records} | {VERSION_KEY: b"1"}
    puts = [commands.encode(commands.PUT, PutRequest(key=PREFIX + key, value=value)) for key, value in values.items()]
    return BootstrapState(SystemGroup.group_id, meta, empty_state, puts)


async def _rewrite_state(state: StateChunks, ahead: int) -> AsyncGenerator[bytes, None]:
    """Yields kv snapshot chunks with the revision increased by `ahead`, and without the member table."""
    async for chunk in state():
        frame = decode_chunk(chunk)
        part = frame.WhichOneof("part")
        if part == "header":
            frame.header.revision += ahead
        elif part == "trailer":
            frame.trailer.members = 0
        if part != "members":
            yield encode_frame(frame)


async def _etcd_file_chunks(path: Path) -> AsyncGenerator[bytes, None]:
    with path.open("rb") as file:
        try:
            for chunk in read_etcd_file(file):
                yield chunk
        except BadBoltFile as error:
            raise DamagedBackup(f"{path}: {error}") from error


BACKUP = KvBackup
