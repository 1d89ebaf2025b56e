"""Runs the Kafka scenarios with aiokafka: `aiokafka_session BOOTSTRAP`."""

import asyncio
import contextlib
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import GroupLoadInProgressError, MessageSizeTooLargeError, for_code

from tests.conformance.kafka.scenarios import (
    BAD_NAMES,
    CODECS,
    GOOD_NAMES,
    INFINITE_RETENTION,
    LARGE_BYTES,
    RECORDS_PER_CODEC,
    TIMEOUT_S,
    TOO_LARGE_BYTES,
    compressible,
    random_bytes,
    run_scenarios,
)

CLIENT = "aiokafka"


class Session:
    def __init__(self, bootstrap, admin, stack):
        self.bootstrap = bootstrap
        self.admin = admin
        self._stack = stack

    async def topic(self, name, partitions=1, **configs):
        made = await self.admin.create_topics([NewTopic(name, partitions, 3, topic_configs=configs)])
        ((_, code, *_),) = made.topic_errors
        if code:
            raise for_code(code)(name)
        return name

    async def producer(self, **options):
        made = AIOKafkaProducer(bootstrap_servers=self.bootstrap, **options)
        return await self._stack.enter_async_context(made)

    async def consumer(self, *topics, **options):
        options = {"auto_offset_reset": "earliest", "enable_auto_commit": False, **options}
        made = AIOKafkaConsumer(*topics, bootstrap_servers=self.bootstrap, **options)
        return await self._stack.enter_async_context(made)

    async def read(self, topic, count):
        consumer = await self.consumer(topic)
        return [await asyncio.wait_for(consumer.getone(), TIMEOUT_S) for _ in range(count)]

    async def records(self):
        topic = await self.topic(f"{CLIENT}-records", **INFINITE_RETENTION)
        producer = await self.producer(enable_idempotence=True)
        sent = [
            (b"key", b"value", 1_700_000_000_001, (("a", b"1"), ("a", b"2"), ("empty", b""))),
            (None, b"", 1_700_000_000_002, ()),
            (b"", None, 1_700_000_000_003, ()),
        ]
        for key, value, timestamp_ms, headers in sent:
            metadata = await producer.send_and_wait(topic, value, key, timestamp_ms=timestamp_ms, headers=list(headers))
        assert (metadata.partition, metadata.offset) == (0, 2)
        found = await self.read(topic, 3)
        assert [(record.key, record.value, record.timestamp, record.headers) for record in found] == sent, found
        assert [record.offset for record in found] == [0, 1, 2]

    async def compression(self):
        topic = await self.topic(f"{CLIENT}-compression")
        for codec in CODECS:
            producer = await self.producer(compression_type=None if codec == "none" else codec, linger_ms=20)
            sent = [await producer.send(topic, compressible(codec, each)) for each in range(RECORDS_PER_CODEC)]
            await asyncio.gather(*sent)
        found = [record.value for record in await self.read(topic, RECORDS_PER_CODEC * len(CODECS))]
        assert found == [compressible(codec, each) for codec in CODECS for each in range(RECORDS_PER_CODEC)]

    async def large_messages(self):
        topic = await self.topic(f"{CLIENT}-large")
        wide = await self.topic(f"{CLIENT}-larger", **{"max.message.bytes": "3000000"})
        producer = await self.producer(max_request_size=2 * TOO_LARGE_BYTES)
        await producer.send_and_wait(topic, random_bytes(LARGE_BYTES))
        try:
            await producer.send_and_wait(topic, random_bytes(TOO_LARGE_BYTES))
            raise AssertionError("a message above the limit was taken")
        except MessageSizeTooLargeError:
            pass
        await producer.send_and_wait(wide, random_bytes(TOO_LARGE_BYTES))
        assert [record.value for record in await self.read(topic, 1)] == [random_bytes(LARGE_BYTES)]
        assert [record.value for record in await self.read(wide, 1)] == [random_bytes(TOO_LARGE_BYTES)]

    async def strange_names(self):
        producer = await self.producer()
        for pattern in GOOD_NAMES:
            name = await self.topic(pattern.format(client=CLIENT))
            await producer.send_and_wait(name, b"x")
            assert len(await self.read(name, 1)) == 1
        for pattern in BAD_NAMES:
            made = await self.admin.create_topics([NewTopic(pattern.format(client=CLIENT), 1, 1)])
            assert [code for _, code, *_ in made.topic_errors] == [17], made

    async def times(self):
        topic = await self.topic(f"{CLIENT}-times", **INFINITE_RETENTION)
        producer = await self.producer()
        for number in range(1, 5):
            await producer.send_and_wait(topic, b"x", timestamp_ms=number * 1000)
        partition = TopicPartition(topic, 0)
        consumer = await self.consumer(topic)
        for asked, offset, timestamp in ((0, 0, 1000), (2000, 1, 2000), (2001, 2, 3000)):
            found = (await consumer.offsets_for_times({partition: asked}))[partition]
            assert (found.offset, found.timestamp) == (offset, timestamp), (asked, found)
        assert (await consumer.offsets_for_times({partition: 4001}))[partition] is None
        assert await consumer.beginning_offsets([partition]) == {partition: 0}
        assert await consumer.end_offsets([partition]) == {partition: 4}

    async def commit(self):
        topic = await self.topic(f"{CLIENT}-commit")
        group = f"{CLIENT}-committers"
        producer = await self.producer()
        for number in range(10):
            await producer.send_and_wait(topic, str(number).encode())
        first = await self.consumer(topic, group_id=group)
        for _ in range(4):
            await asyncio.wait_for(first.getone(), TIMEOUT_S)
        await first.commit()
        await first.getone()
        await first.stop()
        second = await self.consumer(topic, group_id=group)
        assert (await asyncio.wait_for(second.getone(), TIMEOUT_S)).value == b"4"
        assert await second.committed(TopicPartition(topic, 0)) == 4

    async def rebalance(self):
        topic = await self.topic(f"{CLIENT}-rebalance", 4)
        group = f"{CLIENT}-rebalancers"
        both = [await self.consumer(topic, group_id=group, heartbeat_interval_ms=300) for _ in range(2)]

        async def wait_until_assigned(*consumers):
            async with asyncio.timeout(TIMEOUT_S):
                while sorted(part.partition for each in consumers for part in each.assignment()) != [0, 1, 2, 3]:
                    await asyncio.gather(*(each.getmany(timeout_ms=50) for each in consumers))

        await wait_until_assigned(*both)
        assert [len(each.assignment()) for each in both] == [2, 2]
        await both[0].stop()
        await wait_until_assigned(both[1])

    async def admin_(self):
        topic = await self.topic(f"{CLIENT}-admin", 2)
        group = f"{CLIENT}-administered"
        admin = self.admin
        assert topic in await admin.list_topics()
        await admin.create_partitions({topic: NewPartitions(3)})
        (described,) = await admin.describe_topics([topic])
        assert sorted(part["partition"] for part in described["partitions"]) == [0, 1, 2]
        assert all(len(part["replicas"]) == 3 for part in described["partitions"]), described
        await admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, {"retention.ms": "12345"})])
        (answer,) = await admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
        ((_, _, _, _, configs),) = answer.resources
        assert {name: value for name, value, *_ in configs}["retention.ms"] == "12345"

        producer = await self.producer()
        for _ in range(5):
            await producer.send_and_wait(topic, b"x", partition=0)
        partition = TopicPartition(topic, 0)
        assert await admin.delete_records({partition: RecordsToDelete(before_offset=3)}) == {partition: 3}
        consumer = await self.consumer(topic, group_id=group)
        assert (await asyncio.wait_for(consumer.getone(), TIMEOUT_S)).offset == 3
        await consumer.commit()
        listed = []
        async with asyncio.timeout(TIMEOUT_S):
            while group not in listed:
                with contextlib.suppress(GroupLoadInProgressError):
                    listed = [name for name, *_ in await admin.list_consumer_groups()]
        (answer,) = await admin.describe_consumer_groups([group])
        ((code, name, state, *_, members),) = answer.groups
        assert (code, name, state, len(members)) == (0, group, "Stable", 1), answer
        assert (await admin.list_consumer_group_offsets(group))[partition].offset == 4
        await consumer.stop()
        await admin.delete_topics([topic])
        assert topic not in await admin.list_topics()


async def run_scenario(bootstrap, name):
    async with contextlib.AsyncExitStack() as stack:
        admin = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
        await admin.start()
        stack.push_async_callback(admin.close)
        session = Session(bootstrap, admin, stack)
        await getattr(session, "admin_" if name == "admin" else name)()


if __name__ == "__main__":
    run_scenarios(lambda name: asyncio.run(run_scenario(sys.argv[1], name)))
