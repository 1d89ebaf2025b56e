"""Measures the disk space that real nodes return after deletions, without further writes: `make disk-space`.

The cases mostly wait, so they all start together. Cases of different services share a cluster, and write in turn.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

import psycopg
import pytest

from tests.chaos.disk_space_cases import CASES, SETTINGS, Case
from tests.chaos.largest_inputs.clients import Clients
from tests.chaos.postgres_cluster import PostgresCluster
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

pytestmark = [pytest.mark.timeout(900), pytest.mark.skipif(bool(orrery_skip_reason()), reason="orrery cannot run")]

WITHIN_S = 120
REMAINDER_MB_MAX = 8
WRITTEN_MB_MIN = 25


class Measurement(NamedTuple):
    """The growth of a node's data directory, after the writes and at the end, and the time since the deletion."""

    written_mb: float
    remaining_mb: float
    waited_s: float


def used_mb(directory: Path) -> float:
    """Returns the allocated size of the files in a directory, as `du` does."""
    blocks = {}
    with suppress(FileNotFoundError):
        for path in directory.rglob("*"):
            with suppress(FileNotFoundError):
                status = path.stat()
                blocks[status.st_ino] = status.st_blocks
        return sum(blocks.values()) * 512 / 1e6
    return used_mb(directory)  # The node removed a subdirectory during the traversal.


def measure(case: Case, clients: Clients, directory: Path, turn: threading.Lock) -> Measurement:
    with turn:
        initial_mb = used_mb(directory)
        delete = case.write(clients)
    written_mb = used_mb(directory) - initial_mb
    delete()
    deleted_s = time.monotonic()
    while True:
        waited_s = time.monotonic() - deleted_s
        remaining_mb = used_mb(directory) - initial_mb
        if remaining_mb <= REMAINDER_MB_MAX or waited_s > WITHIN_S:
            return Measurement(written_mb, remaining_mb, waited_s)
        time.sleep(2)


@pytest.fixture(scope="module")
def measurements(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict]:
    """The pending measurement of each selected case."""
    names = [item.callspec.params["name"] for item in request.session.items if "measurements" in item.fixturenames]
    options = ["--profile", "small", "--users", *(f"--set={key}={value}" for key, value in SETTINGS.items())]
    turn = threading.Lock()
    clusters: list[OrreryCluster] = []
    cases_by_service = Counter[str]()
    pending: dict[str, Future[Measurement]] = {}
    with ExitStack() as stack, ThreadPoolExecutor(len(names)) as pool:
        for name in names:
            case = CASES[name]
            number = cases_by_service[case.service]
            cases_by_service[case.service] += 1
            if number == len(clusters):
                cluster = OrreryCluster(tmp_path_factory.mktemp("cluster"), services="all", options=options)
                clusters.append(stack.enter_context(closing(cluster)))
            cluster = clusters[number]
            clients = stack.enter_context(closing(Clients(cluster.command)))
            (node,) = [row for row in cluster.status() if row["service"] == case.service]
            pending[name] = pool.submit(measure, case, clients, Path(node["data_dir"]), turn)
        yield pending


@pytest.mark.parametrize("name", CASES)
def test_an_idle_node_frees_the_space_of_deleted_data(name: str, measurements: dict[str, Future[Measurement]]) -> None:
    written_mb, remaining_mb, waited_s = measurements[name].result()
    print(f"\n{name}: {written_mb:.0f} MB written, {remaining_mb:.1f} MB left after {waited_s:.0f} s")
    assert written_mb >= WRITTEN_MB_MIN
    assert remaining_mb <= REMAINDER_MB_MAX


def test_postgres_keeps_only_its_own_wal_after_a_drop(tmp_path: Path) -> None:
    with closing(PostgresCluster(tmp_path, "--profile", "small")) as cluster:
        (node,) = [row for row in cluster.status() if row["service"] == "postgres"]
        directory = Path(node["data_dir"])
        (wal,) = directory.rglob("pg_wal")
        initial_mb = used_mb(directory) - used_mb(wal)
        with psycopg.connect(cluster.url, autocommit=True) as connection:
            connection.execute("CREATE TABLE bulk AS SELECT repeat('x', 1000) FROM generate_series(1, 40000)")
            written_mb = used_mb(directory) - used_mb(wal) - initial_mb
            connection.execute("DROP TABLE bulk")
        remaining_mb = used_mb(directory) - used_mb(wal) - initial_mb
        print(f"\npostgres: {written_mb:.0f} MB written, {remaining_mb:.1f} MB and {used_mb(wal):.0f} MB of WAL left")
    assert written_mb >= WRITTEN_MB_MIN
    assert remaining_mb <= REMAINDER_MB_MAX
