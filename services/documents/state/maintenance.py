"""The commands with which background tasks maintain a shard. All are idempotent, so a deposed leader can do no harm."""

from cluster.replica.commands import Command
from cluster.replica.record_format import decode_record
from services.documents.model.items import decode_image
from services.documents.model.keys import ID_BYTES, ROUTING_BYTES, prefix_end
from services.documents.model.tables import Table, index_entry
from services.documents.state import records
from services.documents.state.records import CatalogSummary, Decision, IndexChange, Receipt, position_key
from services.documents.state.shard import ItemShard

BACKFILL_ITEMS_MAX = 200
BACKFILL_BYTES_MAX = 1 << 20


class InstallTable(Command[ItemShard, bytes | None], tag="InstallTable"):
    """Stores a table definition, and returns the shard's upper bound."""

    table: Table

    def apply(self, state: ItemShard) -> bytes | None:
        state.install(self.table)
        return state.descriptor.high


class DropEntries(Command[ItemShard, bytes | None], tag="DropEntries"):
    """Deletes the entries of a table or a global index, and returns the shard's upper bound."""

    identifier: bytes

    def apply(self, state: ItemShard) -> bytes | None:
        state.drop(self.identifier)
        return state.descriptor.high


class ForgetDroppedTables(Command[ItemShard, None], tag="ForgetDroppedTables"):
    """Deletes the tombstones and counters of dropped tables and indexes. The summary rejects their late writes."""

    summary: CatalogSummary

    def apply(self, state: ItemShard) -> None:
        if self.summary.serial < state.summary.serial:
            return
        # A late command can have the same serial number and still list an ID that has been forgotten since.
        ids = tuple(identifier for identifier in self.summary.ids if not state.summary.is_dropped(identifier))
        state.summary = CatalogSummary(self.summary.serial, ids)
        state.store(records.SUMMARY, state.summary)
        for key in state.obsolete_keys(state.summary):
            state.delete(key)
            identifier = key[1 : 1 + ID_BYTES]  # The first byte is the record type.
            state.tables.pop(identifier, None)


class Backfill(Command[ItemShard, bytes | None], tag="BackfillIndex"):
    """Adds the index entries of the items from `start` to the outbox, and returns the key at which to continue.

    The entries pass through the same outbox as those of concurrent writes, so they cannot overwrite newer ones.
    """

    table: Table
    index_id: bytes
    start: bytes

    def apply(self, state: ItemShard) -> bytes | None:
        state.install(self.table)
        index = next(index for index in self.table.indexes if index.id == self.index_id)
        size = 0
        items = state.scan(records.ITEM + self.start, records.ITEM + prefix_end(self.table.id))
        for count, (key, stored) in enumerate(items):
            if count >= BACKFILL_ITEMS_MAX or size >= BACKFILL_BYTES_MAX:
                return key.removeprefix(records.ITEM)
            size += len(stored)
            if (entry := index_entry(self.table, index, decode_image(stored))) is not None:
                state.enqueue_index_change(*entry)
        return state.descriptor.high


def applied_position(state: ItemShard, source: int) -> int:
    """Returns the position up to which the shard has applied the index changes of a source shard."""
    return state.load(records.WATERMARK + source.to_bytes(8), int) or 0


class ApplyIndexChanges(Command[ItemShard, bool], tag="ApplyIndexChanges"):
    """Applies a source shard's index changes exactly once. Returns False, without effect, during a backup.

    `changes` must be in order, and include all of the source's undelivered changes for this shard up to the last one.
    """

    source: int
    changes: list[IndexChange]
    time_ms: int

    def apply(self, state: ItemShard) -> bool:
        if state.check_paused(self.time_ms):
            return False
        state.request_keys += (change.key[:ROUTING_BYTES] for change in self.changes)
        applied = applied_position(state, self.source)
        for change in self.changes:
            identifier = change.key[:ID_BYTES]
            key = records.ITEM + change.key
            if change.position > applied:
                state.store(records.WATERMARK + self.source.to_bytes(8), change.position)
                if not state.is_dropped(identifier):
                    state.write_entry(key, records.COUNTER + identifier, state.get(key), change.entry)
        return True


class AcknowledgeIndexChanges(Command[ItemShard, None], tag="AcknowledgeIndexChanges"):
    """Removes the delivered changes up to a position from the outbox."""

    position: int

    def apply(self, state: ItemShard) -> None:
        for change in state.undelivered():
            if change.position > self.position:
                break
            state.delete(position_key(records.OUTBOX, change.position))
            state.store(records.DELIVERED, change.position)


class DeleteDecisions(Command[ItemShard, None], tag="DeleteDecisions"):
    """Deletes decisions, given as record keys with their transaction IDs, and prevents their transactions' commits."""

    decisions: list[tuple[bytes, bytes]]

    def apply(self, state: ItemShard) -> None:
        for key, transaction_id in self.decisions:
            decision = state.load(key, Decision)
            if decision is not None and decision.transaction.id == transaction_id:
                state.delete(key)
                horizon_ms = state.load(records.HORIZON, int) or 0
                state.store(records.HORIZON, max(horizon_ms, decision.transaction.started_ms + 1))


class DeleteReceipts(Command[ItemShard, None], tag="DeleteReceipts"):
    """Deletes the receipts of writers that have been idle since a time."""

    before_ms: int

    def apply(self, state: ItemShard) -> None:
        for key, value in state.scan_prefix(records.RECEIPT):
            if decode_record(value, Receipt).time_ms < self.before_ms:
                state.delete(key)


class TrimStream(Command[ItemShard, None], tag="TrimStream"):
    """Deletes a stream's records up to a position."""

    stream: bytes
    position: int

    def apply(self, state: ItemShard) -> None:
        trimmed = state.load(records.TRIMMED + self.stream, int) or 0
        if self.position > trimmed:
            prefix = records.CHANGE + self.stream
            state.delete_range(prefix, position_key(prefix, self.position + 1))
            state.store(records.TRIMMED + self.stream, self.position)


def update_pauses(pauses: dict[bytes, int], backup: bytes, until_ms: int, *, is_new: bool) -> bool:
    """Starts or extends a backup's pause, or ends it if `until_ms` is 0. An empty ID ends all pauses.

    Returns False, without effect, if the pause should exist but has been removed.
    """
    if not backup:
        pauses.clear()
    elif not is_new and backup not in pauses:
        return False
    elif until_ms:
        pauses[backup] = until_ms
    else:
        pauses.pop(backup, None)
    return True


class PauseShard(Command[ItemShard, tuple[bool, bytes | None]], tag="PauseShard"):
    """Changes a backup's pause of commits and index changes. Returns whether it was intact, and the upper bound."""

    backup: bytes
    until_ms: int
    is_new: bool

    def apply(self, state: ItemShard) -> tuple[bool, bytes | None]:
        pauses = state.pauses()
        is_intact = update_pauses(pauses, self.backup, self.until_ms, is_new=self.is_new)
        state.store(records.PAUSES, pauses)
        return is_intact, state.descriptor.high


class RecoverShard(Command[ItemShard, None], tag="RecoverShard"):
    """Deletes the records that refer to other Raft groups, whose latest entries `orrery recover` may have lost.

    A source shard reuses its lost positions, and the catalog may still have a table or index that this shard has
    dropped. The records only reject late commands, and none of those outlives a recovery. An index change that is
    delivered again is followed by all later changes in its outbox.
    """

    def apply(self, state: ItemShard) -> None:
        state.delete_prefix(records.WATERMARK)
        dropped = [identifier for identifier, table in state.tables.items() if table is None]
        for identifier in dropped:
            del state.tables[identifier]
            state.delete(records.DEFINITION + identifier)
            for key, _ in state.scan_prefix(records.COUNTER + identifier):
                state.delete(key)
        state.summary = CatalogSummary()
        state.delete(records.SUMMARY)
