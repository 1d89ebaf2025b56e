"""The largest valid input of each write API stops no node and no background job, and survives a crash of all nodes.

Each case in `largest_inputs/` fills its fields to their limits, writes enough that the background work exceeds one Raft
command, and waits for that work. It returns a function that reads everything back after the restart.

`SEED=7` selects other content. `CASES=sqs,s3` runs only these cases.
"""

import os
import shutil
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from cluster.deployment.catalog import all_services
from tests.chaos.largest_inputs import (
    consul,
    dynamodb,
    etcd,
    iceberg,
    kafka,
    lock,
    notifications,
    opensearch,
    queues,
    redis,
    s3,
    scheduler,
    sqs,
    telemetry,
    users,
)
from tests.chaos.largest_inputs.clients import Clients
from tests.chaos.largest_inputs.content import Content
from tests.conformance.clusters import OrreryCluster

# name: the service and the case. The longest cases come first.
CASES = {
    "dynamodb": ("documents", dynamodb.write),
    "metrics": ("telemetry", telemetry.write_metrics),
    "opensearch": ("search", opensearch.write),
    "kafka": ("broker", kafka.write),
    "numbers": ("broker", kafka.write_extreme_numbers),
    "lock": ("lock", lock.write),
    "sqs": ("broker", sqs.write),
    "scheduler": ("scheduler", scheduler.write),
    "mirror": ("tables", iceberg.write_mirror),
    "iceberg": ("tables", iceberg.write),
    "consul": ("registry", consul.write),
    "consul-keys": ("registry", consul.write_keys),
    "s3": ("objects", s3.write),
    "users": ("kv", users.write),
    "redis": ("cache", redis.write),
    "queues": ("broker", queues.write),
    "etcd": ("kv", etcd.write),
    "otlp": ("telemetry", telemetry.write_records),
    "group": ("broker", kafka.write_group),
    "sns": ("notifications", notifications.write),
    "mail": ("notifications", notifications.write_mail),
    "webhook": ("scheduler", scheduler.write_http_target),
    "gateway": ("gateway", etcd.write_through_gateway),
}
SETTINGS = (
    "documents.split_size_bytes=16777216",
    "documents.ttl_interval_s=1",
    "objects.lifecycle_day_s=72",
    "tables.purge_delay_s=0",
    "telemetry.tsdb.seal_interval_s=10",
)
"""These settings start the background work early. They change no limit on input."""
CONCURRENT_CASES = 6
SEED = os.environ.get("SEED", "1")


def test_every_service_has_a_case():
    assert {service for service, _ in CASES.values()} == set(all_services())


def run_cases(step: str, cases: dict[str, Callable]) -> tuple[dict[str, Callable], list[str]]:
    """Returns the results of the functions that succeed, and the errors of the others."""
    results = {}
    errors = []

    def run(name: str) -> None:
        began_s = time.monotonic()
        try:
            results[name] = cases[name]()
        except Exception:  # noqa: BLE001  # It is reported, after the state of the nodes that may have caused it.
            errors.append(f"{step} {name}: {traceback.format_exc(limit=8)[-3000:]}")
        print(f"{step} {name}: {time.monotonic() - began_s:.1f} s", "" if name in results else "FAILED")

    with ThreadPoolExecutor(CONCURRENT_CASES) as pool:
        list(pool.map(run, cases))
    return results, errors


def find_node_failures(cluster: OrreryCluster, clients: Clients, pids: dict[str, int]) -> list[str]:
    """Returns a message for each process that has ended, and for each background job that has failed."""
    running = cluster.pids()
    failures = []
    for node, pid in pids.items():
        if running.get(node) != pid:
            failures.append(f"{node} has ended")
        else:
            samples = clients.metric(node, "orrery_background_job_failures_total")
            failures += [f"{node}: the job {each.labels['name']!r} has failed" for each in samples if each.value]
    return failures


@pytest.mark.rotating
@pytest.mark.timeout(1200)
def test_largest_inputs_survive_background_work_and_a_restart(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    names = os.environ["CASES"].split(",") if os.environ.get("CASES") else CASES
    options = ["--users", "--timeout=110", *(f"--set={setting}" for setting in SETTINGS)]
    with (
        closing(OrreryCluster(tmp_path, services="all", options=options)) as cluster,
        closing(Clients(cluster.command)) as clients,
    ):
        pids = cluster.pids()
        writes = {name: partial(CASES[name][1], clients, Content(f"{SEED} {name}")) for name in names}
        reads, errors = run_cases("write", writes)
        failures = find_node_failures(cluster, clients, pids) + errors

        cluster.kill_processes(*cluster.pids())
        cluster.command("up", "--detach", "--timeout=110")
        pids = cluster.pids()
        _, errors = run_cases("read", reads)
        failures += find_node_failures(cluster, clients, pids) + errors
        if failures:
            pytest.fail("\n".join([*failures, f"SEED={SEED}; the logs are in {tmp_path}"]), pytrace=False)
    shutil.rmtree(tmp_path)  # It has several gigabytes, and pytest would keep it.
