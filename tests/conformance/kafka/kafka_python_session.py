"""Runs the Kafka scenarios with kafka-python: `kafka_python_session BOOTSTRAP`."""

import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource
from kafka.errors import CoordinatorLoadInProgressError, InvalidTopicError, MessageSizeTooLargeError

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

CLIENT = "kafka-python"


class Session:
    def __init__(self, bootstrap, stack):
        self._bootstrap = bootstrap.split(",")
        self._stack = stack
        self._admin = stack.enter_context(contextlib.closing(KafkaAdminClient(bootstrap_servers=self._bootstrap)))

    def topic(self, name, partitions=1, **configs):
        self._admin.create_topics(
            {name: {"num_partitions": partitions, "replication_factor": 3, "configs": configs}}, wait_for_metadata=True
        )
        return name

    def producer(self, **options):
        made = KafkaProducer(bootstrap_servers=self._bootstrap, **options)
        return self._stack.enter_context(contextlib.closing(made))

    def consumer(self, *topics, **options):
        options = {"auto_offset_reset": "earliest", "enable_auto_commit": False, **options}
        made = KafkaConsumer(*topics, bootstrap_servers=self._bootstrap, **options)
        return self._stack.enter_context(contextlib.closing(made))

    def read(self, topic, count):
        return consume_records(self.consumer(topic), count)

    def records(self):
        topic = self.topic(f"{CLIENT}-records", **INFINITE_RETENTION)
        producer = self.producer()
        sent = [
            (b"key", b"value", 1_700_000_000_001, [("a", b"1"), ("a", b"2"), ("empty", b"")]),
            (None, b"", 1_700_000_000_002, []),
            (b"", None, 1_700_000_000_003, []),
        ]
        for key, value, timestamp_ms, headers in sent:
            metadata = producer.send(topic, value, key, headers, timestamp_ms=timestamp_ms).get(TIMEOUT_S)
        assert (metadata.partition, metadata.offset) == (0, 2)
        found = self.read(topic, 3)
        assert [(each.key, each.value, each.timestamp, list(each.headers)) for each in found] == sent, found
        assert [record.offset for record in found] == [0, 1, 2]

    def compression(self):
        topic = self.topic(f"{CLIENT}-compression")
        for codec in CODECS:
            producer = self.producer(compression_type=None if codec == "none" else codec, linger_ms=20)
            for each in range(RECORDS_PER_CODEC):
                producer.send(topic, compressible(codec, each))
            producer.flush(TIMEOUT_S)
        found = [record.value for record in self.read(topic, RECORDS_PER_CODEC * len(CODECS))]
        assert found == [compressible(codec, each) for codec in CODECS for each in range(RECORDS_PER_CODEC)]

    def large_messages(self):
        topic = self.topic(f"{CLIENT}-large")
        wide = self.topic(f"{CLIENT}-larger", **{"max.message.bytes": "3000000"})
        # Use two producers, because an idempotent producer is unusable after the rejection.
        producer, other = (self.producer(max_request_size=2 * TOO_LARGE_BYTES) for _ in range(2))
        producer.send(topic, random_bytes(LARGE_BYTES)).get(TIMEOUT_S)
        try:
            producer.send(topic, random_bytes(TOO_LARGE_BYTES)).get(TIMEOUT_S)
            raise AssertionError("a message above the limit was taken")
        except MessageSizeTooLargeError:
            pass
        other.send(wide, random_bytes(TOO_LARGE_BYTES)).get(TIMEOUT_S)
        assert [record.value for record in self.read(topic, 1)] == [random_bytes(LARGE_BYTES)]
        assert [record.value for record in self.read(wide, 1)] == [random_bytes(TOO_LARGE_BYTES)]

    def strange_names(self):
        producer = self.producer()
        for pattern in GOOD_NAMES:
            name = self.topic(pattern.format(client=CLIENT))
            producer.send(name, b"x").get(TIMEOUT_S)
            assert len(self.read(name, 1)) == 1
        for pattern in BAD_NAMES:
            try:
                self.topic(pattern.format(client=CLIENT))
                raise AssertionError(f"{pattern} was taken")
            except InvalidTopicError:
                pass

    def times(self):
        topic = self.topic(f"{CLIENT}-times", **INFINITE_RETENTION)
        producer = self.producer()
        for number in range(1, 5):
            producer.send(topic, b"x", timestamp_ms=number * 1000).get(TIMEOUT_S)
        partition = TopicPartition(topic, 0)
        consumer = self.consumer(topic)
        for asked, offset, timestamp in ((0, 0, 1000), (2000, 1, 2000), (2001, 2, 3000)):
            found = consumer.offsets_for_times({partition: asked})[partition]
            assert (found.offset, found.timestamp) == (offset, timestamp), (asked, found)
        assert consumer.offsets_for_times({partition: 4001})[partition] is None
        assert consumer.beginning_offsets([partition]) == {partition: 0}
        assert consumer.end_offsets([partition]) == {partition: 4}

    def commit(self):
        topic = self.topic(f"{CLIENT}-commit")
        group = f"{CLIENT}-committers"
        producer = self.producer()
        for number in range(10):
            producer.send(topic, str(number).encode()).get(TIMEOUT_S)
        first = self.consumer(topic, group_id=group)
        consume_records(first, 4)
        first.commit()
        consume_records(first, 1)
        first.close()
        second = self.consumer(topic, group_id=group)
        assert consume_records(second, 1)[0].value == b"4"
        assert second.committed(TopicPartition(topic, 0)) == 4

    def rebalance(self):
        topic = self.topic(f"{CLIENT}-rebalance", 4)
        group = f"{CLIENT}-rebalancers"
        both = [self.consumer(topic, group_id=group, heartbeat_interval_ms=300) for _ in range(2)]

        # Poll concurrently with a long timeout: a consumer that misses its JoinGroup response joins again.
        pool = self._stack.enter_context(ThreadPoolExecutor())

        def are_shared(*consumers):
            list(pool.map(lambda each: each.poll(1000), consumers))
            return sorted(part.partition for each in consumers for part in each.assignment()) == [0, 1, 2, 3]

        wait_for("two members share the partitions", lambda: are_shared(*both))
        assert [len(each.assignment()) for each in both] == [2, 2]
        both[0].close()
        wait_for("one member has all partitions", lambda: are_shared(both[1]))

    def admin(self):
        topic = self.topic(f"{CLIENT}-admin", 2)
        group = f"{CLIENT}-administered"
        admin = self._admin
        assert topic in admin.list_topics()
        admin.create_partitions({topic: 3})
        (described,) = admin.describe_topics([topic])
        assert sorted(part["partition_index"] for part in described["partitions"]) == [0, 1, 2]
        assert all(len(part["replica_nodes"]) == 3 for part in described["partitions"]), described
        admin.alter_configs([ConfigResource("TOPIC", topic, {"retention.ms": "12345"})])
        configs = admin.describe_configs([ConfigResource("TOPIC", topic)])["topic"][topic]
        assert {name: config["value"] for name, config in configs.items()} == {"retention.ms": "12345"}, configs

        producer = self.producer()
        for _ in range(5):
            producer.send(topic, b"x", partition=0).get(TIMEOUT_S)
        partition = TopicPartition(topic, 0)
        assert admin.delete_records({partition: 3})[partition]["low_watermark"] == 3
        consumer = self.consumer(topic, group_id=group)
        assert consume_records(consumer, 1)[0].offset == 3
        consumer.commit()

        def is_listed():
            with contextlib.suppress(CoordinatorLoadInProgressError):
                return group in [each["group_id"] for each in admin.list_groups()]

        wait_for("the group is listed", is_listed)
        described = admin.describe_groups([group])[group]
        assert (described["group_state"], len(described["members"])) == ("Stable", 1), described
        assert admin.list_group_offsets(group)[group][partition].offset == 4
        deleted = admin.delete_groups([group])
        assert deleted == {group: "NonEmptyGroupError"}, deleted
        consumer.close()
        deleted = admin.delete_groups([group])
        assert deleted == {group: "OK"}, deleted
        admin.delete_topics([topic])
        assert topic not in admin.list_topics()


def consume_records(consumer, count):
    found = []

    def poll():
        for records in consumer.poll(1000, max_records=count - len(found)).values():
            found.extend(records)
        return len(found) == count

    wait_for(f"{count} records", poll)
    return found


def run_scenario(bootstrap, name):
    with contextlib.ExitStack() as stack:
        getattr(Session(bootstrap, stack), name)()


if __name__ == "__main__":
    run_scenarios(lambda name: run_scenario(sys.argv[1], name))
