"""Makes a restored broker consistent, because a backup reads the shards one after another, under traffic.

Transaction decisions were paused during the backup, so each transaction has ended in all shards or in none. Open
transactions are aborted, because their producers may never return. Group offsets are clamped to the log end offsets.
"""

from collections.abc import Container, Iterator, Mapping
from typing import Any, TypeVar

import msgspec

from cluster.replica.commands import Command, encode
from services.broker.catalog import PRODUCER_IDS_TO_SKIP, AllocateProducerIds
from services.broker.groups.offsets import EndTxnOffsets
from services.broker.groups.records import ConsumerGroupsState
from services.broker.shard.checkpoint import Snapshot
from services.broker.shard.machine import ShardSectionId
from services.broker.shard.partitions import EndTransaction
from services.broker.transactions.records import AbortTransaction, TransactionStatus, TransactionTable

StateT = TypeVar("StateT", bound=msgspec.Struct)


def fix_up_restored_shards(shards: Mapping[int, Snapshot], now_ms: int) -> dict[int, list[bytes]]:
    """Clamps consumer group offsets to the restored logs in place. Returns each shard's initial commands."""
    ends = {(each.topic_id, each.number): each.log.end for shard in shards.values() for each in shard.partitions}
    decided = set()
    for shard in shards.values():
        for record in _decode_section(shard, ShardSectionId.TRANSACTIONS, TransactionTable).ids.values():
            if record.is_prepared:
                decided.add(record.producer.id)
        groups = _decode_section(shard, ShardSectionId.GROUPS, ConsumerGroupsState)
        for topic in (topic for group in groups.groups.values() for topic in group.offsets.values()):
            for number, offset in topic.partitions.items():
                end = ends.get((topic.id, number), 0)
                topic.partitions[number] = msgspec.structs.replace(offset, offset=min(offset.offset, end))
        if ShardSectionId.GROUPS in shard.sections:
            shard.sections[ShardSectionId.GROUPS] = msgspec.msgpack.encode(groups)
    return {
        group: [each.prefix + encode(each) for each in _post_restore_commands(shard, decided, now_ms)]
        for group, shard in shards.items()
    }


def _post_restore_commands(shard: Snapshot, decided: Container[int], now_ms: int) -> Iterator[Command[Any, Any]]:
    """Yields the commands that a shard applies first after a restore. `decided` holds the IDs of the producers whose
    transaction the coordinator will complete.
    """
    if ShardSectionId.CATALOG in shard.sections:
        yield AllocateProducerIds(PRODUCER_IDS_TO_SKIP)
    for name, record in _decode_section(shard, ShardSectionId.TRANSACTIONS, TransactionTable).ids.items():
        if record.status is TransactionStatus.ONGOING:
            yield AbortTransaction(name, record.transaction, now_ms)
    for each in shard.partitions:
        for number, producer in each.producers.known.items():
            if producer.is_open and number not in decided:
                key = each.topic_id, each.number
                yield EndTransaction(number, producer.epoch, None, False, [key], 0, now_ms)
    for number, opened in _decode_section(shard, ShardSectionId.GROUPS, ConsumerGroupsState).transactions.items():
        if number not in decided:
            yield EndTxnOffsets(number, opened.producer_epoch, opened.transaction, committed=False)


def _decode_section(shard: Snapshot, section: ShardSectionId, kind: type[StateT]) -> StateT:
    saved = shard.sections.get(section)
    return kind() if saved is None else msgspec.msgpack.decode(saved, type=kind)
