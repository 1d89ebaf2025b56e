"""A quixstreams application that counts orders exactly once.

`work BOOTSTRAP FOLDER` runs the application, which emits the customer's running total for each order and keeps its
state in a changelog topic. `traffic BOOTSTRAP NAME` produces orders, and reads the committed output of the application
NAME.
"""

import json
import sys
from collections import defaultdict

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from quixstreams import Application

from tests.programs.traffic import WAIT_S, Traffic

PARTITIONS = 6
CUSTOMERS = 50
NAME = "orders"
CHANGELOG = f"changelog__counters--{NAME}.orders--default"
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": "20000", "min.cleanable.dirty.ratio": "0.1"}
"""Small segments, so that state is restored from compacted data."""
PER_SECOND = 100
SHOWN = 5
TIMEOUT_CONFIG = {"socket.timeout.ms": 5000}
"""Client request timeout. A hung broker keeps its connections open, so only this timeout detects it."""


def add_running_total(order, state):
    total = state.get("total", 0) + 1
    state.set("total", total)
    return {**order, "total": total}


def work(bootstrap, folder):
    app = Application(
        bootstrap,
        consumer_group="counters",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_interval=0.5,
        state_dir=folder,
        consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000, **TIMEOUT_CONFIG},
        producer_extra_config={"transaction.timeout.ms": 10_000, **TIMEOUT_CONFIG},
    )
    orders = app.dataframe(app.topic(f"{NAME}.orders", value_deserializer="json"))
    orders.apply(add_running_total, stateful=True).to_topic(app.topic(f"{NAME}.totals", value_serializer="json"))
    app.run()


def traffic(bootstrap, name):
    written = f"{name}.orders"
    read_back = f"{name}.totals"
    config = {"bootstrap.servers": bootstrap, **TIMEOUT_CONFIG}
    admin = AdminClient(config)
    topics = [NewTopic(topic, PARTITIONS, 3) for topic in (written, read_back)]
    if name == NAME:
        topics.append(NewTopic(CHANGELOG, PARTITIONS, 3, config=COMPACTED))
    for made in admin.create_topics(topics).values():
        made.result(WAIT_S)
    orders = Traffic(PER_SECOND)
    totals = defaultdict(list)

    def on_delivery(error, _):
        assert error is None, error

    def feed():
        producer = Producer({**config, "enable.idempotence": True, "linger.ms": 5})
        for number in orders.numbers():
            producer.produce(written, json.dumps({"order": number}), f"{number % CUSTOMERS}", on_delivery=on_delivery)
            producer.poll(0)
        assert producer.flush(WAIT_S) == 0

    def read():
        consumer = Consumer(
            {**config, "group.id": "reader", "isolation.level": "read_committed", "enable.auto.commit": False}
        )
        consumer.assign([TopicPartition(read_back, partition, 0) for partition in range(PARTITIONS)])
        while messages := consumer.consume(1000, 0.5) or not orders.is_over.is_set():
            if isinstance(messages, list):
                for message in messages:
                    assert message.error() is None, message.error()
                    found = json.loads(message.value())
                    totals[int(message.key())].append((found["order"], found["total"]))
                    orders.mark_done(found["order"])

    def find_anomalies():
        wrong = {}
        for customer in range(CUSTOMERS):
            due = [(order, total) for total, order in enumerate(range(customer, orders.written, CUSTOMERS), 1)]
            if (found := totals[customer]) != due:
                same = next((at for at, pair in enumerate(zip(found, due, strict=False)) if pair[0] != pair[1]), None)
                place = slice(same, same and same + SHOWN)
                wrong[customer] = {"found": found[place][-SHOWN:], "due": due[place][-SHOWN:]}
        return wrong

    orders.run(feed, read, find_anomalies)


if __name__ == "__main__":
    {"work": work, "traffic": traffic}[sys.argv[1]](*sys.argv[2:])
