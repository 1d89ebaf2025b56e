"""A denial of a node hides the node and its instances from every query, although their service is readable."""

import asyncio
from types import SimpleNamespace

import pytest
from grpc import StatusCode

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.users.authenticator import Authenticator
from cluster.users.records import Grant
from net.http import Headers, Request
from runtime.real import SystemClock, SystemRandomness
from services.registry.api.http import ConsulApi, ConsulSettings
from services.registry.api.registry import RegistryServicer
from services.registry.authorization import visible_catalogue
from services.registry.domain import CheckDefinition, CheckKind, Instance, RegistryNode
from services.registry.metrics import RegistryCounters
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.registry.memory_registry import memory_registry

READ = Grant("registry", ("read",))
DENIAL = Grant("registry", ("read",), deny=True, kind="node").for_name(b"secret")
QUERIES = {
    "endpoints": ("web",),
    "instance": ("Secret", "web"),
    "nodes": (),
    "node": ("Secret",),
    "checks": (),
    "check": ("Secret", "alive"),
}


class CallAborted(Exception):
    """The servicer ended the call with the status code and the message in `args`."""


@pytest.fixture
async def registry():
    """The service `web` on the nodes `public` and `Secret`, and a user that may read everything."""

    async def abort(code, message):
        raise CallAborted(code, message)

    catalogue, registrar, _ = memory_registry(SystemClock())
    for node in ("public", "Secret"):
        check = CheckDefinition("alive", "alive", CheckKind.TTL, "web", ttl_ms=60_000)
        await registrar.register(Instance(node, "web", "web", port=80), [check], node=RegistryNode(node, "10.0.0.1"))
    users = LocalUsers("registry", SystemClock())
    users.set_user("ann", READ)
    servicer = RegistryServicer(
        catalogue,
        registrar,
        lambda: None,
        RegistryCounters(),
        node="n",
        watchers_max=9,
        waiting_max=9,
        access=users.access,
    )
    principal = users.access.principal(users.directory.users["ann"])
    yield SimpleNamespace(
        users=users, servicer=servicer, principal=principal, abort=abort, client_request=None, peer=str
    )
    servicer.stop()


async def test_list_of_services_omits_the_names_and_tags_on_the_node(registry) -> None:
    for service in ("web", "vault"):
        await registry.servicer.registrar.register(Instance("Secret", f"{service}-2", service, tags=("private",)), [])
    view = visible_catalogue(registry.servicer.copy, registry.principal)
    assert view.services() == {"web": {"private"}, "vault": {"private"}}
    registry.users.set_user("ann", READ, DENIAL)
    assert view.services() == {"web": set()}


async def test_every_query_of_consul_dns_and_prometheus_omits_the_node(registry) -> None:
    view = visible_catalogue(registry.servicer.copy, registry.principal)
    assert {name for name in vars(type(view)) if not name.startswith("_")} == {*QUERIES, "services"}
    for grants in ([READ], [READ, DENIAL]):
        registry.users.set_user("ann", *grants)
        for name, arguments in QUERIES.items():
            assert ("Secret" in repr(getattr(view, name)(*arguments))) == (DENIAL not in grants), name
        assert "public" in repr(view.endpoints("web"))


@pytest.mark.parametrize(
    ("method", "message"),
    [("list_instances", pb.ListInstancesRequest(service="web")), ("list_nodes", pb.ListNodesRequest())],
)
async def test_grpc_listing_omits_the_node(registry, method, message) -> None:
    call = registry.servicer._adapt(getattr(registry.servicer, method))
    assert "Secret" in str(await call(message, registry))
    registry.users.set_user("ann", READ, DENIAL)
    listed = str(await call(message, registry))
    assert "public" in listed
    assert "Secret" not in listed


@pytest.mark.parametrize("service", ["web", ""])
async def test_watch_ends_at_a_denial_and_resumes_without_the_node(registry, service) -> None:
    stream = registry.servicer.watch(pb.WatchRequest(service=service), registry)
    assert b"Secret" in await anext(stream)
    registry.users.set_user("ann", READ, DENIAL)
    with pytest.raises(CallAborted) as aborted:
        await asyncio.wait_for(anext(stream), 10)
    assert aborted.value.args[0] is StatusCode.UNAVAILABLE
    stream = registry.servicer.watch(pb.WatchRequest(service=service), registry)
    assert [each.instance.node for each in pb.WatchResponse.FromString(await anext(stream)).changed] == ["public"]
    await stream.aclose()


async def test_skip_node_update_keeps_a_node_that_the_client_cannot_see(registry) -> None:
    registry.users.set_user("ann", Grant("registry", ("write",)))
    users = registry.users
    catalogue = registry.servicer.copy
    registrar = registry.servicer.registrar
    token = users.commit(lambda change: change.add_token("ann"))[1]
    pipeline = new_pipeline(authenticator=Authenticator(users.access, users.logins))
    consul = ConsulApi(pipeline, catalogue, registrar, SystemClock(), SystemRandomness(), ConsulSettings("10.0.0.9:1"))
    body = b'{"Node": "Secret", "Address": "10.0.0.2", "SkipNodeUpdate": true, "Service": {"Service": "db"}}'
    response = await consul(Request("PUT", f"/v1/catalog/register?token={token}", Headers([]), body, "1.1"))
    assert (response.status, catalogue.endpoints("db")[0].node.address) == (200, "10.0.0.1")
