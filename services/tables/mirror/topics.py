"""Reads committed records with librdkafka. It joins no consumer group, because the table stores the offsets.

librdkafka ends a header's name at a NUL character. It returns no headers for a record whose headers are malformed or
number more than 100,000.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from confluent_kafka import (
    Consumer,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Message,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec
from msgspec import Struct

from net.bearer import INTERNAL_CLIENT
from runtime import Clock
from services.tables.client.connection import Connection

REQUEST_TIMEOUT_S = 5.0
STALL_S_MAX = 5.0
"""The time without progress after which a read ends, so that an unavailable partition does not block the others."""
PATIENT_STALL_S_MAX = 30.0
"""The same time for a read that would otherwise be repeated from its start, as on a slow machine."""
POLL_RECORDS = 16
"""The records per poll. A poll is decoded before its size is known, and a record with the most headers takes 25 MB."""
POLL_S = 0.05
STEP_RECORDS = 5000
STEP_BYTES = 16 << 20
"""The size at which `read` yields. The limits of the client library apply to compressed bytes."""
HEADER_BYTES = 200
"""The approximate memory of a header, without its name and value."""
FETCH_BYTES_MAX = 64 << 10
"""The compressed size of a fetch. The client library decompresses it at once, and the ratio can exceed 10,000. Such
records need about 800 MB per broker.
"""
INVALID_HEADERS: list[Any] = []
"""A sentinel for headers that cannot be read."""
_CONSUMER_SETTINGS = {
    "group.id": "orrery-tables-mirror",  # The client library requires one.
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": True,
    "auto.offset.reset": "error",
    "isolation.level": "read_committed",
    "check.crcs": True,  # Brokers of earlier releases verify only the first batches of a fetch.
    "fetch.max.bytes": FETCH_BYTES_MAX,
    "max.partition.fetch.bytes": FETCH_BYTES_MAX,
    "message.max.bytes": FETCH_BYTES_MAX,  # The client library rejects a higher value. A larger batch is still fetched.
    "receive.message.max.bytes": 256 << 20,  # It also limits a decompressed batch, for which brokers allow 128 MiB.
    "queued.min.messages": 1,  # Only an empty queue is refilled, because the limit in bytes does not count headers.
    "fetch.queue.backoff.ms": 1,
}


class TopicNotFoundError(LookupError):
    """The brokers report that a topic does not exist."""


class TopicState(Struct, frozen=True):
    """A topic's identity and the readable offsets of each partition."""

    id: str
    earliest: dict[int, int]
    latest: dict[int, int]
    """The last stable offset, before which no transaction is open."""


class TopicReader:
    """A connection to the brokers. It keeps one consumer, so its memory does not depend on the number of mirrors."""

    def __init__(self, connection: Connection, clock: Clock) -> None:
        tls = connection.tls
        self._settings: dict[str, Any] = {
            "client.id": f"{INTERNAL_CLIENT}-tables-mirror",
            "security.protocol": ("SASL_" if connection.token else "") + ("SSL" if tls.ca_file else "PLAINTEXT"),
            "reconnect.backoff.max.ms": 1000,
            "enable.metrics.push": False,
            "allow.auto.create.topics": False,
            "log_level": 2,
        }
        if connection.token:
            self._settings |= {"sasl.mechanism": "PLAIN", "sasl.username": "$token", "sasl.password": connection.token}
        if tls.ca_file:
            files = {"ca": tls.ca_file, "certificate": tls.certificate_file, "key": tls.key_file}
            self._settings |= {f"ssl.{name}.location": file for name, file in files.items()}
        self._clock = clock
        self._admin: AdminClient | None = None
        self._consumer: Consumer | None = None
        self._position: object = None
        """The topic ID and the offsets at which the consumer continues, or None if they are unknown."""
        self._stalled_topics: set[str] = set()
        """The IDs of the topics whose last read ended for lack of progress."""
        self._progress_s = 0.0
        """The monotonic time at which the current read started or last made progress."""
        self._fetch_offsets: dict[str, int] = {}
        """The next fetch offset of each partition in the client library's latest statistics."""

    def set_brokers(self, brokers: Sequence[str]) -> None:
        """Sets the addresses with which new connections start."""
        servers = ",".join(brokers)
        if servers != self._settings.get("bootstrap.servers", ""):
            self._settings["bootstrap.servers"] = servers
            self._admin = AdminClient(self._settings) if servers else None

    def describe(self, topic: str) -> TopicState:
        """Raises KafkaException, TopicNotFoundError, or LookupError if no broker is running."""
        admin = self._admin
        if admin is None:
            raise LookupError("no broker is running; `orrery up --services broker` starts them")
        admin.poll(0)  # This discards queued connection errors.
        try:
            futures = admin.describe_topics(TopicCollection([topic]), request_timeout=REQUEST_TIMEOUT_S)
            description = futures[topic].result()
        except KafkaException as error:
            if error.args[0].code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise TopicNotFoundError(f"the topic {topic} does not exist") from None
            raise

        def list_offsets(spec: OffsetSpec) -> dict[int, int]:
            futures = admin.list_offsets(
                {TopicPartition(topic, partition.id): spec for partition in description.partitions},
                isolation_level=IsolationLevel.READ_COMMITTED,
                request_timeout=REQUEST_TIMEOUT_S,
            )
            return {partition.partition: future.result().offset for partition, future in futures.items()}

        earliest = OffsetSpec.earliest()
        latest = OffsetSpec.latest()
        return TopicState(str(description.topic_id), list_offsets(earliest), list_offsets(latest))

    def read(
        self, topic: str, state: TopicState, offsets: dict[int, int], *, is_patient: bool = False
    ) -> Iterator[list[Message]]:
        """Yields records from `offsets` until about `state.latest`. Raises KafkaException.

        Before each yield, `offsets` is advanced past the records, and past transaction markers and aborted records.
        The read after a stall is always patient.
        """
        # The client library skips aborted records silently, and only its statistics show that progress. They would
        # accumulate in an idle consumer, so they are enabled only for a patient read.
        if not is_patient and state.id in self._stalled_topics:
            self._stalled_topics.remove(state.id)
            is_patient = True
        if is_patient or self._consumer is None or self._position != (state.id, offsets):
            self.close_consumer()
            statistics = {"statistics.interval.ms": 500, "stats_cb": self._on_statistics} if is_patient else {}
            self._consumer = Consumer(self._settings | _CONSUMER_SETTINGS | statistics)
            self._consumer.assign([TopicPartition(topic, partition, offset) for partition, offset in offsets.items()])
        stall_s_max = PATIENT_STALL_S_MAX if is_patient else STALL_S_MAX
        try:
            yield from self._read_steps(self._consumer, state, offsets, stall_s_max)
        finally:
            if is_patient:
                self.close_consumer()

    def _on_statistics(self, text: str) -> None:
        for topic in json.loads(text)["topics"].values():
            offsets = {name: partition["next_offset"] for name, partition in topic["partitions"].items()}
            if offsets != self._fetch_offsets:
                self._fetch_offsets = offsets
                self._progress_s = self._clock.monotonic_s()

    def _read_steps(
        self, consumer: Consumer, state: TopicState, offsets: dict[int, int], stall_s_max: float
    ) -> Iterator[list[Message]]:
        self._progress_s = self._clock.monotonic_s()
        initial_offsets = dict(offsets)
        while lag(offsets, state.latest):
            if self._clock.monotonic_s() - self._progress_s >= stall_s_max:
                self._stalled_topics.add(state.id)
                return
            self._position = None
            records = []
            is_damaged = False
            for message in _consume_step(consumer):
                partition: Any = message.partition()
                offset: Any = message.offset()
                error = message.error()
                if error is None:
                    if offset >= offsets[partition]:
                        offsets[partition] = offset + 1
                        records.append(message)
                elif error.code() == KafkaError._PARTITION_EOF:
                    offsets[partition] = max(offsets[partition], offset)
                elif error.code() == KafkaError._BAD_MSG and offsets != initial_offsets:
                    is_damaged = True
                    break  # The next read starts at the damaged batch, so the broker verifies and repairs it.
                else:
                    raise KafkaException(error)
            self._position = None if is_damaged else (state.id, dict(offsets))
            if records:
                yield records
                self._progress_s = self._clock.monotonic_s()
            if is_damaged:
                return

    def close_consumer(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
        self._consumer = self._position = None


def _consume_step(consumer: Consumer) -> list[Message]:
    """Returns the next messages. It waits only for the first ones."""
    messages: list[Message] = []
    size_bytes = 0
    while len(messages) < STEP_RECORDS and size_bytes < STEP_BYTES:
        timeout_s = 0 if messages else POLL_S
        polled = consumer.consume(POLL_RECORDS, timeout_s)
        if not polled:
            break
        messages += polled
        # `map` and `filter` avoid Python code for each record. The length of a message is that of its value.
        keys = filter(None, map(Message.key, polled))
        size_bytes += sum(map(len, polled))
        size_bytes += sum(map(len, keys))
        for headers in filter(None, map(read_headers, polled)):
            size_bytes += sum([HEADER_BYTES + len(name) + len(value or b"") for name, value in headers])
    return messages


def read_headers(message: Message) -> Any:
    """Returns a message's headers, None if it has none, or INVALID_HEADERS if a name is not valid UTF-8."""
    try:
        return message.headers()
    except (UnicodeError, SystemError):  # The client library raises either, depending on the Python version.
        message.set_headers(INVALID_HEADERS)  # It has cached an incomplete list, which a second call would return.
        return INVALID_HEADERS


def lag(offsets: Mapping[int, int], latest: Mapping[int, int]) -> int:
    """Returns the number of offsets between `offsets` and `latest`."""
    return sum(max(0, end - offsets.get(partition, 0)) for partition, end in latest.items())
