"""Finding the optional notifications service and publishing to it, with real gossip and a fake servicer."""

import random
from contextlib import asynccontextmanager

import grpc
import pytest
from msgspec import msgpack

from cluster.delivery import DeliveryFailed, SnsTarget, Target, TargetSender
from cluster.pb.orrery.notifications.v1 import notifications_pb2 as pb
from cluster.pb.orrery.notifications.v1.notifications_pb2_grpc import (
    NotificationsServicer,
    add_NotificationsServicer_to_server,
)
from cluster.pb.orrery.registry.v1.registry_pb2 import Instance
from cluster.presence import presence as presence_module
from net.rpc.factories import create_server, listen
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.sim import SimDisk
from tests.unit.cluster.clients.registry.fake_registry import fake_registry
from tests.unit.cluster.presence.test_presence import address_of, presence, running
from tests.unit.free_ports import free_port
from tests.waiting import until


class FakeNotifications(NotificationsServicer):
    """Has the topic `news`, and records its messages."""

    def __init__(self):
        self.published = []
        self.has_quorum = True

    async def GetTopic(self, request, context):
        await self._require(request.name, context)
        return pb.Topic(name=request.name)

    async def Publish(self, request, context):
        await self._require(request.topic, context)
        self.published.append(request)
        return pb.PublishResponse()

    async def _require(self, name, context):
        if not self.has_quorum:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "no leader")
        if name != "news":
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such topic")


@pytest.fixture
async def own(monkeypatch):
    monkeypatch.setattr(presence_module, "STARTUP_DISCOVERY_S", 0.0)
    own = presence("objects-1")
    async with running(own):
        yield own


@pytest.fixture
async def sender(own):
    runtime = Runtime(SystemClock(), SystemRandomness(), SimDisk(random.Random(1)), EventLoopNet())
    sender = TargetSender(runtime, (), (), runtime.net, presence=own)
    yield sender
    await sender.close()


@asynccontextmanager
async def joined(own, service, address):
    """Adds a member of a service, which leaves at the end."""
    member = presence(f"{service}-1", address_of(own), address=address, protocol=service)
    async with running(member):
        await until(lambda: own.member_addresses(service, service))
        yield
        await member.leave()
    await until(lambda: not own.member_addresses(service, service))


@asynccontextmanager
async def notifications(own):
    servicer = FakeNotifications()
    server = create_server(net=EventLoopNet())
    address = f"127.0.0.1:{free_port()}"
    add_NotificationsServicer_to_server(servicer, server)
    await listen(server, address)
    await server.start()
    async with joined(own, "notifications", address):
        yield servicer
    await server.stop(0)


async def failure_of(attempt):
    with pytest.raises(DeliveryFailed) as failure:
        await attempt
    return failure.value


def test_the_stored_form_has_an_explicit_tag():
    stored = b"\x84\xa4type\xa3sns\xa4name\xa1n\xa7subject\xa1s\xadmessage_group\xa1g"
    assert msgpack.encode(SnsTarget("n", "s", "g")) == stored
    assert msgpack.decode(stored, type=Target) == SnsTarget("n", "s", "g")


async def test_a_service_that_starts_later_is_found(own, sender):
    assert not await sender.has_sns_topic("news", 10)
    assert (await failure_of(sender.send(SnsTarget("news"), "id", b"a", 10))).retryable
    async with notifications(own) as service:
        assert [await sender.has_sns_topic(name, 10) for name in ("news", "other")] == [True, False]
        await sender.send(SnsTarget("news", "subject", "g"), "id", "é".encode(), 10, [("a", "b")])
        expected = {"topic": "news", "message": "é", "subject": "subject", "group": "g", "deduplication_id": "id"}
        assert service.published == [pb.PublishRequest(**expected, attributes={"a": "b"})]
        await sender.send(SnsTarget("news"), "x" * 129, b"a", 10)
        assert len(service.published[1].deduplication_id) == 64
        assert (await failure_of(sender.send(SnsTarget("other"), "id", b"a", 10))).is_target_missing


async def test_an_unavailable_service_is_not_taken_for_a_missing_topic(own, sender):
    async with notifications(own) as service:
        service.has_quorum = False
        assert (await failure_of(sender.has_sns_topic("other", 10))).retryable
    assert (await failure_of(sender.has_sns_topic("other", 10))).retryable
    assert not await sender.has_sns_topic("not.an.sns.name", 10)


async def test_the_registry_knows_a_service_that_the_membership_has_forgotten(own, sender):
    async with fake_registry() as registry:
        async with joined(own, "registry", registry.address):
            registry.instances["host", "app"] = Instance(service="notifications", id="app", node="host")
            assert not await sender.has_sns_topic("news", 10), "an application may have the same service name"
            name = "notifications-1"
            metadata = {"admin": "127.0.0.1:1", "version": "0"}
            registry.instances[name, name] = Instance(service="notifications", id=name, node=name, metadata=metadata)
            assert (await failure_of(sender.has_sns_topic("news", 10))).retryable
            registry.clear_state()
            registry.refusal = grpc.StatusCode.UNAVAILABLE, "starting"
            assert (await failure_of(sender.has_sns_topic("news", 10))).retryable
        assert (await failure_of(sender.has_sns_topic("news", 10))).retryable
