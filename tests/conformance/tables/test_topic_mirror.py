"""A topic is mirrored, maintained, queried and shown in the console, in a cluster with TLS and users."""

import asyncio
import json
import random
import subprocess
import sys
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from plugin.local.state import ClusterDirectory
from plugin.views import ViewQuery
from runtime.real import SystemClock
from services.tables.client.catalog import CatalogClient
from services.tables.maintenance.run import maintain
from services.tables.mirror import topics
from services.tables.mirror.definition import MirrorFailed
from services.tables.mirror.tails import TailCollector, verify_tails
from services.tables.operations.table_commands import local_connection
from services.tables.operations.views import TableContentsView
from tests.conformance.clusters import wait_for
from tests.conformance.tables import mirrors

pytestmark = pytest.mark.timeout(900)
READ_TOPIC = """
import sys, time
from runtime.real import SystemClock
from services.tables.mirror.topics import TopicReader, lag
from services.tables.operations.table_commands import local_connection

def peak_kib():
    return int(open('/proc/self/status').read().partition('VmHWM:')[2].split()[0])

reader = TopicReader(local_connection(sys.argv[1]), SystemClock())
reader.set_brokers(sys.argv[2].split(","))
state = reader.describe(sys.argv[3])
offsets, records, before = dict(state.earliest), 0, peak_kib()
while lag(offsets, state.latest):
    for step in reader.read(sys.argv[3], state, offsets):
        records += len(step)
        time.sleep(0.1)  # The client library prefetches while the mirror writes a step.
print(records, peak_kib() - before)
reader.close_consumer()
"""


def test_committed_records_reach_a_query_and_the_console(tables_cluster, tables_dir):
    settings = mirrors.kafka_settings(tables_cluster)
    mirrors.create_topic(settings, "order-events", 2)
    producer = mirrors.transactional_producer(settings, "orders")
    mirrors.run_transaction(producer, "order-events", [(0, b'{"id": 1}'), (1, b'{"id": 2}'), (1, b"{")], commit=True)
    mirrors.run_transaction(producer, "order-events", [(0, b'{"id": 3}')], commit=False)
    tables_cluster.command("tables", "mirror", "order-events", "--schema", "id:long", "--interval", "1")
    mirrors.wait_for_mirror(tables_dir, "topics.order_events", lambda status: status["rows"] >= 3 and not status["lag"])
    tables_cluster.command("tables", "mirror", "stop", "order-events")

    catalog = CatalogClient(local_connection(str(tables_dir)))
    table = catalog.load_table("topics.order_events")
    orphan = table.io.new_output(f"{table.location()}/data/orphan.parquet")
    with orphan.create() as stream:
        stream.write(b"PAR1")
    for days in (4, 5):  # The first run marks the file, and the second deletes it.
        maintain(table, catalog.io, catalog.metadata_locations, table.metadata.last_updated_ms + days * 86_400_000)
        assert orphan.exists() == (days == 4)
    catalog.close()

    sql = "SELECT id, _error IS NOT NULL AS bad FROM topics.order_events ORDER BY id"
    rows = json.loads(tables_cluster.command("tables", "query", "--json", sql))
    assert rows == [{"id": 1, "bad": False}, {"id": 2, "bad": False}, {"id": None, "bad": True}]

    api = SimpleNamespace(
        directory=ClusterDirectory(str(tables_dir)),
        request=lambda target: asyncio.to_thread(mirrors.retry_request, tables_dir, target),
    )
    page = asyncio.run(
        TableContentsView().read(api, ViewQuery(folder="topics.order_events", opened="Column statistics"))
    )
    assert page.details.rows[0][:4] == ["id", "1", "1", "2"]


@pytest.mark.rotating
@pytest.mark.skipif(sys.platform != "linux", reason="it reads the peak memory from /proc")
@pytest.mark.parametrize("part", ["value", "header"])
def test_compressed_records_are_read_in_small_steps(tables_cluster, tables_dir, part):
    settings = mirrors.kafka_settings(tables_cluster)
    topic = f"compressed-{part}"
    mirrors.create_topic(settings, topic, 1)
    producer = Producer(settings | {"compression.type": "zstd", "enable.idempotence": True})
    draw = random.Random(1)
    for _ in range(800):  # 400 MB, which fit in 1 MiB when compressed.
        data = draw.randbytes(1000) + bytes(500_000)
        producer.produce(topic, **({"value": data} if part == "value" else {"headers": [("h", data)]}))
    assert producer.flush(mirrors.WAIT_S) == 0
    command = [sys.executable, "-c", READ_TOPIC, tables_dir, settings["bootstrap.servers"], topic]
    records, growth_kib = map(int, subprocess.check_output(command).split())
    assert (records, growth_kib < 250_000) == (800, True), growth_kib


def test_a_reader_passes_an_aborted_transaction_that_outlasts_its_patience(tables_cluster, tables_dir, monkeypatch):
    settings = mirrors.kafka_settings(tables_cluster)
    mirrors.create_topic(settings, "aborted", 1)
    producer = mirrors.transactional_producer(settings | {"batch.num.messages": 1}, "aborted")
    mirrors.run_transaction(producer, "aborted", [(0, bytes(2000))] * 300, commit=False)
    mirrors.run_transaction(producer, "aborted", [(0, b"kept")], commit=True)
    # Each fetch returns one batch, and waits 20 ms for more, so the aborted records take at least 6 s.
    slow = dict.fromkeys(("fetch.max.bytes", "max.partition.fetch.bytes", "message.max.bytes"), 1000)
    slow |= {"fetch.min.bytes": 1 << 20, "fetch.wait.max.ms": 20}
    monkeypatch.setattr(topics, "_CONSUMER_SETTINGS", topics._CONSUMER_SETTINGS | slow)
    monkeypatch.setattr(topics, "STALL_S_MAX", 2.0)
    reader = topics.TopicReader(local_connection(str(tables_dir)), SystemClock())
    reader.set_brokers(settings["bootstrap.servers"].split(","))

    def read_values():
        state = reader.describe("aborted")
        values = [each.value() for step in reader.read("aborted", state, dict(state.earliest)) for each in step]
        reader.close_consumer()  # As another mirror's turn does.
        return values == [b"kept"]

    wait_for("the committed record is read", read_values, 120)


def test_a_tail_accepts_only_the_records_that_it_was_collected_from(tables_cluster, tables_dir):
    settings = mirrors.kafka_settings(tables_cluster)
    producer = mirrors.transactional_producer(settings, "tails")
    for topic in ("original", "restored"):
        mirrors.create_topic(settings, topic, 1)
    mirrors.run_transaction(producer, "original", [(0, b"a"), (0, b"b")], commit=True)
    mirrors.run_transaction(producer, "restored", [(0, b"a"), (0, b"c")], commit=True)
    reader = topics.TopicReader(local_connection(str(tables_dir)), SystemClock())
    reader.set_brokers(settings["bootstrap.servers"].split(","))
    for topic in ("original", "restored"):
        wait_for("the transaction is committed", lambda topic=topic: reader.describe(topic).latest[0] == 3, 120)
    state = reader.describe("original")
    offsets = {0: 0}
    collector = TailCollector()
    for records in reader.read("original", state, offsets, is_patient=True):
        collector.add(records)
    tails = collector.tails(offsets)
    mirrors.run_transaction(producer, "original", [(0, b"later")], commit=True)
    verify_tails(reader, "original", reader.describe("original"), tails, [0])
    with pytest.raises(MirrorFailed, match="as after a restore"):
        verify_tails(reader, "restored", reader.describe("restored"), tails, [0])
    reader.close_consumer()
