"""Workload that runs while brokers are added and removed: `members_session BOOTSTRAP`.

It prints "ready", then executes one command per input line: `brokers`, `move BROKER,...` and finally `end`.
"""

import json
import sys
import threading
import time

from confluent_kafka import Consumer, Producer
from kafka import KafkaAdminClient, TopicPartition

from tests.conformance.kafka.scenarios import TIMEOUT_S, wait_for

TOPIC = "orders"
PARTITIONS = 6
PAUSE_S = 0.005


class Traffic:
    """An idempotent producer and a consumer, using librdkafka."""

    def __init__(self, bootstrap):
        self.written = set()
        self.failed = []
        self.read = []
        self._stopping = threading.Event()
        self._until_s = float("inf")
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 1})
        options = {"bootstrap.servers": bootstrap, "group.id": "g", "auto.offset.reset": "earliest"}
        self._consumer = Consumer({**options, "error_cb": lambda error: None})
        self._consumer.subscribe([TOPIC])
        self._writer, self._reader = (threading.Thread(target=each, daemon=True) for each in (self._write, self._read))
        self._writer.start()
        self._reader.start()

    def _write(self):
        number = 0
        while not self._stopping.is_set():
            self._producer.produce(TOPIC, b"%d" % number, partition=number % PARTITIONS, on_delivery=self._on_delivery)
            self._producer.poll(0)
            number += 1
            time.sleep(PAUSE_S)
        self._producer.flush(TIMEOUT_S)

    def _on_delivery(self, error, message):
        if error is None:
            self.written.add(int(message.value()))
        else:
            self.failed.append(str(error))

    def _read(self):
        while time.monotonic() < self._until_s and (self._writer.is_alive() or len(self.read) < len(self.written)):
            message = self._consumer.poll(1)
            if message is not None and message.error() is None:
                self.read.append(int(message.value()))
        self._consumer.close()

    def end(self):
        """Stops the workload and reports failed, lost and duplicated records."""
        self._stopping.set()
        self._writer.join()
        self._until_s = time.monotonic() + TIMEOUT_S
        self._reader.join()
        lost = len(self.written - set(self.read))
        twice = len(self.read) - len(set(self.read))
        return {"failed": self.failed[:3], "lost": lost, "twice": twice, "written": len(self.written) > 0}


def brokers(admin):
    """Returns the current broker IDs from the cluster."""
    return sorted(broker["broker_id"] for broker in admin.describe_cluster()["brokers"])


def reassign_partition(admin, replicas):
    """Reassigns partition 0, waits for completion, and returns its replicas."""
    partition = TopicPartition(TOPIC, 0)
    assert admin.alter_partition_reassignments({partition: replicas}) == {partition: None}
    wait_for("all is copied", lambda: not admin.list_partition_reassignments())
    (topic,) = admin.describe_topics([TOPIC])
    (told,) = (each for each in topic["partitions"] if each["partition_index"] == 0)
    return told["replica_nodes"]


def main(bootstrap):
    admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))
    admin.create_topics({TOPIC: {"num_partitions": PARTITIONS, "replication_factor": 3}}, wait_for_metadata=True)
    traffic = Traffic(bootstrap)
    wait_for("a record comes back", lambda: traffic.read)
    print(json.dumps("ready"), flush=True)
    for line in sys.stdin:
        command, *arguments = line.split()
        if command == "end":
            print(json.dumps(traffic.end()), flush=True)
            return
        told = (
            brokers(admin)
            if command == "brokers"
            else reassign_partition(admin, [int(each) for each in arguments[0].split(",")])
        )
        print(json.dumps(told), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
