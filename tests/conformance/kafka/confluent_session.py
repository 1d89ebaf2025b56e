"""Runs the Kafka scenarios with confluent-kafka (librdkafka): `confluent_session BOOTSTRAP`."""

import contextlib
import sys

from confluent_kafka import (
    OFFSET_BEGINNING,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    ResourceType,
)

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
    wait_for,
)
from tests.conformance.transactions.session import Broker

CLIENT = "confluent-kafka"


class Session:
    def __init__(self, bootstrap, stack):
        self._broker = Broker(bootstrap)
        self._stack = stack
        self._admin = self._broker.admin

    def topic(self, name, partitions=1, **configs):
        single_result(self._admin.create_topics([NewTopic(name, partitions, 3, config=configs)]))
        return name

    def producer(self, **options):
        return Producer({**self._broker.config, "enable.idempotence": True, "linger.ms": 20, **options})

    def consumer(self, group, topic):
        made = self._stack.enter_context(contextlib.closing(self._broker.consumer(group)))
        made.subscribe([topic])
        return made

    def read(self, topic, count):
        consumer = self._stack.enter_context(contextlib.closing(self._broker.consumer("readers")))
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        return consume_records(consumer, count)

    def records(self):
        topic = self.topic(f"{CLIENT}-records", **INFINITE_RETENTION)
        sent = [
            (b"key", b"value", 1_700_000_000_001, [("a", b"1"), ("a", b"2"), ("null", None), ("empty", b"")]),
            (None, b"", 1_700_000_000_002, None),
            (b"", None, 1_700_000_000_003, None),
        ]
        producer = self.producer()
        for key, value, timestamp_ms, headers in sent:
            send(producer, topic, value, key=key, timestamp=timestamp_ms, headers=headers)
        found = self.read(topic, 3)
        assert [(each.key(), each.value(), each.timestamp()[1], each.headers()) for each in found] == sent
        assert [record.offset() for record in found] == [0, 1, 2]

    def compression(self):
        topic = self.topic(f"{CLIENT}-compression")
        for codec in CODECS:
            producer = self.producer(**{"compression.type": codec})
            for each in range(RECORDS_PER_CODEC):
                producer.produce(topic, compressible(codec, each))
            assert producer.flush(TIMEOUT_S) == 0
        found = [record.value() for record in self.read(topic, RECORDS_PER_CODEC * len(CODECS))]
        assert found == [compressible(codec, each) for codec in CODECS for each in range(RECORDS_PER_CODEC)]

    def large_messages(self):
        topic = self.topic(f"{CLIENT}-large")
        wide = self.topic(f"{CLIENT}-larger", **{"max.message.bytes": "3000000"})
        producer = self.producer(**{"message.max.bytes": 2 * TOO_LARGE_BYTES})
        send(producer, topic, random_bytes(LARGE_BYTES))
        assert (
            error_code_of(lambda: send(producer, topic, random_bytes(TOO_LARGE_BYTES))) == KafkaError.MSG_SIZE_TOO_LARGE
        )
        send(producer, wide, random_bytes(TOO_LARGE_BYTES))
        assert [record.value() for record in self.read(topic, 1)] == [random_bytes(LARGE_BYTES)]
        assert [record.value() for record in self.read(wide, 1)] == [random_bytes(TOO_LARGE_BYTES)]

    def strange_names(self):
        producer = self.producer()
        for pattern in GOOD_NAMES:
            name = self.topic(pattern.format(client=CLIENT))
            send(producer, name, b"x")
            assert len(self.read(name, 1)) == 1
        for pattern in BAD_NAMES:
            name = pattern.format(client=CLIENT)
            assert error_code_of(lambda name=name: self.topic(name)) == KafkaError.TOPIC_EXCEPTION, name

    def times(self):
        topic = self.topic(f"{CLIENT}-times", **INFINITE_RETENTION)
        producer = self.producer()
        for number in range(1, 5):
            send(producer, topic, b"x", timestamp=number * 1000)
        consumer = self.consumer("readers", topic)
        for asked, offset in ((0, 0), (2000, 1), (2001, 2), (4001, -1)):
            (found,) = consumer.offsets_for_times([TopicPartition(topic, 0, asked)], TIMEOUT_S)
            assert found.offset == offset, (asked, found)
        assert consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S) == (0, 4)

    def commit(self):
        topic = self.topic(f"{CLIENT}-commit")
        group = f"{CLIENT}-committers"
        producer = self.producer()
        for number in range(10):
            send(producer, topic, str(number))
        first = self.consumer(group, topic)
        first.commit(consume_records(first, 4)[-1], asynchronous=False)
        consume_records(first, 1)
        first.close()
        second = self.consumer(group, topic)
        assert consume_records(second, 1)[0].value() == b"4"
        assert second.committed([TopicPartition(topic, 0)], TIMEOUT_S)[0].offset == 4

    def rebalance(self):
        topic = self.topic(f"{CLIENT}-rebalance", 4)
        group = f"{CLIENT}-rebalancers"
        both = [self._broker.consumer(group, **{"heartbeat.interval.ms": 300}) for _ in range(2)]
        for each in both:
            self._stack.callback(each.close)
            each.subscribe([topic])

        def are_shared(*consumers):
            for each in consumers:
                each.poll(0.05)
            return sorted(part.partition for each in consumers for part in each.assignment()) == [0, 1, 2, 3]

        wait_for("two members share the partitions", lambda: are_shared(*both))
        assert [len(each.assignment()) for each in both] == [2, 2]
        both[0].close()
        wait_for("one member has all partitions", lambda: are_shared(both[1]))

    def admin(self):
        topic = self.topic(f"{CLIENT}-admin", 2)
        group = f"{CLIENT}-administered"
        admin = self._admin
        single_result(admin.create_partitions([NewPartitions(topic, 3)]))
        described = admin.list_topics(timeout=TIMEOUT_S).topics[topic]
        assert sorted(described.partitions) == [0, 1, 2]
        assert all(len(part.replicas) == 3 for part in described.partitions.values())
        entry = ConfigEntry("retention.ms", "12345", incremental_operation=AlterConfigOpType.SET)
        single_result(
            admin.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])])
        )
        configs = single_result(admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))
        assert configs["retention.ms"].value == "12345"

        producer = self.producer()
        for _ in range(5):
            send(producer, topic, b"x", partition=0)
        assert single_result(admin.delete_records([TopicPartition(topic, 0, 3)])).low_watermark == 3
        consumer = self.consumer(group, topic)
        (record,) = consume_records(consumer, 1)
        assert record.offset() == 3
        consumer.commit(record, asynchronous=False)

        def is_listed():
            listed = admin.list_consumer_groups(request_timeout=TIMEOUT_S).result(TIMEOUT_S)
            return not listed.errors and group in [each.group_id for each in listed.valid]

        wait_for("the group is listed", is_listed)
        described = single_result(admin.describe_consumer_groups([group]))
        assert (described.state.name, len(described.members)) == ("STABLE", 1)
        offsets = single_result(
            admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
        ).topic_partitions
        assert [(part.partition, part.offset) for part in offsets] == [(0, 4)]
        assert error_code_of(lambda: single_result(admin.delete_consumer_groups([group]))) == KafkaError.NON_EMPTY_GROUP
        consumer.close()
        single_result(admin.delete_consumer_groups([group]))
        single_result(admin.delete_topics([topic]))
        assert topic not in admin.list_topics(timeout=TIMEOUT_S).topics


def single_result(futures):
    """Returns the result of an admin request that has a single future."""
    (future,) = futures.values()
    return future.result(TIMEOUT_S)


def error_code_of(call):
    try:
        call()
    except KafkaException as error:
        return error.args[0].code()
    return None


def send(producer, topic, value, **more):
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error), **more)
    assert producer.flush(TIMEOUT_S) == 0
    if errors[0] is not None:
        raise KafkaException(errors[0])


def consume_records(consumer, count):
    found = []

    def poll():
        found.extend(consumer.consume(count - len(found), 0.2))
        return len(found) == count

    wait_for(f"{count} records", poll)
    assert [record.error() for record in found] == [None] * count
    return found


def run_scenario(bootstrap, name):
    with contextlib.ExitStack() as stack:
        getattr(Session(bootstrap, stack), name)()


if __name__ == "__main__":
    run_scenarios(lambda name: run_scenario(sys.argv[1], name))
