"""Mirrors while catalog, broker and object nodes and the worker are killed: `make tables-mirror-chaos`.

One topic is mirrored to two tables. A second worker, which the test starts, also writes to the first table, like the
worker of a deposed leader. Both workers compact the table and expire its snapshots every few seconds.
"""

import itertools
import json
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import msgspec
import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions

from bench.procfs import all_processes, descendants
from services.tables.client.catalog import CatalogClient
from services.tables.maintenance.expiry import AGE_PROPERTY, COUNT_PROPERTY
from services.tables.mirror.definition import Mirror
from services.tables.mirror.protocol import Assignment
from services.tables.mirror.supervisor import WORKER_COMMAND
from services.tables.operations.command import MIRRORS_PATH
from services.tables.operations.table_commands import local_connection
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.tables import mirrors

ROUNDS = int(os.environ.get("ROUNDS", "1"))
TABLES = ("topics.orders", "copies.orders")
TRANSACTION_RECORDS = 60
MAINTENANCE_INTERVAL_S = 8

pytestmark = pytest.mark.timeout(900 * ROUNDS)


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory):
    return tmp_path_factory.mktemp("mirror")


@pytest.fixture(scope="module")
def cluster(data_dir):
    options = ["--set", f"tables.maintenance_interval_s={MAINTENANCE_INTERVAL_S}"]
    with closing(OrreryCluster(data_dir, services="tables,broker", options=options)) as cluster:
        yield cluster


def start_mirror(data_dir, topic, table):
    body = {"topic": topic, "table": table, "columns": [{"name": "id", "type": "long"}], "interval_s": 1}
    mirrors.retry_request(data_dir, MIRRORS_PATH, body)


def produce(settings, stop, partitions):
    """Commits consecutive IDs and aborts negative ones until `stop` is set. Returns the number of committed records."""
    producer = mirrors.transactional_producer(settings, "orders")
    count = 0
    while not stop.wait(0.3):
        producer.list_topics("orders", mirrors.WAIT_S)  # This discovers added partitions.
        ids = range(count, count := count + TRANSACTION_RECORDS)
        records = [(number % partitions[0], b'{"id": %d}' % number) for number in ids]
        mirrors.run_transaction(producer, "orders", records, commit=True)
        mirrors.run_transaction(producer, "orders", [(0, b'{"id": -1}')], commit=False)
    return count


def test_two_mirrors_and_a_stale_worker_deliver_every_record_once(cluster, data_dir):
    settings = mirrors.kafka_settings(cluster)
    stop = threading.Event()
    partitions = [2]
    mirrors.create_topic(settings, "orders", partitions[0])
    for table in TABLES:
        start_mirror(data_dir, "orders", table)
    connection = local_connection(str(data_dir))
    connection = msgspec.structs.replace(connection, brokers=tuple(settings["bootstrap.servers"].split(",")))

    def wait_for_progress():
        for table in TABLES:
            rows = mirrors.wait_for_mirror(data_dir, table, bool)["rows"]
            mirrors.wait_for_mirror(data_dir, table, lambda status, rows=rows: status["rows"] > rows)

    def find_worker():
        pids = []
        wait_for("a worker runs", lambda: pids.extend(mirrors.worker_pids(cluster)) or bool(pids), mirrors.WAIT_S, 0.5)
        return pids[0]

    with ExitStack() as stack:
        producing = stack.enter_context(ThreadPoolExecutor(1)).submit(produce, settings, stop, partitions)
        stack.callback(stop.set)
        stale = stack.enter_context(subprocess.Popen(WORKER_COMMAND, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
        mirror = Mirror(TABLES[0], "orders", (("id", "long"),), 1)
        stale.stdin.write(msgspec.json.encode(Assignment(connection, (mirror,), MAINTENANCE_INTERVAL_S)) + b"\n")
        stale.stdin.flush()
        wait_for_progress()
        table = CatalogClient(connection).load_table(TABLES[0])
        table.transaction().set_properties({COUNT_PROPERTY: "5", AGE_PROPERTY: "1"}).commit_transaction()
        admin = AdminClient(settings)
        admin.create_partitions([NewPartitions("orders", 3)])["orders"].result()
        partitions[0] = 3
        for number in itertools.islice(itertools.cycle((1, 2, 3)), 2 * ROUNDS):
            with suppress(ProcessLookupError):
                os.kill(find_worker(), signal.SIGKILL)
            wait_for_progress()
            leader = cluster.wait_for_role("tables")
            workers = descendants(leader["pid"], all_processes())
            victims = (leader["node"], f"broker-{number}", f"objects-{number}")
            cluster.kill_processes(*victims)
            wait_for(
                "the worker ends with its parent", lambda pids=workers: not any(map(is_running, pids)), mirrors.WAIT_S
            )
            wait_for_progress()
            cluster.command("start", *victims)
        first, second = map(CatalogClient(connection).load_table, TABLES)
        wait_for("the tables are maintained", lambda: has_expired(first) and is_compacted(second), mirrors.WAIT_S, 1)
        stop.set()
        count = producing.result()
        assert stale.poll() is None
        for table in TABLES:
            mirrors.wait_for_mirror(data_dir, table, lambda status: status["rows"] >= count and not status["lag"])
    for table in TABLES:
        cluster.command("tables", "mirror", "stop", table)
        sql = f"SELECT count(*) n, count(DISTINCT id) ids, min(id) low, max(id) high, max(_partition) p FROM {table}"
        result = json.loads(cluster.command("tables", "query", "--json", sql))
        assert result == [{"n": count, "ids": count, "low": 0, "high": count - 1, "p": 2}]
    print(f"{count} records in {first.refresh().metadata.last_sequence_number} commits")


def has_expired(table):
    return len(table.refresh().snapshots()) < table.metadata.last_sequence_number


def is_compacted(table):
    return any(snapshot.summary.operation.value == "replace" for snapshot in table.refresh().snapshots())


def is_running(pid):
    """Returns whether a process exists and is not a zombie, whose command line is empty."""
    with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
        return bool(file.read())
    return False


@pytest.mark.parametrize(("topic", "error"), [("trimmed", "before they were mirrored"), ("recreated", "created again")])
def test_a_gap_in_the_topic_stops_the_mirror(cluster, data_dir, topic, error):
    settings = mirrors.kafka_settings(cluster)
    table = f"topics.{topic}"
    admin = AdminClient(settings)
    producer = mirrors.transactional_producer(settings, topic)
    mirrors.create_topic(settings, topic, 1)
    mirrors.run_transaction(producer, topic, [(0, b"{}")], commit=True)
    start_mirror(data_dir, topic, table)
    mirrors.wait_for_mirror(data_dir, table, lambda status: status["rows"] == 1)
    if topic == "recreated":
        admin.delete_topics([topic])[topic].result()
        mirrors.create_topic(settings, topic, 1)
    else:
        cluster.command("tables", "mirror", "stop", topic)
        wait_for("the idle worker ends", lambda: not mirrors.worker_pids(cluster), mirrors.WAIT_S, 0.5)
        mirrors.run_transaction(producer, topic, [(0, b"{}")] * 5, commit=True)
        for deletion in admin.delete_records([TopicPartition(topic, 0, 5)]).values():
            deletion.result()
        start_mirror(data_dir, topic, table)
    assert error in mirrors.wait_for_mirror(data_dir, table, lambda status: status["state"] == "failed")["error"]
