"""The partitions of a shard: their logs and their producer state.

Offsets are assigned when a batch is applied, so they are the same on every replica and a batch that was proposed twice
has one offset. Applied batches have been synced by a quorum, so readers may see all of them.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from cluster.replica.commands import Command, ResultT_co, StateCodec
from services.broker.errors import ErrorCode
from services.broker.shard.machine import ShardSectionId
from services.broker.shard.producers import DuplicateBatch, PartitionProducers
from services.broker.wire.batch import LOG_APPEND_TIME, BatchHeader, parse_header_at, with_base_offset
from services.broker.wire.records import build_transaction_marker
from storage.log import Log, LogOptions, LogState, LogStore

PartitionKey = tuple[bytes, int]
"""Topic ID and partition number."""
QUEUE_LOG = -1
"""The partition number that identifies a queue's log, whose topic ID is the queue's ID."""

_APPEND_TAG = 0
"""The first byte of an append command. No other command starts with it."""
_APPEND = struct.Struct(">BqiI")
"""The header of an append command: `_APPEND_TAG`, the time in milliseconds, the leader epoch and the batch count."""
_CLOCK_OFFSET_TAG = 1
_CLOCK_OFFSET = struct.Struct(">Bq")
"""The prefix of an append command after an advance of the clock: the tag, and the clock's offset in milliseconds."""
_BATCH = struct.Struct(">16siI")
"""The header of each batch in an append command: topic ID, partition number and batch length."""


class AppendResult(NamedTuple):
    """The result of appending a batch."""

    error: ErrorCode
    base_offset: int = -1
    log_start: int = -1
    time_ms: int = -1
    """The log append time if the batch uses it, otherwise -1."""


class EpochEntry(msgspec.Struct, frozen=True, array_like=True):
    """A leader epoch and its start offset."""

    epoch: int
    start: int


class CommittedCompaction(msgspec.Struct, frozen=True, array_like=True):
    """A committed log compaction. Replicas execute it at different times, with identical results."""

    end: int
    """The compaction covers the segments before this offset."""
    now_ms: int
    delete_retention_ms: int
    start: int
    """The log start offset when the compaction was committed."""
    segment_bytes: int


class PartitionRecord(msgspec.Struct, frozen=True):
    """The metadata of a partition, as stored in a checkpoint."""

    topic_id: bytes
    number: int
    log: LogState
    producers: PartitionProducers
    epochs: list[EpochEntry]
    compactions: list[CommittedCompaction] = []
    clean_to: int = 0

    @property
    def log_name(self) -> str:
        return log_name(self.topic_id, self.number)


def log_name(topic_id: bytes, number: int) -> str:
    """Returns the name of a partition's log."""
    return f"{topic_id.hex()}-{number}"


def parse_log_name(log_name: str) -> PartitionKey:
    """Returns the partition key for a log name."""
    topic_id, _, number = log_name.partition("-")
    return bytes.fromhex(topic_id), int(number)


@dataclass(slots=True)
class Throughput:
    """The records that this process has accepted from producers and returned to consumers. Not replicated."""

    received_records: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


@dataclass(slots=True, eq=False)
class Partition:
    """This broker's replica of one partition: its log, producer state and leader epochs."""

    key: PartitionKey
    log: Log
    producers: PartitionProducers
    epochs: list[EpochEntry]
    compactions: list[CommittedCompaction] = field(default_factory=list)
    """The committed log compactions that this replica has not executed yet."""
    clean_to: int = 0
    """The first dirty offset. Earlier records have been compacted."""
    watchers: dict[Callable[[], None], None] = field(default_factory=dict)
    """Callbacks that run after each append. A set would order them by address, which a seed does not determine."""
    throughput: Throughput = field(default_factory=Throughput)

    @property
    def last_stable_offset(self) -> int:
        """The offset up to which read-committed consumers may read. DeleteRecords can pass an open transaction."""
        return max(self.log.start, self.producers.last_stable_offset(self.log.end))

    def append(self, batch: memoryview, header: BatchHeader, timestamp_ms: int) -> None:
        """Assigns the next offsets and the current leader epoch to a batch, and appends it to the log.

        Retention counts from `timestamp_ms`, which must not be earlier than the batch's timestamps.
        """
        end = self.log.end
        self.log.append(
            with_base_offset(batch, header, end, self.epochs[-1].epoch),
            end + header.last_offset_delta,
            timestamp_ms,
        )
        for notify in tuple(self.watchers):
            notify()

    def leader_epoch_at(self, offset: int) -> int:
        """Returns the leader epoch of an offset: the latest epoch for the log end, and -1 for offset -1."""
        return next((entry.epoch for entry in reversed(self.epochs) if entry.start <= offset), -1)

    def advance_log_start(self, offset: int) -> None:
        """Advances the log start offset, retaining the files that the next pending compaction needs."""
        offset = max(offset, self.log.start)
        needed = self.compactions[0].start if self.compactions else offset
        self.log.advance_start(offset, files_from=needed)
        self.producers.on_log_start_advanced(needed)

    def end_offset_for_epoch(self, epoch: int) -> EpochEntry:
        """Returns the largest leader epoch not above `epoch`, and the offset at which it ends (KIP-101).

        As in Kafka, an epoch that precedes all records ends where they begin.
        """
        if epoch < 0:
            return EpochEntry(-1, -1)
        result = EpochEntry(epoch, self.epochs[0].start if self.epochs else self.log.end)
        # An epoch ends where the next one starts, and the last one at the end of the log.
        ends = [entry.start for entry in self.epochs[1:]]
        ends.append(self.log.end)
        # A partition without records has an end but no epoch.
        for entry, end in zip(self.epochs, ends, strict=False):
            if entry.epoch <= epoch:
                result = EpochEntry(entry.epoch, end)
        return result


class Partitions:
    """The replicated state of all partitions in one shard."""

    def __init__(self, store: LogStore, records: Sequence[PartitionRecord]) -> None:
        """Loads the partitions in a checkpoint's `records`. `store` must have opened their logs."""
        self._store = store
        self._codec = StateCodec(Partitions)
        self._partitions: dict[PartitionKey, Partition] = {}
        self.load(records)

    def load(self, records: Sequence[PartitionRecord]) -> None:
        """Replaces all partitions with `records`, and wakes their waiters. The store must have opened the logs."""
        loaded = {}
        for record in records:
            key = (record.topic_id, record.number)
            log = self._store.logs[record.log_name]
            loaded[key] = Partition(
                key, log, record.producers, record.epochs, list(record.compactions), record.clean_to
            )
        replaced = self._partitions
        self._partitions = loaded
        for key, partition in replaced.items():
            if key in loaded:
                loaded[key].throughput = partition.throughput
            for notify in tuple(partition.watchers):
                notify()

    def get(self, topic_id: bytes, number: int) -> Partition | None:
        """Returns a partition, or None if it has not been created on this replica."""
        return self._partitions.get((topic_id, number))

    def size_bytes(self, topic_id: bytes, number: int) -> int:
        partition = self.get(topic_id, number)
        return self._store.size_bytes(partition.log.name) if partition is not None else 0

    def __iter__(self) -> Iterator[Partition]:
        return iter(self._partitions.values())

    @property
    def are_segments_intact(self) -> bool:
        return not self._store.corrupt_segments

    def apply(self, command: memoryview) -> object:
        if command and command[0] == _APPEND_TAG:
            return self._apply_append(command, 0)
        if command and command[0] == _CLOCK_OFFSET_TAG:
            _, clock_offset_ms = _CLOCK_OFFSET.unpack_from(command)
            return self._apply_append(command[_CLOCK_OFFSET.size :], clock_offset_ms)
        return self._codec.apply(command, self)

    def get_or_create(self, topic_id: bytes, number: int) -> Partition:
        key = (topic_id, number)
        partition = self._partitions.get(key)
        if partition is None:
            log = self._store.create(log_name(topic_id, number))
            partition = self._partitions[key] = Partition(key, log, PartitionProducers(), [])
        return partition

    def _apply_append(self, command: memoryview, clock_offset_ms: int) -> list[AppendResult]:
        _, now_ms, epoch, count = _APPEND.unpack_from(command)
        position = _APPEND.size
        results = []
        for _ in range(count):
            topic_id, number, length = _BATCH.unpack_from(command, position)
            position += _BATCH.size
            batch = command[position : position + length]
            position += length
            partition = self.get_or_create(topic_id, number)
            results.append(self.append_batch(partition, batch, epoch, now_ms, clock_offset_ms))
        return results

    def append_batch(
        self, partition: Partition, batch: memoryview, epoch: int, now_ms: int, clock_offset_ms: int = 0
    ) -> AppendResult:
        """Checks a batch against the producer state, assigns its offsets and appends it."""
        header = parse_header_at(batch)
        log = partition.log
        uses_append_time = header.attributes & LOG_APPEND_TIME
        verdict = partition.producers.check(header)
        if isinstance(verdict, DuplicateBatch):
            time_ms = verdict.appended_ms if uses_append_time else -1
            return AppendResult(ErrorCode.NONE, verdict.base_offset, log.start, time_ms)
        if verdict is not ErrorCode.NONE:
            return AppendResult(verdict)
        # A re-proposed command may be applied after those of a later leader.
        if not partition.epochs or epoch > partition.epochs[-1].epoch:
            partition.epochs.append(EpochEntry(epoch, log.end))
        base_offset = log.end
        partition.producers.record_append(header, base_offset, now_ms)
        timestamp_ms = header.max_timestamp
        if clock_offset_ms and timestamp_ms < now_ms:
            # The producer's clock has not been advanced, which must not make its records older.
            timestamp_ms = min(timestamp_ms + clock_offset_ms, now_ms)
        partition.append(batch, header, timestamp_ms)
        time_ms = header.max_timestamp if uses_append_time else -1
        return AppendResult(ErrorCode.NONE, base_offset, log.start, time_ms)

    def drop(self, partition: Partition) -> None:
        del self._partitions[partition.key]
        self._store.drop(partition.log.name)

    def checkpoint_records(self) -> list[PartitionRecord]:
        # Skip unused partitions: a read creates one too, but not on every replica.
        return [
            PartitionRecord(
                *partition.key,
                partition.log.capture_state(),
                partition.producers,
                partition.epochs,
                partition.compactions,
                partition.clean_to,
            )
            for partition in self
            if partition.log.end or partition.producers.known
        ]


def encode_append_command(
    batches: Sequence[tuple[PartitionKey, memoryview]], epoch: int, now_ms: int, clock_offset_ms: int = 0
) -> bytes:
    """Encodes a command that appends batches from `parse_produced_batch` and returns `AppendResult`s."""
    parts: list[bytes | memoryview] = [bytes((ShardSectionId.PARTITIONS,))]
    if clock_offset_ms:
        parts.append(_CLOCK_OFFSET.pack(_CLOCK_OFFSET_TAG, clock_offset_ms))
    parts.append(_APPEND.pack(_APPEND_TAG, now_ms, epoch, len(batches)))
    for (topic_id, number), batch in batches:
        parts += (_BATCH.pack(topic_id, number, len(batch)), batch)
    return b"".join(parts)


class PartitionsCommand(Command[Partitions, ResultT_co]):
    """A replicated command that modifies the partitions of a shard."""

    prefix = bytes((ShardSectionId.PARTITIONS,))


class AdvanceLogStart(PartitionsCommand[None], tag="AdvanceStart"):
    """Advances log start offsets, for retention or DeleteRecords."""

    starts: list[tuple[bytes, int, int]]
    """The (topic ID, partition, new log start offset) of each partition to update."""

    def apply(self, state: Partitions) -> None:
        for topic_id, number, offset in self.starts:
            partition = state.get(topic_id, number)
            if partition is not None:
                partition.advance_log_start(min(offset, partition.log.end))


class DropTopics(PartitionsCommand[None], tag="DropTopics"):
    """A command that removes the partitions of deleted topics."""

    topic_ids: list[bytes]

    def apply(self, state: Partitions) -> None:
        deleted = set(self.topic_ids)
        for partition in list(state):
            topic_id, _ = partition.key
            if topic_id in deleted:
                state.drop(partition)


class ScheduleCompactions(PartitionsCommand[None], tag="Compact"):
    """A command that schedules log compactions of partitions. Every replica executes them (`cleaning/`)."""

    now_ms: int
    ends: list[tuple[bytes, int, int, int]]
    """One tuple per compaction: topic ID, partition, end offset of the range, and `delete.retention.ms`."""

    def apply(self, state: Partitions) -> None:
        for topic_id, number, end, delete_retention_ms in self.ends:
            partition = state.get(topic_id, number)
            if partition is not None:
                start = partition.log.start
                options = partition.log.options
                partition.compactions.append(
                    CommittedCompaction(end, self.now_ms, delete_retention_ms, start, options.segment_bytes)
                )


class ConfigureLogs(PartitionsCommand[None], tag="ConfigureLogs"):
    """A command that sets the segment rolling options of partition logs. It skips empty logs."""

    options: list[tuple[bytes, int, LogOptions]]

    def apply(self, state: Partitions) -> None:
        for topic_id, number, options in self.options:
            partition = state.get(topic_id, number)
            # An empty partition may exist on only some replicas.
            if partition is not None and partition.log.end:
                partition.log.options = options


class OpenTransaction(PartitionsCommand[ErrorCode], tag="OpenTransaction"):
    """Opens a producer's transaction in the given partitions. Returns NONE, INVALID_PRODUCER_EPOCH, or
    INVALID_TXN_STATE if the transaction has ended.
    """

    producer_id: int
    producer_epoch: int
    transaction: int
    """The coordinator's transaction number, which increases with each transaction of a producer."""
    partitions: list[PartitionKey]
    now_ms: int

    def apply(self, state: Partitions) -> ErrorCode:
        for key in self.partitions:
            producers = state.get_or_create(*key).producers
            error = producers.begin_transaction(self.producer_id, self.producer_epoch, self.transaction, self.now_ms)
            if error is not ErrorCode.NONE:
                return error
        return ErrorCode.NONE


class EndTransaction(PartitionsCommand[None], tag="EndTransaction"):
    """A command that writes a transaction's commit or abort marker to each partition in which it is open."""

    producer_id: int
    producer_epoch: int
    """The transaction's epoch, or the later epoch that fences its producer."""
    transaction: int | None
    """The number of the transaction to end, or None to end the producer's open transaction."""
    committed: bool
    partitions: list[PartitionKey]
    coordinator_epoch: int
    now_ms: int

    def apply(self, state: Partitions) -> None:
        marker = build_transaction_marker(
            self.producer_id, self.producer_epoch, self.committed, self.coordinator_epoch, self.now_ms
        )
        for key in self.partitions:
            partition = state.get(*key)
            if partition is None:
                continue
            needs_marker = partition.producers.end_transaction(
                self.producer_id, self.producer_epoch, self.committed, partition.log.end, self.now_ms, self.transaction
            )
            if needs_marker:
                partition.append(memoryview(marker), parse_header_at(marker), self.now_ms)


class ForgetProducers(PartitionsCommand[None], tag="ForgetProducers"):
    """Removes the producers without an open transaction, so that their next batches may have any sequence number."""

    def apply(self, state: Partitions) -> None:
        for partition in state:
            producers = partition.producers
            producers.known = {number: producer for number, producer in producers.known.items() if producer.is_open}


class AbortOpenTransactions(PartitionsCommand[None], tag="AbortOpenTransactions"):
    """Aborts the open transactions of all partitions after `orrery recover`, which may have lost their outcomes."""

    def apply(self, state: Partitions) -> None:
        for partition in state:
            producers = partition.producers.known
            open_producers = {producer_id: producer for producer_id, producer in producers.items() if producer.is_open}
            for producer_id, producer in open_producers.items():
                abort = EndTransaction(
                    producer_id,
                    producer.epoch,
                    transaction=None,
                    committed=False,
                    partitions=[partition.key],
                    coordinator_epoch=0,
                    now_ms=producer.seen_ms,
                )
                abort.apply(state)
