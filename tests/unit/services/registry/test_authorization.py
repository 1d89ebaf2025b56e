"""Per-service grants and reserved names in the gRPC API of a simulated registry."""

import asyncio
import json
from contextlib import closing

import grpc
import pytest

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from cluster.users.changes import Change
from cluster.users.records import Grant
from lab.sim.cluster import SimCluster
from net.bearer import with_token
from net.http import HttpClient, parse_url
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

USERS = {"users.kv_peers": ("kv-1:2380",)}


def add_user(change: Change) -> str:
    change.add_user("ann")
    grants = Grant("registry", ("read", "write")), Grant("registry", ("read",), deny=True).for_name(b"secret")
    change.update_user("ann", grants=grants)
    return change.add_token("ann")[1]


def test_grpc_requests_are_limited_to_the_grants() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 1, "registry": 1}, ["client"], {"kv": USERS, "registry": USERS})
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which kv elects its leader.
        token, unconfirmed = await cluster.services["registry-1"].process.users.change(add_user, actor="root")
        assert unconfirmed == []

        async def client(runtime: Runtime) -> None:
            metadata = [("authorization", f"Bearer {token}")]
            async with cluster.channel(runtime, "registry-1") as channel:
                stub = RegistryStub(channel)

                async def register(service: str) -> None:
                    instance = pb.Instance(service=service, id=service, address="10.0.0.1", port=1)
                    await stub.Register(pb.RegisterRequest(instance=instance), metadata=metadata)

                await register("web")
                await register("secret")
                with pytest.raises(grpc.aio.AioRpcError, match="is reserved"):
                    await register("Registry")
                listed = await stub.ListServices(pb.ListServicesRequest(), metadata=metadata)
                assert {each.name for each in listed.services} - {"consul"} == {"web"}
                with pytest.raises(grpc.aio.AioRpcError, match="permission denied"):
                    await stub.ListInstances(pb.ListInstancesRequest(service="SECRET"), metadata=metadata)

                for name in "notifications", "postgres":
                    await register(name)
                    await stub.Deregister(pb.DeregisterRequest(id=name), metadata=metadata)
                    process = pb.Instance(service=name, id="a", node="a", address="10.0.0.1", port=1)
                    process.metadata.update(admin="10.0.0.1:2", version="1")
                    request = pb.RegisterRequest(instance=process, node_address="10.0.0.1")
                    with pytest.raises(grpc.aio.AioRpcError, match="is reserved"):
                        await stub.Register(request, metadata=metadata)

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(1, scenario, options=SwarmOptions())


def test_open_registry_reserves_the_names_of_the_cluster() -> None:
    async def scenario(world: World) -> None:
        settings = {"kv": USERS, "registry": {**USERS, "users.required": False}}
        cluster = SimCluster(world, {"kv": 1, "registry": 1}, ["client"], settings)
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which kv elects its leader.
        internal_token = cluster.services["registry-1"].process.users.internal_token

        async def client(runtime: Runtime) -> None:
            async def register_by_grpc(service: str, token: str) -> None:
                instance = pb.Instance(service=service, id=service, address="10.0.0.1", port=1)
                async with cluster.channel(runtime, "registry-1") as channel:
                    await RegistryStub(channel).Register(
                        pb.RegisterRequest(instance=instance), metadata=[("authorization", f"Bearer {token}")]
                    )

            async def register_by_http(service: str, token: str) -> int:
                url = parse_url(f"http://{cluster.address('registry-1')}/v1/agent/service/register")
                body = json.dumps({"Name": service}).encode()
                with closing(HttpClient(with_token(runtime.net, token))) as http:
                    async with await http.request("PUT", url, [("host", url.authority)], body) as reply:
                        return reply.status

            for token in ("", "wrong"):
                await register_by_grpc("web", token)
                assert await register_by_http("web", token) == 200
                with pytest.raises(grpc.aio.AioRpcError, match="is reserved"):
                    await register_by_grpc("lock", token)
                assert await register_by_http("lock", token) == 403
            await register_by_grpc("lock", internal_token)
            assert await register_by_http("lock", internal_token) == 200

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(1, scenario, options=SwarmOptions())
