"""Kafka clients that keep running across restores."""

from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from orrery.testing import Cluster
from tests.conformance.clock.apis import TIMEOUT_S, request
from tests.conformance.clusters import CLUSTER_ORRERY, wait_for

TOPIC = "orders"
QUICK = {"log_level": 0, "reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 50, "retry.backoff.ms": 10}
CONSUMERS = {
    "earliest": {"auto.offset.reset": "earliest", "heartbeat.interval.ms": 500},
    "latest": {"auto.offset.reset": "latest", "heartbeat.interval.ms": 500},
    "kip-848": {"auto.offset.reset": "latest", "group.protocol": "consumer"},
    "manual-earliest": {"auto.offset.reset": "earliest"},
    "manual-latest": {"auto.offset.reset": "latest"},
}


@pytest.fixture(scope="module")
def running_cluster():
    with Cluster(["broker"], profile="small", settings={"broker.group_delay_ms": 0}, command=CLUSTER_ORRERY) as cluster:
        yield cluster


@pytest.fixture
def cluster(running_cluster):
    running_cluster.reset()
    admin = AdminClient(settings(running_cluster))
    admin.create_topics([NewTopic(TOPIC, 1)])[TOPIC].result(TIMEOUT_S)
    return running_cluster


def settings(cluster):
    return {"bootstrap.servers": cluster.env["ORRERY_KAFKA_BOOTSTRAP"], **QUICK}


def post(cluster, path):
    response = request(
        "POST", f"{cluster.env['ORRERY_FAULTS_URL']}/snapshots/{path}", None, cluster.env["ORRERY_FAULTS_TOKEN"]
    )
    assert response.status == 200, response.data


def new_producer(cluster):
    return Producer(settings(cluster) | {"enable.idempotence": True})


def new_consumer(cluster, name, options):
    """Returns a consumer that starts at offset 0, whatever its policy is."""
    own = {"group.id": name, "client.id": name, "enable.auto.commit": False, "fetch.wait.max.ms": 50}
    consumer = Consumer(settings(cluster) | own | options)
    first = [TopicPartition(TOPIC, 0, 0)]
    if name.startswith("manual"):
        consumer.assign(first)
    else:
        consumer.commit(offsets=first, asynchronous=False)
        consumer.subscribe([TOPIC])
    return consumer


def produce(producer, value):
    """Returns the record's offset."""
    reports = []
    producer.produce(TOPIC, value, on_delivery=lambda *report: reports.append(report))
    producer.flush(TIMEOUT_S)
    ((error, message),) = reports
    assert error is None
    return message.offset()


def assert_all_receive(consumers, producer, values):
    received = {name: [] for name in consumers}

    def have_received(value):
        for name, consumer in consumers.items():
            received[name] += [each.value().decode() for each in consumer.consume(10, 0) if not each.error()]
        return all(value in each for each in received.values())

    for value in values:
        produce(producer, value)
    wait_for("the records arrive", lambda: have_received(values[-1]), TIMEOUT_S)
    wait_for("the members rejoin", lambda: have_received(values[-1]) and commit_positions(consumers), TIMEOUT_S)
    produce(producer, "last")  # A duplicate would precede it.
    wait_for("the last record arrives", lambda: have_received("last"), TIMEOUT_S)
    assert received == {name: [*values, "last"] for name in consumers}
    assert commit_positions(consumers)


def commit_positions(consumers):
    """Returns False if a consumer must still rejoin its group."""
    try:
        for consumer in consumers.values():
            consumer.commit(offsets=consumer.position([TopicPartition(TOPIC, 0)]), asynchronous=False)
    except KafkaException:
        return False
    return True


def test_consumers_receive_exactly_the_records_that_follow_a_restore(cluster):
    post(cluster, "empty")
    producer = new_producer(cluster)
    with ExitStack() as stack:
        consumers = {
            name: stack.enter_context(closing(new_consumer(cluster, name, options)))
            for name, options in CONSUMERS.items()
        }
        assert_all_receive(consumers, producer, ["a"])
        post(cluster, "running")
        assert_all_receive(consumers, producer, ["b"])
        post(cluster, "running/restore")
        assert_all_receive(consumers, producer, ["c", "d", "e"])
        post(cluster, "empty/restore")
        post(cluster, "empty/restore")
        assert_all_receive(consumers, producer, ["f"])
        cluster.reset()  # The producer creates the topic again.
        assert_all_receive(consumers, producer, ["g"])


@pytest.mark.rotating
def test_a_member_cannot_commit_its_position_from_before_a_restore(cluster):
    producer = new_producer(cluster)
    with closing(new_consumer(cluster, "slow", {"heartbeat.interval.ms": 40_000})) as consumer:
        assert_all_receive({"slow": consumer}, producer, ["a"])
        post(cluster, "running")
        produce(producer, "b")
        post(cluster, "running/restore")
        # aiokafka commits like this consumer, which has the member's client ID but no generation.
        outsider = Consumer(settings(cluster) | {"group.id": "slow", "client.id": "slow"})
        with closing(outsider):
            for sender in (outsider, consumer):
                with pytest.raises(KafkaException) as raised:
                    sender.commit(offsets=[TopicPartition(TOPIC, 0, 3)], asynchronous=False)
                assert raised.value.args[0].code() == KafkaError.UNKNOWN_MEMBER_ID
        admin = AdminClient(settings(cluster))
        group = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("slow")])["slow"]
        assert [each.offset for each in group.result(TIMEOUT_S).topic_partitions] == [2]


@pytest.mark.rotating
def test_a_new_producer_does_not_get_the_id_of_a_running_one(cluster):
    assert produce(new_producer(cluster), "a") == 0
    post(cluster, "seeded")
    produce(new_producer(cluster), "b")
    post(cluster, "seeded/restore")
    running = new_producer(cluster)
    assert produce(running, "c") == 1
    post(cluster, "seeded/restore")
    new = new_producer(cluster)
    assert [produce(new, "d"), produce(new, "e"), produce(running, "f")] == [1, 2, 3]
