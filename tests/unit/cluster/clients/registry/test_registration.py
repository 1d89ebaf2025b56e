"""Tests that an instance stays registered through registry failures."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import grpc
import pytest

from cluster.clients.registry import (
    InstanceCondition,
    Registration,
    RegistrationTiming,
    RegistryClient,
    ServiceInstance,
)
from cluster.pb.orrery.registry.v1.registry_pb2 import CRITICAL, PASSING
from net.resilience import Backoff
from runtime.real import EventLoopNet, SystemRandomness
from tests.unit.cluster.clients.registry.fake_registry import FakeRegistry, fake_registry
from tests.waiting import until

QUICK = RegistrationTiming(ttl_s=0.3, look_s=0.01, retry=Backoff(0.01, 0.05), refused_s=0.05)
SERVICE = ServiceInstance("kv", "kv-1", "kv-1", "127.0.0.1", 2379, ("a", "b"), {"admin": "127.0.0.1:2381"})


class Process:
    """A registered process and the condition that it reports."""

    def __init__(self, endpoints: Callable[[], Sequence[str]], timing: RegistrationTiming = QUICK) -> None:
        self.condition = InstanceCondition(ok=True)
        self.calls = RegistryClient(endpoints, net=EventLoopNet(), random=SystemRandomness())
        self.registration = Registration(self.calls, SERVICE, lambda: self.condition, SystemRandomness(), timing)

    @asynccontextmanager
    async def running(self, *, closes: bool = True) -> AsyncIterator[Registration]:
        task = asyncio.create_task(self.registration.run())
        try:
            yield self.registration
            assert not task.done(), "nothing ends it"
        finally:
            task.cancel()
            await asyncio.wait((task,))
            if closes:
                await self.registration.close()


def health(fake: FakeRegistry) -> int | None:
    return fake.health("kv-1", "service:kv-1")


@pytest.fixture
async def fake() -> AsyncIterator[FakeRegistry]:
    async with fake_registry() as made:
        yield made


async def test_registers_once_and_keeps_sending_heartbeats(fake: FakeRegistry) -> None:
    async with Process(lambda: [fake.address]).running() as registration:
        await until(lambda: len(fake.beats) > 3)
    (instance,) = fake.instances.values()
    assert (instance.service, instance.id, instance.node, instance.address, instance.port) == (
        "kv",
        "kv-1",
        "kv-1",
        "127.0.0.1",
        2379,
    )
    assert (list(instance.tags), dict(instance.metadata)) == (["a", "b"], {"admin": "127.0.0.1:2381"})
    (check,) = instance.checks
    assert (check.id, check.ttl.ttl_ms, check.deregister_critical_after_ms) == ("service:kv-1", 300, 86_400_000)
    assert (fake.registrations, registration.registrations) == (1, 1)
    assert {beat.health for beat in fake.beats} == {PASSING}


async def test_health_change_is_reported_immediately_with_output(fake: FakeRegistry) -> None:
    process = Process(lambda: [fake.address], RegistrationTiming(ttl_s=600, look_s=0.01))
    async with process.running():
        await until(lambda: health(fake) == PASSING)
        process.condition = InstanceCondition(ok=False, output="no leader \udc80" + "x" * 10_000)
        await until(lambda: health(fake) == CRITICAL)
        assert fake.beats[-1].output.startswith("no leader ?xxx")
        assert len(fake.beats[-1].output) <= 4096
        process.condition = InstanceCondition(ok=True)
        await until(lambda: health(fake) == PASSING)


async def test_reregisters_after_registry_loses_state(fake: FakeRegistry) -> None:
    async with Process(lambda: [fake.address]).running() as registration:
        await until(lambda: health(fake) == PASSING)
        fake.clear_state()
        await until(lambda: health(fake) == PASSING)
        assert (len(fake.instances), registration.registrations) == (1, 2)


async def test_retries_while_registry_is_down() -> None:
    fake = fake_registry()
    async with Process(lambda: [fake.address]).running() as registration:
        await until(lambda: registration.failures > 2)
        assert not registration.is_registered
        assert registration.info()["failure"]
        async with fake:
            expected = {"registered": True, "registrations": 1, "registry": fake.address, "failure": ""}
            await until(lambda: registration.info() == expected)
            assert health(fake) == PASSING


async def test_waits_until_registry_endpoint_is_known(fake: FakeRegistry) -> None:
    known: list[str] = []
    async with Process(lambda: known).running() as registration:
        await until(lambda: registration.info()["failure"] == "no process of the registry is known")
        known.append(fake.address)
        await until(lambda: health(fake) == PASSING)


async def test_fails_over_without_reregistering(fake: FakeRegistry) -> None:
    # The two fakes share their state, as real registry processes do.
    other = fake_registry()
    other.instances = fake.instances
    other.beats = fake.beats
    async with other:
        process = Process(lambda: [fake.address, other.address])
        async with process.running() as registration:
            await until(lambda: health(fake) == PASSING)
            current, rest = (fake, other) if process.calls.current_address == fake.address else (other, fake)
            await current.stop()
            fake.beats.clear()
            await until(lambda: process.calls.current_address == rest.address)
            await until(lambda: health(fake) == PASSING)
            assert registration.registrations == 1


async def test_survives_temporary_kv_outage(fake: FakeRegistry) -> None:
    async with Process(lambda: [fake.address]).running() as registration:
        await until(lambda: health(fake) == PASSING)
        fake.kv_is_unavailable = True
        await until(lambda: registration.info()["failure"] == "kv is away")
        fake.kv_is_unavailable = False
        fake.beats.clear()
        await until(lambda: health(fake) == PASSING)
        assert registration.registrations == 1


async def test_rejection_is_logged_once_and_retried(fake: FakeRegistry, caplog: pytest.LogCaptureFixture) -> None:
    fake.refusal = (grpc.StatusCode.ALREADY_EXISTS, "the id belongs to another service")
    async with Process(lambda: [fake.address]).running() as registration:
        await until(lambda: registration.info()["failure"] == "the id belongs to another service")
        await asyncio.sleep(3 * QUICK.refused_s)
        fake.refusal = None
        await until(lambda: health(fake) == PASSING)
    assert caplog.text.count("the id belongs to another service") == 1


async def test_deregister_removes_instance_idempotently(fake: FakeRegistry) -> None:
    process = Process(lambda: [fake.address])
    assert await process.registration.deregister(1.0), "it never was there"
    async with process.running(closes=False):
        await until(lambda: health(fake) == PASSING)
    assert await process.registration.deregister(30.0)
    assert not fake.instances
    assert await process.registration.deregister(30.0), "gone is gone"
    await fake.stop()
    assert not await process.registration.deregister(1.0)
    await process.registration.close()


@pytest.mark.parametrize("name", ["ttl_s", "look_s", "refused_s", "forget_s"])
def test_timing_values_must_be_positive(name: str) -> None:
    with pytest.raises(ValueError, match=name):
        RegistrationTiming(**{name: 0})  # type: ignore[arg-type]  # none of these is a Backoff
