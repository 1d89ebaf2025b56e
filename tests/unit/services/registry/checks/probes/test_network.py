import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network
from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.security import resolver as resolution
from net.security.egress_filter import EgressFilterNet
from net.security.resolver import ADDRESSES_MAX, BoundedResolver
from runtime.real import EventLoopNet
from runtime.real.lookups import system_lookup
from runtime.sim import SwarmOptions, run
from services.registry.checks.probes.network import ProbeTarget, parse_target
from tests.unit.net.http.scripted_servers import serving
from tests.unit.services.registry.checks.no_net import NoNet
from tests.waiting import until


@pytest.mark.parametrize(
    ("text", "expected", "address"),
    [
        ("a:1", ProbeTarget("a", 1), "a:1"),
        ("a.b:65535/x.y.Z", ProbeTarget("a.b", 65535, "x.y.Z"), "a.b:65535"),
        ("[::1]:2/s", ProbeTarget("::1", 2, "s"), "[::1]:2"),
        ("127.0.0.1:3/", ProbeTarget("127.0.0.1", 3), "127.0.0.1:3"),
    ],
)
def test_valid_targets_are_parsed(text: str, expected: ProbeTarget, address: str) -> None:
    assert parse_target(text) == expected
    assert parse_target(text).address == address


@pytest.mark.parametrize(
    "text",
    [
        *("", "a", ":1", "a:0", "a:65536", "a:b", "::1:2", "[::1]", "[x]:1", "[1.2.3.4]:1", "a b:1", "a:1\n", "ä:1"),
        *("dns:///a:1", "a:1,b:2", "unix:/x", "[fe80::1%eth0]:1\x00", "a:1" + "x" * 3_000),
    ],
)
def test_invalid_targets_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_target(text)


@given(st.text())
def test_arbitrary_text_is_parsed_or_raises_value_error(text: str) -> None:
    try:
        target = parse_target(text)
    except ValueError:
        return
    assert 0 < target.port < 65_536
    assert parse_target(target.address) == target._replace(service="")


class FakeDns:
    """A fake resolver that blocks until `go_on` is set."""

    def __init__(self) -> None:
        self.lookups: list[str] = []
        self.go_on = asyncio.Event()

    async def __call__(self, host: str) -> Sequence[str]:
        self.lookups.append(host)
        await self.go_on.wait()
        if host == "missing":
            raise OSError("no such name")
        return ["10.0.0.1"] * 9


async def test_ip_literals_are_not_resolved() -> None:
    dns = FakeDns()
    resolver = BoundedResolver(dns)
    assert await resolver.resolve("10.0.0.7") == ("10.0.0.7",)
    assert await resolver.resolve("::1") == ("::1",)
    assert dns.lookups == []


async def test_hung_lookups_are_limited() -> None:
    dns = FakeDns()
    resolver = BoundedResolver(dns, lookups_max=2)
    for number in range(10):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await resolver.resolve(f"n{number}")
    assert dns.lookups == ["n0", "n1"]
    dns.go_on.set()
    assert len(await resolver.resolve("n9")) == ADDRESSES_MAX
    assert dns.lookups == ["n0", "n1", "n9"]


async def test_concurrent_lookups_of_same_name_are_shared() -> None:
    dns = FakeDns()
    resolver = BoundedResolver(dns, lookups_max=1)
    asking = [asyncio.create_task(resolver.resolve("same")) for _ in range(5)]
    await asyncio.sleep(0)
    asking[0].cancel()
    with suppress(asyncio.CancelledError):
        await asking[0]
    dns.go_on.set()
    await asyncio.gather(*asking[1:])
    assert dns.lookups == ["same"]


async def test_missing_name_fails_every_time() -> None:
    dns = FakeDns()
    dns.go_on.set()
    resolver = BoundedResolver(dns, lookups_max=1)
    for _ in range(3):
        with pytest.raises(OSError, match="no such name"):
            await resolver.resolve("missing")


async def test_a_slow_name_uses_its_last_addresses_and_leaves_the_slots_to_other_names(monkeypatch) -> None:
    monkeypatch.setattr(resolution, "SLOW_S", 0.0)
    hanging = set()
    released = asyncio.Event()

    async def lookup(host: str) -> list[str]:
        if host in hanging:
            await released.wait()
            raise OSError("timed out")
        return [f"10.0.0.{len(host)}"]

    resolver = BoundedResolver(lookup, lookups_max=1)
    await resolver.prepare("slow")
    hanging.add("slow")
    assert await resolver.resolve("slow") == ("10.0.0.4",)
    assert await resolver.resolve("other") == ("10.0.0.5",)
    released.set()
    for _ in range(3):
        assert await resolver.resolve("slow") == ("10.0.0.4",)


async def test_expired_addresses_do_not_replace_a_slow_lookup(monkeypatch) -> None:
    monkeypatch.setattr(resolution, "SLOW_S", 0.0)
    monkeypatch.setattr(resolution, "STALE_S_MAX", 0.0)
    resolver = BoundedResolver(AsyncMock(side_effect=[["10.0.0.1"], ["10.0.0.2"], OSError("no such name")]))
    assert await resolver.resolve("a") == ("10.0.0.1",)
    assert await resolver.resolve("a") == ("10.0.0.2",)
    with pytest.raises(OSError, match="no such name"):
        await resolver.prepare("a")


async def test_a_refresh_that_waits_for_a_slot_outlives_its_caller(monkeypatch) -> None:
    monkeypatch.setattr(resolution, "SLOW_S", 0.0)
    (dns := FakeDns()).go_on.set()
    resolver = BoundedResolver(dns, lookups_max=2)
    for host in "abc":
        await resolver.prepare(host)
    dns.go_on.clear()
    for host in "abc":
        await resolver.resolve(host)
    assert dns.lookups == [*"abcab"]
    dns.go_on.set()
    await until(lambda: dns.lookups == [*"abcabc"])


async def test_a_deleted_name_does_not_use_its_last_addresses(monkeypatch) -> None:
    monkeypatch.setattr(resolution, "SLOW_S", 600.0)
    resolver = BoundedResolver(AsyncMock(side_effect=[["10.0.0.1"], OSError("no such name")]))
    assert await resolver.resolve("a") == ("10.0.0.1",)
    with pytest.raises(OSError, match="no such name"):
        await resolver.resolve("a")


async def test_system_resolver_rejects_overlong_label() -> None:
    with pytest.raises(OSError, match="a"):
        await system_lookup("a" * 80 + ".example")
    assert "127.0.0.1" in [*await system_lookup("localhost"), "127.0.0.1"]


@pytest.mark.parametrize("host", ["169.254.169.254", "fe80::1", "fe80::1%lo", "::ffff:169.254.1.1", "fd00:ec2::254"])
async def test_denied_address_is_not_connected_to(host: str) -> None:
    with pytest.raises(PermissionError):
        await EgressFilterNet(NoNet()).connect(asyncio.Protocol, host, 80)


async def test_name_resolving_to_denied_address_is_rejected() -> None:
    net = EgressFilterNet(NoNet(), [ip_network("127.0.0.0/8"), ip_network("::1/128")])
    with pytest.raises(PermissionError):
        await net.connect(asyncio.Protocol, "localhost", 80)


async def test_a_name_is_resolved_once_and_its_addresses_are_tried_in_turn() -> None:
    asked: list[str] = []

    async def lookup(host: str) -> list[str]:
        asked.append(host)
        return ["127.0.0.2", "127.0.0.1"]

    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    net = EgressFilterNet(EventLoopNet(), resolver=BoundedResolver(lookup))
    async with serving(behave) as port:
        transport, _ = await net.connect(asyncio.Protocol, "two.example", port)
        assert transport.get_extra_info("peername") == ("127.0.0.1", port)
        transport.abort()
    assert asked == ["two.example"]


async def test_other_operations_are_passed_through() -> None:
    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    net = EgressFilterNet(EventLoopNet())
    async with serving(behave) as port:
        transport, _ = await net.connect(asyncio.Protocol, "127.0.0.1", port)
        transport.abort()
    server = await net.listen(asyncio.Protocol, "127.0.0.1", 0)
    server.close()
    datagrams, _ = await net.datagram(asyncio.DatagramProtocol, "127.0.0.1", 0)
    datagrams.close()


async def test_a_server_failure_keeps_the_last_addresses(monkeypatch) -> None:
    monkeypatch.setattr(resolution, "SLOW_S", 600.0)
    failures = [socket.gaierror(code, "failed") for code in (socket.EAI_AGAIN, socket.EAI_NONAME)]
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=[[(0, 0, 0, "", ("127.0.0.2", 0))], *failures]))
    resolver = BoundedResolver()
    assert await resolver.resolve("a") == await resolver.resolve("a") == ("127.0.0.2",)
    with pytest.raises(OSError, match="failed"):
        await resolver.resolve("a")


async def test_later_callers_do_not_wait_for_an_overdue_refresh(monkeypatch) -> None:
    (dns := FakeDns()).go_on.set()
    resolver = BoundedResolver(dns)
    addresses = await resolver.resolve("a")
    dns.go_on.clear()
    for slow_s in (0.0, 600.0):
        monkeypatch.setattr(resolution, "SLOW_S", slow_s)
        assert await asyncio.wait_for(resolver.resolve("a"), 10) == addresses


async def test_attempts_rotate_through_the_permitted_addresses_that_do_not_respond() -> None:
    tried = asyncio.Queue()

    async def connect(_factory, address, _port):
        tried.put_nowait(address)
        await asyncio.Event().wait()

    resolver = BoundedResolver(AsyncMock(return_value=["127.0.0.2", "127.0.0.4", "127.0.0.3"]))
    net = EgressFilterNet(Mock(connect=connect), [ip_network("127.0.0.3/32")], resolver=resolver)
    for expected in ["127.0.0.2", "127.0.0.4"] * 2:
        attempt = asyncio.create_task(net.connect(asyncio.Protocol, "a", 80))
        assert await tried.get() == expected
        attempt.cancel()
        await asyncio.wait([attempt])


@pytest.mark.parametrize(
    ("pattern", "moved"), [("{}.a.example.test", "www.b.example.test"), ("www.{}.a.test", "b.test")]
)
def test_a_moved_name_is_refreshed_while_many_names_of_another_zone_hang(pattern: str, moved: str) -> None:
    async def main(_world) -> None:
        async def lookup(host: str) -> list[str]:
            await asyncio.sleep(0 if host == moved else delay_s)
            return [address]

        resolver = BoundedResolver(lookup)
        hosts = [pattern.format(number) for number in range(100)]
        delay_s = 0
        address = "10.0.0.1"
        await asyncio.gather(*map(resolver.prepare, [*hosts, moved]))
        delay_s = 30
        address = "10.0.0.2"
        await asyncio.gather(*map(resolver.resolve, hosts))
        assert await resolver.resolve(moved) == ("10.0.0.2",)

    run(1, main, options=SwarmOptions())
