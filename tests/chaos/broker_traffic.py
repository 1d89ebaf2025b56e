"""Steady broker workload, run in the third-party client environment: `broker_traffic BOOTSTRAP HISTORY`.

Idempotent producers write and a consumer group reads; the history is recorded for `lab/checkers/log.py`. Each line of
standard input names a method of `Traffic`, whose result is printed. The workload stops at end of input. Each send has
its own process in the history, because several are in flight at once.
"""

import itertools
import json
import sys
import threading
import time
from collections import Counter

from confluent_kafka import OFFSET_BEGINNING, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic

from tests.conformance.transactions.session import Broker

PARTITIONS = 6
BROKERS = 3
PRODUCERS = 2
CONSUMERS = 2
SENDS_PER_S = 100
"""Send rate of each producer."""
REQUEST_TIMEOUT_MS = 3000
"""Client request timeout. A hung broker keeps its connections open, so only this timeout detects it."""
WAIT_S = 40.0
BULK = 30
BULK_BYTES = 900_000


class History:
    def __init__(self, path):
        self._file = open(path, "x", buffering=1)  # noqa: SIM115 - open until the process ends
        self._lock = threading.Lock()

    def write(self, process, kind, f, key=None, value=None):
        event = {"time": time.monotonic_ns(), "process": process, "type": kind, "f": f, "key": key, "value": value}
        with self._lock:
            self._file.write(json.dumps(event) + "\n")


class Traffic:
    def __init__(self, bootstrap, path):
        self._broker = Broker(bootstrap)
        self._broker.config["socket.timeout.ms"] = REQUEST_TIMEOUT_MS
        self._admin = self._broker.admin
        self._topic = f"chaos-{time.time_ns()}"
        self._history = History(path)
        self._acknowledged = Counter()
        """By partition."""
        self._unread = set()
        """Acknowledged messages that the group has not consumed yet."""
        self._seen = set()
        self._produced = threading.Event()
        self._consumed = threading.Event()
        """Set to stop the producer and consumer threads, respectively."""
        self._failures = []
        made = self._admin.create_topics([NewTopic(self._topic, PARTITIONS, BROKERS)])
        made[self._topic].result(WAIT_S)
        self._producers = self._start(self._produce, "producer", PRODUCERS)
        self._consumers = self._start(self._consume, "consumer", CONSUMERS)

    def _start(self, work, name, count):
        def run(name):
            try:
                work(name)
            except Exception as error:  # noqa: BLE001 - reported by the next wait
                self._failures.append(f"{name}: {error!r}")

        threads = [threading.Thread(target=run, args=(f"{name}-{number}",), daemon=True) for number in range(count)]
        for thread in threads:
            thread.start()
        return threads

    def _produce(self, name):
        producer = Producer(
            {
                **self._broker.config,
                "enable.idempotence": True,
                "linger.ms": 5,
                "request.timeout.ms": REQUEST_TIMEOUT_MS,
            }
        )
        for number in itertools.count():
            if self._produced.is_set():
                break
            process = f"{name}.{number}"
            partition = number % PARTITIONS

            def on_delivery(error, message, process=process, partition=partition):
                if error is not None:
                    self._history.write(process, "info", "send", partition, str(error))
                    self._failures.append(f"{process}: {error}")
                    return
                # The offset is unknown if the response was lost and the retry was deduplicated.
                place = None if message.offset() is None else [message.offset(), process]
                self._history.write(process, "ok", "send", partition, place)
                self._acknowledged[partition] += 1
                if process not in self._seen:
                    self._unread.add(process)

            self._history.write(process, "invoke", "send", partition, process)
            producer.produce(self._topic, process, partition=partition, on_delivery=on_delivery)
            producer.poll(1 / SENDS_PER_S)
        if left := producer.flush(WAIT_S):
            raise TimeoutError(f"{left} messages are not acknowledged")

    def _consume(self, name):
        def on_assign(consumer, partitions):
            self._history.write(name, "invoke", "assign")
            self._history.write(name, "ok", "assign")

        consumer = self._broker.consumer(
            f"readers of {self._topic}", **{"enable.auto.commit": True, "auto.commit.interval.ms": 500}
        )
        consumer.subscribe([self._topic], on_assign=on_assign)
        while not self._consumed.is_set():
            messages = {}
            for message in consumer.consume(500, 0.1):
                if message.error() is None:
                    messages.setdefault(message.partition(), []).append([message.offset(), message.value().decode()])
            # The partitions of a poll are known only after it returns.
            for partition, found in messages.items():
                self._history.write(name, "invoke", "poll", partition)
                self._history.write(name, "ok", "poll", partition, found)
                self._seen.update(value for _, value in found)
                self._unread.difference_update(value for _, value in found)
        consumer.close()

    def _wait(self, what, probe):
        deadline_s = time.monotonic() + WAIT_S
        while not (found := probe()):
            if self._failures:
                raise AssertionError(self._failures)
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"not within {WAIT_S:g} s: {what}")
            time.sleep(0.02)
        return found

    def leader(self):
        """Returns the ID of the first partition's leader."""

        def find():
            return max(0, self._admin.list_topics(self._topic, timeout=WAIT_S).topics[self._topic].partitions[0].leader)

        return self._wait("the first partition has a leader", find)

    def served(self):
        """Waits until every partition accepts messages and the group consumes them."""
        before = self._acknowledged.copy()
        self._wait(
            f"all partitions take more; {self._acknowledged} after {before}",
            lambda: all(self._acknowledged[part] >= before[part] + 10 for part in range(PARTITIONS)),
        )
        written = self._unread.copy()
        self._wait("the group reads what was written", lambda: not written & self._unread)

    def settled(self):
        """Waits until every broker is in the ISR of every partition."""

        def is_settled():
            try:
                topic = self._admin.list_topics(self._topic, timeout=1).topics[self._topic]
            except KafkaException:
                return False
            return all(len(part.isrs) == BROKERS for part in topic.partitions.values())

        self._wait("all brokers are in sync", is_settled)

    def much_written(self):
        """Writes more data than the Raft logs retain for a lagging broker."""
        producer = Producer(self._broker.config)
        topic = f"{self._topic}-bulk"
        self._admin.list_topics(timeout=WAIT_S)  # Otherwise librdkafka may wait for a controller that has stopped.
        self._admin.create_topics([NewTopic(topic, PARTITIONS, BROKERS)])[topic].result(WAIT_S)
        for number in range(BULK):
            producer.produce(topic, bytes(BULK_BYTES), partition=number % PARTITIONS)
        assert producer.flush(WAIT_S) == 0

    def end(self):
        """Stops the producers, lets the group catch up and stop, then reads all partitions from the start."""
        self._produced.set()
        for thread in self._producers:
            thread.join()
        self._wait("the group reads everything", lambda: not self._unread)
        self._consumed.set()
        for thread in self._consumers:
            thread.join()
        assert not self._failures, self._failures
        for partition in range(PARTITIONS):
            self._drain(partition)

    def _drain(self, number):
        reader = self._broker.consumer("final reader", "read_uncommitted")
        partition = TopicPartition(self._topic, number, OFFSET_BEGINNING)
        self._history.write("reader", "invoke", "drain", number)
        end = None

        def has_end_offset():
            nonlocal end
            try:
                _, end = reader.get_watermark_offsets(partition, WAIT_S)
            except KafkaException as error:
                # A preferred leader transfer can occur at any time.
                if error.args[0].code() not in (KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.LEADER_NOT_AVAILABLE):
                    raise
                reader.list_topics(self._topic, WAIT_S)
            return end is not None

        self._wait(f"the leader of partition {number} returns its end offset", has_end_offset)
        reader.assign([partition])
        found = []

        def is_read():
            for message in reader.consume(1000, 0.1):
                assert message.error() is None, message.error()
                found.append([message.offset(), message.value().decode()])
            return found and found[-1][0] >= end - 1

        self._wait(f"partition {number} is read up to {end}", is_read)
        self._history.write("reader", "ok", "drain", number, found)
        reader.close()


def main(bootstrap, path):
    traffic = Traffic(bootstrap, path)
    for line in sys.stdin:
        print(getattr(traffic, line.strip())(), flush=True)
    traffic.end()


if __name__ == "__main__":
    main(*sys.argv[1:])
