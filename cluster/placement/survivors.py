"""Reads the replicas of a stopped member, for a recovery from quorum loss."""

from contextlib import aclosing, suppress
from typing import NamedTuple

import msgspec

from cluster.raft.core.types import EntryKind
from cluster.raft.driver.quorum_loss import StoredLog, read_logs
from cluster.raft.driver.snapshots import SnapshotStore
from cluster.replica.bootstrap import DIRECTORY
from cluster.replica.engine_directory import active_engine_folder
from cluster.replica.member_table import CODEC, MemberTable
from cluster.replica.range_machine import SPLIT
from cluster.replica.range_state import DESCRIPTOR_KEY, ShardDescriptor, Split
from cluster.replica.record_disk import INDEX_BYTES
from cluster.replica.record_machine import decode_snapshot_records
from cluster.replica.record_state import METADATA_KEY, RecordState
from cluster.replica.sessions import ENVELOPE_BYTES, ENVELOPE_VERSION, MEMBERS_VERSION
from runtime import Runtime
from runtime.decode_errors import DECODE_ERRORS
from storage.lsm.engine import LsmEngine


class _StoredState(NamedTuple):
    applied_index: int = 0
    metadata: bytes = b""
    descriptor: bytes | None = None


class Survivor(NamedTuple):
    """A stopped member that still has a Raft log. Methods raise ReplicaCorrupted, Corruption, ValueError, OSError."""

    id: int
    runtime: Runtime
    logs: dict[int, StoredLog]
    """The log of each group of which the member has data."""
    removed: frozenset[int]
    """The groups for which the member has a tombstone."""

    @staticmethod
    async def read(member: int, runtime: Runtime) -> "Survivor":
        return Survivor(member, runtime, *await read_logs(runtime, DIRECTORY))

    async def member_table(self, group: int, directory: str) -> MemberTable:
        """Returns the table after the last entry of its group. `directory` is empty if the state is in memory."""
        state = await self._read_state(group, directory)
        table, _ = MemberTable.decode_prefix(state.metadata)
        for command in self._commands(group, state.applied_index, MEMBERS_VERSION):
            CODEC.apply(command, table)
        return table

    async def splits(self, group: int, directory: str) -> tuple[list[Split], list[Split]]:
        """Returns the splits that the stored state of a range shard has made, and those later in its log."""
        state = await self._read_state(group, directory)
        later = []
        for command in self._commands(group, state.applied_index, ENVELOPE_VERSION):
            if command[:1] == bytes([SPLIT]):
                with suppress(*DECODE_ERRORS):  # A running member skips it too.
                    later.append(msgspec.msgpack.decode(command[1:], type=Split))
        return list(ShardDescriptor.decode(state.descriptor).splits if state.descriptor else ()), later

    def _commands(self, group: int, after: int, version: int) -> list[bytes]:
        """Returns the commands after a log index whose envelopes have a version."""
        entries = (each for each in self.logs[group].entries_after(after) if each.kind == EntryKind.COMMAND)
        return [bytes(each.data[ENVELOPE_BYTES:]) for each in entries if each.data and each.data[0] == version]

    async def _read_state(self, group: int, directory: str) -> _StoredState:
        """Returns the state from which the member would replay its log: that in its engine, or else a snapshot."""
        state = await self._read_engine(directory)
        meta = self.logs[group].log.snapshot()
        if state.applied_index >= meta.index:
            return state
        store = SnapshotStore(self.runtime.disk, f"{DIRECTORY}/snapshots")
        descriptor = None
        async with aclosing(store.read(store.path(group, meta), group, meta)) as chunks:
            metadata = await anext(chunks)
            async for chunk in chunks:
                if directory:
                    descriptor = dict(decode_snapshot_records(chunk)).get(DESCRIPTOR_KEY, descriptor)
        return _StoredState(meta.index, metadata, descriptor)

    async def _read_engine(self, directory: str) -> _StoredState:
        runtime = self.runtime
        if not directory or (folder := await active_engine_folder(runtime.disk, directory)) is None:
            return _StoredState()
        engine = await LsmEngine.open(
            runtime.disk, folder, clock=runtime.clock, random=runtime.random, operator=RecordState.merge_operator
        )
        try:
            stored = engine.get(METADATA_KEY) or bytes(INDEX_BYTES)
            descriptor = engine.get(DESCRIPTOR_KEY)
        finally:
            await engine.close()
        return _StoredState(int.from_bytes(stored[:INDEX_BYTES], "big"), stored[INDEX_BYTES:], descriptor)
