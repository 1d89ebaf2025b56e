"""The descriptions of Consul requests in the pipeline, and the checks after a blocking query."""

import asyncio
import json

import pytest

from cluster.users.authenticator import Authenticator
from cluster.users.records import Grant
from runtime.real import SystemClock
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.registry.api.local_registry import Registry
from tests.waiting import until

EXTERNAL = {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "db"}}


@pytest.mark.parametrize(
    ("request_line", "body", "expected"),
    [
        ("GET /", None, "Index read  ok"),
        ("GET /v1/health/service/a%2Fb?index=0", None, "Health.Service read a/b ok"),
        ("GET /v1/health/service/web?index=1", None, "Health.Service read web ok long-poll"),
        ("GET /v1/health/state/any", None, "Health.State read  ok"),
        ("GET /v1/agent/health/service/name/web", None, "Agent.HealthServiceByName read web ok"),
        ("GET /v1/agent/health/service/name/db", None, "Agent.HealthServiceByName read db rejected"),
        ("GET /v1/sd/prometheus?service=web", None, "Prometheus.Targets read web ok"),
        ("GET /v1/sd/prometheus?other=1", None, "Prometheus.Targets read  rejected"),
        ("PUT /v1/agent/service/register", {"name": "db", "id": "db-1"}, "Agent.ServiceRegister write db,db-1 ok"),
        ("PUT /v1/agent/service/register", {"Name": 1}, "Agent.ServiceRegister write  rejected"),
        ("PUT /v1/agent/check/register", {"Name": "disk", "TTL": "9s"}, "Agent.CheckRegister write disk ok"),
        ("PUT /v1/agent/check/pass/service:web?note=value", None, "Agent.PassTTL write service:web ok"),
        ("PUT /v1/catalog/register", EXTERNAL, "Catalog.Register write n,db ok"),
        ("HEAD /v1/agent/self", None, "unknown read HEAD /v1/agent/self rejected"),
        ("GET /v1/event/a", None, "unknown read GET /v1/event/a rejected"),
    ],
)
async def test_a_request_is_described(request_line, body, expected) -> None:
    registry = Registry()
    await registry.register("web", Check={"TTL": "60s"})  # The check starts as critical.
    recorder = Recorder(registry.pipeline)
    await registry.request(*request_line.split(), json.dumps(body).encode())
    (request,) = recorder.requests
    operation = request.operation.name
    access = "write" if request.operation.is_write else "read"
    described = f"{operation} {access} {','.join(request.resources)} {request.outcome}"
    assert described + " long-poll" * request.is_long_poll == expected


@pytest.fixture
def users():
    users = LocalUsers("registry", SystemClock())
    users.set_user("ann", Grant("registry", ("read",)))
    users.token = users.commit(lambda change: change.add_token("ann"))[1]
    users.registry = Registry(authenticator=Authenticator(users.access, users.logins))
    users.recorder = Recorder(users.registry.pipeline)
    return users


@pytest.mark.parametrize("suffix", ["", "wrong"])
async def test_a_denial_is_audited_once_and_without_the_token(users, caplog, suffix) -> None:
    reply = await users.registry.put(f"/v1/agent/service/register?token={users.token}{suffix}", {"Name": "web"})
    assert (reply.status, users.recorder.summary()) == (403, [("Agent.ServiceRegister", ["web"], "denied", "")])
    (request,) = users.recorder.requests
    (entry,) = (vars(each) for each in caplog.records if hasattr(each, "audit"))
    assert request.denial
    assert users.token not in repr((request.denial, request.message, entry))


@pytest.mark.parametrize(("is_open", "text"), [(True, "Permission denied"), (False, "ACL not found")])
async def test_a_blocking_query_is_checked_again(users, is_open, text) -> None:
    registry = users.registry
    users.access.is_required = not is_open
    target = f"/v1/catalog/services?index={registry.catalogue.revision}&token={users.token}"
    query = asyncio.create_task(registry.get(target))
    await until(lambda: registry.consul.blocking_query_count == 1)
    users.commit(lambda change: change.remove_user("ann"))  # Any change also requires authentication again.
    registry.consul.end_blocking_queries()
    reply = await query
    assert (reply.status, reply.text, users.recorder.summary()[0][2]) == (403, text, "denied")


async def test_a_cancelled_blocking_query_is_finished(users) -> None:
    registry = users.registry
    target = f"/v1/catalog/services?index={registry.catalogue.revision}&token={users.token}"
    query = asyncio.create_task(registry.get(target))
    await until(lambda: registry.consul.blocking_query_count == 1)
    query.cancel()
    await asyncio.wait([query])
    assert users.recorder.summary() == [("Catalog.Services", [], "cancelled", "")]
