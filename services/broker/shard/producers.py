"""A partition's state for idempotent and transactional producers.

A producer numbers its records from 0 in each partition and epoch, so that duplicates and gaps are detected (KIP-98,
KIP-360).

The transaction coordinator opens a transaction in a partition before the producer may write there, and ends it with a
marker. A late batch finds no open transaction and is rejected, so no transaction hangs. KIP-890 achieves the same by
querying the coordinator on the first batch.
"""

from bisect import bisect_left
from itertools import islice
from typing import NamedTuple

import msgspec

from services.broker.errors import ErrorCode
from services.broker.wire.batch import NO_PRODUCER, BatchHeader

SEQUENCE_MODULUS = 2**31
"""Sequence numbers wrap to 0 at this value."""
BATCHES_KEPT = 5
"""The number of batches remembered per producer to detect retries. It equals the maximum in flight."""
PRODUCER_IDLE_MS_MAX = 86_400_000
"""Milliseconds of inactivity after which a producer's state is removed (`producer.id.expiration.ms`)."""
PRODUCERS_MAX = 10_000
"""Maximum producers tracked per partition. Above it, the longest-idle ones are evicted before they expire."""


class DuplicateBatch(NamedTuple):
    """The result for a batch that has already been written."""

    base_offset: int
    appended_ms: int


class WrittenBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The sequence numbers, offset and append time of a batch that a producer wrote to the log."""

    first_sequence: int
    last_sequence: int
    base_offset: int
    appended_ms: int


class ProducerState(msgspec.Struct, array_like=True):
    """The state of a producer in its latest epoch."""

    epoch: int
    next_sequence: int | None = None
    """The producer's next expected sequence number, or None if it is unknown and any number is accepted."""
    in_sequence: int = 0
    """The number of consecutive sequence numbers before `next_sequence` that are known to be written."""
    batches: list[WrittenBatch] = []
    """The producer's most recently written record batches, oldest first."""
    transaction: int = 0
    """The number of the producer's last transaction in this partition. Transaction numbers increase."""
    is_open: bool = False
    """Whether the transaction with the number `transaction` is open."""
    seen_ms: int = 0
    """The time of the producer's last activity, from which its expiry is measured."""


class AbortedTransaction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An aborted transaction, whose records read-committed consumers skip."""

    producer_id: int
    first_offset: int
    last_offset: int
    """The offset of the abort marker that ends the transaction."""
    last_stable_offset: int
    """The last stable offset after the abort. Transactions aborted later start at or after it."""


class PartitionProducers(msgspec.Struct):
    """The epoch, sequence and transaction state of all producers of one partition."""

    known: dict[int, ProducerState] = {}
    """Producers by ID, longest idle first."""
    transactions: dict[int, int] = {}
    """The first offsets of the open transactions that have any records, by producer id and in ascending order."""
    aborts: list[AbortedTransaction] = []
    """The partition's aborted transactions, in the order of their abort markers."""

    def check(self, header: BatchHeader) -> ErrorCode | DuplicateBatch:
        """Returns `ErrorCode.NONE` if the batch may be appended, a `DuplicateBatch` for a retry, or an error code."""
        if header.producer_id == NO_PRODUCER:
            return ErrorCode.NONE
        if header.producer_epoch < 0 or header.base_sequence < 0:
            return ErrorCode.INVALID_RECORD
        producer = self.known.get(header.producer_id)
        if producer is not None:
            if header.producer_epoch < producer.epoch:
                return ErrorCode.INVALID_PRODUCER_EPOCH
            if header.producer_epoch > producer.epoch:
                if header.base_sequence != 0:
                    return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
            elif producer.next_sequence not in (None, header.base_sequence):
                return _classify_unexpected_sequence(producer, header)
        is_open = producer is not None and producer.is_open
        return ErrorCode.NONE if header.is_transactional == is_open else ErrorCode.INVALID_TXN_STATE

    def record_append(self, header: BatchHeader, base_offset: int, now_ms: int) -> None:
        """Updates the producer's state for an appended batch that passed `check`."""
        if header.producer_id == NO_PRODUCER:
            return
        producer = self._touch_producer(header.producer_id, header.producer_epoch, now_ms)
        last = _last_sequence(header)
        producer.next_sequence = (last + 1) % SEQUENCE_MODULUS
        # Capped at half the sequence space, so that past and future numbers stay distinguishable.
        producer.in_sequence = min(producer.in_sequence + header.last_offset_delta + 1, SEQUENCE_MODULUS // 2)
        producer.batches.append(WrittenBatch(header.base_sequence, last, base_offset, now_ms))
        del producer.batches[:-BATCHES_KEPT]
        if header.is_transactional:
            self.transactions.setdefault(header.producer_id, base_offset)
        self._expire_idle_producers(now_ms)

    def begin_transaction(self, producer_id: int, epoch: int, transaction: int, now_ms: int) -> ErrorCode:
        """Opens a transaction. Returns `ErrorCode.NONE`, INVALID_PRODUCER_EPOCH, or INVALID_TXN_STATE if it ended."""
        producer = self.known.get(producer_id)
        if producer is not None:
            if epoch < producer.epoch:
                return ErrorCode.INVALID_PRODUCER_EPOCH
            is_superseded = transaction < producer.transaction
            has_ended = transaction == producer.transaction and not producer.is_open
            if is_superseded or has_ended:
                return ErrorCode.INVALID_TXN_STATE
        producer = self._touch_producer(producer_id, epoch, now_ms)
        producer.transaction = transaction
        producer.is_open = True
        return ErrorCode.NONE

    def end_transaction(
        self, producer_id: int, epoch: int, committed: bool, offset: int, now_ms: int, transaction: int | None = None
    ) -> bool:
        """Ends the producer's transaction with the number `transaction`, or its open one if None.

        A later `epoch` fences the producer. Returns whether to write a marker at `offset`, the log end: False if the
        transaction has no records or has already ended.
        """
        producer = self.known.get(producer_id)
        if producer is None or not producer.is_open:
            return False
        is_other_transaction = transaction not in (None, producer.transaction)
        if epoch < producer.epoch or is_other_transaction:
            return False
        producer = self._touch_producer(producer_id, epoch, now_ms)
        producer.is_open = False
        first_offset = self.transactions.pop(producer_id, None)
        if first_offset is not None and not committed:
            stable = self.last_stable_offset(offset + 1)
            self.aborts.append(AbortedTransaction(producer_id, first_offset, offset, stable))
        return first_offset is not None

    def last_stable_offset(self, end: int) -> int:
        """Returns the offset before which all transactions have ended. `end` is the log end offset."""
        return next(iter(self.transactions.values()), end)

    def aborted_transactions(self, first_offset: int, last_offset: int) -> list[AbortedTransaction]:
        """Returns the aborted transactions that overlap the inclusive offset range."""
        overlapping = []
        start = bisect_left(self.aborts, first_offset, key=_marker_offset)
        for entry in islice(self.aborts, start, None):
            if entry.first_offset <= last_offset:
                overlapping.append(entry)
            if entry.last_stable_offset > last_offset:
                break
        return overlapping

    def on_log_start_advanced(self, start_offset: int) -> None:
        """Removes the aborted transactions that ended before the new log start offset."""
        del self.aborts[: bisect_left(self.aborts, start_offset, key=_marker_offset)]

    def _touch_producer(self, producer_id: int, epoch: int, now_ms: int) -> ProducerState:
        """Returns a producer's state and marks it as most recently used. A new epoch starts at sequence 0."""
        producer = self.known.pop(producer_id, None)
        if producer is None:
            producer = ProducerState(epoch)
        elif epoch != producer.epoch:
            producer = ProducerState(epoch, next_sequence=0, transaction=producer.transaction)
        producer.seen_ms = now_ms
        self.known[producer_id] = producer
        return producer

    def _expire_idle_producers(self, now_ms: int) -> None:
        while True:
            idlest = next((producer_id for producer_id, producer in self.known.items() if not producer.is_open), None)
            if idlest is None:
                return
            idle_ms = now_ms - self.known[idlest].seen_ms
            if len(self.known) <= PRODUCERS_MAX and idle_ms <= PRODUCER_IDLE_MS_MAX:
                return
            del self.known[idlest]


def _classify_unexpected_sequence(producer: ProducerState, header: BatchHeader) -> ErrorCode | DuplicateBatch:
    """Classifies a batch with an unexpected sequence number as a duplicate or as out of order."""
    last = _last_sequence(header)
    for batch in producer.batches:
        if (batch.first_sequence, batch.last_sequence) == (header.base_sequence, last):
            return DuplicateBatch(batch.base_offset, batch.appended_ms)
    # The batch is a duplicate if it lies entirely within the range known to be written.
    distance = ((producer.next_sequence or 0) - header.base_sequence) % SEQUENCE_MODULUS
    if header.last_offset_delta < distance <= producer.in_sequence:
        return ErrorCode.DUPLICATE_SEQUENCE_NUMBER
    return ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def _last_sequence(header: BatchHeader) -> int:
    return (header.base_sequence + header.last_offset_delta) % SEQUENCE_MODULUS


def _marker_offset(entry: AbortedTransaction) -> int:
    return entry.last_offset
