"""Tests the commands of `orrery recover` on shards that have entries whose causes the other Raft groups have lost."""

from services.broker.catalog import CATALOG_GROUP
from services.broker.errors import ErrorCode
from services.broker.groups.offsets import BeginTxnOffsets, ClampOffsets, CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.operations.backup import BrokerBackup
from services.broker.queues.commands import CreateQueue
from services.broker.queues.records import MOVE_DEDUP_PREFIX, QueueSettings, SendOptions
from services.broker.recovery import OffsetRecovery
from services.broker.shard.partitions import OpenTransaction
from services.broker.transactions.records import ProducerEpoch
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated, running_transaction_coordinator
from tests.unit.services.broker.transactions.test_coordinator import PARTITIONS, init, transact

TOPIC_ID = b"t" * 16


async def recover(broker: LocalBroker) -> None:
    for group, shard in enumerate((broker.node.catalog_shard, *broker.node.shards), CATALOG_GROUP):
        for command in BrokerBackup("broker").recovery_commands(group):
            await shard.propose_encoded(command)


def test_new_producer_is_not_deduplicated_against_a_lost_one() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            await broker.write(0, ProducerEpoch(broker.node.catalog.next_producer_id, 0), 0, attributes=0)
            await recover(broker)
            producer = (await coordinator.init_producer(None, 0, None)).producer
            assert (await broker.write(0, producer, 0, attributes=0)).base_offset == 1

    run_simulated(main)


def test_transactional_id_is_usable_if_its_coordinator_has_lost_transactions() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
            old = await init(coordinator)
            now_ms = broker.node.now_ms()
            await broker.node.shards[0].propose(OpenTransaction(*old, 5, [(TOPIC_ID, 0)], now_ms))
            await broker.node.shard_for_key("g").propose(BeginTxnOffsets(*old, 5, "g"))
            await broker.write(0, old, 0)
            await recover(broker)
            partition = broker.partition(0)
            assert (partition.last_stable_offset, len(partition.producers.aborts)) == (2, 1)
            assert not broker.node.shard_for_key("g").groups.transactions
            rejected = await coordinator.add_partitions("x", old, PARTITIONS)
            assert rejected.error is ErrorCode.INVALID_PRODUCER_ID_MAPPING
            producer = await init(coordinator, old)
            await transact(broker, coordinator, producer)
            await coordinator.end_transaction("x", producer, committed=True, next_epoch=False)
            assert (partition.last_stable_offset, len(partition.producers.aborts)) == (4, 1)

    run_simulated(main)


def test_offsets_are_clamped_once_and_only_beyond_the_log_end() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            shard = broker.node.shard_for_key("g")
            recovery = OffsetRecovery(broker.node)
            for number in (0, 1):
                for sequence in range(2):
                    await broker.write(number, ProducerEpoch(1, 0), sequence, attributes=0)
            offsets = {number: Offset(offset, 1, "", 0) for number, offset in enumerate((7, 1, 7))}
            await shard.propose(CommitOffsets("g", -1, {"t": TopicOffsets(TOPIC_ID, offsets)}))
            stored = shard.groups.groups["g"].offsets["t"].partitions
            await recovery.complete()
            assert [each.offset for each in stored.values()] == [7, 1, 7]
            await recover(broker)
            await recovery.complete()
            await shard.propose(ClampOffsets([("g", "t", 0, 0)], is_last=True))
            assert [each.offset for each in stored.values()] == [2, 1, 0]

    run_simulated(main)


def test_queue_accepts_a_moved_message_whose_number_is_reused() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            shard = broker.node.shards[0]
            options = [SendOptions(dedup=each) for each in (f"{MOVE_DEDUP_PREFIX}1", "a")]
            await shard.propose(CreateQueue("q", b"q" * 16, QueueSettings(), 0))
            queue = shard.queues.queues["q"]
            assert queue.send(0, 2, options, 0) == [0, 1]
            await recover(broker)
            assert queue.send(2, 2, options, 0) == [2, 1]

    run_simulated(main)
