"""A broker topic with durable writes and exactly-once processing.

`pip install confluent-kafka`
"""

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import closing
from queue import SimpleQueue

from confluent_kafka import Consumer, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from orrery_client import Unavailable

PARTITIONS = 6
BATCH = 500
WAIT_S = 0.2
DELIVERY_TIMEOUT_S = 10.0


class Topic:
    """A thread-safe producer and consumer of one topic."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._brokers = {"bootstrap.servers": os.environ["ORRERY_KAFKA_BOOTSTRAP"], "socket.timeout.ms": 5000}
        admin = AdminClient(self._brokers)  # A client without a reference is destroyed, which cancels its requests.
        admin.create_topics([NewTopic(name, PARTITIONS)])[name].exception()  # Another worker may have created it.
        # A failed write must not arrive later, after the sender's next write through another worker.
        within = {"message.timeout.ms": int(DELIVERY_TIMEOUT_S * 1000)}
        self._producer = Producer({**self._brokers, **within, "enable.idempotence": True, "linger.ms": 2})
        threading.Thread(target=self._poll_delivery_reports, daemon=True).start()

    def write(self, value: str, key: str | None = None) -> Message:
        """Returns the message once a quorum has stored it. Messages with the same key stay in order."""
        delivered: SimpleQueue[tuple[object, Message]] = SimpleQueue()
        self._producer.produce(self._name, value, key, on_delivery=lambda *result: delivered.put(result))
        error, message = delivered.get()
        if error is not None:
            raise Unavailable(f"the brokers do not respond: {error}")
        return message

    def _poll_delivery_reports(self) -> None:
        while True:
            self._producer.poll(1.0)

    def consume(self, place: Callable[[int], int], write: Callable[[Sequence[Message]], None]) -> None:
        """Passes batches of messages to `write` indefinitely. `place` returns a partition's stored offset.

        `write` must store each partition's offset atomically with its results, and skip messages before that offset,
        because two workers may briefly have the same partition.
        """

        def on_assign(consumer: Consumer, partitions: list[TopicPartition]) -> None:
            for partition in partitions:
                partition.offset = place(partition.partition)
            consumer.assign(partitions)

        group = {"group.id": self._name, "enable.auto.commit": False, "session.timeout.ms": 6000}
        with closing(Consumer({**self._brokers, **group})) as consumer:
            consumer.subscribe([self._name], on_assign=on_assign)
            while True:
                if messages := [message for message in consumer.consume(BATCH, WAIT_S) if not message.error()]:
                    write(messages)
