"""The replicated state of transactional IDs, and the commands that modify it.

    Empty ──AddToTransaction──> Ongoing ──DecideTransaction──> PrepareCommit ──CompleteTransaction──> CompleteCommit
                                   │  └───DecideTransaction──> PrepareAbort  ──CompleteTransaction──> CompleteAbort
                                   └─InitProducer, AbortTransaction─┘

The next transaction starts from Empty or a Complete state. In a Prepare state the outcome is final: markers are
written, with retries, until all partitions and groups have them (KIP-98, KIP-360, KIP-890).
"""

from enum import StrEnum
from typing import NamedTuple

import msgspec

from cluster.replica.commands import Command, ResultT_co
from services.broker.errors import ErrorCode
from services.broker.shard.machine import ShardSectionId
from services.broker.shard.partitions import PartitionKey

CLIENT_EPOCH_MAX = 2**15 - 2
"""The highest epoch given to a producer. The next higher epoch is reserved for fencing that producer."""
TRANSACTIONAL_IDS_MAX = 100_000
"""Maximum transactional IDs per shard."""


class ProducerEpoch(NamedTuple):
    """A producer ID and epoch, as sent in requests."""

    id: int
    epoch: int


class TransactionStatus(StrEnum):
    """The states of a transaction, named as in Kafka."""

    EMPTY = "Empty"
    ONGOING = "Ongoing"
    PREPARE_COMMIT = "PrepareCommit"
    PREPARE_ABORT = "PrepareAbort"
    COMPLETE_COMMIT = "CompleteCommit"
    COMPLETE_ABORT = "CompleteAbort"


_COMMIT = (TransactionStatus.PREPARE_COMMIT, TransactionStatus.COMPLETE_COMMIT)
_ABORT = (TransactionStatus.PREPARE_ABORT, TransactionStatus.COMPLETE_ABORT)


class TransactionalIdState(msgspec.Struct):
    """A transactional ID with its current or last transaction."""

    producer: ProducerEpoch
    """The producer that is currently allowed to write."""
    timeout_ms: int
    updated_ms: int
    previous: ProducerEpoch | None = None
    """The producer's ID and epoch before its last epoch bump, which it sends again if it retries the bump."""
    status: TransactionStatus = TransactionStatus.EMPTY
    transaction: int = 0
    """The sequence number of the current or last transaction, which increases with each transaction."""
    marker: ProducerEpoch | None = None
    """The producer ID and epoch to write in commit or abort markers. A later epoch fences the producer."""
    partitions: dict[PartitionKey, int] = {}
    """The shard of each partition in the transaction."""
    groups: list[str] = []
    """The consumer groups whose offsets the transaction commits."""

    @property
    def is_prepared(self) -> bool:
        """Whether the outcome is decided but not all markers have been written."""
        return self.status in (TransactionStatus.PREPARE_COMMIT, TransactionStatus.PREPARE_ABORT)

    @property
    def current_or_next_transaction(self) -> int:
        if self.status is TransactionStatus.ONGOING:
            return self.transaction
        return self.transaction + 1


class TransactionTable(msgspec.Struct):
    """The replicated state of all transactional IDs in one shard."""

    ids: dict[str, TransactionalIdState] = {}
    unfinished: dict[str, int] = {}
    """Start time in milliseconds of each unfinished transaction, by transactional ID."""


class TransactionCommandResult(NamedTuple):
    """The result of a transaction command, which the coordinator returns to the producer."""

    error: ErrorCode
    producer: ProducerEpoch = ProducerEpoch(-1, -1)


class TransactionsCommand(Command[TransactionTable, ResultT_co]):
    """A replicated command that modifies the transactional IDs of a shard."""

    prefix = bytes((ShardSectionId.TRANSACTIONS,))


class InitProducer(TransactionsCommand[TransactionCommandResult], tag="InitProducer"):
    """Gives a producer the next epoch, which fences all earlier users of the transactional ID.

    Aborts an open transaction and returns CONCURRENT_TRANSACTIONS until it is complete; the client retries. Other
    errors: PRODUCER_FENCED, and POLICY_VIOLATION if there are too many IDs.
    """

    transactional_id: str
    timeout_ms: int
    fresh_id: int
    """An unused producer ID, for a new transactional ID or one whose epochs are exhausted."""
    now_ms: int
    expected: ProducerEpoch | None = None
    """The current ID and epoch of a producer that is recovering from an error (KIP-360)."""

    def apply(self, state: TransactionTable) -> TransactionCommandResult:
        record = state.ids.get(self.transactional_id)
        if record is None:
            if len(state.ids) >= TRANSACTIONAL_IDS_MAX:
                return TransactionCommandResult(ErrorCode.POLICY_VIOLATION)
            record = TransactionalIdState(ProducerEpoch(self.fresh_id, 0), self.timeout_ms, self.now_ms)
            state.ids[self.transactional_id] = record
            return TransactionCommandResult(ErrorCode.NONE, record.producer)
        is_retry = self.expected is not None and self.expected == record.previous
        if self.expected not in (None, record.producer) and not is_retry:
            return TransactionCommandResult(ErrorCode.PRODUCER_FENCED)
        if record.status is TransactionStatus.ONGOING:
            _abort(record, self.now_ms)
            record.previous = self.expected
        if record.is_prepared:
            return TransactionCommandResult(ErrorCode.CONCURRENT_TRANSACTIONS)
        if not is_retry or record.producer.epoch > CLIENT_EPOCH_MAX:
            record.previous = self.expected
            record.producer = _next_epoch(record.producer, self.fresh_id)
            record.status = TransactionStatus.EMPTY
        record.timeout_ms = self.timeout_ms
        record.updated_ms = self.now_ms
        return TransactionCommandResult(ErrorCode.NONE, record.producer)


class AddToTransaction(TransactionsCommand[TransactionCommandResult], tag="AddToTransaction"):
    """Adds partitions and groups to a transaction, starting it if none is open.

    Errors: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, and CONCURRENT_TRANSACTIONS if the previous transaction is
    incomplete or `transaction` has ended.
    """

    transactional_id: str
    producer: ProducerEpoch
    transaction: int
    """The number of the transaction, which is already open in `partitions` and `groups`."""
    partitions: dict[PartitionKey, int]
    """The partitions to add to the transaction, each mapped to the number of its shard."""
    groups: list[str]
    now_ms: int

    def apply(self, state: TransactionTable) -> TransactionCommandResult:
        record = state.ids.get(self.transactional_id)
        error = check_producer(record, self.producer)
        if record is None or error is not ErrorCode.NONE:
            return TransactionCommandResult(error)
        if self.transaction != record.current_or_next_transaction:
            return TransactionCommandResult(ErrorCode.CONCURRENT_TRANSACTIONS)
        if record.status is not TransactionStatus.ONGOING:
            record.status = TransactionStatus.ONGOING
            record.transaction = self.transaction
            state.unfinished[self.transactional_id] = self.now_ms
            record.previous = None
        record.partitions.update(self.partitions)
        record.groups += [group for group in self.groups if group not in record.groups]
        record.updated_ms = self.now_ms
        return TransactionCommandResult(ErrorCode.NONE, record.producer)


class DecideTransaction(TransactionsCommand[TransactionCommandResult], tag="DecideTransaction"):
    """Records the producer's decision to commit or abort. A retry gets the same result.

    Errors: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS, and INVALID_TXN_STATE if there is no
    transaction or it had the opposite outcome.
    """

    transactional_id: str
    producer: ProducerEpoch
    committed: bool
    fresh_id: int | None
    """The producer ID to use if the producer's epochs are exhausted, or None to keep the current epoch. If set, the
    epoch is bumped per transaction, so that late requests cannot affect the next one (KIP-890).
    """
    now_ms: int

    def apply(self, state: TransactionTable) -> TransactionCommandResult:
        record = state.ids.get(self.transactional_id)
        if record is None:
            return TransactionCommandResult(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        is_current = self.producer == record.producer
        is_before_bump = self.producer == record.previous and record.status is not TransactionStatus.EMPTY
        if is_current and record.status is TransactionStatus.ONGOING:
            record.marker = self.producer
            if self.fresh_id is not None:
                record.marker = self.producer._replace(epoch=self.producer.epoch + 1)
                self._bump_epoch(record, self.fresh_id)
            record.status = TransactionStatus.PREPARE_COMMIT if self.committed else TransactionStatus.PREPARE_ABORT
            record.updated_ms = self.now_ms
        elif is_current and self.fresh_id is not None:
            if record.is_prepared:
                return TransactionCommandResult(ErrorCode.CONCURRENT_TRANSACTIONS)
            if self.committed:
                return TransactionCommandResult(ErrorCode.INVALID_TXN_STATE)
            # The producer cannot know whether a transaction has started. A new epoch guarantees that none has.
            self._bump_epoch(record, self.fresh_id)
            record.status = TransactionStatus.COMPLETE_ABORT
            record.updated_ms = self.now_ms
        elif is_current or is_before_bump:
            # The request is a retry, so it must match the recorded outcome.
            matching_statuses = _COMMIT if self.committed else _ABORT
            if record.status not in matching_statuses:
                return TransactionCommandResult(ErrorCode.INVALID_TXN_STATE)
        else:
            return TransactionCommandResult(check_producer(record, self.producer))
        return TransactionCommandResult(ErrorCode.NONE, record.producer)

    def _bump_epoch(self, record: TransactionalIdState, fresh_id: int) -> None:
        record.previous = self.producer
        record.producer = _next_epoch(self.producer, fresh_id)


class AbortTransaction(TransactionsCommand[ErrorCode], tag="AbortTransaction"):
    """Aborts a transaction and fences its producer, after a timeout or on an operator's request.

    Returns TRANSACTIONAL_ID_NOT_FOUND, INVALID_TXN_STATE if it is no longer open, or NONE.
    """

    transactional_id: str
    transaction: int
    now_ms: int

    def apply(self, state: TransactionTable) -> ErrorCode:
        record = state.ids.get(self.transactional_id)
        if record is None:
            return ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        if record.status is not TransactionStatus.ONGOING or record.transaction != self.transaction:
            return ErrorCode.INVALID_TXN_STATE
        _abort(record, self.now_ms)
        return ErrorCode.NONE


class CompleteTransaction(TransactionsCommand[None], tag="CompleteTransaction"):
    """Records that all partitions and groups have received the transaction's outcome."""

    transactional_id: str
    transaction: int
    now_ms: int

    def apply(self, state: TransactionTable) -> None:
        record = state.ids.get(self.transactional_id)
        if record is None or not record.is_prepared or record.transaction != self.transaction:
            return
        is_committed = record.status is TransactionStatus.PREPARE_COMMIT
        record.status = TransactionStatus.COMPLETE_COMMIT if is_committed else TransactionStatus.COMPLETE_ABORT
        record.updated_ms = self.now_ms
        record.partitions = {}
        record.groups = []
        record.marker = None
        del state.unfinished[self.transactional_id]


class ExpireTransactionalIds(TransactionsCommand[None], tag="ForgetTransactionalIds"):
    """Deletes the transactional IDs that have been unused since a given time."""

    unused_since_ms: int

    def apply(self, state: TransactionTable) -> None:
        for name, record in tuple(state.ids.items()):
            if record.updated_ms < self.unused_since_ms and name not in state.unfinished:
                del state.ids[name]


class DeleteTransactionalIds(TransactionsCommand[None], tag="DeleteTransactionalIds"):
    """Deletes all transactional IDs after `orrery recover`, so that each continues with a new producer ID."""

    def apply(self, state: TransactionTable) -> None:
        state.ids.clear()
        state.unfinished.clear()


def check_producer(record: TransactionalIdState | None, producer: ProducerEpoch) -> ErrorCode:
    """Checks whether a producer may start or add to a transaction.

    Returns INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS or NONE.
    """
    if record is None or producer.id != record.producer.id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    if producer.epoch != record.producer.epoch:
        return ErrorCode.PRODUCER_FENCED
    return ErrorCode.CONCURRENT_TRANSACTIONS if record.is_prepared else ErrorCode.NONE


def _abort(record: TransactionalIdState, now_ms: int) -> None:
    """Moves the transaction to PrepareAbort and fences its producer."""
    record.producer = record.marker = record.producer._replace(epoch=record.producer.epoch + 1)
    record.previous = None
    record.status = TransactionStatus.PREPARE_ABORT
    record.updated_ms = now_ms


def _next_epoch(producer: ProducerEpoch, fresh_id: int) -> ProducerEpoch:
    if producer.epoch >= CLIENT_EPOCH_MAX:
        return ProducerEpoch(fresh_id, 0)
    return producer._replace(epoch=producer.epoch + 1)
