"""Crashes the catalog, replaces a member, and restores a backup taken under traffic: `make tables-operations`."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from orrery.chaos.plan import FAULTS
from orrery.chaos.run import local_cluster_access
from orrery.chaos.runner import ChaosRun
from plugin.chaos.traffic import client_addresses
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from tests.chaos.test_backup import command
from tests.conformance.clusters import ORRERY, OrreryCluster, orrery_skip_reason, port_offsets
from tests.unit.free_ports import free_block

pytestmark = [pytest.mark.timeout(900), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]

WRITER = """
import itertools, pyarrow, pyiceberg.catalog
catalog = pyiceberg.catalog.load_catalog()
catalog.create_namespace("kept")
table = catalog.create_table("kept.numbers", pyarrow.schema([("n", pyarrow.int64())]))
for number in itertools.count():
    table.append(pyarrow.table({"n": [number]}))
    print(number, flush=True)
"""
READER = """
import pyiceberg.catalog
catalog = pyiceberg.catalog.load_catalog()
for namespace in catalog.list_namespaces():
    for table in map(catalog.load_table, catalog.list_tables(namespace)):
        assert all(table.io.new_input(each.metadata_file).exists() for each in table.metadata.metadata_log)
table = catalog.load_table("kept.numbers")
numbers = sorted(table.scan().to_arrow()["n"].to_pylist())
assert numbers and numbers == list(range(len(table.snapshots()))), numbers
assert all(table.io.new_input(each.manifest_list).exists() for each in table.snapshots())
table.append(table.scan(limit=1).to_arrow())
"""


def client_environment(folder: Path) -> dict[str, str]:
    arguments = [str(ORRERY), "env", "--json", "--data-dir", str(folder)]
    variables = json.loads(subprocess.run(arguments, capture_output=True, check=True).stdout)
    assert variables["PYICEBERG_CATALOG__DEFAULT__URI"].startswith("https://127.0.0.1:")
    return {**os.environ, **variables, "AWS_EC2_METADATA_DISABLED": "true"}


def back_up_during_appends(cluster: OrreryCluster, folder: Path, backups: str) -> None:
    arguments = [sys.executable, "-c", WRITER]
    with subprocess.Popen(arguments, env=client_environment(folder), stdout=subprocess.PIPE) as writer:
        try:
            assert writer.stdout is not None
            assert writer.stdout.readline() == b"0\n"
            cluster.command("backup", backups)
        finally:
            writer.kill()


def test_a_secure_cluster_survives_a_crash_member_replacement_and_restore(tmp_path: Path) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    backups = str(tmp_path / "backups")
    with closing(OrreryCluster(old, services="tables", options=("--secure", "--users"))) as cluster:
        directory = ClusterDirectory(str(old))
        site = local_cluster_access(directory, directory.require_state(), "operated")
        run = ChaosRun(directory, site, ["tables"], tmp_path, print)

        async def operate() -> None:
            await run.inject_and_heal("kill-all", FAULTS["kill-all"], [f"tables-{n}" for n in (1, 2, 3)], 0)
            await asyncio.to_thread(cluster.command, "add", "tables")
            await asyncio.to_thread(cluster.command, "remove", "tables-1")
            addresses = client_addresses(cluster_nodes(directory.require_state()))
            site.addresses["tables.iceberg"][:] = addresses["tables.iceberg"]
            await asyncio.to_thread(back_up_during_appends, cluster, old, backups)

        asyncio.run(run.run_under_traffic(operate))
        outcome = run.check_histories()
        assert outcome.verdict == "yes", outcome
        # The old cluster still holds its ports, so the new one gets others.
        command("restore", backups, "--data-dir", str(new), "--port-base", str(free_block(port_offsets("tables"))))
    try:
        command("up", "--detach", "--data-dir", str(new))
        subprocess.run([sys.executable, "-c", READER], env=client_environment(new), check=True)
    finally:
        command("down", "--data-dir", str(new))
