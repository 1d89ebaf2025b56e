"""The transaction coordinator. It opens and completes transactions in the shards of their partitions and groups.

Each decision is a command in the shard of the transactional ID, and any broker can carry it out. The shard's leader
completes unfinished transactions, so after a crash at any step a transaction ends as decided.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from cluster.jobs import job_item, run_job
from cluster.replica import ReplicaError
from cluster.replica.commands import ResultT
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.broker.catalog import AllocateProducerIds
from services.broker.errors import ErrorCode
from services.broker.groups.offsets import BeginTxnOffsets, EndTxnOffsets
from services.broker.node import BrokerNode
from services.broker.shard.partitions import EndTransaction, OpenTransaction, PartitionKey
from services.broker.transactions.records import (
    AbortTransaction,
    AddToTransaction,
    CompleteTransaction,
    DecideTransaction,
    ExpireTransactionalIds,
    InitProducer,
    ProducerEpoch,
    TransactionalIdState,
    TransactionCommandResult,
    TransactionsCommand,
    TransactionStatus,
)

_log = logging.getLogger(__name__)

TIMEOUT_MS_MAX = 900_000
"""The maximum transaction timeout (`transaction.max.timeout.ms`), for which a dead producer blocks reads."""
ID_UNUSED_MS_MAX = 7 * 86_400_000
"""Idle time after which a transactional ID is deleted (Kafka's `transactional.id.expiration.ms`)."""
FIRST_PRODUCER_ID_MIN = 1 << 32
FIRST_PRODUCER_ID_MAX = 1 << 40
"""The range in which a cluster's producer IDs start at random. A producer can outlive a cluster that is reset, and its
batches must not count as duplicates of those of a new producer with the same ID.
"""
PRODUCER_ID_BLOCK_SIZE = 1000
"""Producer IDs reserved from the catalog at a time. A restart wastes the unused ones, out of 2^63."""
SWEEP_INTERVAL_S = 1.0
"""Interval in seconds at which a leader checks for timed-out and unfinished transactions."""
ID_EXPIRY_INTERVAL_S = 3600.0
COMPLETION_WAIT_S = 5.0
"""Maximum seconds that a producer waits for all markers to be written. It then receives the outcome regardless."""
RETRY_S = 0.5


class UnfinishedTransaction(NamedTuple):
    """A transaction that is open or not yet complete in all shards."""

    transactional_id: str
    age_ms: int
    record: TransactionalIdState


class TransactionCoordinator:
    """The transaction coordinator. `run` must be running. Mutating methods raise ReplicaError and may be retried."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._reserved_producer_ids: Iterator[int] = iter(())
        self._producer_ids_lock = asyncio.Lock()
        self._scope = TaskScope("transactions")
        self._completion_tasks: dict[tuple[str, int], asyncio.Task[None]] = {}
        """The running tasks that complete transactions, by transactional ID and transaction number."""
        self._first_seen_s: dict[tuple[str, int], float] = {}
        """Time at which this broker first saw each unfinished transaction that it coordinates."""

    async def run(self) -> None:
        async with self._scope:
            next_expiry_s = self._node.clock.monotonic_s() + ID_EXPIRY_INTERVAL_S
            while True:
                self.complete_due_transactions()
                if self._node.clock.monotonic_s() >= next_expiry_s:
                    next_expiry_s += ID_EXPIRY_INTERVAL_S
                    with job_item("transactional ID expiry", "all shards"):
                        await self._expire_unused_ids()
                await asyncio.sleep(aligned_delay_s(SWEEP_INTERVAL_S))

    async def catch_up(self) -> None:
        """Aborts the transactions that have timed out, and deletes unused IDs, without waiting for the next sweep."""
        self.complete_due_transactions()
        if self._completion_tasks:
            await asyncio.wait(self._completion_tasks.values())
        if any(self.coordinated_transactional_ids()):
            await self._expire_unused_ids()

    async def hold_for_backup(self, for_s: float) -> None:
        """Holds this broker for `for_s` seconds (0 ends the hold), and waits for its decided transactions."""
        await self._node.backup_hold.hold(for_s)
        if not for_s:
            return
        decided = [name for name, _, record in self.unfinished_transactions() if record.is_prepared]
        await asyncio.gather(*(self._wait_for_completion(name) for name in decided))

    async def _propose_decision(self, name: str, command: TransactionsCommand[ResultT]) -> ResultT:
        """Proposes a command that may commit or abort a transaction. Waits while a backup holds this broker."""
        async with self._node.backup_hold.transfer():
            return await self._node.shard_for_key(name).propose(command)

    async def _new_producer_id(self) -> int:
        async with self._producer_ids_lock:
            producer_id = next(self._reserved_producer_ids, None)
            if producer_id is None:
                catalog = self._node.catalog_shard
                block = AllocateProducerIds(PRODUCER_ID_BLOCK_SIZE)
                first = await catalog.propose(block)
                while first < FIRST_PRODUCER_ID_MIN:
                    # Advance the catalog's counter to a random start.
                    skipped = self._node.random.integer(FIRST_PRODUCER_ID_MIN, FIRST_PRODUCER_ID_MAX)
                    await catalog.propose(AllocateProducerIds(skipped))
                    first = await catalog.propose(block)
                self._reserved_producer_ids = iter(range(first, first + PRODUCER_ID_BLOCK_SIZE))
                producer_id = next(self._reserved_producer_ids)
            return producer_id

    async def init_producer(
        self, name: str | None, timeout_ms: int, expected: ProducerEpoch | None
    ) -> TransactionCommandResult:
        """Returns a producer ID and epoch, or INVALID_TRANSACTION_TIMEOUT or the `InitProducer` command's error."""
        if name is None:
            return TransactionCommandResult(ErrorCode.NONE, ProducerEpoch(await self._new_producer_id(), 0))
        if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
            return TransactionCommandResult(ErrorCode.INVALID_TRANSACTION_TIMEOUT)
        fresh_id = await self._new_producer_id()
        now_ms = self._node.now_ms()
        command = InitProducer(name, timeout_ms, fresh_id, now_ms, expected)
        result = await self._propose_decision(name, command)
        if result.error is ErrorCode.CONCURRENT_TRANSACTIONS:
            await self._wait_for_completion(name)
            result = await self._propose_decision(name, command)
        return result

    async def add_partitions(
        self, name: str, producer: ProducerEpoch, partitions: Mapping[PartitionKey, int]
    ) -> TransactionCommandResult:
        """Adds `partitions` (each mapped to its shard) to the transaction of the transactional ID `name`."""
        transaction = await self._current_transaction_number(name)
        now_ms = self._node.now_ms()
        if transaction is None:
            return TransactionCommandResult(ErrorCode.CONCURRENT_TRANSACTIONS)
        record = self.get_state(name)
        if record is None or record.producer.id != producer.id:
            # A partition that remembers the producer would reject the transaction's number with a retriable error.
            return TransactionCommandResult(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        # Open it in the partitions first. Otherwise it could end in between and be reopened there forever.
        errors = await asyncio.gather(
            *(
                self._node.shards[shard].propose(OpenTransaction(*producer, transaction, keys, now_ms))
                for shard, keys in _group_by_shard(partitions).items()
            )
        )
        if any(errors):
            return TransactionCommandResult(_to_producer_error(errors))
        command = AddToTransaction(name, producer, transaction, dict(partitions), [], now_ms)
        return await self._node.shard_for_key(name).propose(command)

    async def add_group(self, name: str, producer: ProducerEpoch, group: str) -> TransactionCommandResult:
        """Adds a consumer group to a transaction, so that the producer can commit that group's offsets."""
        transaction = await self._current_transaction_number(name)
        if transaction is None:
            return TransactionCommandResult(ErrorCode.CONCURRENT_TRANSACTIONS)
        error = await self._node.shard_for_key(group).propose(BeginTxnOffsets(*producer, transaction, group))
        if error:
            return TransactionCommandResult(_to_producer_error([error]))
        command = AddToTransaction(name, producer, transaction, {}, [group], self._node.now_ms())
        return await self._node.shard_for_key(name).propose(command)

    async def end_transaction(
        self, name: str, producer: ProducerEpoch, *, committed: bool, next_epoch: bool
    ) -> TransactionCommandResult:
        """Commits or aborts a transaction and waits for completion. `next_epoch` bumps the producer's epoch."""
        fresh_id = await self._new_producer_id() if next_epoch else None
        result = await self._propose_decision(
            name, DecideTransaction(name, producer, committed, fresh_id, self._node.now_ms())
        )
        if result.error is ErrorCode.NONE:
            await self._wait_for_completion(name)
        return result

    def get_state(self, name: str) -> TransactionalIdState | None:
        """Returns the locally applied state of a transactional ID, or None."""
        return self._node.shard_for_key(name).transactions.ids.get(name)

    def transaction_start_ms(self, name: str) -> int:
        """Returns the start time of the ID's unfinished transaction, or -1 if there is none."""
        return self._node.shard_for_key(name).transactions.unfinished.get(name, -1)

    def coordinated_transactional_ids(self) -> Iterator[tuple[str, TransactionalIdState]]:
        for shard in self._node.shards:
            if shard.is_active_leader:
                yield from shard.transactions.ids.items()

    def unfinished_transactions(self) -> list[UnfinishedTransaction]:
        """Returns the unfinished transactions that this broker coordinates, oldest first."""
        now_ms = self._node.now_ms()
        transactions = []
        for shard in self._node.shards:
            if not shard.is_active_leader:
                continue
            for name, started_ms in shard.transactions.unfinished.items():
                transactions.append(UnfinishedTransaction(name, now_ms - started_ms, shard.transactions.ids[name]))
        return sorted(transactions, key=lambda transaction: -transaction.age_ms)

    def complete_due_transactions(self) -> None:
        """Starts ending the timed-out and prepared transactions in the shards that this broker leads.

        Timeouts count from when this broker first saw a transaction, because the previous leader's clock may differ.
        """
        now_s = self._node.clock.monotonic_s()
        previously_seen_s = self._first_seen_s
        self._first_seen_s = {}
        for name, _, record in self.unfinished_transactions():
            key = name, record.transaction
            first_seen_s = previously_seen_s.get(key, now_s)
            self._first_seen_s[key] = first_seen_s
            elapsed_ms = (now_s - first_seen_s) * 1000
            if record.is_prepared or elapsed_ms >= record.timeout_ms:
                self._ensure_completion_task(name, record)

    async def _current_transaction_number(self, name: str) -> int | None:
        """Returns the number of the current or next transaction, or None if the previous one is not yet complete."""
        await self._wait_for_completion(name)
        record = self.get_state(name)
        if record is None:
            return 1
        return None if record.is_prepared else record.current_or_next_transaction

    async def _wait_for_completion(self, name: str) -> None:
        record = self.get_state(name)
        if record is not None and record.is_prepared:
            await asyncio.wait({self._ensure_completion_task(name, record)}, timeout=COMPLETION_WAIT_S)

    def _ensure_completion_task(self, name: str, record: TransactionalIdState) -> asyncio.Task[None]:
        key = name, record.transaction
        task = self._completion_tasks.get(key)
        if task is None:
            complete = partial(self._complete_transaction, name, record.transaction)
            task = self._scope.spawn(run_job("transaction completion", complete, name), name=f"end {name}")
            self._completion_tasks[key] = task
            task.add_done_callback(lambda _: self._completion_tasks.pop(key))
        return task

    async def _complete_transaction(self, name: str, transaction: int) -> None:
        """Aborts the transaction if it is undecided, then writes its markers and completes it."""
        shard = self._node.shard_for_key(name)
        while True:
            record = self.get_state(name)
            if record is None or record.transaction != transaction:
                return
            try:
                if record.status is TransactionStatus.ONGOING:
                    error = await self._propose_decision(name, AbortTransaction(name, transaction, self._node.now_ms()))
                    if error is ErrorCode.NONE:
                        _log.warning("a transaction timed out and was aborted", extra={"transactional_id": name})
                elif record.is_prepared:
                    await self._write_markers(record, shard.leadership.term)
                    await shard.propose(CompleteTransaction(name, transaction, self._node.now_ms()))
                else:
                    return
            except ReplicaError as error:
                _log.info(
                    "cannot complete a transaction yet; retrying",
                    extra={"transactional_id": name, "reason": str(error)},
                )
                await asyncio.sleep(RETRY_S)

    async def _write_markers(self, record: TransactionalIdState, coordinator_epoch: int) -> None:
        """Writes the transaction's commit or abort markers, and resolves its pending offsets. Idempotent."""
        assert record.marker is not None
        is_committed = record.status is TransactionStatus.PREPARE_COMMIT
        outcome = record.marker.id, record.marker.epoch, record.transaction, is_committed
        now_ms = self._node.now_ms()
        group_shards = dict.fromkeys(self._node.shard_for_key(group) for group in record.groups)
        marker_writes = [
            self._node.shards[shard].propose(EndTransaction(*outcome, partitions, coordinator_epoch, now_ms))
            for shard, partitions in _group_by_shard(record.partitions).items()
        ]
        offset_writes = [shard.propose(EndTxnOffsets(*outcome)) for shard in group_shards]
        await asyncio.gather(*marker_writes, *offset_writes)

    async def _expire_unused_ids(self) -> None:
        unused_since_ms = self._node.retention_now_ms() - ID_UNUSED_MS_MAX
        for shard in self._node.shards:
            if shard.is_active_leader:
                try:
                    await shard.propose(ExpireTransactionalIds(unused_since_ms))
                except ReplicaError as error:
                    _log.info("could not delete unused transactional IDs", extra={"reason": str(error)})


def _to_producer_error(errors: Sequence[ErrorCode]) -> ErrorCode:
    """Returns the producer's error code for a transaction that could not be opened in some shard."""
    is_fenced = ErrorCode.INVALID_PRODUCER_EPOCH in errors
    return ErrorCode.PRODUCER_FENCED if is_fenced else ErrorCode.CONCURRENT_TRANSACTIONS


def _group_by_shard(partitions: Mapping[PartitionKey, int]) -> dict[int, list[PartitionKey]]:
    shards: dict[int, list[PartitionKey]] = {}
    for key, shard in partitions.items():
        shards.setdefault(shard, []).append(key)
    return shards
