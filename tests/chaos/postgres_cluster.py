"""A cluster with three postgres members, its fixtures, and a client that records its acknowledged commits."""

import asyncio
import itertools
import json
import subprocess
import sys
import threading
import time
import urllib.request
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import asyncpg
import pytest

from services.postgres.server.installation import find_installation
from services.postgres.spec import PATRONI_PREFIX
from tests.conformance.clusters import OrreryCluster, orrery_nodes, wait_for

MEMBERS = ("postgres-1", "postgres-2", "postgres-3")
ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
HANDOVER_S_MAX = 15.0
"""Less than the lease, so that a test fails if the leader key had to expire."""


class PostgresCluster(OrreryCluster):
    """Starts kv and postgres with the options of `orrery up`. Skips the test without PostgreSQL or Patroni."""

    def __init__(self, folder: Path, *options: str, **arguments: Any) -> None:
        try:
            find_installation()
        except ValueError as error:
            pytest.skip(str(error))
        if find_spec("patroni") is None:
            pytest.skip('Patroni is not installed: pip install ".[postgres]"')
        super().__init__(folder, services="kv,postgres", options=options, **arguments)
        self.folder = folder
        self.url = json.loads(self.command("env", "--json"))["DATABASE_URL"]

    def address(self, node: str, port: str) -> str:
        return next(each.address(port) for each in orrery_nodes(self.port_base, "postgres") if each.name == node)

    def url_of(self, node: str, port: str) -> str:
        """Returns DATABASE_URL with one port of one node. The port `peer` reaches that node's own server."""
        login, _, rest = self.url.rpartition("@")
        return f"{login}@{self.address(node, port)}/{rest.partition('/')[2]}"

    def sql(self, statement: str, node: str = "") -> list[Any]:
        """Returns the first column of a statement's result, on the primary or on one node's server."""

        async def run() -> list[Any]:
            connection = await asyncpg.connect(self.url_of(node, "peer") if node else self.url, timeout=5)
            try:
                return [row[0] for row in await connection.fetch(statement, timeout=20)]
            finally:
                connection.terminate()

        return asyncio.run(run())

    def has_result(self, statement: str, expected: list[Any], node: str = "") -> bool:
        """Returns whether `sql` succeeds with this result."""
        with suppress(*ERRORS):
            return self.sql(statement, node) == expected
        return False

    def patronictl(self, *arguments: str, node: str = MEMBERS[0]) -> str:
        file = self.folder / "data" / node / "patronictl.yml"
        command = [str(Path(sys.executable).with_name("patronictl")), "-c", str(file), *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=60, check=True).stdout

    def recorded_position(self, node: str) -> int:
        """Returns the WAL position that a running node has recorded in kv, or 0."""
        login = json.loads((self.folder / "data" / node / "patronictl.yml").read_text())["ctl"]["authentication"]
        headers = {"authorization": "Basic " + b64encode("{username}:{password}".format(**login).encode()).decode()}
        body = json.dumps({"key": b64encode(PATRONI_PREFIX + f"positions/{node}".encode()).decode()}).encode()
        request = urllib.request.Request(f"http://{self.address(node, 'patroni')}/v3/kv/range", body, headers)
        with urllib.request.urlopen(request, timeout=10) as response:
            return next(
                (json.loads(b64decode(each["value"]))["position"] for each in json.load(response).get("kvs", [])), 0
            )

    def wait_for_members(self) -> str:
        """Waits until there are a primary and two synchronous replicas, and returns the primary."""
        roles: dict[str, str] = {}

        def is_complete() -> bool:
            if not self.has_result("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'", [2]):
                return False
            rows = json.loads(self.patronictl("list", "--format", "json"))
            roles.clear()
            roles.update({row["Member"]: f"{row['Role']} {row['State']}" for row in rows})
            return sorted(roles.values()) == ["Leader running", *2 * ["Quorum Standby streaming"]]

        wait_for("a primary and two synchronous replicas", is_complete, 90, every=0.3)
        return min(roles, key=roles.__getitem__)


class Writer:
    """Inserts consecutive numbers through DATABASE_URL, and reconnects after each error."""

    def __init__(self, cluster: PostgresCluster) -> None:
        self.acknowledged: list[tuple[int, float, str]] = []
        """Each committed number, the time at which its statement was sent, and the member that committed it."""
        self.errors = 0
        self._cluster = cluster
        self._is_stopping = False

    def seconds_to_commit(self, since_s: float, except_on: str = "") -> float:
        """Waits for a commit that started after `since_s` on another member than `except_on`. Returns the delay."""

        def times() -> list[float]:
            return [sent_s for _, sent_s, member in self.acknowledged if sent_s > since_s and member != except_on]

        wait_for("a commit", lambda: bool(times()), 60)
        return times()[0] - since_s

    @property
    def primary(self) -> str:
        """The member that acknowledged the last commit."""
        return self.acknowledged[-1][2]

    @contextmanager
    def running(self) -> "Iterator[Writer]":
        """Writes in a thread, and finally checks that the primary has every acknowledged number."""
        self._cluster.sql("CREATE TABLE IF NOT EXISTS numbers (number bigint)")
        thread = threading.Thread(target=lambda: asyncio.run(self._write()))
        thread.start()
        try:
            self.seconds_to_commit(0)
            yield self
            self.seconds_to_commit(time.monotonic())
        finally:
            self._is_stopping = True
            thread.join()
        assert {each[0] for each in self.acknowledged} <= set(self._cluster.sql("SELECT number FROM numbers"))

    async def _write(self) -> None:
        numbers = itertools.count(time.time_ns())
        statement = "INSERT INTO numbers VALUES ($1) RETURNING current_setting('port')"
        members = {self._cluster.address(name, "server").rpartition(":")[2]: name for name in MEMBERS}
        while not self._is_stopping:
            with suppress(*ERRORS):
                connection = await asyncpg.connect(self._cluster.url, timeout=2)
                try:
                    while not self._is_stopping:
                        number = next(numbers)
                        sent_s = time.monotonic()
                        port = await connection.fetchval(statement, number, timeout=5)
                        self.acknowledged.append((number, sent_s, members[port]))
                        await asyncio.sleep(0.02)
                    return
                finally:
                    connection.terminate()
            self.errors += 1
            await asyncio.sleep(0.1)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with closing(PostgresCluster(tmp_path_factory.mktemp("cluster"))) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.command("heal")
    shared.command("up", "--detach")
    return shared


def switch_over(cluster, writer):
    primary = cluster.wait_for_members()
    started_s = time.monotonic()
    cluster.patronictl("switchover", "--force", "--candidate", next(each for each in MEMBERS if each != primary))
    assert writer.seconds_to_commit(started_s, except_on=primary) < HANDOVER_S_MAX
