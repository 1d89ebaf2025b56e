"""The pages for topics, records and consumer groups."""

from contextlib import closing
from datetime import UTC, datetime
from functools import partial

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from kafka.partitioner import murmur2

from cluster.deployment.variables import CONSOLE_VARIABLE
from tests.conformance.console.stores import console_request
from tests.conformance.console.tab import MARKUP, WITHIN_S

FIRST = ".data-list td:first-child"
VALUES = ".data-list td:nth-child(5)"
START_MS = int(datetime.now(UTC).timestamp()) * 1000 - 3_600_000


class Kafka:
    def __init__(self, cluster, variables):
        self._cluster = cluster
        self._settings = {"bootstrap.servers": variables["ORRERY_KAFKA_BOOTSTRAP"]}

    def create(self, topic, partitions=1):
        self._cluster.command("broker", "topic", "create", topic, "--partitions", str(partitions))

    def producer(self, **settings):
        return Producer(self._settings | {"enable.idempotence": True} | settings)

    def produce(self, topic, *records, **settings):
        producer = self.producer(**settings)
        for record in records:
            producer.produce(topic, **record)
        assert producer.flush(WITHIN_S) == 0

    def consumer(self, group):
        return Consumer(self._settings | {"group.id": group, "enable.auto.commit": False})

    def read(self, topic, partition, offset):
        consumer = self.consumer("reader")
        consumer.assign([TopicPartition(topic, partition, offset)])
        record = consumer.poll(WITHIN_S)
        consumer.close()
        return record.key(), record.value(), record.headers()


@pytest.fixture
def kafka(cluster, variables):
    return Kafka(cluster, variables)


async def open_topic(tab, topic):
    await tab.click("#navigation a", "Topics")
    await tab.enter("contains", topic[1:])
    await tab.expect(FIRST, topic)
    await tab.click(".data-list a", topic)


async def check(tab, name):
    await tab.session.evaluate(f"[...document.getElementsByName('{name}')].at(-1).click()")


async def test_records_are_paged_sought_and_filtered(tab, kafka):
    kafka.create("browsed", 3)
    values = [f"value {number}." for number in range(3000)]
    records = (
        {
            "key": f"k{n}.",
            "value": value,
            "partition": n % 3,
            "timestamp": START_MS + 1000 * n,
            "headers": {"h": f"{n}."},
        }
        for n, value in enumerate(values)
    )
    kafka.produce("browsed", *records, **{"compression.type": "zstd"})
    await open_topic(tab, "browsed")
    await tab.expect(VALUES, *values[:-51:-1])
    await tab.click(".data-list button", "Next")
    await tab.expect(VALUES, *values[-51:-101:-1])
    for name, part, number in (("key", "k7.", 7), ("value", "e 8.", 8), ("header", "h=9.", 9)):
        await tab.enter(name, part)
        await tab.expect(VALUES, values[number])
        await tab.enter(name, "")
    await tab.enter("time", f"{datetime.fromtimestamp(START_MS / 1000 + 2, UTC):%F %T}")
    await tab.expect(VALUES, *values[2::-1])
    await tab.enter("order", "oldest")
    await tab.expect(VALUES, *values[2:52])
    await tab.enter("time", "noon")
    await tab.expect_text(".data-list .problem", "YYYY-MM-DD")
    await tab.click(".tabs a", "Partitions")
    await tab.expect(".data-list td:nth-child(4)", "1000", "1000", "1000")
    await tab.click(".data-list a", "1")
    await tab.enter("offset", "1")
    await tab.expect(VALUES, values[4], values[1])
    await tab.click(VALUES, values[4])
    await tab.reload()
    await tab.expect(".value pre", "k4.", values[4])
    await tab.expect(".headers > *", "h", "4.")
    await tab.expect(VALUES, values[4], values[1])


async def test_tombstones_long_values_and_transactions_are_followed(tab, kafka):
    kafka.create("followed")
    await open_topic(tab, "followed")
    await tab.expect_text(".data-list .status", "There are no records.")
    await tab.expect("#navigation [aria-current=true]", "Topics")
    await check(tab, "follow")
    await tab.expect_text(".data-list .status", "Following.")
    headers = [(MARKUP, b"\xff"), ("twice", None), ("twice", b"")]
    kafka.produce("followed", {"key": MARKUP, "headers": headers}, {"value": "x" * 5000})
    plain = ["x" * 200 + "… (5.0 KB)", "tombstone"]
    await tab.expect(VALUES, *plain)
    await tab.click(VALUES, "xxx")
    await tab.expect(".value pre", "x" * 5000)
    await tab.click(VALUES, "tombstone")
    await tab.expect(".headers > *", MARKUP, r"\xff", "twice", "null", "twice", "")
    await check(tab, "follow")
    producer = kafka.producer(**{"transactional.id": "followed"})
    producer.init_transactions(WITHIN_S)
    for value, end in (("kept", producer.commit_transaction), ("dropped", producer.abort_transaction), ("new", None)):
        producer.begin_transaction()
        producer.produce("followed", value)
        producer.flush(WITHIN_S)
        if end:
            end(WITHIN_S)
    await tab.click(".toolbar button", "Refresh")
    await tab.expect(
        VALUES, "open transaction new", "abort marker", "aborted transaction dropped", "commit marker", "kept", *plain
    )
    producer.abort_transaction(WITHIN_S)


async def test_records_are_produced_to_the_partitions_that_clients_choose(tab, kafka):
    kafka.create("produced", 7)
    kafka.produce("produced", {"key": "user-1", "value": "librdkafka"})
    await open_topic(tab, "produced")
    await tab.expect(VALUES, "librdkafka")
    (crc32,) = await tab.texts(".data-list td:nth-child(2)")
    java = (murmur2(b"user-1") & 0x7FFFFFFF) % 7
    assert java != int(crc32)
    await tab.click(".toolbar button", "Produce")
    await tab.submit("Produce", key="user-1", value="é", headers="a=b=\\xff\na=")
    await tab.expect(".data-detail h2", f"Partition {java}, offset 0")
    assert kafka.read("produced", java, 0) == (b"user-1", "é".encode(), [("a", b"b=\xff"), ("a", b"")])
    await tab.click(".toolbar button", "Produce")
    await check(tab, "tombstone")
    await tab.submit("Produce", key="user-1", partition="7")
    await tab.expect("dialog[open] .problem[role=alert]", "produced has no partition 7")
    await tab.submit("Produce", partition="", partitioner="crc32")
    await tab.expect(".data-detail h2", f"Partition {crc32}, offset 1")
    assert kafka.read("produced", int(crc32), 1) == (b"user-1", None, None)


async def test_a_group_shows_the_lag_of_each_partition(tab, kafka):
    kafka.create("lagging", 2)
    kafka.produce("lagging", *({"value": str(number), "partition": number % 2} for number in range(10)))
    consumer = kafka.consumer(group := f"../a b/{MARKUP}?&+%41")
    consumer.commit(offsets=[TopicPartition("lagging", 0, 5), TopicPartition("lagging", 1, 3)], asynchronous=False)
    consumer.close()
    await open_topic(tab, "lagging")
    await tab.expect_text(".breadcrumbs", "lagging")
    await tab.click(".tabs a", "Consumer groups")
    await tab.expect(".data-list td", group, "Classic", "Empty", "0", "2", "2")
    await tab.click(".data-list a", group)
    await tab.expect(".data-list td:nth-child(4)", "0", "2")
    await tab.click(".data-list tr:last-child a", "lagging")
    await tab.expect(VALUES, "7", "9")


async def test_the_offsets_of_a_group_are_reset(tab, kafka, variables):
    async def reset(*expected, **values):
        await tab.expect("dialog.editor")
        await tab.click(".toolbar button", "Reset offsets")
        await tab.submit("Reset", **values)
        await tab.expect(".data-list td:nth-child(3)", *expected)

    kafka.create("rewound", 2)
    kafka.produce("rewound", *({"value": str(number), "partition": number % 2} for number in range(10)))
    partitions = [TopicPartition("rewound", 0, 4), TopicPartition("rewound", 1, 3)]
    with closing(kafka.consumer("rewinding")) as consumer:
        consumer.commit(offsets=partitions, asynchronous=False)
        await tab.visit(variables[CONSOLE_VARIABLE].replace("#", "?page=broker/group&group=rewinding#"))
        await tab.expect(FIRST, "rewound", "rewound")
        await reset("0", "0")
        await reset("0", "5", partition="1", to="latest")
        await reset("2", "2", to="offset", offset="2")
        await tab.expect("dialog.editor")
        await tab.click(".toolbar button", "Reset offsets")
        await tab.submit("Reset", offset="4")
        await tab.expect_text("dialog[open] .problem", "Select Offset as the new position")
        await tab.submit("Reset", to="offset", offset="1799000000000")
        await tab.expect_text("dialog[open] .problem", "is beyond the end of partition")
        await tab.submit("Cancel")
        assert [each.offset for each in consumer.committed(partitions, WITHIN_S)] == [2, 2]
        request = {"group": "rewinding", "topic": "rewound", "to": "earliest"}
        call = partial(console_request, variables, "calls/broker/reset_offsets")
        assert call(request, has_key=False).status == 403
        invalid = [{"partition": 2}, {"topic": "missing"}, {"to": "offset"}]
        assert [call(request | change).status for change in invalid] == [404, 404, 400]
        consumer.subscribe(["rewound"])
        assert consumer.poll(WITHIN_S).offset() == 2
        rejected = call(request)
        assert (rejected.status, b"has no members" in rejected.data) == (409, True)


async def test_a_reset_from_a_topics_page_selects_that_topic(tab, kafka, variables):
    topics = ("audit-sales", "sales")
    for topic in topics:
        kafka.create(topic, 2)
        kafka.produce(topic, *({"value": "a", "partition": partition} for partition in (0, 1, 1)))
    with closing(kafka.consumer("selling")) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 1) for topic in topics], asynchronous=False)
    await tab.visit(variables[CONSOLE_VARIABLE].replace("#", "?page=broker/groups&topic=sales#"))
    await tab.expect(".data-list td", "selling", "Classic", "Empty", "0", "2", "2")
    await tab.click(".data-list a", "selling")
    await tab.expect(".data-list td:nth-child(3)", "1", "none")
    await tab.click(".toolbar button", "Reset offsets")
    await tab.submit("Reset")
    await tab.expect(".data-list td:nth-child(3)", "0", "0")
    await tab.click(".breadcrumbs a", "selling")
    await tab.expect(".data-list td:nth-child(3)", "1", "none", "0", "0")
    await tab.click(".toolbar button", "Reset offsets")
    await tab.expect_text("dialog[open] button", "Reset")
    assert await tab.session.evaluate("document.querySelector('dialog[open] [name=topic]').value") == ""


async def test_a_topic_that_was_created_again_is_followed_from_its_start(tab, kafka, cluster):
    kafka.create("recreated")
    kafka.produce("recreated", {"value": "old"})
    await open_topic(tab, "recreated")
    await tab.expect(VALUES, "old")
    await check(tab, "follow")
    await tab.expect_text(".data-list .status", "Following.")
    # The page must not depend on a poll that finds the topic missing, or shorter than before.
    await tab.session.evaluate("""{
        const send = fetch, resumed = new Promise(done => { window.resume = done; });
        window.fetch = (...request) => resumed.then(() => send(...request));
    }""")
    cluster.command("broker", "topic", "delete", "recreated")
    kafka.create("recreated")
    kafka.produce("recreated", {"value": "first"}, {"value": "second"})
    await tab.session.evaluate("resume()")
    await tab.expect(VALUES, "second", "first")
