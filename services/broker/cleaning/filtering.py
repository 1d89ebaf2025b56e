"""Decides which records compaction keeps: the latest one for each key. Offsets never change.

- A tombstone (a record without a value) deletes its key. It is kept for `delete.retention.ms` after the first
  compaction that sees it, so that consumers can observe it. The delete horizon is stored in its batch (KIP-534).
- Records of aborted transactions are removed immediately. A transaction marker expires like a tombstone, once a
  compaction has found no records of its transaction.
- Records without a key and undecodable batches are kept, so compaction never loses acknowledged data.

The result depends only on the log and the arguments, so all replicas produce identical bytes.
"""

from bisect import bisect_right
from collections.abc import Iterable
from hashlib import blake2b
from operator import attrgetter

from services.broker.shard.producers import AbortedTransaction
from services.broker.wire.batch import COMPRESSION_MASK, DELETE_HORIZON, BatchHeader
from services.broker.wire.codec import MalformedMessage
from services.broker.wire.records import (
    RecordSpan,
    build_batch,
    decompress_payload,
    iter_record_spans,
    rebase_timestamp,
    record_timestamp,
)
from storage.log import Buffer

_DIGEST_BYTES = 32
_TIMESTAMP_MS_MAX = 2**63 - 1
_first_offset = attrgetter("first_offset")


class AbortedTransactionIndex:
    """A membership test for batches of aborted transactions."""

    def __init__(self, transactions: Iterable[AbortedTransaction]) -> None:
        """Indexes `transactions`, which must be in the order of their markers."""
        self._by_producer: dict[int, list[AbortedTransaction]] = {}
        for transaction in transactions:
            self._by_producer.setdefault(transaction.producer_id, []).append(transaction)

    def __contains__(self, header: BatchHeader) -> bool:
        if not header.is_transactional:
            return False
        transactions = self._by_producer.get(header.producer_id, [])
        started_count = bisect_right(transactions, header.base_offset, key=_first_offset)
        return started_count > 0 and header.base_offset < transactions[started_count - 1].last_offset


class LatestOffsetMap:
    """A bounded map from each key to its latest offset in a range of the log."""

    def __init__(self, aborted: AbortedTransactionIndex, keys_max: int) -> None:
        self._aborted = aborted
        self._keys_max = keys_max
        self._offsets: dict[bytes, int] = {}

    def add(self, header: BatchHeader, batch: Buffer) -> bool:
        """Adds a batch's keys and offsets. Returns False, adding nothing, if the map has its maximum key count."""
        if len(self._offsets) >= self._keys_max:
            return False
        if not header.is_control and header not in self._aborted:
            base = header.base_offset
            try:
                records = iter_record_spans(decompress_payload(batch, header), header)
                offsets = {
                    _key_or_digest(span.key): base + span.offset_delta for span in records if span.key is not None
                }
            except MalformedMessage:
                # The batch is undecodable, so older records remain the latest readable ones.
                return True
            self._offsets.update(offsets)
        return True

    def has_newer_record(self, key: bytes, offset: int) -> bool:
        return self._offsets.get(_key_or_digest(key), -1) > offset


def _key_or_digest(key: bytes) -> bytes:
    """Returns a short key itself, or the digest of a long one. Digests are longer than all unhashed keys."""
    return key if len(key) < _DIGEST_BYTES else blake2b(key, digest_size=_DIGEST_BYTES).digest()


class CompactionFilter:
    """Filters batches for compaction. It must receive all batches of a log in order, from the first."""

    def __init__(
        self, newest: LatestOffsetMap, aborted: AbortedTransactionIndex, now_ms: int, delete_retention_ms: int
    ) -> None:
        self.removed_markers: list[int] = []
        self._newest = newest
        self._aborted = aborted
        self._now_ms = now_ms
        self._new_horizon_ms = min(now_ms + delete_retention_ms, _TIMESTAMP_MS_MAX)
        self._in_transaction: set[int] = set()
        """The producers that have records in their current transaction."""

    def filter(self, header: BatchHeader, batch: Buffer) -> Buffer | None:
        """Returns the retained part of a batch: the same object if all is kept, None if nothing is."""
        has_horizon = bool(header.attributes & DELETE_HORIZON)
        # A batch with a delete horizon stores it in `base_timestamp`.
        is_past_horizon = has_horizon and header.base_timestamp <= self._now_ms
        if header.is_control:
            if header.producer_id in self._in_transaction:
                self._in_transaction.remove(header.producer_id)
                return batch
            if is_past_horizon:
                self.removed_markers.append(header.base_offset)
                return None
        elif not header.record_count:
            return None
        elif header.is_transactional:
            self._in_transaction.add(header.producer_id)
            if header in self._aborted:
                return None
        try:
            payload = decompress_payload(batch, header)
            retained = [
                span
                for span in iter_record_spans(payload, header)
                if header.is_control or self._should_retain(header, span, is_past_horizon)
            ]
        except MalformedMessage:
            return batch
        if not retained:
            return None
        needs_horizon = False
        if not has_horizon:
            # Markers and tombstones expire. A tombstone has a key and a negative value size.
            needs_horizon = header.is_control or any(span.key is not None and span.value_bytes < 0 for span in retained)
        if len(retained) == header.record_count and not needs_horizon:
            return batch
        return self._rebuild_batch(header, payload, retained, needs_horizon)

    def _should_retain(self, header: BatchHeader, span: RecordSpan, is_past_horizon: bool) -> bool:
        if span.key is None:
            return True
        is_tombstone = span.value_bytes < 0
        if is_tombstone and is_past_horizon:
            return False
        return not self._newest.has_newer_record(span.key, header.base_offset + span.offset_delta)

    def _rebuild_batch(
        self, header: BatchHeader, payload: bytes, retained: list[RecordSpan], needs_horizon: bool
    ) -> bytes:
        new_header = header._replace(
            record_count=len(retained), max_timestamp=max(record_timestamp(header, span) for span in retained)
        )
        if not needs_horizon:
            return build_batch(new_header, b"".join(payload[span.start : span.end] for span in retained))
        shift_ms = self._new_horizon_ms - header.base_timestamp
        new_header = new_header._replace(
            attributes=header.attributes | DELETE_HORIZON, base_timestamp=self._new_horizon_ms
        )
        return build_batch(new_header, b"".join(rebase_timestamp(payload, span, shift_ms) for span in retained))


def empty_batch(header: BatchHeader) -> bytes:
    """Returns an empty batch with the same offset range, so that consumers advance past it."""
    attributes = header.attributes & ~(COMPRESSION_MASK | DELETE_HORIZON)
    return build_batch(header._replace(attributes=attributes, base_timestamp=-1, record_count=0), b"")
