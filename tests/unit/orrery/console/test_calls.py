"""A call never has more permissions than its caller, and only a few reads run at a time."""

import asyncio
from types import MethodType, SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import Struct

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.oidc.login import Session
from net.http import Headers, HttpError, Request
from orrery.console import calls
from orrery.console.access_control import AccessControl
from orrery.console.calls import CALLS_PATH, PageCalls
from orrery.console.pages import page_titles, pages_by_service
from orrery.console.server import Console
from plugin import service_api
from plugin.page_calls import Call, CallContext, retried_call
from services.cache.operations.browsing import reads


def test_an_anonymous_call_does_not_get_the_access_key_of_the_operator():
    with pytest.raises(HttpError) as error:
        CallContext(None, "").aws_variables()
    assert error.value.status == 401


CALLS = {
    f"{service}/{name}": call
    for service in services_with_module("operations.calls")
    for name, call in import_service_module(service, "operations.calls").CALLS.items()
}
READER_CALLS = {
    "broker": "topics partitions records groups offsets queues",
    "cache": "databases list get list_elements",
    "documents": "tables",
    "kv": "list get",
    "tables": "list",
}


def session_with_users(role):
    """Returns the access control of a cluster with users, in which each request has a single sign-on session."""
    party = Mock(find_session=lambda _: Session("ann", (role,), {}, 2**40), login_path="", logout_path="")
    party.options.logout_redirect_url = ""
    access = AccessControl("key", is_open=True, login=SimpleNamespace(relying_party=lambda: party))
    access.begin_session([])
    access.users = SimpleNamespace(find_principal=lambda _: None, require_editor=Mock(side_effect=HttpError(401, "")))
    return access


async def status_with_users(role, call, body=b"invalid"):
    return await call_status(session_with_users(role), call, body)


async def call_status(access, call, body=b"invalid"):
    """Returns the status of a single sign-on session's call. An invalid body gives 400 once it is authorized."""
    request = Request("POST", f"{CALLS_PATH}{call}", Headers([]), body, "1.1")
    with pytest.raises(HttpError) as error:
        await PageCalls(access, "root", None).serve(request, lambda *_: None)
    return error.value.status


@pytest.mark.parametrize("role", ["read", "write", "admin"])
def test_the_page_knows_whether_its_user_is_a_reader(role):
    console = SimpleNamespace(_access=session_with_users(role))
    body_tag = Console._body_tag(console, Request("GET", "/", Headers([]), b"", "1.1"))
    assert ("data-reader" in body_tag) == (role != "admin")


@pytest.mark.parametrize("role", ["read", "write", "admin"])
async def test_the_calls_of_each_role_in_a_cluster_with_users(role):
    expected = {f"{service}/{name}" for service, names in READER_CALLS.items() for name in names.split()}
    if role == "admin":
        expected = {name for name, call in CALLS.items() if not call.changes_data}
    assert {name for name in CALLS if await status_with_users(role, name) == 400} == expected


FIRST_CALLS = {
    "Topics": "broker/topics",
    "Queues": "broker/queues",
    "Cache": "cache/list",
    "Documents": "documents/tables",
    "kv": "kv/list",
    "SNS": "notifications/topics",
    "Objects": "objects/buckets",
    "PostgreSQL": "postgres/list",
    "Consul": "registry/keys",
    "Schedules": "scheduler/schedules",
    "Search": "search/indexes",
    "Tables": "tables/list",
}
"""The call that fills each page, by its title."""
PAGES_WITHOUT_CALLS = {"Mail", *pages_by_service()["telemetry"].titles.values()}


@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize("role", ["read", "write", "admin"])
async def test_the_navigation_has_the_pages_that_a_role_can_open(role, has_users):
    access = session_with_users(role)
    if not has_users:
        access.users = None
    allowed = {title for title, call in FIRST_CALLS.items() if await call_status(access, call) == 400}
    titles = page_titles(access, Request("GET", "/api/pages", Headers([]), b"", "1.1"))
    assert {title for own in titles.values() for title in own.values()} == allowed | PAGES_WITHOUT_CALLS


@pytest.mark.parametrize(("password", "database", "status"), [("", 0, 503), ("", 1, 403), ("private", 0, 403)])
async def test_a_reader_gets_only_database_0_of_a_cache_without_a_password(monkeypatch, password, database, status):
    monkeypatch.setattr(reads, "configured_password", lambda _: password)
    monkeypatch.setattr(reads, "connect", Mock(side_effect=HttpError(503, "no cache process is running")))
    body = b'{"database": %d}' % database
    assert await status_with_users("read", "cache/list", body) == status
    assert await status_with_users("admin", "cache/list", body) == 503


@pytest.mark.parametrize(
    ("call", "body"),
    [
        ("broker/records", b'{"topic": "t", "offset": "0"}'),
        ("broker/records", b'{"topic": "t", "header": "YQ=="}'),
        ("cache/list_elements", b'{"key": "bYQ==", "type": "list", "cursor": "50"}'),
        ("cache/list_elements", b'{"key": "bYQ==", "type": "list", "contains": "YQ=="}'),
    ],
)
async def test_a_reader_cannot_search_beyond_the_previews(call, body):
    assert await status_with_users("read", call, body) == 403


async def test_a_reader_gets_previews():
    async def read(name, response, **parameters):
        api = SimpleNamespace(query=AsyncMock(return_value=response))
        result = await CALLS[name].run(CallContext(api, "root", is_reader=True), CALLS[name].parameters(**parameters))
        return result, api.query.call_args.args[1]

    pair = {"value": "AAAA" * 2000, "version": "1", "mod_revision": "1", "create_revision": "1"}
    key, _ = await read("kv/get", {"kvs": [pair]}, key=b"a")
    assert (len(key.value.data), key.value.size) == (4000, 6000)
    records = [{"transaction": state, "headers": ["secret"]} for state in ("open", "aborted", "committed")]
    page, request = await read("broker/records", {"records": records}, topic="t")
    assert (page.rows, page.next, request["limit"]) == ([{"transaction": "committed", "headers": []}], "", 20)


@pytest.mark.parametrize(("call", "message"), [("get", "needs the secret key of documents"), ("delete", "read-only")])
async def test_a_console_without_a_key_names_the_cause(call, message):
    request = Request("POST", f"{CALLS_PATH}documents/{call}", Headers([]), b"{}", "1.1")
    with pytest.raises(HttpError, match=message):
        await PageCalls(AccessControl(None, is_open=True), "", None).serve(request, None)


async def test_reads_of_one_name_wait_for_each_other(monkeypatch):
    running = []
    finish = asyncio.Event()

    async def run(*_):
        running.append(None)
        await finish.wait()

    def start(name):
        request = Request("POST", f"{CALLS_PATH}kv/{name}", Headers([]), b"{}", "1.1")
        return asyncio.create_task(served.serve(request, lambda *_: None))

    monkeypatch.setattr(calls, "_find_call", lambda *_: Call(run, Struct))
    served = PageCalls(AccessControl(None, is_open=True), "", None)
    tasks = [start("other"), *(start("large") for _ in range(30))]
    await asyncio.sleep(0)
    assert len(running) == 1 + calls.CONCURRENT_READS_MAX
    monkeypatch.setattr(calls, "WAIT_S_MAX", 0)
    with pytest.raises(HttpError, match="busy"):
        await start("large")
    finish.set()
    assert {each.status for each in await asyncio.gather(*tasks)} == {200}


@pytest.mark.parametrize(("status", "attempts"), [(503, 2), (403, 1)])
async def test_a_read_is_repeated_once_if_the_service_is_unavailable(status, attempts):
    run = AsyncMock(side_effect=HttpError(status, "failed"))
    with pytest.raises(HttpError):
        await retried_call(run, Struct).run(None, None)
    assert run.await_count == attempts


async def test_a_node_that_does_not_answer_is_not_preferred(monkeypatch):
    async def read_response(_http, url):
        if url.host == "silent":
            await asyncio.Event().wait()
        return 200, b""

    monkeypatch.setattr(service_api, "READINESS_S_MAX", 0.01)
    monkeypatch.setattr(service_api, "read_response", read_response)
    nodes = [
        SimpleNamespace(name=each, host=each, certificates=None, ports={"admin": 1}) for each in ("silent", "ready")
    ]
    api = SimpleNamespace(live_nodes=lambda: nodes, rank=lambda _: 0, http=None)
    api._is_ready = MethodType(service_api.ServiceApiClient._is_ready, api)
    assert await asyncio.wait_for(service_api.ServiceApiClient.ready_node_first(api), 10) == nodes[::-1]
