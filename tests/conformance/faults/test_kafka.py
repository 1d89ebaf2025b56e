"""What confluent-kafka and kafka-python see of each Kafka fault, and what the broker has stored."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import NewTopic
from kafka.errors import CommitFailedError, NotLeaderForPartitionError, RequestTimedOutError

from tests.conformance.clusters import orrery_skip_reason, wait_for
from tests.conformance.faults.kafka_clients import TIMEOUT_S, Brokers, Clients, deliver, next_event
from tests.conformance.faults.rules import fault_rule

VALUES = [b"%d" % number for number in range(12)]
RETRIED_FAULTS = ("drop-request", "drop-response", "error", "error-after")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Brokers]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    with closing(Brokers(tmp_path_factory.mktemp("kafka"), "--profile", "small")) as started:
        yield started


@pytest.fixture
def clients(brokers: Brokers) -> Iterator[Clients]:
    with ExitStack() as stack:
        yield Clients(brokers, stack)


@pytest.fixture
def topic(clients: Clients) -> str:
    return clients.new_topic()


@pytest.mark.parametrize(
    ("fault", "report", "is_applied"),
    [
        ("drop-request", "_TRANSPORT", False),
        ("drop-response", "_TRANSPORT", True),
        ("error", "NOT_ENOUGH_REPLICAS", False),
        ("error-after", "REQUEST_TIMED_OUT", True),
        ("error-after=NOT_ENOUGH_REPLICAS_AFTER_APPEND", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", True),
        ("delay=100ms", "ok", True),
        ("delay-response=100ms", "ok", True),
    ],
)
def test_a_producer_without_retries(brokers, clients, topic, fault, report, is_applied):
    producer = clients.producer(topic, retries=0)
    with fault_rule(brokers.folder, f"kafka:Produce:{topic}#1 {fault}") as rule:
        started_s = time.monotonic()
        assert deliver(producer, topic, [b"a"]) == [report]
        assert report != "ok" or time.monotonic() - started_s >= 0.1
        (entry,) = (each for each in rule.entries() if each.fault)
    assert entry.hints.is_applied == is_applied
    assert clients.stored(topic) == [b"a"] * is_applied


def test_a_retry_without_a_producer_id_stores_a_duplicate(brokers, clients, topic):
    with fault_rule(brokers.folder, f"kafka:Produce:{topic}#1 drop-response"):
        assert deliver(clients.producer(topic), topic, [b"a"]) == ["ok"]
    assert clients.stored(topic) == [b"a", b"a"]


def test_a_delayed_produce_lands_after_its_retry(brokers, clients, topic):
    # Only the first attempt has a short timeout. On a busy machine, it would repeat other requests too.
    impatient = clients.python_producer(enable_idempotence=False, retries=0, request_timeout_ms=300)
    producer = clients.python_producer(enable_idempotence=False, retries=0)
    with fault_rule(brokers.folder, f"kafka:Produce:{topic}#1 delay=1h") as rule:
        with pytest.raises(RequestTimedOutError):
            impatient.send(topic, b"a").get(TIMEOUT_S)
        wait_for("the request is held back", lambda: rule.hits == 1, TIMEOUT_S)
        for value in (b"a", b"b"):
            producer.send(topic, value).get(TIMEOUT_S)
        assert clients.stored(topic) == [b"a", b"b"]
    producer.send(topic, b"end").get(TIMEOUT_S)  # Clearing the rules has released the first request.
    assert clients.stored(topic) == [b"a", b"b", b"a", b"end"]


def test_a_delayed_produce_of_an_idempotent_producer_is_discarded_after_its_retry(brokers, clients, topic):
    producer = clients.python_producer(enable_idempotence=True, retries=50, request_timeout_ms=300)
    with fault_rule(brokers.folder, f"kafka:Produce:{topic}#1 delay=1h") as rule:
        for value in (b"a", b"b"):
            producer.send(topic, value).get(TIMEOUT_S)
        assert rule.hits == 1
    producer.send(topic, b"end").get(TIMEOUT_S)
    assert clients.stored(topic) == [b"a", b"b", b"end"]


@pytest.mark.parametrize("fault", RETRIED_FAULTS)
def test_idempotent_producers_store_each_record_once(brokers, clients, fault):
    first = clients.new_topic()
    second = clients.new_topic()
    confluent = clients.producer(first, enable_idempotence=True, batch_num_messages=1)
    python = clients.python_producer(enable_idempotence=True, batch_size=1)
    with fault_rule(brokers.folder, f"kafka:Produce:{first}#1 {fault}") as rule:
        assert deliver(confluent, first, VALUES) == ["ok"] * len(VALUES)
        assert rule.hits == 1
    with fault_rule(brokers.folder, f"kafka:Produce:{second}#2 {fault}") as rule:
        for future in [python.send(second, value) for value in VALUES]:
            future.get(TIMEOUT_S)
        assert rule.hits == 1
    assert clients.stored(first) == clients.stored(second) == VALUES


@pytest.mark.parametrize(
    "fault",
    [
        "AddPartitionsToTxn#1 error=CONCURRENT_TRANSACTIONS",
        "Produce#1 error=NOT_LEADER_OR_FOLLOWER",
        "Produce#2 drop-response",
        "TxnOffsetCommit#1 error-after",
        "EndTxn#1 drop-response",
        "EndTxn#1 error-after",
    ],
)
def test_a_transaction_commits_each_record_once(brokers, clients, topic, fault):
    consumer = clients.consumer(topic)
    with fault_rule(brokers.folder, f"kafka:{fault}") as rule:
        producer = clients.producer(topic, transactional_id=topic, batch_num_messages=1)
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        assert deliver(producer, topic, VALUES) == ["ok"] * len(VALUES)
        offsets = [TopicPartition(topic, 0, 3)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
        assert rule.hits == 1
    assert clients.stored(topic) == VALUES
    assert consumer.committed([TopicPartition(topic, 0)], TIMEOUT_S)[0].offset == 3


@pytest.mark.parametrize(
    ("rule", "is_stored"),
    [("Produce:{} error=NOT_LEADER_OR_FOLLOWER", [True, True, False]), ("Produce partial", [True, False, False])],
)
def test_some_partitions_of_a_request_fail(brokers, clients, rule, is_stored):
    first, second = sorted([clients.new_topic(2), clients.new_topic(2)])
    targets = [(first, 0), (first, 1), (second, 0)]
    producer = clients.python_producer(enable_idempotence=False, retries=0, linger_ms=10_000)
    with fault_rule(brokers.folder, f"kafka:{rule.format(second)}") as added:
        futures = [producer.send(name, b"a", partition=partition) for name, partition in targets]
        producer.flush(TIMEOUT_S)
        assert [each.outcome for each in added.entries() if each.operation == "Produce"] == ["partial"]
    assert [isinstance(each.exception, NotLeaderForPartitionError) for each in futures] == [not x for x in is_stored]
    assert [bool(clients.stored(*each)) for each in targets] == is_stored


def test_a_producer_with_acks_0_does_not_learn_of_an_error(brokers, clients, topic):
    producer = clients.producer(topic, acks=0)
    with fault_rule(brokers.folder, f"kafka:Produce:{topic}#1 error") as rule:
        assert deliver(producer, topic, [b"lost"]) == ["ok"]
        wait_for("the request has failed", lambda: any(each.fault for each in rule.entries()), TIMEOUT_S)
    assert clients.stored(topic) == []


@pytest.mark.parametrize("fault", ["drop-response", "error", "delay-response=50ms"])
def test_a_consumer_gets_each_record_once_after_a_failed_fetch(brokers, clients, topic, fault):
    deliver(clients.producer(topic), topic, VALUES)
    with fault_rule(brokers.folder, f"kafka:Fetch:{topic}#1 {fault}") as rule:
        assert clients.stored(topic) == VALUES
        assert rule.hits == 1


def test_a_short_fetch_returns_one_batch(brokers, clients, topic):
    deliver(clients.producer(topic, batch_num_messages=1), topic, VALUES[:3])
    consumer = clients.python_consumer(topic)
    polls = []
    with fault_rule(brokers.folder, f"kafka:Fetch:{topic}#1 partial"):
        while sum(map(len, polls)) < 3:
            (records,) = consumer.poll(TIMEOUT_S * 1000).values()
            polls.append([each.value for each in records])
    assert polls == [VALUES[:1], VALUES[1:3]]


def test_a_rebalance_at_a_commit_delivers_the_record_again(brokers, clients, topic):
    deliver(clients.producer(topic), topic, [b"a"])
    consumer = clients.consumer(topic)
    consumer.subscribe([topic])
    with fault_rule(brokers.folder, f"kafka:OffsetCommit:{topic}#1 rebalance"):
        with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
            consumer.commit(next_event(consumer), asynchronous=False)
        assert (again := next_event(consumer)).value() == b"a"
        assert consumer.commit(again, asynchronous=False)[0].offset == 1


def test_a_rebalance_fails_the_commit_of_kafka_python(brokers, clients, topic):
    deliver(clients.producer(topic), topic, [b"a"])
    consumer = clients.python_consumer(topic, group_id=topic, consumer_timeout_ms=TIMEOUT_S * 1000)
    with fault_rule(brokers.folder, f"kafka:OffsetCommit:{topic}#1 rebalance"):
        assert next(consumer).value == b"a"
        with pytest.raises(CommitFailedError):
            consumer.commit()
        assert next(consumer).value == b"a"


def test_a_rebalance_at_a_heartbeat_delivers_the_record_again(brokers, clients, topic):
    deliver(clients.producer(topic), topic, [b"a"])
    consumer = clients.consumer(topic)
    consumer.subscribe([topic])
    assert next_event(consumer).value() == b"a"
    with fault_rule(brokers.folder, f"kafka:Heartbeat:{topic}#1 rebalance"):
        assert next_event(consumer).value() == b"a"


@pytest.mark.parametrize(
    ("fault", "error", "is_applied"), [("error", "NOT_CONTROLLER", False), ("error-after", "REQUEST_TIMED_OUT", True)]
)
def test_the_creation_of_a_topic_fails(brokers, clients, fault, error, is_applied):
    with fault_rule(brokers.folder, f"kafka:CreateTopics {fault}"), pytest.raises(KafkaException, match=error):
        clients.admin.create_topics([NewTopic(fault, 1)])[fault].result(TIMEOUT_S)
    assert (fault in clients.admin.list_topics(timeout=TIMEOUT_S).topics) == is_applied


def test_the_hints(brokers, clients, topic):
    with fault_rule(brokers.folder, None) as log:
        for is_idempotent in (False, True):
            deliver(clients.producer(topic, enable_idempotence=is_idempotent), topic, [b"a"])
        consumer = clients.consumer(topic, session_timeout_ms=7000)
        consumer.subscribe([topic])
        consumer.commit(next_event(consumer), asynchronous=False)

        def has_empty_fetch() -> bool:
            return any(each.operation == "Fetch" and not each.hints.kinds for each in log.entries())

        wait_for("a Fetch has returned no records", has_empty_fetch, TIMEOUT_S)
        entries = log.entries()
    assert [
        (each.operation, each.hints.worthwhile_kinds, each.hints.is_idempotent)
        for each in entries
        if each.hints.worthwhile_kinds
    ] == [
        ("Produce", ["drop-response", "error", "delay"], False),
        ("Produce", ["delay"], True),
        ("Fetch", ["drop-response", "partial"], True),
        ("OffsetCommit", ["error", "rebalance"], True),
    ]
    assert {(each.operation, each.hints.expiry_s) for each in entries if each.hints.expiry_s} == {("JoinGroup", 7)}
