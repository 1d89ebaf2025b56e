"""Executes the operations that read and write items."""

import asyncio
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple, Protocol

from cluster.replica.interface import ReplicaError
from cluster.replica.range_state import ShardDescriptor
from runtime.pacing import CooperativeYielder
from services.documents.execution.batching import WriteBatcher
from services.documents.execution.store import StaleCatalog, Store, gather_all, routing_key
from services.documents.execution.transactions import Coordinator, conflict
from services.documents.expressions.evaluation import evaluation_cost_us
from services.documents.model import operations
from services.documents.model.errors import RequestError, invalid, transaction_canceled
from services.documents.model.items import decode_item, stored_size
from services.documents.model.keys import ID_BYTES, ROUTING_BYTES
from services.documents.model.operations import (
    GetItem,
    Images,
    KeyRange,
    Page,
    RangeRead,
    Response,
    WriteItem,
    WriteItems,
)
from services.documents.model.tables import keyspace, storage_key
from services.documents.model.writes import client_error, found_no_item, if_present, skips_missing_item
from services.documents.state import records
from services.documents.state.queries import ROWS_MAX, ReadItem, ReadRows, Rows, StoredItem
from services.documents.state.records import Outcome, Transaction
from services.documents.state.shard import ItemShard
from services.documents.state.writes import SUCCESS

WRITE_ATTEMPTS_MAX = 5
SNAPSHOT_READS_MAX = 10
CONCURRENT_READS_MAX = 25
FETCH_US = 30
"""The estimated time to look up the item of an index entry."""
RANGE_US = 100
"""The estimated time to open a key range."""
EVENTUAL_WAIT_S_MAX = 1.0
"""The time for which an eventually consistent range read waits for the writes of a committed transaction."""


class Observation(NamedTuple):
    """An item as one read saw it. Two observations are equal only if no write came between them."""

    stored: bytes | None
    version: int | bytes


class Records(Protocol):
    """The items and index entries that a read sees in a shard."""

    def get(self, key: bytes) -> bytes | None: ...

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]: ...


class ItemExecutor:
    """Reads and writes items. Methods raise RequestError, StaleCatalog or ReplicaError."""

    def __init__(self, store: Store, batcher: WriteBatcher, coordinator: Coordinator) -> None:
        self.store = store
        self.batcher = batcher
        self.coordinator = coordinator

    def records_of(self, stored: Records) -> Records:
        """Returns the records that this executor's reads see."""
        return stored

    def visible_item(self, key: bytes, stored: bytes | None) -> bytes | None:
        """Returns the version of an item that this executor's reads see."""
        return stored

    async def read(self, key: bytes, *, consistent: bool) -> Observation:
        """Returns an item, including the write of a committed transaction that still holds its lock."""
        stored_item = await self.store.query(key, ReadItem(key), fresh=consistent)
        return await self._observe(key, stored_item, consistent=consistent)

    async def _observe(self, key: bytes, stored_item: StoredItem | None, *, consistent: bool) -> Observation:
        if stored_item is None:
            raise StaleCatalog
        seen = Observation(self.visible_item(key, stored_item.stored), stored_item.version)
        lock = stored_item.lock
        if lock is not None:
            has_committed = await self.coordinator.has_committed(lock.transaction, fresh=consistent)
            if has_committed:
                return Observation(lock.new, lock.transaction.id)
        return seen

    def try_read(self, get: GetItem) -> Response | None:
        """Returns the response to an eventually consistent read, or None if `read` is needed because it may wait."""
        key = get.key
        state = None if get.consistent else self.store.shards.local_state(key[:ROUTING_BYTES])
        if state is None or key in state.locks or state.is_dropped(key[:ID_BYTES]):
            return None
        return get.response(state.get(records.ITEM + key))

    async def read_many(self, gets: Sequence[GetItem]) -> list[bytes | None]:
        """Returns the projected items of as many leading keys as fit in a response. The others are not loaded."""
        size = 0
        items = []
        async with aclosing(self._read_in_turn(gets)) as reads:
            async for get, stored_item in reads:
                observation = await self._observe(get.key, stored_item, consistent=get.consistent)
                stored = observation.stored
                size += operations.response_bytes(stored)
                if size > operations.BATCH_RESPONSE_BYTES_MAX:
                    break
                items.append(stored)
        return await _select_all(gets, items)

    async def _read_in_turn(self, gets: Sequence[GetItem]) -> AsyncGenerator[tuple[GetItem, StoredItem | None], None]:
        store = self.store
        if not store.shards.is_sparse:
            await gather_all([store.state_for(get.key, fresh=True) for get in gets if get.consistent])
            for get in gets:
                # The barriers above suffice, unless the shards have become sparse meanwhile.
                fresh = get.consistent and store.shards.is_sparse
                yield get, await store.query(get.key, ReadItem(get.key), fresh=fresh)
            return
        for first in range(0, len(gets), CONCURRENT_READS_MAX):
            part = gets[first : first + CONCURRENT_READS_MAX]
            items = await gather_all([store.query(get.key, ReadItem(get.key), fresh=get.consistent) for get in part])
            for pair in zip(part, items, strict=True):
                yield pair

    async def read_snapshot(self, gets: Sequence[GetItem]) -> list[bytes | None]:
        """Returns the projected items as they were at one instant. It reads them until two consecutive passes agree."""
        current = previous = await gather_all([self.read(get.key, consistent=True) for get in gets])
        for _ in range(SNAPSHOT_READS_MAX):
            previous = current
            current = await gather_all([self.read(get.key, consistent=True) for get in gets])
            if current == previous:
                items = [observation.stored for observation in current]
                if sum(map(stored_size, items)) > operations.TRANSACTION_BYTES_MAX:
                    raise invalid("Transaction response cannot be larger than 4 MB")
                return await _select_all(gets, items)
        reasons = [None if before == after else conflict() for before, after in zip(previous, current, strict=True)]
        raise transaction_canceled(reasons)

    async def read_range(self, read: RangeRead) -> Response:
        """Returns one page of a query or scan, which continues from shard to shard."""
        return await self._read_page(read, consistent=read.consistent)

    async def _read_page(self, read: RangeRead, *, consistent: bool) -> Response:
        page = Page(read)
        yielder = CooperativeYielder()
        fresh_shards: list[ShardDescriptor] = []  # The shards that have passed a read barrier. A split preserves that.
        for first, end in read.ranges:
            start = first
            prefix_bytes = ID_BYTES if read.is_scan else ROUTING_BYTES  # A table or index, or one partition of it.
            prefix = first[:prefix_bytes]
            while start < end and not page.is_full and not self.store.shards.is_sparse:
                fresh = consistent and not any(shard.contains(routing_key(start)) for shard in fresh_shards)
                state = await self.store.state_for(start, fresh=fresh)
                if fresh:
                    fresh_shards.append(state.descriptor)
                if state.locks:
                    had_locks = await self._finish_committed(state.locks, prefix, consistent=consistent)
                    if had_locks:
                        state = await self.store.state_for(start, fresh=False)
                start = await self._read_shard(page, state, read, (start, end), yielder)
                if not read.is_scan:  # The range is in one partition, and so in one shard.
                    start = end
            if start < end and not page.is_full:
                await self._read_copies(page, read, (start, end), prefix, yielder, consistent=consistent)
            if len(read.ranges) > 1:
                await yielder.record_work(RANGE_US)
        return page.response()

    async def _read_shard(
        self, page: Page, state: ItemShard, read: RangeRead, bounds: KeyRange, yielder: CooperativeYielder
    ) -> bytes:
        """Adds one shard's entries to the page, and returns the key at which a scan continues in the next shard."""
        start, end = bounds
        while True:
            if state.is_dropped(start[:ID_BYTES]):
                raise StaleCatalog
            end = min(state.descriptor.high or end, end)
            last = _fill_page(page, self.records_of(state), read, (start, end), yielder)
            if last is None:
                return end
            await asyncio.sleep(0)
            # Commands may have run meanwhile, so the scan is opened again. The shard may also have split.
            if read.reverse:
                end = last
            else:
                start = last + b"\0"
            state = await self.store.state_for(last, fresh=False)

    async def _read_copies(
        self,
        page: Page,
        read: RangeRead,
        bounds: KeyRange,
        prefix: bytes,
        yielder: CooperativeYielder,
        *,
        consistent: bool,
    ) -> None:
        """Adds a range to the page from shards on any members. Each request can reach another replica."""
        start, end = bounds
        table = read.table if read.fetches_items else None
        while start < end and not page.is_full:
            query = ReadRows(keyspace(read.index), start, end, read.reverse, read.limit or ROWS_MAX, prefix, table)
            rows = await self._read_rows(query, consistent=consistent)
            if await self._finish_committed(rows.locks, prefix, consistent=consistent):
                rows = await self._read_rows(query, consistent=consistent)
            low = rows.start
            high = rows.end
            while (last := _fill_page(page, self.records_of(rows), read, (low, high), yielder)) is not None:
                await asyncio.sleep(0)
                if read.reverse:
                    high = last
                else:
                    low = last + b"\0"
            if read.reverse:
                end = rows.start
            else:
                start = rows.end

    async def _read_rows(self, query: ReadRows, *, consistent: bool) -> Rows:
        if (rows := await self.store.query(query.start, query, fresh=consistent)) is None:
            raise StaleCatalog
        return rows

    async def _finish_committed(self, held: Mapping[bytes, Transaction], prefix: bytes, *, consistent: bool) -> bool:
        """Applies the committed transactions that hold locks on keys with a prefix. Returns False if none does."""
        locks = {key: holder for key, holder in held.items() if key.startswith(prefix)}
        if locks and consistent:
            await self.coordinator.release_decided(locks)
        elif locks:
            with suppress(ReplicaError, TimeoutError):
                async with asyncio.timeout(EVENTUAL_WAIT_S_MAX):
                    await self.coordinator.release_decided(locks, fresh=False)
        return bool(locks)

    async def write(self, operation: WriteItem, *, returns_images: bool = False) -> Images:
        """Applies one write. The images are returned only if the response or the caller needs them."""
        may_skip = skips_missing_item(operation.write)
        write = if_present(operation.write, operation.table) if may_skip else operation.write
        self.store.require_space(is_deletion=write.kind == "delete")
        returns_images = returns_images or write.return_values != "NONE" or operation.capacity != "NONE"
        for _ in range(WRITE_ATTEMPTS_MAX):
            outcome = await self.batcher.submit(operation.table, write, returns_images=returns_images)
            if outcome.is_table_dropped:
                raise StaleCatalog
            if (error := outcome.error) is not None:
                if may_skip and found_no_item(error):
                    return None, None
                raise client_error(operation.write, error)
            if outcome.blocker is None:
                return outcome.old, outcome.new
            is_decided = await self.coordinator.release_decided({write.key: outcome.blocker})
            if not is_decided:
                break
        raise conflict()

    async def write_many(self, operation: WriteItems, user: str) -> Response:
        """Executes a transaction or a BatchWriteItem request."""
        only_deletes = all(action.write.kind in ("delete", "check") for action in operation.writes)
        self.store.require_space(is_deletion=only_deletes)
        if operation.atomic:
            return operation.response(await self.coordinator.execute(operation, user))
        return await self._write_batch(operation)

    async def _write_batch(self, operation: WriteItems) -> Response:
        unprocessed: dict[str, list[Response]] = {}
        remaining: Sequence[WriteItem] = operation.writes
        if operation.capacity == "NONE":
            # Most writes succeed at the first attempt, which needs no task.
            outcomes = await _wait_for_all([self.batcher.submit(entry.table, entry.write) for entry in remaining])
            remaining = [entry for entry, outcome in zip(remaining, outcomes, strict=True) if outcome is not SUCCESS]

        async def write(entry: WriteItem) -> Images:
            try:
                return await self.write(entry, returns_images=operation.capacity != "NONE")
            except RequestError:  # The writes are unconditional, so the item is locked.
                unprocessed.setdefault(entry.requested_name, []).append(entry.batch_entry())
                return None, None

        images = await gather_all([write(entry) for entry in remaining]) if remaining else []
        return operation.response(images) | {"UnprocessedItems": unprocessed}


async def _wait_for_all(futures: list[asyncio.Future[Outcome]]) -> list[Outcome]:
    """Returns the outcomes like `gather_all`, but without a callback for each future."""
    try:
        return [await future for future in futures]
    except ReplicaError:
        return await gather_all(futures)
    except asyncio.CancelledError:
        for future in futures:
            future.cancel()
        raise


async def _select_all(gets: Sequence[GetItem], items: Sequence[bytes | None]) -> list[bytes | None]:
    """Applies the projection of each read to its item."""
    yielder = CooperativeYielder()
    selected = []
    for get, stored in zip(gets, items, strict=False):
        selected.append(get.select(stored))
        if stored is not None and get.projection:
            await yielder.record_work(evaluation_cost_us(len(get.projection), len(stored)))
    return selected


def _fill_page(
    page: Page, state: Records, read: RangeRead, bounds: KeyRange, yielder: CooperativeYielder
) -> bytes | None:
    """Adds entries for one time slice, and returns the last key. Returns None if the page or the range has ended."""
    space = keyspace(read.index)
    start, end = bounds
    fetch_us = FETCH_US if read.fetches_items else 0
    for key, entry in state.scan(space + start, space + end, reverse=read.reverse):
        item = None
        if read.fetches_items:
            item_key = storage_key(read.table, decode_item(entry))
            item = state.get(records.ITEM + item_key)
        cost_us = page.add(item or entry)
        if page.is_full:
            break
        if yielder.should_yield(cost_us + fetch_us):
            return key[len(space) :]
    return None
