"""Mail through SMTP in a simulated cluster: crashes during writes, a lost quorum, full disks and the memory budget."""

import asyncio
import gc
from contextlib import suppress
from io import BytesIO
from weakref import WeakSet

import pytest

from lab.sim.cluster import SimCluster
from net.http.address import split_address
from runtime.sim import SwarmOptions, run
from services.notifications.mail import inbox, smtp_session
from services.notifications.mail.smtp_session import IDLE_S_MAX
from services.notifications.mail.state import CHUNK

ENVELOPE = (b"HELO client", b"MAIL FROM:<a@b>", b"RCPT TO:<c@d>", b"DATA")


class Connection:
    @classmethod
    async def open(cls, runtime, cluster, host, *commands):
        self = cls()
        self.reader = asyncio.StreamReader()
        address = split_address(cluster.address(host.name, "smtp"))
        self.transport, _ = await runtime.net.connect(lambda: asyncio.StreamReaderProtocol(self.reader), *address)
        await self.reader.readline()
        for command in commands:
            await self.send(command)
        return self

    async def send(self, line):
        self.transport.write(line + b"\r\n")
        return (await self.reader.readline()).decode()


async def send(runtime, cluster, host, raw):
    connection = await Connection.open(runtime, cluster, host, *ENVELOPE)
    try:
        return await connection.send(raw + b".")
    finally:
        connection.transport.abort()


def simulate(test, seed=1, **settings):
    async def main(world):
        cluster = SimCluster(world, {"notifications": 3}, ("client",), {"notifications": settings})
        cluster.boot_all()
        await asyncio.sleep(5)
        await world.host("client").boot(lambda runtime: test(runtime, cluster))
        assert not cluster.broken

    run(seed, main, options=SwarmOptions())


@pytest.mark.parametrize("seed", range(3))
def test_crashes_lose_no_acknowledged_mail_and_leave_no_chunks(monkeypatch, seed):
    monkeypatch.setattr(inbox, "CHUNK_BYTES", 100)

    async def test(runtime, cluster):
        random = cluster.world.random
        acknowledged = {}
        interrupted = 0
        for number in range(6):
            raw = b"\r\n" + b"message %d\r\n" % number * 200
            host = random.choice(cluster.members)
            sending = asyncio.ensure_future(send(runtime, cluster, host, raw))
            state = cluster.services[host.name].mail.inbox.shard
            chunks = random.randrange(2, 20)
            before = set(state.state.uploads)
            while not sending.done() and (
                number % 2 or all(count < chunks for name, count in state.state.uploads.items() if name not in before)
            ):
                await asyncio.sleep(0.001)
            for victim in cluster.members if number % 3 else [host]:
                victim.crash()
            await asyncio.wait([sending], timeout=0.1)
            if sending.cancel() or sending.exception() or not sending.result().startswith("250"):
                interrupted += 1
            else:
                acknowledged[sending.result().split()[-1]] = raw
            cluster.boot_all()
            await asyncio.sleep(5)
        assert (len(acknowledged), interrupted) == (3, 3)
        await asyncio.sleep(2 * inbox.CLEAN_UP_INTERVAL_S)
        for host in cluster.members:
            replica = cluster.services[host.name].mail.inbox
            state = replica.shard.state
            assert {
                name: await host.spawn(replica.content(name), name="read") for name in state.entries
            } == acknowledged
            assert len([*state.scan(CHUNK, b"d")]) == sum(entry.chunks for entry in state.entries.values())
            assert not state.uploads

    simulate(test, seed)


def test_a_node_without_a_quorum_rejects_mail_and_closes_its_connections():
    async def test(runtime, cluster):
        host, *others = cluster.members
        idle, busy = [await Connection.open(runtime, cluster, host, *each) for each in ((), ENVELOPE)]
        for other in others:
            other.crash()
        assert (await busy.send(b"text\r\n."))[:3] in ("421", "451")
        async with asyncio.timeout(30):
            assert (await idle.reader.read()).startswith(b"421 4.3.2 This node has lost its quorum")

    simulate(test)


def test_auth_is_accepted_even_if_it_is_not_offered():
    async def test(runtime, cluster):
        connection = await Connection.open(runtime, cluster, cluster.members[0])
        connection.transport.write(b"EHLO client\r\n")
        assert b"AUTH" not in await connection.reader.readuntil(b"250 HELP\r\n")
        assert (await connection.send(b"AUTH PLAIN AGEAYg==")).startswith("235")
        connection.transport.abort()

    simulate(test, **{"mail.offers_auth": False})


def test_full_disks_reject_mail_until_there_is_space():
    async def test(runtime, cluster):
        for host in cluster.members:
            host.disk.capacity_bytes = host.disk.used_bytes * 2
        await asyncio.sleep(15)
        assert (await send(runtime, cluster, cluster.members[0], b"text\r\n")).startswith("452")
        for host in cluster.members:
            host.disk.capacity_bytes = 1 << 40
        await asyncio.sleep(15)
        assert (await send(runtime, cluster, cluster.members[0], b"text\r\n")).startswith("250")

    simulate(test, **{"disk.kept_free_share": 0.6})


def test_the_memory_budget_rejects_only_large_mail_and_a_stalled_sender_releases_it():
    async def test(runtime, cluster):
        host = cluster.members[0]
        large = b"x" * 200_000 + b"\r\n"
        budget = cluster.services[host.name].process.budget
        stalled = await Connection.open(runtime, cluster, host, *ENVELOPE)
        stalled.transport.write(large)
        await asyncio.sleep(1)
        assert budget.held > 150_000
        budget.held += budget.bytes_max // 2
        assert [(await send(runtime, cluster, host, raw))[:3] for raw in (large, b"small\r\n")] == ["452", "250"]
        budget.held -= budget.bytes_max // 2
        async with asyncio.timeout(IDLE_S_MAX):
            with suppress(ConnectionError):
                await stalled.reader.read()
        await asyncio.sleep(1)
        assert budget.held == 0

    simulate(test)


def test_the_message_of_an_aborted_connection_is_freed_without_a_garbage_collection(monkeypatch):
    buffers = WeakSet()
    monkeypatch.setattr(smtp_session, "BytesIO", lambda: buffers.add(buffer := BytesIO()) or buffer)

    async def test(runtime, cluster):
        connection = await Connection.open(runtime, cluster, cluster.members[0], *ENVELOPE)
        await asyncio.sleep(1)
        assert len(buffers) == 1
        monkeypatch.setattr(gc, "collect", lambda *_: 0)
        connection.transport.abort()
        await asyncio.sleep(1)
        assert all(each.closed for each in buffers)
        monkeypatch.undo()

    simulate(test)


def test_a_message_that_ends_just_before_the_timeout_gets_its_reply(monkeypatch):
    add = inbox.Inbox.add

    async def slow_add(*arguments, **options):
        mail_id = await add(*arguments, **options)
        await asyncio.sleep(3)
        return mail_id

    async def test(runtime, cluster):
        connection = await Connection.open(runtime, cluster, cluster.members[0], *ENVELOPE)
        await asyncio.sleep(9)
        assert (await connection.send(b"text\r\n.")).startswith("250")

    monkeypatch.setattr(smtp_session, "IDLE_S_MAX", 10)
    monkeypatch.setattr(inbox.Inbox, "add", slow_add)
    simulate(test)
