"""A task queue on Kafka topics, with FastStream: `tasks_program ROLE BOOTSTRAP FOLDER`.

`work` processes each task at least once. Some tasks are slow; some always fail, and are dead-lettered after a few
attempts. `traffic` produces the tasks and reads their outcomes.
"""

import asyncio
import json
import sys
from collections import Counter

from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from confluent_kafka import Consumer, Producer, TopicPartition
from faststream import AckPolicy, FastStream
from faststream.kafka import KafkaBroker

from tests.programs.traffic import WAIT_S, Traffic

PARTITIONS = 6
TASKS = "tasks"
DONE = "tasks.done"
DEAD = "tasks.dead"
PER_SECOND = 50
POISON_EVERY = 29
LONG_EVERY = 97
LONG_S = 2.0
ATTEMPTS_MAX = 3
REQUEST_TIMEOUT_MS = 5000
SESSION_MS_MAX = 6000


def work(bootstrap, _):
    broker = KafkaBroker(
        bootstrap.split(","), request_timeout_ms=REQUEST_TIMEOUT_MS, enable_idempotence=True, logger=None
    )
    attempts = Counter()

    @broker.subscriber(
        TASKS,
        group_id="workers",
        auto_offset_reset="earliest",
        batch=True,
        ack_policy=AckPolicy.NACK_ON_ERROR,
        session_timeout_ms=SESSION_MS_MAX,
        heartbeat_interval_ms=1000,
    )
    async def process_tasks(tasks: list[dict]) -> None:
        numbers = [task["task"] for task in tasks]
        poison = [number for number in numbers if number % POISON_EVERY == 0]
        attempts.update(poison)
        if any(attempts[number] < ATTEMPTS_MAX for number in poison):
            raise ValueError(poison)
        if any(number % LONG_EVERY == 0 for number in numbers):
            await asyncio.sleep(LONG_S)
        await asyncio.gather(*(broker.publish({"task": each}, DEAD if each in poison else DONE) for each in numbers))

    asyncio.run(FastStream(broker).run())


async def create_topics(bootstrap):
    admin = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
    await admin.start()
    await admin.create_topics([NewTopic(name, PARTITIONS, 3) for name in (TASKS, DONE, DEAD)])
    await admin.close()


def traffic(bootstrap, _):
    asyncio.run(create_topics(bootstrap))
    config = {"bootstrap.servers": bootstrap, "socket.timeout.ms": REQUEST_TIMEOUT_MS}
    tasks = Traffic(PER_SECOND)
    wrong = {}
    found = Counter()

    def on_delivery(error, _):
        assert error is None, error

    def feed():
        producer = Producer({**config, "enable.idempotence": True})
        for number in tasks.numbers():
            producer.produce(TASKS, json.dumps({"task": number}), on_delivery=on_delivery)
            producer.poll(0)
        assert producer.flush(WAIT_S) == 0

    def read():
        consumer = Consumer({**config, "group.id": "reader", "enable.auto.commit": False})
        consumer.assign([TopicPartition(name, part, 0) for name in (DONE, DEAD) for part in range(PARTITIONS)])
        while not tasks.is_over.is_set():
            for message in consumer.consume(1000, 0.5):
                assert message.error() is None, message.error()
                number = json.loads(message.value())["task"]
                found["again"] += not tasks.mark_done(number)
                if (message.topic() == DEAD) != (number % POISON_EVERY == 0):
                    wrong[number] = message.topic()

    def find_anomalies():
        print(f"{found['again']} of {tasks.written} were done again", file=sys.stderr)
        return wrong

    tasks.run(feed, read, find_anomalies)


if __name__ == "__main__":
    {"work": work, "traffic": traffic}[sys.argv[1]](*sys.argv[2:])
