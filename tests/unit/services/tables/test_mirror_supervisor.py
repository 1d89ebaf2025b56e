"""The API for mirrors, its grants, and the supervision of a worker process."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager, suppress

import pytest

from cluster.pb.orrery.tables.v1 import mirrors_pb2 as pb
from cluster.pipeline import AccessDenied, Caller
from cluster.replica.state import local_state
from cluster.users.records import Grant
from plugin.errors import OperatorError
from runtime.real import SystemClock, SystemRandomness
from services.tables.api.mirrors import MirrorsApi
from services.tables.catalog import Catalog
from services.tables.config import TablesSection
from services.tables.errors import CatalogError
from services.tables.mirror import extra, supervisor
from services.tables.mirror.commands import SetMirrorStatus
from services.tables.mirror.definition import MirrorStatus
from services.tables.operations import command
from services.tables.state import CatalogState
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.tables.local_catalog import is_upgraded

WRITE_TABLES = Grant("tables", ("read", "write")).for_name(b"topics")
READ_ORDERS = Grant("broker", ("read",), kind="topic").for_name(b"orders")
FAKE_WORKER = """
import json, os, sys
for line in sys.stdin:
    for mirror in json.loads(line)["mirrors"]:
        status = {"state": "running", "rows": os.getpid()}
        print(json.dumps({"table": mirror["table"], "mirror_id": mirror["id"], "status": status}), flush=True)
"""
"""A worker that reports its process ID as the number of rows."""
GREEDY_WORKER = """
import json, sys
assignment = json.loads(input())
mirror = next(each for each in assignment["mirrors"] if each["topic"] == "orders")
report = {"table": mirror["table"], "mirror_id": mirror["id"], "status": {}}
with open(LOG, "a") as log:
    print(assignment["mirrors"][0]["topic"], file=log)
if [mirror["id"], ACTION] in assignment["skipped"]:
    print(json.dumps(report | {"status": {"state": "running"}}), flush=True)
    sys.stdin.read()
print(json.dumps(report | {"over_limit": ACTION}))
"""
"""A worker that logs its first mirror, and exceeds the memory limit in ACTION until it must skip it."""


class Service:
    def __init__(self) -> None:
        self.state = CatalogState()
        self.users = LocalUsers("tables", SystemClock())
        self.is_leader = True
        self.catalog = Catalog(local_state(self.state), None, None, SystemClock(), SystemRandomness())
        self.api = MirrorsApi(self.catalog, self.users.access, SystemRandomness(), is_upgraded)

    def login(self, *grants):
        self.users.set_user("ann", *grants)
        return Caller(self.users.access.principal(self.users.directory.users["ann"]))

    async def wait_for_status(self, condition) -> MirrorStatus:
        while not condition(status := self.state.mirrors["topics.orders"][1]):
            await asyncio.sleep(0.01)
        return status

    @asynccontextmanager
    async def supervising(self, worker=FAKE_WORKER):
        runner = supervisor.MirrorSupervisor(
            self.catalog,
            lambda: self.state if self.is_leader else None,
            lambda: None,
            self.users.access,
            TablesSection(),
            (sys.executable, "-S", "-c", worker),
        )
        task = asyncio.create_task(runner.run())
        try:
            yield
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


@pytest.fixture
def service(monkeypatch):
    monkeypatch.setattr(supervisor, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(supervisor, "RESTART_PAUSE_S", 0.01)
    return Service()


@pytest.fixture
def workers(monkeypatch):
    """The started processes by ID. Awaiting them lets asyncio close their transports before the loop closes."""
    processes = {}
    create = asyncio.create_subprocess_exec

    async def create_and_record(*arguments, **options):
        process = await create(*arguments, **options)
        processes[process.pid] = process
        return process

    monkeypatch.setattr(asyncio, "create_subprocess_exec", create_and_record)
    return processes


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({"topic": "payments"}, 403),
        ({"table": "private.orders"}, 403),
        ({"topic": "a b"}, 400),
        ({"table": "orders"}, 400),
        ({"interval_s": 10**6}, 400),
        ({"columns": [{"name": "_offset", "type": "long"}]}, 400),
        ({"columns": [{"name": "id", "type": "uuid"}]}, 400),
        ({"columns": [{"name": "id", "type": "int"}, {"name": "ID", "type": "int"}]}, 400),
    ],
)
async def test_a_mirror_needs_a_valid_definition_and_both_grants(service, fields, status):
    with pytest.raises(AccessDenied if status == 403 else CatalogError) as caught:
        await service.api.start_mirror(
            pb.Mirror(**{"topic": "orders"} | fields), service.login(WRITE_TABLES, READ_ORDERS)
        )
    error = caught.value
    assert (error.http_status if status == 403 else error.status, service.state.mirrors) == (status, {})


async def test_a_mirror_cannot_write_to_a_denied_table(service):
    denial = Grant("tables", ("write",), deny=True).for_name(b"topics.orders")
    with pytest.raises(AccessDenied, match="is denied write"):
        await service.api.start_mirror(pb.Mirror(topic="orders"), service.login(WRITE_TABLES, READ_ORDERS, denial))


async def test_the_mirror_of_a_denied_table_is_neither_listed_nor_stopped(service):
    await service.api.start_mirror(pb.Mirror(topic="orders"), Caller(service.users.access.root))
    ann = service.login(WRITE_TABLES, Grant("tables", ("read", "write"), deny=True).for_name(b"topics.orders"))
    assert not (await service.api.list_mirrors(pb.ListMirrorsRequest(), ann)).mirrors
    with pytest.raises(AccessDenied, match="is denied write"):
        await service.api.stop_mirror(pb.StopMirrorRequest(table="topics.orders"), ann)
    assert "topics.orders" in service.state.mirrors


async def test_a_table_has_one_mirror_and_ignores_reports_of_an_earlier_one(service):
    root = Caller(service.users.access.root)
    await service.api.start_mirror(pb.Mirror(topic="orders"), root)
    earlier = service.state.mirrors["topics.orders"][0]
    await service.api.start_mirror(pb.Mirror(topic="orders"), root)
    await service.catalog.propose(SetMirrorStatus(earlier.table, earlier.id, MirrorStatus("failed")))
    with pytest.raises(CatalogError, match="mirrors the topic orders"):
        await service.api.start_mirror(pb.Mirror(topic="other", table="topics.orders"), root)
    await service.api.start_mirror(pb.Mirror(topic="orders", table="private.orders"), root)
    listed = await service.api.list_mirrors(pb.ListMirrorsRequest(), service.login(WRITE_TABLES))
    assert [(each.table, each.state) for each in listed.mirrors] == [("topics.orders", "starting")]


async def test_a_worker_is_replaced_and_runs_only_on_the_leader_for_an_authorized_owner(service, workers):
    await service.api.start_mirror(pb.Mirror(topic="orders"), service.login(WRITE_TABLES, READ_ORDERS))
    async with service.supervising():
        first = (await service.wait_for_status(lambda status: status.rows)).rows
        os.kill(first, 9)
        second = (await service.wait_for_status(lambda status: status.rows != first)).rows
        service.is_leader = False
        await workers[second].wait()
        service.is_leader = True
        third = (await service.wait_for_status(lambda status: status.rows != second)).rows
        service.login(WRITE_TABLES)
        assert "read grant on topic orders" in (await service.wait_for_status(lambda s: s.state == "failed")).error
        await workers[third].wait()


@pytest.mark.parametrize(
    ("action", "first_mirrors"), [("copying", ["other", "orders", "orders"]), ("compaction", ["other", "other"])]
)
async def test_an_action_is_skipped_after_exceeding_the_memory_limit(service, workers, tmp_path, action, first_mirrors):
    for topic in ("other", "orders"):
        await service.api.start_mirror(pb.Mirror(topic=topic), Caller(service.users.access.root))
    async with service.supervising(f"LOG, ACTION = {str(tmp_path / 'log')!r}, {action!r}{GREEDY_WORKER}"):
        await service.wait_for_status(lambda status: status.state == "running")
    for process in workers.values():
        await process.wait()
    assert (tmp_path / "log").read_text().split() == first_mirrors


@pytest.mark.parametrize(
    "options",
    [
        {"action": "query"},
        {"action": "mirror", "verb": "t", "name": "", "table": None, "schema": None, "interval": None},
    ],
)
def test_commands_print_the_install_command_without_the_extra(monkeypatch, options):
    monkeypatch.setattr(extra, "MODULES", ("not_installed",))
    with pytest.raises(OperatorError, match=r'pip install "\.\[tables\]"'):
        command.run(data_dir="", json=False, **options)


@pytest.mark.slow
def test_the_service_and_the_command_do_not_import_the_extra():
    program = "import sys, services.tables.main, services.tables.operations.views; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "services.tables.mirror.supervisor" in modules
    assert set(extra.MODULES).isdisjoint(modules)
