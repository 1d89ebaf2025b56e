"""Snapshots of the replicated state: a header, the change history if there is one, and the keys."""

from collections.abc import AsyncIterator, Iterator
from itertools import chain

import msgspec

from cluster.replica.command_machine import CommandStateMachine
from runtime.decode_errors import DECODE_ERRORS
from services.cache.commands.server_state import dump_server_state, restore_server_state
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot, load_databases
from services.cache.replication.change_history import ChangeHistory, MergeWatermarks
from services.cache.replication.delegations import Delegations, StreamPosition
from services.cache.replication.large_chunks import join_large_chunks, split_large_chunks
from services.cache.replication.roles import Event
from services.cache.replication.state import CacheState


class _Header(msgspec.Struct, array_like=True):
    """The first chunk of a snapshot. New fields go at the end, where earlier releases ignore them."""

    epoch: int
    primary: int
    address: str
    number: int
    parts: list[bytes]
    server_state: list[list[bytes]]
    """Commands that restore the configuration, users, scripts and functions."""
    progress: MergeWatermarks = msgspec.field(default_factory=MergeWatermarks)
    has_changes: bool = False
    """Whether chunks of the change history precede the keys."""
    addresses: dict[int, dict[str, str]] = msgspec.field(default_factory=dict)
    incarnations: dict[int, int] = msgspec.field(default_factory=dict)
    delegations: Delegations = msgspec.field(default_factory=Delegations)
    subscribed_members: set[int] = msgspec.field(default_factory=set)
    repair_queue: list[int] = msgspec.field(default_factory=list)


class CacheStateMachine(CommandStateMachine[CacheState]):
    """The Raft state machine of the cache. Commands keep running while a snapshot is written."""

    def snapshot(self) -> Iterator[bytes]:
        state = self.state
        frozen = KeyspaceSnapshot(state.node.keyspace)
        changes = iter(()) if state.changes is None else state.changes.snapshot_chunks()
        first_change = next(changes, None)  # The first call captures the history.
        header = _Header(
            epoch=state.epoch,
            primary=state.primary,
            address=state.address,
            number=state.stream.number,
            parts=state.stream.parts,
            server_state=dump_server_state(state.node),
            progress=state.progress,
            has_changes=first_change is not None,
            addresses=state.addresses,
            incarnations=state.incarnations,
            delegations=state.delegations,
            subscribed_members=state.subscribed_members,
            repair_queue=state.repair_queue,
        )
        try:
            first_chunks = [msgspec.msgpack.encode(header)]
            if first_change is not None:
                first_chunks.append(first_change)
            yield from split_large_chunks(chain(first_chunks, changes, frozen))
        finally:
            frozen.close()

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the state with a snapshot. Raises ValueError.

        The old keys are freed first, so that a node never holds two copies of the data. They are not needed after an
        error: at startup there are none, and later a failed restore ends the process.
        """
        state = self.state
        node = self.state.node
        reading = join_large_chunks(chunks)
        state.notify(Event.RESTORE_STARTED)
        node.is_partly_applied = True
        for database in node.keyspace.databases:
            database.clear()
        first = await anext(reading, None)
        try:
            if first is None:
                header = _Header(epoch=0, primary=0, address="", number=0, parts=[], server_state=[])
            else:
                header = msgspec.msgpack.decode(first, type=_Header)
            changes = ChangeHistory()
            while header.has_changes and changes.load_chunk(await anext(reading)):
                pass
            databases = await load_databases(node.keyspace, reading)
        except DECODE_ERRORS as error:
            raise ValueError(f"not a snapshot of the cache: {error}") from error
        node.keyspace.replace_databases(databases)
        node.is_partly_applied = False
        restore_server_state(node, header.server_state)
        state.epoch = header.epoch
        state.primary = header.primary
        state.address = header.address
        state.stream = StreamPosition(header.number, header.parts)
        state.delegations = header.delegations
        state.addresses = header.addresses
        state.incarnations = header.incarnations
        state.subscribed_members = header.subscribed_members
        state.repair_queue = header.repair_queue
        state.progress = header.progress
        if state.changes is not None:
            state.changes = changes
        state.time.observe(header.progress.heard)
        state.notify(Event.RESTORED)
