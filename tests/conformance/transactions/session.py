"""Kafka transactions session, run in the third-party client environment: `session.py BOOTSTRAP`.

Each `check_` function is one check that uses its own topics. Prints a JSON object that maps each check's name to "ok"
or its traceback.
"""

import asyncio
import json
import sys
import time
import traceback

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 3
TIMEOUT_S = 30


class Broker:
    """A client factory. librdkafka's background logging is disabled, because the checks report errors."""

    def __init__(self, bootstrap):
        self.config = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.admin = AdminClient(self.config)

    def topic(self, name):
        self.admin.create_topics([NewTopic(name, PARTITIONS, 1)])[name].result(TIMEOUT_S)
        return name

    def producer(self, transactional_id, **more):
        producer = Producer({**self.config, "transactional.id": transactional_id, **more})
        producer.init_transactions(TIMEOUT_S)
        return producer

    def consumer(self, group, level="read_committed", **more):
        return Consumer(
            {
                **self.config,
                "group.id": group,
                "isolation.level": level,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "enable.partition.eof": False,
                **more,
            }
        )

    def read(self, topic, level="read_committed"):
        """Returns all records before an end marker, which is written to each partition after any open transaction."""
        writer = Producer(self.config)
        last = f"last for {level}"
        for number in range(PARTITIONS):
            writer.produce(topic, last, partition=number)
        assert writer.flush(TIMEOUT_S) == 0
        consumer = self.consumer(f"readers of {topic}", level)
        consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
        found = []
        ended = 0
        deadline_s = time.monotonic() + TIMEOUT_S
        while ended < PARTITIONS:
            assert time.monotonic() < deadline_s, f"a partition hangs; {found[:100]}"
            message = consumer.poll(0.2)
            if message is None:
                continue
            assert message.error() is None, message.error()
            value = message.value().decode()
            ended += value == last
            if not value.startswith("last"):
                found.append(value)
        consumer.close()
        return sorted(found)


def check_read_committed_skips_aborted_records(broker):
    topic = broker.topic("committed")
    producer = broker.producer("committed")
    for number in range(4):
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(topic, str(number), partition=partition)
        if number % 2:
            assert producer.flush(TIMEOUT_S) == 0
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)
    assert broker.read(topic) == ["0"] * PARTITIONS + ["2"] * PARTITIONS
    assert len(broker.read(topic, "read_uncommitted")) == 4 * PARTITIONS


def check_records_are_transformed_exactly_once(broker):
    source = broker.topic("source")
    target = broker.topic("target")
    writer = Producer({**broker.config, "enable.idempotence": True})
    for number in range(90):
        writer.produce(source, str(number), partition=number % PARTITIONS)
    assert writer.flush(TIMEOUT_S) == 0
    done = 0
    for life in range(2):
        consumer = broker.consumer("transformers")
        consumer.subscribe([source])
        producer = broker.producer("transformer")
        while done < 90:
            messages = [message for message in consumer.consume(10, 2) if message.error() is None]
            if not messages:
                continue
            producer.begin_transaction()
            for message in messages:
                producer.produce(target, message.value(), partition=message.partition())
            positions = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), TIMEOUT_S)
            if life == 0 and done >= 30:
                # Simulate a crash before the commit. The next instance processes these records again.
                producer.flush(TIMEOUT_S)
                break
            producer.commit_transaction(TIMEOUT_S)
            done += len(messages)
        consumer.close()
    assert broker.read(target) == sorted(map(str, range(90)))


def check_a_zombie_is_fenced(broker):
    topic = broker.topic("fenced")
    zombie = broker.producer("fenced")
    zombie.begin_transaction()
    zombie.produce(topic, "zombie", partition=0)
    assert zombie.flush(TIMEOUT_S) == 0
    successor = broker.producer("fenced")
    successor.begin_transaction()
    successor.produce(topic, "successor", partition=0)
    successor.commit_transaction(TIMEOUT_S)
    fatal = False
    try:
        zombie.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        fatal = error.args[0].fatal()
    assert fatal
    assert broker.read(topic) == ["successor"]


def check_abandoned_transaction_is_aborted(broker):
    topic = broker.topic("abandoned")
    producer = broker.producer("abandoned", **{"transaction.timeout.ms": 3000})
    producer.begin_transaction()
    producer.produce(topic, "abandoned", partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    assert broker.read(topic) == []


def check_aiokafka(broker):
    asyncio.run(_aiokafka(broker.config["bootstrap.servers"], broker.topic("aiokafka")))


async def _aiokafka(bootstrap, topic):
    producer = AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id="aiokafka")
    await producer.start()
    async with producer.transaction():
        await producer.send_and_wait(topic, b"1", partition=0)
    await producer.begin_transaction()
    await producer.send_and_wait(topic, b"2", partition=0)
    await producer.abort_transaction()
    async with producer.transaction():
        await producer.send_and_wait(topic, b"3", partition=0)
    await producer.stop()
    consumer = AIOKafkaConsumer(
        topic, bootstrap_servers=bootstrap, isolation_level="read_committed", auto_offset_reset="earliest"
    )
    await consumer.start()
    found = [(await asyncio.wait_for(consumer.getone(), TIMEOUT_S)).value for _ in range(2)]
    await consumer.stop()
    assert found == [b"1", b"3"], found


def main(bootstrap):
    broker = Broker(bootstrap)
    results = {}
    for name, check in list(globals().items()):
        if name.startswith("check_"):
            try:
                check(broker)
                results[name] = "ok"
            except Exception:  # noqa: BLE001 - whatever goes wrong is the result
                results[name] = traceback.format_exc(limit=-3)
    print(json.dumps(results))


if __name__ == "__main__":
    main(sys.argv[1])
