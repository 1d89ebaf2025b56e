"""Tests of joining the membership and registering, on real loopback sockets and with unreachable seeds."""

import asyncio
import base64
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from cluster.membership.config import MembershipSection
from cluster.membership.core import MemberAddress, Status
from cluster.membership.driver import MemberView, NameTaken
from cluster.membership.metadata import Metadata
from cluster.pb.orrery.registry.v1.registry_pb2 import CRITICAL, PASSING
from cluster.presence import Presence, ProcessIdentity, RegistrationSection
from cluster.presence.presence import registry_addresses
from cluster.telemetry import Check
from runtime.process import FatalError
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.cluster.clients.registry.fake_registry import fake_registry
from tests.unit.cluster.test_jobs import install_monitor
from tests.unit.free_ports import free_port
from tests.waiting import until


def member(service: str, **endpoints: str) -> MemberView:
    return MemberView("x", Status.ALIVE, MemberAddress("127.0.0.1", 1), Metadata(service, endpoints), 1, 1)


def test_only_valid_endpoints_of_registry_members_are_used() -> None:
    members = [
        member("registry", registry="127.0.0.1:1", admin="127.0.0.1:2"),
        member("kv", registry="127.0.0.1:3"),
        member("registry"),
        member("registry", registry="nonsense"),
        member("registry", registry="registry-2.example:4"),
    ]
    assert registry_addresses(members) == ["127.0.0.1:1", "registry-2.example:4"]


KEY = base64.b64encode(b"k" * 32).decode()


def presence(
    node: str,
    *seeds: str,
    registry: CollectorRegistry | None = None,
    listen: str = "127.0.0.1:0",
    address: str = "127.0.0.1:2379",
    protocol: str = "etcd",
    checks: Callable[[], Sequence[Check]] | None = None,
    **settings: object,
) -> Presence:
    quick = {"tick_ms": 10, "probe_interval_ms": 100, "probe_timeout_ms": 50, "gossip_interval_ms": 20}
    section = MembershipSection(listen=listen, seeds=seeds, **(quick | settings))  # type: ignore[arg-type]
    who = ProcessIdentity.from_endpoints(node.partition("-")[0], node, {protocol: address, "admin": "0.0.0.0:2381"})
    return Presence(
        who,
        section,
        RegistrationSection(ttl_ms=1000),
        checks or (lambda: [Check("up", ok=True)]),
        net=EventLoopNet(),
        clock=SystemClock(),
        random=SystemRandomness(),
        registry=registry or CollectorRegistry(auto_describe=False),
    )


@asynccontextmanager
async def running(*made: Presence) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for one in made:
            stack.push_async_callback(one.stop)
            await one.start()
        yield


def address_of(one: Presence) -> str:
    assert one.membership is not None
    return str(one.membership.address)


def statuses(one: Presence) -> dict[str, Status]:
    assert one.membership is not None
    return {view.name: view.status for view in one.membership.members()}


async def test_members_advertise_metadata_and_announce_leave() -> None:
    registry = CollectorRegistry(auto_describe=False)
    first = presence("kv-1", registry=registry, keys=(KEY,))
    async with running(first):
        second = presence("lock-1", address_of(first), keys=(KEY,))
        async with running(second):
            await until(lambda: len(statuses(first)) == len(statuses(second)) == 2)
            part = first.info_sections()["membership"]
            assert isinstance(part, dict)
            assert part["sealed"]
            assert [(member["name"], member["service"], member["endpoints"]) for member in part["members"]] == [
                ("kv-1", "kv", {"etcd": "127.0.0.1:2379", "admin": "127.0.0.1:2381"}),
                ("lock-1", "lock", {"etcd": "127.0.0.1:2379", "admin": "127.0.0.1:2381"}),
            ]
            membership = first.membership
            assert membership is not None
            other = membership.member("lock-1")
            assert other is not None
            assert other.metadata.labels["node"] == "lock-1"
            await until(lambda: b'orrery_membership_members{status="alive"} 2.0' in generate_latest(registry))
            await second.leave()
        await until(lambda: getattr(membership.member("lock-1"), "status", None) is Status.LEFT)


async def test_starts_without_seeds_and_joins_later() -> None:
    where = f"127.0.0.1:{free_port()}"
    lone = presence("lock-1", where)
    async with running(lone):
        assert lone.membership is not None
        assert not lone.membership.has_joined
        task = asyncio.create_task(lone.run())
        back = presence("kv-1", listen=where)
        async with running(back):
            await until(lambda: len(statuses(lone)) == 2)
        assert not task.done()
        task.cancel()


async def test_younger_process_with_duplicate_name_exits() -> None:
    first = presence("kv-1")
    async with running(first):
        await asyncio.sleep(0.01)  # start times have millisecond resolution
        second = presence("kv-1", address_of(first))
        async with running(second), asyncio.timeout(10):
            with pytest.raises(ExceptionGroup) as caught:
                await second.run()
        (taken,) = caught.value.exceptions
        assert isinstance(taken, NameTaken)


@pytest.mark.parametrize("version", ["0.1.0", "0.5.0"])
async def test_a_process_does_not_join_a_node_of_an_old_release(version: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.presence.identity.VERSION", version)
    old = presence("kv-1")
    async with running(old):
        monkeypatch.undo()
        new = presence("kv-2", address_of(old))
        async with running(new):
            with pytest.RaisesGroup(pytest.RaisesExc(FatalError, match="kv-1 runs a release before 0.6")):
                await new.run()


async def test_presence_is_disabled_without_listen_address() -> None:
    off = presence("kv-1", listen="")
    async with running(off):
        assert off.membership is None
        assert off.info_sections() == {}
        await off.run()
        await off.leave()


async def test_discovers_registry_by_gossip_and_reports_health() -> None:
    failing: list[Check] = []
    async with fake_registry() as fake:
        one = presence("kv-1", checks=lambda: failing)
        async with running(one):
            task = asyncio.create_task(one.run())
            # The registry starts after its client, and another registry process advertises a wrong address.
            liar = presence("registry-9", address_of(one), address="127.0.0.1:0", protocol="registry")
            registry = presence("registry-1", address_of(one), address=fake.address, protocol="registry")
            async with running(liar, registry):
                await until(lambda: fake.health("kv-1", "service:kv-1") == PASSING)
                (instance,) = fake.instances.values()
                assert (instance.service, instance.id, instance.node) == ("kv", "kv-1", "kv-1")
                assert (instance.address, instance.port) == ("127.0.0.1", 2379)
                assert instance.metadata["admin"] == "127.0.0.1:2381"
                failing.append(Check("leader known", ok=False, detail="no leader is known"))
                one.update_readiness(failing)
                await until(lambda: fake.health("kv-1", "service:kv-1") == CRITICAL)
                assert fake.beats[-1].output == "leader known: no leader is known"
                expected = {"registered": True, "registrations": 1, "registry": fake.address, "failure": ""}
                await until(lambda: one.info_sections()["registration"] == expected)
                await one.leave()
                assert not fake.instances
                assert task.done() is False  # it runs until the process's scope ends
                task.cancel()


async def test_registration_is_restarted_after_an_unexpected_error() -> None:
    monitor = install_monitor()
    errors = [KeyError()]

    def checks() -> list[Check]:
        if errors:
            raise errors.pop()
        return []

    async with fake_registry() as fake:
        one = presence("kv-1", checks=checks)
        async with running(one):
            task = asyncio.create_task(one.run())
            async with running(presence("registry-1", address_of(one), address=fake.address, protocol="registry")):
                await until(lambda: fake.health("kv-1", "service:kv-1") == PASSING)
                assert "'registration'" in monitor.notices()[0]
                await one.leave()
                assert not fake.instances
                task.cancel()


def test_unread_key_file_is_rejected() -> None:
    with pytest.raises(ValueError, match="keys_file was not read"):
        presence("kv-1", keys_file="/run/orrery/membership.keys")
