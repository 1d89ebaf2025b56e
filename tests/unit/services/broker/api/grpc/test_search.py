"""Tests `Topics.Search` and `Queues.ListMessages` against a broker without consensus."""

import random
from unittest.mock import AsyncMock

import pytest
from kafka.partitioner import murmur2

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from services.broker.api.grpc import message_search, record_search
from services.broker.api.grpc.listing import HEADERS_MAX, header_excerpts, select_names
from services.broker.queues.commands import RelocateMessageBodies
from services.broker.shard.appender import Appender
from services.broker.transactions.records import ProducerEpoch
from services.broker.wire.batch import HEADER_BYTES, parse_batch_header
from services.broker.wire.compression import BatchDecompressor, Compression
from services.broker.wire.partitioner import murmur2_partition
from services.broker.wire.records import KafkaRecord, build_batch, encode_batch
from tests.unit.services.broker.local_broker import LocalBroker
from tests.unit.services.broker.queue_server import serving_queues


@pytest.fixture
async def broker():
    async with LocalBroker.running() as broker:
        yield broker


async def append(broker, partition, records, compression=Compression.NONE):
    topic = broker.node.catalog.topics["t"]
    appender = Appender(broker.node.shards[topic.shards[partition]], broker.node.now_ms)
    await appender.append((topic.id, partition), memoryview(encode_batch(records, compression=compression)))


async def search_all(broker, **fields):
    records = []
    positions = {}
    while True:
        request = pb.SearchRecordsRequest(topic="t", positions=positions, **fields)
        response = await record_search.search_records(broker.node, request, BatchDecompressor())
        assert len(response.records) <= (request.limit or 100)
        records += response.records
        if not (positions := dict(response.positions)):
            return records


@pytest.mark.slow
@pytest.mark.parametrize("search_s", [0, 10])
@pytest.mark.parametrize("newest_first", [False, True])
async def test_pages_have_each_match_once_and_in_order(broker, monkeypatch, newest_first, search_s):
    monkeypatch.setattr(record_search, "SEARCH_S", search_s)
    monkeypatch.setattr(record_search, "READ_BYTES", 500)
    chance = random.Random(1)
    times = []
    start_ms = broker.node.now_ms()
    for _ in range(40):
        batch = range(start_ms + len(times), start_ms + len(times) + chance.choice([1, 2, 30]))
        records = [KafkaRecord(b"k%d" % (at % 7), b"v%d" % (at % 50), at, [("h", b"%d" % (at % 9))]) for at in batch]
        await append(broker, chance.randrange(2), records, chance.choice(list(Compression)))
        times += batch
    middle = times[len(times) // 2]
    for fields, matches in (
        ({}, lambda at: True),
        ({"key_contains": b"k3"}, lambda at: at % 7 == 3),
        ({"value_contains": b"v49"}, lambda at: at % 50 == 49),
        ({"value_contains": b"k3"}, lambda at: False),
        ({"header_contains": b"h=2", "key_contains": b"1"}, lambda at: at % 9 == 2 and at % 7 == 1),
        ({"timestamp_ms": middle}, lambda at: at <= middle if newest_first else at >= middle),
    ):
        for limit in (1, 7, 100):
            found = await search_all(broker, newest_first=newest_first, limit=limit, **fields)
            assert [each.timestamp_ms for each in found] == sorted(filter(matches, times), reverse=newest_first)


@pytest.mark.parametrize("newest_first", [False, True])
async def test_undecodable_batch_is_reported_and_passed(broker, newest_first):
    await broker.write(0, ProducerEpoch(-1, -1), -1, attributes=0)
    await append(broker, 0, [KafkaRecord(None, b"value", broker.node.now_ms())])
    found = await search_all(broker, newest_first=newest_first, limit=1, excerpt_bytes=2)
    damaged, intact = sorted(found, key=lambda each: each.offset)
    assert damaged.error.startswith("cannot decode offsets 0 to 0")
    assert (intact.value, intact.HasField("key")) == (pb.Excerpt(data=b"va", size=5), False)
    assert await search_all(broker, newest_first=newest_first, start_offsets={0: 1}, excerpt_bytes=2) == [intact]


@pytest.mark.parametrize("newest_first", [False, True])
async def test_search_stops_between_batches_at_its_deadline(broker, monkeypatch, newest_first):
    """A small read can contain many batches that each take long to decompress."""
    monkeypatch.setattr(record_search, "SEARCH_S", 0)
    for _ in range(20):
        await append(broker, 0, [KafkaRecord(None, bytes(100_000), broker.node.now_ms())], Compression.ZSTD)
    request = pb.SearchRecordsRequest(topic="t", value_contains=b"absent", newest_first=newest_first)
    response = await record_search.search_records(broker.node, request, BatchDecompressor())
    assert (response.scanned, response.positions[0]) == (1, 19 if newest_first else 1)


async def test_backward_search_limits_its_reads_if_the_newest_records_are_large(broker, monkeypatch):
    monkeypatch.setattr(record_search, "READ_BYTES", 1000)
    monkeypatch.setattr(record_search, "WINDOW_BYTES_MAX", 5000)
    now_ms = broker.node.now_ms()
    await append(broker, 0, [KafkaRecord(None, b"", now_ms)] * 5000)
    for _ in range(100):
        await append(broker, 0, [KafkaRecord(b"large", bytes(1000), now_ms)])
    found = await search_all(broker, newest_first=True, key_contains=b"large")
    assert [each.offset for each in found] == list(range(5099, 4999, -1))
    monkeypatch.setattr(record_search, "SEARCH_S", 0)
    log = broker.partition(0).log
    monkeypatch.setattr(log, "read", read := AsyncMock(wraps=log.read))
    request = pb.SearchRecordsRequest(topic="t", newest_first=True)
    assert (await record_search.search_records(broker.node, request, BatchDecompressor())).records
    assert read.await_count < 10


@pytest.mark.parametrize("newest_first", [False, True])
async def test_matches_of_overlapping_batches_are_merged_by_time(broker, monkeypatch, newest_first):
    monkeypatch.setattr(record_search, "SEARCH_S", 60)
    monkeypatch.setattr(record_search, "SKIPPED_RECORDS_MAX", 7)
    times = range(broker.node.now_ms(), broker.node.now_ms() + 1000)
    matches = [times[300], times[601], times[800], times[999]]
    for partition in (0, 1):
        records = [KafkaRecord(None, b"match" if at in matches else b"", at) for at in times[partition::2]]
        await append(broker, partition, records)
    found = await search_all(broker, newest_first=newest_first, value_contains=b"match", limit=2)
    assert [each.timestamp_ms for each in found] == sorted(matches, reverse=newest_first)


@pytest.mark.parametrize("newest_first", [False, True])
async def test_undecodable_header_hides_no_other_record(broker, newest_first):
    records = [KafkaRecord(None, b"v", broker.node.now_ms(), [("bad" if at == 3 else "h", b"")]) for at in range(10)]
    batch = encode_batch(records)
    batch = build_batch(parse_batch_header(batch), batch[HEADER_BYTES:].replace(b"bad", b"\xff\xff\xff"))
    await Appender(broker.node.shards[0], broker.node.now_ms).append((b"t" * 16, 0), memoryview(batch))
    found = await search_all(broker, newest_first=newest_first, limit=4)
    assert [each.offset for each in found] == sorted(range(10), reverse=newest_first)
    assert [each.offset for each in found if each.error] == [3]


async def test_messages_are_listed_in_every_state_without_a_change(monkeypatch):
    monkeypatch.setattr(message_search, "SCANNED_MESSAGES_MAX", 3)

    async def list_all(**fields):
        messages = []
        request = pb.ListMessagesRequest(queue="jobs", limit=2, **fields)
        while True:
            response = await served.queues.stub.ListMessages(request)
            messages += [(each.body.data, each.state, each.group, each.deliveries) for each in response.messages]
            if not response.HasField("next_id"):
                return messages
            request.first_id = response.next_id

    async with serving_queues() as served:
        await served.jobs.send(b"deleted", b"leased", b"copied")
        await served.service.receive("jobs", 1, acknowledge=True)
        await served.service.receive("jobs", 1)
        copy = memoryview(encode_batch([KafkaRecord(None, b"copied", 1)]))
        await served.service.propose(RelocateMessageBodies("jobs", copy, [2], served.node.now_ms()))
        await served.jobs.send(b"g1", b"g2", b"g3", group="g")
        await served.jobs.send(b"late", delay_s=900)
        record = (await served.service.get_queue("jobs")).record
        before = repr(record)
        expected = [
            (b"leased", "leased", "", 1),
            (b"copied", "ready", "", 0),
            (b"g1", "ready", "g", 0),
            (b"g2", "behind", "g", 0),
            (b"g3", "behind", "g", 0),
            (b"late", "delayed", "", 0),
        ]
        assert await list_all() == expected
        assert await list_all(state="behind") == expected[3:5]
        assert await list_all(contains=b"late") == expected[5:]
        assert repr(record) == before


def test_names_are_paged_after_filtering():
    names = ["", "b1", "a1", "c", "hidden1", "z1"]
    assert select_names(names, pb.ListGroupsRequest(limit=1)) == [""]
    assert select_names(names, pb.ListGroupsRequest(limit=1, after="")) == ["a1"]
    request = pb.ListGroupsRequest(contains="1", after="a1", limit=2)
    assert select_names(names, request, lambda name: name != "hidden1") == ["b1", "z1"]


def test_headers_are_limited_by_size_and_count():
    assert len(header_excerpts([("", None)] * 5000, 1 << 20)) == HEADERS_MAX
    (first,) = header_excerpts([("name", bytes(500)), ("other", b"")], 100)
    assert first.value == pb.Excerpt(data=bytes(96), size=500)


def test_murmur2_agrees_with_kafka_python():
    for key in map(random.Random(1).randbytes, range(50)):
        assert murmur2_partition(key, 1 << 31) == murmur2(key) & 0x7FFFFFFF


@pytest.mark.parametrize("has_future_record", [False, True])
async def test_backward_seek_finds_records_whose_times_are_out_of_order(broker, monkeypatch, has_future_record):
    monkeypatch.setattr(record_search, "LATE_OFFSETS_MAX", 30)
    chance = random.Random(1)
    now_ms = broker.node.now_ms()
    times = [now_ms + number + chance.randrange(20) for number in range(200)]
    times[3] += 1000 * has_future_record
    for start in range(0, 200, 5):
        await append(broker, 0, [KafkaRecord(None, b"", at) for at in times[start : start + 5]])
    found = await search_all(broker, newest_first=True, timestamp_ms=now_ms + 100, limit=7)
    assert [each.offset for each in found] == [at for at in reversed(range(200)) if times[at] <= now_ms + 100]
