"""Kafka's protocol and the gRPC topics: batches, transactions, compaction, groups and committed offsets."""

from contextlib import closing

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from kafka import KafkaConsumer
from kafka.coordinator.assignors.range import ConsumerProtocolSubscription, RangePartitionAssignor

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import GroupsStub, TopicsStub
from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients, Retryable, Verify, eventually, retry
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same, digest

RECORD_BYTES = 14 * MIB - 256
"""The batch limit, less the headers of a batch and a record."""
PARTITIONS = 300
LONG_MAX = 2**63 - 1


def create_topic(clients: Clients, name: str, partitions: int = 1, configs: dict[str, str] | None = None) -> str:
    body = {"partitions": partitions, "configs": {"max.message.bytes": str(14 * MIB), **(configs or {})}}
    clients.http("ORRERY_BROKER_ENDPOINTS")("PUT", f"/v1/broker/topics/{name}", body, ignore=[409])
    return name


def read_topic(clients: Clients, topic: str) -> list[pb.ConsumeResponse]:
    topics = clients.grpc("ORRERY_BROKER_ENDPOINTS", TopicsStub)
    return topics.Consume(pb.ConsumeRequest(topic=topic, offset=0, until_end=True))


def produce(clients: Clients, topic: str, records: list[dict], transactional_id: str = "") -> None:
    settings = {"transactional.id": transactional_id, "transaction.timeout.ms": 900_000} if transactional_id else {}
    producer = Producer(clients.kafka({"enable.idempotence": True, **settings}))
    errors = []
    if transactional_id:
        producer.init_transactions(WAIT_S_MAX)
        producer.begin_transaction()
    for record in records:
        producer.produce(topic, **record, on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_S_MAX)
    assert errors == [None] * len(records)
    if transactional_id:
        producer.commit_transaction(WAIT_S_MAX)


def _call(request, *arguments, **options):
    try:
        return request(*arguments, **options)
    except KafkaException as error:
        codes = ("_WAIT_COORD", "_TRANSPORT", "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "REQUEST_TIMED_OUT")
        if error.args[0].code() in [getattr(KafkaError, code) for code in codes]:
            raise Retryable(str(error)) from error
        raise


def _wait_for_compaction(clients: Clients, topic: str, filler: bytes) -> None:
    """Waits until no record has the value `old`. Meanwhile it writes the value `filler` with the key `filler`."""
    topics = clients.grpc("ORRERY_BROKER_ENDPOINTS", TopicsStub)

    def is_compacted() -> bool:
        # `segment.bytes` applies from the cleaner's next pass, and only a later record closes the active segment.
        topics.Produce([pb.ProduceRequest(topic=topic, key=b"filler", value=filler)])
        request = pb.ConsumeRequest(topic=topic, offset=0, until_end=True)
        return all(each.value != b"old" for each in topics.Consume(request))

    eventually("the topic is compacted", is_compacted)


def write(clients: Clients, content: Content) -> Verify:
    topic = create_topic(clients, content.name(249))
    value, key, header = (content.randbytes(size) for size in (RECORD_BYTES, RECORD_BYTES // 2, RECORD_BYTES // 2))
    produce(clients, topic, [{"key": key, "headers": [("h", header)]}], transactional_id=content.name(32_767))
    clients.grpc("ORRERY_BROKER_ENDPOINTS", TopicsStub).Produce([pb.ProduceRequest(topic=topic, value=value)])
    expected = {(key, b"", header), (b"", value, b"")}

    configs = {"cleanup.policy": "compact", "segment.bytes": str(MIB), "min.cleanable.dirty.ratio": "0.01"}
    compacted = create_topic(clients, content.name(249), configs=configs)
    latest = {content.randbytes(MIB): content.randbytes(KIB) for _ in range(18)}
    superseded = [{"key": key, "value": b"old"} for key in list(latest)[:2]]
    produce(clients, compacted, superseded + [{"key": key, "value": value} for key, value in latest.items()])
    latest = {digest(key): value for key, value in latest.items()}

    wide = create_topic(clients, content.name(249), PARTITIONS)
    group = clients.kafka({"group.id": content.wide(1024), "enable.auto.commit": False})
    metadata = {number: content.text(4 * KIB - 1) for number in range(PARTITIONS)}  # The client appends a NUL.
    with closing(Consumer(group)) as consumer:
        offsets = [TopicPartition(wide, number, 0, text) for number, text in metadata.items()]
        committed = retry(_call, consumer.commit, offsets=offsets, asynchronous=False)
        assert not any(each.error for each in committed)

    latest[digest(b"filler")] = b"filler"
    _wait_for_compaction(clients, compacted, b"filler")

    def verify() -> None:
        records = read_topic(clients, topic)
        found = {(each.key, each.value, b"".join(header.value for header in each.headers)) for each in records}
        assert_same("records", found, expected)
        assert_same(
            "compacted records", {digest(each.key): each.value for each in read_topic(clients, compacted)}, latest
        )
        with closing(Consumer(group)) as consumer:
            offsets = retry(_call, consumer.committed, [TopicPartition(wide, each) for each in metadata], WAIT_S_MAX)
        assert_same("committed offsets", {each.partition: each.metadata for each in offsets}, metadata)

    return verify


def write_extreme_numbers(clients: Clients, content: Content) -> Verify:
    """Compacts a topic with the largest durations and timestamps, an aborted transaction and a compressed batch."""
    durations = ("delete.retention.ms", "retention.ms", "retention.bytes", "segment.ms", "max.compaction.lag.ms")
    configs = {"cleanup.policy": "compact,delete", "segment.bytes": str(KIB), "min.cleanable.dirty.ratio": "0.01"}
    topic = create_topic(clients, content.name(249), configs=configs | dict.fromkeys(durations, str(LONG_MAX)))
    group = clients.kafka({"group.id": content.name(1024)})
    metadata = content.text(4 * KIB - 1)
    expected = {b"deleted": b"", b"compressed": content.randbytes(KIB) * (14 * KIB), b"filler": bytes(KIB)}
    settings = {"transactional.id": content.name(255), "transaction.timeout.ms": 900_000, "compression.type": "zstd"}
    producer = Producer(clients.kafka(settings))
    producer.init_transactions(WAIT_S_MAX)
    producer.begin_transaction()
    producer.produce(topic, b"old", b"aborted")
    producer.flush(WAIT_S_MAX)
    producer.abort_transaction(WAIT_S_MAX)
    producer.begin_transaction()
    for key, value in ((b"deleted", b"old"), (b"compressed", expected[b"compressed"]), (b"deleted", None)):
        producer.produce(topic, value, key, timestamp=1 if value is None else LONG_MAX)
    with closing(Consumer(group)) as consumer:
        offsets = [TopicPartition(topic, 0, LONG_MAX, metadata)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), WAIT_S_MAX)
    producer.commit_transaction(WAIT_S_MAX)
    _wait_for_compaction(clients, topic, expected[b"filler"])

    def verify() -> None:
        assert_same("records", {each.key: each.value for each in read_topic(clients, topic)}, expected)
        with closing(Consumer(group)) as consumer:
            (offset,) = retry(_call, consumer.committed, [TopicPartition(topic, 0)], WAIT_S_MAX)
        assert_same("the committed offset", {offset.offset: offset.metadata}, {LONG_MAX: metadata})

    return verify


def write_group(clients: Clients, content: Content) -> Verify:
    """Joins a group with the most member metadata, and stays in it as a static member."""
    topic = create_topic(clients, content.name(249))
    group = content.name(1024)
    user_data = content.randbytes(4 * MIB - 512)

    class Assignor(RangePartitionAssignor):
        @classmethod
        def metadata(cls, topics):
            return ConsumerProtocolSubscription(cls.version, list(topics), user_data)

    consumer = KafkaConsumer(
        topic,
        group_id=group,
        group_instance_id=content.name(249),
        partition_assignment_strategy=[Assignor],
        session_timeout_ms=1_800_000,
        max_poll_interval_ms=1_800_000,
        request_timeout_ms=1_900_000,
        connections_max_idle_ms=2_000_000,
        receive_message_max_bytes=16 * MIB,
        enable_auto_commit=False,
        bootstrap_servers=clients.variables["ORRERY_KAFKA_BOOTSTRAP"],
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism="PLAIN",
        sasl_plain_username="root",
        sasl_plain_password=clients.token,
    )
    with closing(consumer):
        eventually("the member has its partition", lambda: consumer.poll(1000) or consumer.assignment())

    def members() -> set[str]:
        described = clients.grpc("ORRERY_BROKER_ENDPOINTS", GroupsStub).Describe(pb.GroupRequest(group=group))
        return {member.id for member in described.members}

    expected = members()
    return lambda: assert_same("members", members(), expected)
