"""A table whose compaction exceeds the memory limit is skipped and reported, and all mirrors continue."""

import json
import time
from contextlib import closing

import pytest
from confluent_kafka import Producer

from services.tables.client.catalog import CatalogClient
from services.tables.operations.table_commands import local_connection
from tests.conformance.clusters import ClusterFailed, OrreryCluster, orrery_skip_reason
from tests.conformance.tables import mirrors
from tests.unit.services.tables.client_fakes import delete_rows

LIMIT_MIB = 450
OPTIONS = (
    *("--profile", "small"),
    *("--set", "tables.maintenance_interval_s=1"),
    *("--set", f"tables.worker_memory_bytes_max={LIMIT_MIB << 20}"),
)

pytestmark = pytest.mark.rotating


@pytest.mark.timeout(900)
def test_a_table_that_exceeds_the_limit_affects_no_other(tmp_path, monkeypatch):
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    with closing(OrreryCluster(tmp_path, services="tables,broker", options=OPTIONS)) as cluster:
        settings = mirrors.kafka_settings(cluster)
        producer = Producer(settings | {"enable.idempotence": True})
        time_ms = int(time.time() * 1000)  # All records are in one daily partition.

        def append(number):
            for topic in ("large", "small"):
                producer.produce(topic, b'{"id": %d}' % number, timestamp=time_ms)
            assert producer.flush(mirrors.WAIT_S) == 0
            for topic in ("large", "small"):
                mirrors.wait_for_mirror(tmp_path, f"topics.{topic}", lambda status: status["rows"] == number)

        for topic in ("large", "small"):
            mirrors.create_topic(settings, topic, 1)
            cluster.command("tables", "mirror", topic, "--schema", "id:long", "--interval", "1")
        append(1)
        with closing(CatalogClient(local_connection(str(tmp_path)))) as catalog:
            table = catalog.load_table("topics.large")
            (task,) = table.scan().plan_files()
            # These deletes match no row, and take several hundred MB as Python objects.
            ids = range(-6_000_000, 0)
            partition = task.file.partition
            delete_rows(table, monkeypatch, ids=ids, partition=partition, spec_id=task.file.spec_id)
            for number in range(2, 6):
                append(number)
            error = f"skipped compaction: more than {LIMIT_MIB} MiB"
            mirrors.wait_for_mirror(tmp_path, "topics.large", lambda status: error in status["maintenance_error"])
            append(6)
            mirrors.wait_for_mirror(
                tmp_path, "topics.small", lambda _: len(catalog.load_table("topics.small").scan().plan_files()) <= 2
            )

        sql = "SELECT sum(id) AS total FROM topics.large"
        for command in (("maintain", "topics.large"), ("query", sql)):
            with pytest.raises(ClusterFailed, match=r"(?s)exited -9\n.*raise --memory-limit"):
                cluster.command("tables", *command, "--memory-limit", str(LIMIT_MIB))
        assert json.loads(cluster.command("tables", "maintain", "--json", "topics.large"))["compacted_files"] == 6
        assert json.loads(cluster.command("tables", "query", "--json", sql)) == [{"total": 21}]
