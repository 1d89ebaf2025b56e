"""Topics, transactions and consumer groups in the broker."""

from contextlib import closing

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic, OffsetSpec

from tests.conformance.clock.apis import TIMEOUT_S
from tests.conformance.clusters import wait_for
from tests.conformance.snapshots.calls import Rejected


def _settings(apis):
    return {"bootstrap.servers": apis.env["ORRERY_KAFKA_BOOTSTRAP"], "log_level": 0, "retry.backoff.ms": 10}


def _partition_count(apis, name):
    """Raises Rejected if the topic does not exist, where a client would create it or wait for it."""
    topic = AdminClient(_settings(apis)).list_topics(timeout=TIMEOUT_S).topics.get(name)
    if topic is None:
        raise Rejected("no topic")
    return len(topic.partitions)


def _produce(producer, name, number):
    reports = []
    producer.produce(name, str(number), partition=0, on_delivery=lambda *report: reports.append(report))
    producer.flush(TIMEOUT_S)
    ((error, message),) = reports
    assert error is None
    return message.offset()


def create_topic(apis, name, number):
    admin = AdminClient(_settings(apis))
    admin.create_topics([NewTopic(name, 1)])[name].result(TIMEOUT_S)


def add_partition(apis, name, number):
    admin = AdminClient(_settings(apis))
    admin.create_partitions([NewPartitions(name, _partition_count(apis, name) + 1)])[name].result(TIMEOUT_S)


def produce(apis, name, number):
    _partition_count(apis, name)
    return _produce(Producer(_settings(apis)), name, number)


def consume_in_group(apis, name, number):
    """Writes a record, so that there is one to consume. Returns the group's next record, and commits its offset."""
    produce(apis, name, number)
    group = {"group.id": name, "enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10}
    with closing(Consumer(_settings(apis) | group)) as consumer:
        consumer.subscribe([name])
        message = consumer.poll(TIMEOUT_S)
        consumer.commit(message, asynchronous=False)
        return message.offset(), message.value()


def produce_in_transaction(apis, name, number):
    _partition_count(apis, name)
    producer = Producer(_settings(apis) | {"transactional.id": name})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    offset = _produce(producer, name, number)
    if number % 2:
        producer.commit_transaction(TIMEOUT_S)
    else:
        producer.abort_transaction(TIMEOUT_S)
    wait_for("the marker is written", lambda: read_offsets(apis, name, number)[1] == offset + 2, TIMEOUT_S)
    return offset


def read_offsets(apis, name, number):
    count = _partition_count(apis, name)
    admin = AdminClient(_settings(apis))
    partition = TopicPartition(name, 0)
    end = admin.list_offsets({partition: OffsetSpec.latest()})[partition].result(TIMEOUT_S)
    group = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)])[name].result(TIMEOUT_S)
    return count, end.offset, [(each.partition, each.offset) for each in group.topic_partitions]


def drop_topic(apis, name, number):
    admin = AdminClient(_settings(apis))
    admin.delete_topics([name])[name].result(TIMEOUT_S)
