"""The tasks of a shard's leader: index delivery, recovery of transactions, TTL, and deletion of old records."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from cluster.jobs import job_item, spawn_job
from cluster.replica.batching import first_batch
from cluster.replica.interface import ReplicaError
from cluster.replica.record_format import decode_record
from cluster.replica.shards import Shard
from runtime.tasks import TaskScope
from services.documents.config import DocumentsSection
from services.documents.execution.batching import WriteBatcher
from services.documents.execution.indexes import deliver_index_changes
from services.documents.execution.store import Store, gather_all
from services.documents.execution.transactions import Coordinator
from services.documents.expressions.program import Step, path_step, value_step
from services.documents.model.items import decode_item, encode_item
from services.documents.model.keys import ID_BYTES, prefix_end
from services.documents.model.tables import Table, key_of
from services.documents.model.writes import Write
from services.documents.state import records
from services.documents.state.catalog import DeleteStreams
from services.documents.state.maintenance import DeleteDecisions, DeleteReceipts, ForgetDroppedTables, TrimStream
from services.documents.state.records import Change, Decision, Receipt, Transaction
from services.documents.state.shard import ItemShard
from services.documents.state.writes import is_success

RECOVERY_INTERVAL_S = 1.5
"""The interval between checks for abandoned locks. A lock that two consecutive checks find is recovered."""
CLEANUP_INTERVAL_S = 60.0
DECISION_RETENTION_S = 720
"""The age of an attempt at which its decision is deleted: a token's 10 minutes, plus the duration of a commit."""
RECEIPT_RETENTION_S = 24 * 3600
TTL_AGE_S_MAX = 5 * 365 * 24 * 3600
PAGE_RECORDS_MAX = 500
PAGE_PAUSE_S = 0.05

Page = list[tuple[bytes, bytes]]


class LeaderTasks:
    """The background work that the leader of each shard performs."""

    def __init__(
        self, store: Store, batcher: WriteBatcher, coordinator: Coordinator, settings: DocumentsSection
    ) -> None:
        self._store = store
        self._batcher = batcher
        self._coordinator = coordinator
        self._settings = settings
        self._page_pause_s = PAGE_PAUSE_S
        """It is 0 while a client waits for `catch_up`."""

    async def run(self, shard: Shard[ItemShard]) -> None:
        """Runs the tasks of one shard until it is cancelled."""
        async with TaskScope("shard tasks") as scope:
            ttl_interval_s = self._settings.ttl_interval_s
            spawn_job(scope, "item expiry", lambda: _repeat(ttl_interval_s, lambda: self._expire_items(shard)))
            spawn_job(scope, "cleanup", lambda: _repeat(CLEANUP_INTERVAL_S, lambda: self._delete_old_records(shard)))
            spawn_job(scope, "lock recovery", lambda: self._recover_locks(shard))
            spawn_job(scope, "index delivery", lambda: deliver_index_changes(self._store, shard))

    async def catch_up(self) -> None:
        """Deletes the expired items and records of all shards now. Raises ReplicaError."""
        self._page_pause_s = 0.0
        try:
            for shard in list(self._store.shards.shards):
                await self._expire_items(shard)
                await self._delete_old_records(shard)
        finally:
            self._page_pause_s = PAGE_PAUSE_S

    async def _recover_locks(self, shard: Shard[ItemShard]) -> None:
        while True:
            holders = set(shard.state.locks.values())
            await asyncio.sleep(RECOVERY_INTERVAL_S)
            abandoned = {key: holder for key, holder in shard.state.locks.items() if holder in holders}
            if abandoned:
                with suppress(ReplicaError):
                    await self._coordinator.recover(abandoned)

    def _cutoff_ms(self, age_s: float) -> int:
        return int((self._store.retention_clock.wall_s() - age_s) * 1000)

    async def _expire_items(self, shard: Shard[ItemShard]) -> None:
        tables_with_ttl = [table for table in shard.state.tables.values() if table is not None and table.ttl_attribute]
        for table in tables_with_ttl:
            start = records.ITEM + table.id
            while page := await self._read_page(shard, start, records.ITEM + table.id):
                if self._store.deletion_reject_reason():
                    return
                now_s = self._store.retention_clock.wall_s()
                writes = []
                for key, stored in page:
                    with job_item("item expiry", f"an item of table {table.name}"):
                        write = _expiry(table, key.removeprefix(records.ITEM), stored, now_s)
                        if write is not None:
                            writes.append(write)
                outcomes = await gather_all([self._batcher.submit(table, write, is_expiry=True) for write in writes])
                self._store.metrics.expired_items.inc(sum(map(is_success, outcomes)))
                start = _last_key(page) + b"\0"

    async def _delete_old_records(self, shard: Shard[ItemShard]) -> None:
        store = self._store
        await self._delete_decisions(shard)
        await self._trim_streams(shard)
        summary = store.catalog.summary()
        if shard.state.obsolete_keys(summary):
            await shard.propose(ForgetDroppedTables(summary))
        before_ms = self._cutoff_ms(RECEIPT_RETENTION_S)
        receipts = shard.state.scan_prefix(records.RECEIPT)
        if any(decode_record(value, Receipt).time_ms < before_ms for _, value in receipts):
            await shard.propose(DeleteReceipts(before_ms))
        before_ms = self._cutoff_ms(self._settings.stream_retention_s)
        if any(0 < stream.closed_ms < before_ms for stream in store.catalog.streams.values()):
            await store.catalog_group.propose(DeleteStreams(before_ms))

    async def _delete_decisions(self, shard: Shard[ItemShard]) -> None:
        start = records.DECISION
        before_ms = self._cutoff_ms(DECISION_RETENTION_S)
        while page := await self._read_page(shard, start, records.DECISION):
            start = _last_key(page) + b"\0"
            decided = {key: decode_record(value, Decision).transaction for key, value in page}
            expired = {key: transaction for key, transaction in decided.items() if transaction.started_ms < before_ms}
            if expired:
                # A commit follows all of its locks, so a later read finds every lock that still needs the decision.
                holders = await self._lock_holders()
                unused = [(key, transaction.id) for key, transaction in expired.items() if transaction not in holders]
                await shard.propose(DeleteDecisions(unused))

    async def _lock_holders(self) -> set[Transaction]:
        shards = await self._store.all_shards(fresh=True)
        return {holder for shard in shards for holder in shard.locks.values()}

    async def _trim_streams(self, shard: Shard[ItemShard]) -> None:
        start = records.CHANGE
        before_ms = self._cutoff_ms(self._settings.stream_retention_s)
        while page := await self._read_page(shard, start, records.CHANGE):
            first_key, _ = page[0]
            prefix = first_key[: len(records.CHANGE) + ID_BYTES]  # It is common to the records of one stream.
            last_expired = b""
            for key, value in page:
                if not key.startswith(prefix) or decode_record(value, Change).time_ms >= before_ms:
                    break
                last_expired = key
            if last_expired:
                stream_id = prefix.removeprefix(records.CHANGE)
                position = int.from_bytes(last_expired.removeprefix(prefix))
                await shard.propose(TrimStream(stream_id, position))
            # If the whole page has expired, the same stream can have more expired records.
            is_page_expired = last_expired == _last_key(page)
            start = last_expired + b"\0" if is_page_expired else prefix_end(prefix)

    async def _read_page(self, shard: Shard[ItemShard], start: bytes, prefix: bytes) -> Page:
        """Returns the next records under a prefix. It pauses first, which limits the CPU time of background scans."""
        await asyncio.sleep(self._page_pause_s)
        scanned = shard.state.scan(start, max(start, prefix_end(prefix)))
        return first_batch(scanned, items_max=PAGE_RECORDS_MAX, size=_record_bytes)


async def _repeat(interval_s: float, work: Callable[[], Awaitable[None]]) -> None:
    while True:
        await asyncio.sleep(interval_s)
        with suppress(ReplicaError):
            await work()


def _record_bytes(record: tuple[bytes, bytes]) -> int:
    key, value = record
    return len(key) + len(value)


def _last_key(page: Page) -> bytes:
    key, _ = page[-1]
    return key


def _expiry(table: Table, key: bytes, stored: bytes, now_s: float) -> Write | None:
    """Returns the deletion of an expired item. Its condition fails if a client has changed the expiry time since."""
    item = decode_item(stored)
    attribute = table.ttl_attribute or ""
    value = item.get(attribute, {})
    if not now_s or "N" not in value:  # The retention clock returns 0 while the members' clocks disagree.
        return None
    expires_s = float(value["N"])
    if not now_s - TTL_AGE_S_MAX < expires_s <= now_s:
        return None
    condition = (path_step(attribute), value_step(value), Step("=", 2))
    return Write("delete", key, encode_item(key_of(table, item)), condition)
