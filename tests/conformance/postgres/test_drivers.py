"""PostgreSQL drivers in four languages work with their default settings, and with the variables of `orrery env` alone.

Method: each driver's session runs the scenarios of `scenarios.py`. The proxy parses messages only while the request log
or a fault rule is active, so the scenarios run with and without the log. A driver without its tools is skipped.
"""

import json
import os
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from orrery.testing import Cluster
from tests.conformance.clients import (
    BUILD_DIR,
    BUILD_S_MAX,
    JAVA,
    build_or_skip,
    clients_skip_reason,
    go_session,
    java_class_path,
    node_session,
    python_session,
    run_session,
)
from tests.conformance.clusters import ORRERY
from tests.conformance.postgres.scenarios import CHANNEL_BINDING, FAULT_SCENARIOS, SCENARIOS

HERE = Path(__file__).parent
ROTATING = [pytest.param(name, marks=pytest.mark.rotating(name)) for name in ("node-postgres", "pgx", "jdbc")]

pytestmark = pytest.mark.timeout(BUILD_S_MAX + 120)


@pytest.fixture(scope="module", params=["psycopg", "asyncpg", *ROTATING])
def driver(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def session(driver: str) -> list[str]:
    """The command that runs the driver's session."""
    if driver == "pgx":
        return go_session(driver, HERE / "go")
    if driver == "node-postgres":
        return node_session(driver, HERE / "js")
    if driver == "jdbc":
        libraries = java_class_path(driver, HERE / "java")
        classes = BUILD_DIR / "jdbc-classes"
        options = [f"-J{option}" for option in JAVA[1:]]
        build_or_skip("javac", *options, "-cp", libraries, "-d", str(classes), "Session.java", folder=HERE / "java")
        return [*JAVA, "-cp", f"{libraries}{os.pathsep}{classes}", "Session"]
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return python_session(f"tests.conformance.postgres.{driver}_session")


@pytest.fixture(scope="module")
def secure_cluster() -> Iterator[Cluster]:
    with Cluster(["postgres"], profile="small", secure=True) as cluster:
        yield cluster


def check(session: list[str], cluster: Cluster, scenarios: Iterable[str]) -> None:
    results = run_session(session, *scenarios, variables=cluster.env)
    assert set(results) == set(scenarios)
    failures = [f"{name}: {result}" for name, result in results.items() if result != "ok"]
    assert not failures, "\n".join(failures)


def requests(cluster: Cluster, *options: str) -> str:
    command = [str(ORRERY), "requests", *options, "--data-dir", cluster.data_dir]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_default_settings(session: list[str], postgres_cluster: Cluster) -> None:
    check(session, postgres_cluster, SCENARIOS)


def test_request_log(session: list[str], postgres_cluster: Cluster) -> None:
    start = time.time()
    requests(postgres_cluster, "--record", "5m")
    try:
        check(session, postgres_cluster, SCENARIOS)
        lines = requests(postgres_cluster, "--json", "postgres:LISTEN").splitlines()
    finally:
        requests(postgres_cluster, "--record", "0")
    assert [entry["outcome"] for entry in map(json.loads, lines) if entry["time"] > start] == ["ok"]


def test_tls(driver: str, session: list[str], secure_cluster: Cluster) -> None:
    check(session, secure_cluster, [*SCENARIOS, *([] if driver == "asyncpg" else [CHANNEL_BINDING])])


def test_faults(session: list[str], postgres_cluster: Cluster) -> None:
    with ExitStack() as stack:
        faults = [stack.enter_context(postgres_cluster.fault(rule)) for rule in FAULT_SCENARIOS.values()]
        check(session, postgres_cluster, FAULT_SCENARIOS)
    assert [fault.hits for fault in faults] == [1] * len(faults)
