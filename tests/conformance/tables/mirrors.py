"""Produces records and inspects mirrors in a real cluster."""

import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench.procfs import all_processes
from plugin.errors import OperatorError
from plugin.service_api import request_blocking
from services.tables.operations.command import MIRRORS_PATH, parse_mirror
from tests.conformance.clusters import OrreryCluster, wait_for

WAIT_S = 300.0


def kafka_settings(cluster: OrreryCluster) -> dict[str, Any]:
    """Returns the operator's client settings. With TLS, its certificate identifies it."""
    variables = json.loads(cluster.command("env", "--json"))
    settings = {"bootstrap.servers": variables["ORRERY_KAFKA_BOOTSTRAP"], "enable.metrics.push": False, "log_level": 2}
    if "ORRERY_CA_FILE" in variables:
        files = {
            f"ssl.{name}.location": variables[f"ORRERY_{name.upper()}_FILE"] for name in ("ca", "certificate", "key")
        }
        settings |= {"security.protocol": "SSL", **files}
    return settings


def create_topic(settings: dict[str, Any], topic: str, partitions: int) -> None:
    admin = AdminClient(settings)

    def is_created() -> bool:
        try:
            admin.create_topics([NewTopic(topic, partitions)])[topic].result()
        except KafkaException as error:
            return bool(error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS)
        return True

    wait_for(f"the topic {topic} exists", is_created, WAIT_S)


def run_transaction(producer: Producer, topic: str, records: Iterable[tuple[int, bytes]], *, commit: bool) -> None:
    """Sends (partition, value) pairs in a transaction, and repeats it until it has the requested outcome."""
    records = list(records)
    while True:
        producer.begin_transaction()
        try:
            for partition, value in records:
                producer.produce(topic, value, partition=partition)
            producer.flush()
            return _retry(producer.commit_transaction if commit else producer.abort_transaction)
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            _retry(producer.abort_transaction)


def transactional_producer(settings: dict[str, Any], name: str) -> Producer:
    producer = Producer(settings | {"transactional.id": name, "transaction.timeout.ms": 600_000})
    _retry(producer.init_transactions)
    return producer


def _retry(call: Callable[[], None]) -> None:
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def retry_request(data_dir: Path, target: str, body: object = None) -> Any:
    """Repeats an idempotent request to the tables service until it succeeds."""
    responses = []

    def succeeds() -> bool:
        try:
            responses.append(request_blocking("tables", str(data_dir), target, body))
        except OperatorError as error:
            print(error)
        return bool(responses)

    wait_for(f"{target} responds", succeeds, WAIT_S, every=0.25)
    return responses[0]


def wait_for_mirror(data_dir: Path, table: str, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """Returns the first status of a table's mirror that satisfies `condition`."""
    status: dict[str, Any] = {}

    def is_satisfied() -> bool:
        mirrors = retry_request(data_dir, MIRRORS_PATH)["mirrors"]
        status.update(next(parse_mirror(each) for each in mirrors if each["table"] == table))
        return bool(condition(status))

    try:
        wait_for(f"the mirror to {table} has the expected status", is_satisfied, WAIT_S, every=0.25)
    except Exception as error:
        error.add_note(str(status))
        raise
    return status


def worker_pids(cluster: OrreryCluster) -> list[int]:
    """Returns the child processes of the cluster's catalog nodes that run the mirror worker. It requires Linux."""
    parents = {row["pid"] for row in cluster.status() if row["service"] == "tables"}
    pids = []
    for pid, stat in all_processes().items():
        try:
            if stat.parent_pid in parents and b"mirror.worker" in Path(f"/proc/{pid}/cmdline").read_bytes():
                pids.append(pid)
        except OSError:
            continue  # The process has exited.
    return pids
