"""A servicer's own checks apply to a call during which the request log stops."""

import asyncio
from contextlib import asynccontextmanager

import grpc
import pytest

from cluster.pb.orrery.broker.v1 import broker_pb2, broker_pb2_grpc
from cluster.pb.orrery.registry.v1 import registry_pb2
from cluster.pb.orrery.tables.v1 import mirrors_pb2
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.replica.state import local_state
from cluster.users.records import Grant
from net.rpc.factories import create_server, listen
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.broker import permissions as broker_permissions
from services.broker.api.grpc.topics import TopicServicer
from services.registry import permissions as registry_permissions
from services.registry.api.registry import RegistryServicer
from services.registry.metrics import RegistryCounters
from services.tables import permissions as tables_permissions
from services.tables.api.mirrors import MirrorsApi
from services.tables.catalog import Catalog
from services.tables.state import CatalogState
from tests.unit.cluster.pipeline.standalone import Recorder, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.broker.local_broker import LocalBroker
from tests.unit.services.registry.memory_registry import memory_registry
from tests.unit.services.tables.local_catalog import is_upgraded


@asynccontextmanager
async def registry(server, access):
    catalogue, registrar, _ = memory_registry(SystemClock())
    servicer = RegistryServicer(
        catalogue, registrar, lambda: None, RegistryCounters(), node="n", watchers_max=9, waiting_max=9, access=access
    )
    servicer.add_to_server(server)
    yield "Registry/Register", registry_pb2.RegisterRequest(instance={"service": "secret"})


@asynccontextmanager
async def tables(server, access):
    catalog = Catalog(local_state(CatalogState()), None, None, SystemClock(), SystemRandomness())
    MirrorsApi(catalog, access, SystemRandomness(), is_upgraded).register(server)
    yield "Mirrors/StartMirror", mirrors_pb2.Mirror(topic="orders", table="secret.orders")


@asynccontextmanager
async def broker(server, _access):
    async with LocalBroker.running() as local:
        broker_pb2_grpc.add_TopicsServicer_to_server(TopicServicer(local.node, default_partitions=1), server)
        yield "Topics/Create", broker_pb2.CreateTopicRequest(topic="secret")


@pytest.mark.parametrize(
    ("serve", "permissions", "denied_action"),
    [
        (registry, registry_permissions.PERMISSIONS, "write"),
        (tables, tables_permissions.PERMISSIONS, "write"),
        (broker, broker_permissions.PERMISSIONS, "create"),
    ],
)
async def test_a_call_is_checked_if_the_log_stops_before_its_message(serve, permissions, denied_action) -> None:
    service = serve.__name__
    users = LocalUsers(service, SystemClock())
    users.set_user("ann", Grant(service, ("*",)), Grant(service, (denied_action,), deny=True).for_name(b"secret"))
    metadata = [("authorization", f"Bearer {users.commit(lambda change: change.add_token('ann'))[1]}")]
    pipeline = pipeline_with_users(users, permissions)
    interceptor = GrpcInterceptor(pipeline, SystemClock())
    server = create_server(net=EventLoopNet(), metrics=interceptor.metrics)
    interceptor.attach(server)
    async with serve(server, users.access) as (method, message):
        address = f"127.0.0.1:{await listen(server, '127.0.0.1:0')}"
        async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
            # The later calls repeat the headers, and therefore use the cached admission.
            for _ in range(4):
                recorder = Recorder(pipeline)
                has_started = asyncio.Event()
                begin = interceptor.metrics.on_start
                interceptor.metrics.on_start = lambda call, begin=begin, event=has_started: (begin(call), event.set())
                call = channel.stream_unary(f"/orrery.{service}.v1.{method}")(metadata=metadata)
                await has_started.wait()
                pipeline.remove(recorder)
                await call.write(message.SerializeToString())
                await call.done_writing()
                assert await call.code() == grpc.StatusCode.PERMISSION_DENIED
        await server.stop(0)
