"""The Java client, librdkafka and franz-go consume with the consumer protocol (KIP-848).

Method: the members copy numbered records from an input topic to an output topic. Every wait checks the members'
rebalance callbacks for a partition with two owners (`member_programs.py`).
"""

import os
import signal
import threading
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupType,
    KafkaError,
    KafkaException,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConsumerGroupDescription, NewPartitions, NewTopic

from tests.conformance.clients import BUILD_S_MAX
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.kafka.member_programs import CLIENTS, TIMEOUT_S, GroupMembers

PARTITIONS = 6
RECORDS_PER_S = 20
MODES = {"transactional": {"transactional": "yes"}, "at-least-once": {}}
"""The options of the members in each mode."""

pytestmark = pytest.mark.timeout(BUILD_S_MAX + 300)


class Pipeline:
    """A group with its input and output topics."""

    def __init__(self, folder: Path, addresses: Sequence[str]) -> None:
        self.group = f"copy-{uuid.uuid4().hex[:8]}"
        self.input = f"{self.group}-input"
        self.output = f"{self.group}-output"
        bootstrap = ",".join(addresses)
        self._config = {"bootstrap.servers": bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 1000}
        self._sent = 0
        self.admin = AdminClient(self._config)
        self.members = GroupMembers(folder, bootstrap, self.group)
        self.create_topic(self.input, PARTITIONS)
        self.create_topic(self.output, 1)

    def create_topic(self, name: str, partitions: int) -> None:
        self.admin.create_topics([NewTopic(name, partitions, 3)])[name].result(TIMEOUT_S)

    def describe(self) -> ConsumerGroupDescription:
        """Describes the group. Each attempt uses a new client, because librdkafka caches an outdated coordinator."""
        attempts = []

        def is_described() -> bool:
            admin = AdminClient(self._config)
            attempts.append(admin.describe_consumer_groups([self.group])[self.group])
            return attempts[-1].exception(TIMEOUT_S) is None

        self.members.wait_until("the group is described", is_described)
        return attempts[-1].result()

    @contextmanager
    def producing(self) -> Iterator[None]:
        """Writes numbered records to the input topic in the background."""
        producer = Producer({**self._config, "enable.idempotence": True})
        stopping = threading.Event()

        def produce() -> None:
            while not stopping.wait(1 / RECORDS_PER_S):
                producer.produce(self.input, str(self._sent), partition=self._sent % PARTITIONS)
                self._sent += 1

        thread = threading.Thread(target=produce)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()
        assert producer.flush(TIMEOUT_S) == 0

    def drain(self) -> Counter[int]:
        """Waits until every record is copied, closes the members, and returns the number of copies of each record."""
        copies: Counter[int] = Counter()
        config = {**self._config, "group.id": "unused", "isolation.level": "read_committed"}
        with closing(Consumer(config)) as reader:
            reader.assign([TopicPartition(self.output, 0, OFFSET_BEGINNING)])

            def has_read(numbers: Sequence[int]) -> bool:
                copies.update(int(record.value()) for record in reader.consume(1000, 0.1))
                return all(number in copies for number in numbers)

            self.members.wait_until(f"all {self._sent} records are copied", lambda: has_read(range(self._sent)))
            for name in sorted(self.members.running):
                self.members.leave(name)
            # A duplicate could follow the last new record, so the reader continues up to an end marker.
            producer = Producer(self._config)
            producer.produce(self.output, "-1")
            assert producer.flush(TIMEOUT_S) == 0
            self.members.wait_until("the end marker is read", lambda: has_read([-1]))
        del copies[-1]
        assert copies, "no record was written"
        return copies


@pytest.fixture
def pipeline(tmp_path: Path, brokers: OrreryCluster) -> Iterator[Pipeline]:
    pipeline = Pipeline(tmp_path, brokers.broker_addresses)
    with closing(pipeline.members):
        yield pipeline


@pytest.fixture
def own_brokers(tmp_path: Path) -> Iterator[OrreryCluster]:
    """A cluster whose brokers the test may kill."""
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    # A member that closes while its coordinator is down stays in the group until its session expires.
    options = ("--set", "broker.consumer_session_timeout_ms=20000")
    with closing(OrreryCluster(tmp_path / "brokers", services="broker", options=options)) as cluster:
        yield cluster


def duplicates(copies: Counter[int]) -> list[int]:
    return [number for number, count in copies.items() if count > 1]


def test_three_clients_share_a_group(pipeline: Pipeline) -> None:
    members = pipeline.members
    with pipeline.producing():
        for client in CLIENTS:
            members.join(f"{client}.1", topic=pipeline.input, transactional="yes")
        members.wait_until_balanced(PARTITIONS)
        members.wait_until("the group is stable", lambda: pipeline.describe().state.name == "STABLE")

    described = pipeline.describe()
    assert (described.type, described.partition_assignor) == (ConsumerGroupType.CONSUMER, "uniform")
    for member in described.members:
        assignment = {f"{each.topic}:{each.partition}" for each in member.assignment.topic_partitions}
        assert assignment == members.partitions_of(member.client_id)
    shares = ["franz-go.1:2", "java.1:2", "librdkafka.1:2"]
    assert members.describe_with_java() == ["Consumer", "Consumer", "Stable", *shares]
    for kind in ConsumerGroupType.CONSUMER, ConsumerGroupType.CLASSIC:
        listed = pipeline.admin.list_consumer_groups(types={kind}).result(TIMEOUT_S)
        assert (pipeline.group in [each.group_id for each in listed.valid]) == (kind == ConsumerGroupType.CONSUMER)
    with pytest.raises(KafkaException) as raised:
        pipeline.admin.delete_consumer_groups([pipeline.group])[pipeline.group].result(TIMEOUT_S)
    assert raised.value.args[0].code() == KafkaError.NON_EMPTY_GROUP

    assert duplicates(pipeline.drain()) == []
    members.wait_until("the group is empty", lambda: pipeline.describe().state.name == "EMPTY")
    pipeline.admin.delete_consumer_groups([pipeline.group])[pipeline.group].result(TIMEOUT_S)


@pytest.mark.rotating
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("client", CLIENTS)
def test_members_change_while_brokers_are_killed(
    client: str, mode: str, own_brokers: OrreryCluster, tmp_path: Path
) -> None:
    pipeline = Pipeline(tmp_path, own_brokers.broker_addresses)
    options = {"topic": pipeline.input, **MODES[mode]}
    with closing(pipeline.members) as members:
        with pipeline.producing():
            members.join(f"{client}.0", **options)
            members.join(f"{client}.1", **options)
            members.wait_until_balanced(PARTITIONS)
            for number in (2, 3, 4):
                coordinator = f"broker-{pipeline.describe().coordinator.id}"
                owners = dict(members.owners)
                members.join(f"{client}.{number}", **options)
                members.wait_until("the rebalance starts", lambda before=owners: members.owners != before)
                os.kill(own_brokers.pid(coordinator), signal.SIGKILL)
                members.wait_until_balanced(PARTITIONS)
                members.leave(f"{client}.{number - 2}")
                own_brokers.command("start", coordinator)
                members.wait_until_balanced(PARTITIONS)
        copies = pipeline.drain()
    if mode == "transactional":
        assert duplicates(copies) == []


@pytest.mark.rotating
@pytest.mark.parametrize("client", CLIENTS)
def test_rebalance_survives_lost_heartbeat_responses(client: str, pipeline: Pipeline, brokers: OrreryCluster) -> None:
    """The request timeout of librdkafka is the heartbeat interval, so it also loses the responses of a slow broker."""
    members = pipeline.members

    def is_revoking() -> bool:
        counts = [len(member.assignment.topic_partitions) for member in pipeline.describe().members]
        return PARTITIONS // 2 in counts

    members.join(f"{client}.1", topic=pipeline.input)
    members.wait_until_balanced(PARTITIONS)
    fault = "delay-response=5s" if client == "librdkafka" else "drop-response"
    brokers.command("fault", "add", f"kafka:ConsumerGroupHeartbeat:{pipeline.group} {fault}")
    try:
        members.join(f"{client}.2", topic=pipeline.input)
        members.wait_until("the coordinator revokes partitions", is_revoking)
    finally:
        brokers.command("fault", "clear")
    members.wait_until_balanced(PARTITIONS)


@pytest.mark.rotating
@pytest.mark.parametrize("client", CLIENTS)
def test_static_member_restarts_without_a_rebalance(client: str, pipeline: Pipeline) -> None:
    members = pipeline.members
    with pipeline.producing():
        members.join(f"{client}.other", topic=pipeline.input, instance="other")
        members.join(f"{client}.old", topic=pipeline.input, instance="restarting")
        members.wait_until_balanced(PARTITIONS)
        partitions = members.partitions_of(f"{client}.old")
        revocations = members.revocations[f"{client}.other"]
        members.leave(f"{client}.old")
        members.join(f"{client}.new", topic=pipeline.input, instance="restarting")
        members.wait_until_balanced(PARTITIONS)
        assert members.partitions_of(f"{client}.new") == partitions
        members.join(f"{client}.duplicate", topic=pipeline.input, instance="restarting")
        assert "instance" in members.wait_for_failure(f"{client}.duplicate").lower()
        assert members.revocations[f"{client}.other"] == revocations
    pipeline.drain()


@pytest.mark.rotating
@pytest.mark.parametrize("client", CLIENTS)
def test_regular_expression_follows_the_topics(client: str, pipeline: Pipeline) -> None:
    members = pipeline.members
    later = f"{pipeline.input}-later"
    with pipeline.producing():
        members.join(f"{client}.1", regex=f"{pipeline.input}.*")
        members.join(f"{client}.2", regex=f"{pipeline.input}.*")
        members.wait_until_balanced(PARTITIONS)
        pipeline.create_topic(later, 2)
        members.wait_until_balanced(PARTITIONS + 2)
        pipeline.admin.create_partitions([NewPartitions(later, 4)])[later].result(TIMEOUT_S)
        members.wait_until_balanced(PARTITIONS + 4)
    pipeline.drain()


@pytest.mark.rotating
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("assignor", ["range", "cooperative-sticky"])
@pytest.mark.parametrize("client", CLIENTS)
def test_rolling_change_from_classic_and_back(client: str, assignor: str, mode: str, pipeline: Pipeline) -> None:
    members = pipeline.members
    options = {"topic": pipeline.input, "assignor": assignor, **MODES[mode]}
    with pipeline.producing():
        members.join(f"{client}.0", "classic", **options)
        members.join(f"{client}.1", "classic", **options)
        members.wait_until_balanced(PARTITIONS)
        assert pipeline.describe().type == ConsumerGroupType.CLASSIC
        steps = [("consumer", "CONSUMER"), ("consumer", "CONSUMER"), ("classic", "CONSUMER"), ("classic", "CLASSIC")]
        for number, (protocol, group_type) in enumerate(steps):
            members.leave(f"{client}.{number}")
            members.join(f"{client}.{number + 2}", protocol, **options)
            members.wait_until_balanced(PARTITIONS)
            members.wait_until(group_type, lambda expected=group_type: pipeline.describe().type.name == expected)
    copies = pipeline.drain()
    if mode == "transactional":
        assert duplicates(copies) == []


@pytest.mark.rotating
def test_share_consumer_of_java_fails(pipeline: Pipeline) -> None:
    pipeline.members.join("java.1", "share", topic=pipeline.input)
    assert "does not support the share group protocol" in pipeline.members.wait_for_failure("java.1")


def test_share_consumer_of_franz_go_fails(pipeline: Pipeline) -> None:
    pipeline.members.join("franz-go.1", "share", topic=pipeline.input)
    assert "Orrery does not support share groups" in pipeline.members.wait_for_failure("franz-go.1")


def test_share_consumer_of_librdkafka_fails(pipeline: Pipeline, brokers: OrreryCluster) -> None:
    config = {"bootstrap.servers": ",".join(brokers.broker_addresses), "group.id": pipeline.group, "log_level": 0}
    with closing(ShareConsumer(config)) as consumer:
        consumer.subscribe([pipeline.input])
        with pytest.raises(KafkaException, match="API version not supported"):
            pipeline.members.wait_until("a poll fails", lambda: bool(consumer.poll(0.1)))
