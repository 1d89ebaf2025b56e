"""Measures the CPU time and the memory with which a mirror copies a backlog: `make bench-tables-mirror`."""

import argparse
import json
import random
import sys
import tempfile
from contextlib import closing, redirect_stdout
from pathlib import Path

from confluent_kafka import Producer

from bench.procfs import cpu_seconds
from bench.report import print_table
from bench.scheduler import peak_memory_mb
from services.tables.operations.command import MIRRORS_PATH
from tests.conformance.clusters import OrreryCluster
from tests.conformance.tables import mirrors

PARTITIONS = 4
COLUMNS = {"id": "long", "customer": "string", "country": "string", "amount": "double", "paid": "boolean"}


def produce(settings: dict[str, object], records: int) -> None:
    """Writes JSON records of about 100 bytes."""
    producer = Producer(settings | {"enable.idempotence": True, "linger.ms": 50})
    generator = random.Random(1)
    for number in range(records):
        customer = generator.getrandbits(20)
        cents = generator.getrandbits(16)
        fields = (number, customer, (b"DE", b"FR", b"JP", b"US")[customer % 4], cents / 100)
        value = b'{"id": %d, "customer": "customer-%d", "country": "%b", "amount": %.2f, "paid": true}' % fields
        producer.produce("orders", value, b"%d" % customer, partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=1_000_000)
    records = parser.parse_args().records
    with (
        redirect_stdout(sys.stderr),  # Messages about retried requests are not part of the result.
        tempfile.TemporaryDirectory() as folder,
        closing(OrreryCluster(Path(folder), services="tables,broker", options=["--profile", "small"])) as cluster,
    ):
        settings = mirrors.kafka_settings(cluster)
        mirrors.create_topic(settings, "orders", PARTITIONS)
        produce(settings, records)
        columns = [{"name": name, "type": column_type} for name, column_type in COLUMNS.items()]
        mirrors.retry_request(Path(folder), MIRRORS_PATH, {"topic": "orders", "columns": columns})
        mirrors.wait_for_mirror(Path(folder), "topics.orders", lambda status: status["rows"] >= records)
        (pid,) = mirrors.worker_pids(cluster)
        cpu_s = cpu_seconds(pid)
        memory_mb = peak_memory_mb(pid)
        sql = "SELECT count(*) AS rows, count(DISTINCT id) AS ids FROM topics.orders"
        if (counts := json.loads(cluster.command("tables", "query", "--json", sql))) != [
            {"rows": records, "ids": records}
        ]:
            raise SystemExit(f"the table does not have each of the {records} records once: {counts}")
    print_table(
        ["Records", "Worker CPU seconds", "Records per CPU second", "Peak memory (MB)"],
        [[records, cpu_s, records / cpu_s, memory_mb]],
        text_columns=0,
    )


if __name__ == "__main__":
    main()
