"""Tests the REST dispatcher."""

import asyncio
import gc
import json
import weakref
from contextlib import suppress

import pytest

from cluster.pipeline.permissions import ANY_CLIENT, AUTHENTICATED, PUBLIC, READ
from cluster.pipeline.rest import RestDispatcher
from cluster.users.records import Grant
from net.http import Headers, HttpError, Request, Response
from runtime.real import SystemClock
from tests.unit.cluster.pipeline.standalone import Recorder, new_dispatcher, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers


async def echo(request, **parameters: str) -> Response:
    return Response(200, json.dumps(parameters).encode())


async def send(method: str, target: str) -> Response:
    api = new_dispatcher()
    api.add("GET /v1/kv/{key...}", "Echo", echo)
    api.add("PUT /v1/kv/{key...}", "Echo", echo)
    api.add("POST /v1/kv/compact", "Echo", echo)
    api.add("GET /v1/users/{name}/keys", "Echo", echo)
    return await api(Request(method, target, Headers(), b"", "1.1"))


@pytest.mark.parametrize(
    ("target", "parameters"),
    [
        ("/v1/kv/a/b?c=/d", {"key": "a/b"}),
        ("/v1/kv/", {"key": ""}),
        ("/v1/kv/compacted", {"key": "compacted"}),
        ("/v1/%6bv/%2541%zz%ff", {"key": "%41%zz\ufffd"}),
        ("/v1/users/a%2fb%20c/keys", {"name": "a/b c"}),
    ],
)
async def test_handlers_receive_decoded_parameters(target: str, parameters: dict[str, str]) -> None:
    for method in ("GET", "HEAD"):
        assert (await send(method, target)).body == json.dumps(parameters).encode()


@pytest.mark.parametrize("target", ["/v1/kv", "/v1%2Fkv/a", "/v1/users//keys", "/v1/users/a/keys/", "*", ""])
async def test_an_unknown_path_gets_404(target: str) -> None:
    assert (await send("GET", target)).status == 404


@pytest.mark.parametrize(("target", "allow"), [("/v1/kv/a", "GET, HEAD, PUT"), ("/v1/kv/compact", "POST")])
async def test_an_unknown_method_gets_405(target: str, allow: str) -> None:
    response = await send("DELETE", target)
    assert (response.status, dict(response.headers)) == (405, {"allow": allow})


@pytest.mark.parametrize(
    ("error", "status", "outcome"),
    [
        (HttpError(409, "taken"), 409, "rejected"),
        (HttpError(503, "no leader"), 503, "failed"),
        (KeyError("bug"), 500, "failed"),
        (asyncio.CancelledError(), 0, "cancelled"),
    ],
)
async def test_a_failed_request_is_finished_once(error, status, outcome):
    async def fail(request):
        raise error

    api = new_dispatcher()
    api.add("PUT /seat", "Assign", fail)
    recorder = Recorder(api.protocol.pipeline)
    task = asyncio.ensure_future(api(Request("PUT", "/seat", Headers(), b"", "1.1")))
    await asyncio.wait([task])
    assert (0 if task.cancelled() else task.result().status) == status
    assert [(each.operation.is_write, each.outcome, each.status) for each in recorder.requests] == [
        (True, outcome, status)
    ]


@pytest.mark.parametrize(
    ("target", "user", "status", "denial"),
    [
        ("/open", "", 200, ""),
        ("/open", "wrong", 200, ""),
        ("/any", "bob", 200, ""),
        ("/any", "", 401, "GET /any needs a login"),
        ("/seats/a1", "ann", 200, ""),
        ("/seats/b1", "ann", 403, "GET /seats/{name} needs read on resource 'b1'"),
        ("/seats/a1", "wrong", 401, "authentication failed"),
        ("/undeclared", "ann", 403, "GET /undeclared needs the cluster key"),
        ("/missing", "ann", 403, "test.unknown needs the cluster key"),
    ],
)
async def test_denials_are_audited_once_and_name_the_missing_grant(caplog, target, user, status, denial):
    users = LocalUsers("lock", SystemClock())
    users.set_user("ann", Grant("lock", ("read",)).for_prefix(b"a"))
    users.set_user("bob")
    token = users.commit(lambda change: change.add_token(user))[1] if user in ("ann", "bob") else user
    api = RestDispatcher(pipeline_with_users(users).protocol("test"))
    for path, permission in ("/open", PUBLIC), ("/any", ANY_CLIENT), ("/seats/{name}", READ.on("name")):
        api.add(f"GET {path}", "Get", echo, permission)
    api.add("GET /undeclared", "Get", echo)
    recorder = Recorder(api.protocol.pipeline)
    headers = Headers([("authorization", f"Bearer {token}")] if token else [])
    assert (await api(Request("GET", target, headers, b"", "1.1"))).status == status
    assert [each.denial for each in recorder.requests] == [denial]
    assert sum(hasattr(record, "audit") for record in caplog.records) == bool(denial)


@pytest.mark.parametrize(("permission", "status"), [(ANY_CLIENT, 200), (AUTHENTICATED.checked_by_servicer(), 401)])
async def test_only_any_client_admits_anonymous_clients_with_a_grant(permission, status):
    users = LocalUsers("lock", SystemClock())
    users.commit(lambda change: change.add_role("anonymous"))
    users.commit(lambda change: change.update_role("anonymous", grants=(Grant("lock", ("read",)),)))
    api = RestDispatcher(pipeline_with_users(users).protocol("test"))
    api.add("GET /seat", "Get", echo, permission)
    assert (await api(Request("GET", "/seat", Headers(), b"", "1.1"))).status == status


async def test_a_failing_resource_finder_does_not_change_the_response():
    def find_names(http, parameters):
        yield "first"
        raise AttributeError("the body is not an object")

    api = new_dispatcher()
    api.add("GET /seat", "Get", echo, READ.on("missing"), find_names=find_names)
    recorder = Recorder(api.protocol.pipeline)
    assert (await api(Request("GET", "/seat", Headers(), b"", "1.1"))).status == 200
    assert recorder.summary() == [("Get", ["first"], "ok", "")]


async def test_a_cancelled_request_is_freed_without_the_garbage_collector():
    requests = weakref.WeakSet()

    async def cancel(request):
        requests.add(request)
        raise asyncio.CancelledError

    api = new_dispatcher()
    api.add("PUT /seat", "Assign", cancel)
    gc.disable()
    try:
        with suppress(asyncio.CancelledError):
            await api(Request("PUT", "/seat", Headers(), b"body", "1.1"))
        assert not requests
    finally:
        gc.enable()


@pytest.mark.parametrize("target", ["/v1/x?token=secret", "http://ann:secret@host/v1/x?token=secret"])
async def test_an_unknown_request_names_its_method_and_path_without_credentials(target):
    api = new_dispatcher()
    recorder = Recorder(api.protocol.pipeline)
    await api(Request("PUT", target, Headers(), b"", "1.1"))
    assert recorder.summary() == [("unknown", ["PUT /v1/x"], "rejected", "")]
