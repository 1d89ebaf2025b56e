"""While the primary has delegated shards, no command changes keys that another node serves.

Method: three nodes, all masters, run in a simulation without faults. Cluster-mode clients send commands that span
slots. Finally, all nodes must have the same keys.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from cluster.replica.replica import COMMAND_BYTES_MAX, Replica
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.cache.keyspace.slots import shard_of
from services.cache.protocol.client import Client
from services.cache.replication.roles import Role
from services.cache.simulation.scenarios import DELEGATING, CacheCluster

LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function(keys) {1} end)"


class Masters:
    """A connection to each node, and a key that each node serves. The primary comes first."""

    def __init__(self, cluster: CacheCluster, runtime: Runtime) -> None:
        self.cluster = cluster
        self.runtime = runtime
        self.names = list(cluster.services)
        self.clients: list[Client] = []
        self.keys: list[str] = []

    async def connect(self, name: str) -> Client:
        return await Client.connect(self.runtime, self.cluster.address(name, "cluster"))

    async def delegate(self, masters: int) -> None:
        services = self.cluster.services
        self.names.sort(key=lambda name: services[name].state.roles.role is not Role.PRIMARY)
        self.clients = [await self.connect(name) for name in self.names]
        assert await self.clients[0].execute(("FLUSHALL",)) == b"OK"
        while masters > 1 and not all(services[name].replication.delegate.has_delegation for name in self.names[1:]):
            await self.clients[0].execute(("PING",))
            await asyncio.sleep(0.1)
        for name, client in zip(self.names[:masters], self.clients, strict=False):
            served = services[name].state.node.keyspace.served_shards
            keys = (f"{{{number}}}" for number in itertools.count())
            self.keys.append(next(key for key in keys if served is None or served[shard_of(key.encode())]))
            assert await client.execute(("SET", self.keys[-1], name)) == b"OK"

    async def call_each(self, *argv: Any) -> list[Any]:
        return [await client.execute(argv) for client in self.clients]


def run_with_masters(work: Callable[[Masters], Awaitable[None]], masters: int = 3) -> None:
    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, DELEGATING if masters > 1 else {})

        async def client(runtime: Runtime) -> None:
            nodes = Masters(cluster, runtime)
            await nodes.delegate(masters)
            await work(nodes)

        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(1)
        await cluster.clients[0].boot(client)
        await asyncio.sleep(2)
        assert not cluster.describe_divergence()

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("place", [0, 1], ids=["at the owner", "at another"])
def test_flushall_during_writes_keeps_nodes_consistent(place: int) -> None:
    async def work(nodes: Masters) -> None:
        async def count(client: Client, key: str) -> None:
            for _ in range(50):
                await client.execute(("INCR", f"{key}counter"))

        others = [await nodes.connect(name) for name in nodes.names]
        counting = asyncio.gather(*map(count, others, nodes.keys))
        while await nodes.clients[2].execute(("GET", f"{nodes.keys[2]}counter")) is None:
            pass
        assert await nodes.clients[place].execute(("FLUSHALL",)) == b"OK"
        await counting
        assert [await nodes.clients[0].execute(("GET", key)) for key in nodes.keys] == [None] * 3

    run_with_masters(work)


@pytest.mark.parametrize("masters", [1, 3])
def test_commands_cannot_access_non_local_keys(masters: int) -> None:
    async def work(nodes: Masters) -> None:
        for client, key in zip(nodes.clients, nodes.keys, strict=False):
            await client.execute(("RPUSH", f"{key}list", *(each.strip("{}") for each in nodes.keys)))
            for argv, refusal in (
                (("COPY", key, key, "DB", "1"), "Copying to another database is not allowed in cluster mode"),
                (("MOVE", key, "1"), "MOVE is not allowed in cluster mode"),
                (("SWAPDB", "0", "1"), "SWAPDB is not allowed in cluster mode"),
                (("SELECT", "1"), "SELECT is not allowed in cluster mode"),
                (("SORT", f"{key}list", "BY", "{*}", "STORE", key), "BY option of SORT denied in Cluster mode."),
                (("SORT", f"{key}list", "GET", "{*}", "STORE", key), "GET option of SORT denied in Cluster mode."),
            ):
                assert refusal in str(await client.execute(argv))
                assert refusal in str(await client.execute(("MULTI",), argv, ("EXEC",)))
                assert refusal in str(await client.execute(("EVAL", "return redis.call(unpack(ARGV))", 1, key, *argv)))
        for client in nodes.clients[1:]:
            assert "non local key" in str(await client.execute(("EVAL", "return redis.call('FLUSHALL')", 0)))
        if masters == 1:
            assert "READONLY" in str(
                await nodes.clients[1].execute(("EVAL", "return redis.call('PUBLISH', 'a', 'b')", 0))
            )
        assert await nodes.clients[0].execute(("DBSIZE",)) == 2 * masters

    run_with_masters(work, masters)


def test_each_key_is_listed_once_across_masters() -> None:
    async def work(nodes: Masters) -> None:
        # The primary would otherwise delegate again, and a node with shards counts only their keys.
        nodes.cluster.services[nodes.names[0]].replication._delegator._lend_at = 0
        keys = sorted(key.encode() for key in nodes.keys)
        assert await nodes.call_each("DBSIZE") == [3, 0, 0]
        assert [sorted(found) for _, found in await nodes.call_each("SCAN", 0)] == [keys, [], []]
        assert await nodes.clients[0].execute(("DEL", nodes.keys[2])) == 1  # A node serves the keys that it has listed.
        assert [len(found) for found in await nodes.call_each("KEYS", "*")] == [2, 0, 0]
        await asyncio.sleep(1)
        assert await nodes.clients[1].execute(("READONLY",), ("DBSIZE",)) == 2

    run_with_masters(work)


def test_keyless_script_sees_all_keys_on_primary() -> None:
    async def work(nodes: Masters) -> None:
        script = "local keys = redis.call('KEYS', '*'); return #keys > 0 and redis.call('DEL', unpack(keys)) or 0"
        assert await nodes.call_each("EVAL", script, 0) == [3, 0, 0]

    run_with_masters(work)


def test_function_commands_succeed_on_every_master() -> None:
    async def work(nodes: Masters) -> None:
        assert await nodes.call_each("FUNCTION", "LOAD", LIBRARY.format("one", "return 1")) == [b"one"] * 3
        assert "already exists" in str(await nodes.clients[1].execute(("FUNCTION", "LOAD", LIBRARY.format("one", ""))))
        dumped = await nodes.clients[0].execute(("FUNCTION", "DUMP"))
        assert await nodes.call_each("FUNCTION", "DELETE", "one") == [b"OK"] * 3
        assert await nodes.call_each("FUNCTION", "RESTORE", dumped) == [b"OK"] * 3
        for client, key in zip(nodes.clients, nodes.keys, strict=True):
            assert await client.execute(("FCALL", "one", 1, key)) == 1

    run_with_masters(work)


def test_oversized_forwarded_command_is_rejected() -> None:
    async def work(nodes: Masters) -> None:
        assert "too long" in str(await nodes.clients[1].execute(("PUBLISH", "news", bytes(COMMAND_BYTES_MAX))))

    run_with_masters(work, masters=1)


def test_pending_flushall_is_dropped_in_next_epoch() -> None:
    async def work(nodes: Masters) -> None:
        cluster = nodes.cluster
        primary = nodes.cluster.services[nodes.names[0]]
        slow = cluster.services[nodes.names[2]].replication.delegate
        give_back, slow.return_shards = slow.return_shards, lambda shards: None
        flushing = asyncio.create_task(nodes.clients[1].execute(("FLUSHALL",)))
        await asyncio.sleep(0.5)
        assert primary.state.node.waiting
        await primary.step_down()
        await primary.resume_leading()
        assert "CLUSTERDOWN" in str(await flushing)
        slow.return_shards = give_back
        plain = await Client.connect(nodes.runtime, cluster.address(nodes.names[0]))
        assert await plain.execute(("MGET", *nodes.keys)) == [name.encode() for name in nodes.names]
        assert await plain.execute(("EVAL", "return redis.call('DBSIZE')", 0)) == 3

    run_with_masters(work)


def test_read_completes_when_shard_is_returned_during_lease_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(nodes: Masters) -> None:
        await asyncio.sleep(2)
        monkeypatch.setattr(Replica, "read_barrier", lambda *_, **__: asyncio.sleep(1))
        reading = asyncio.create_task(nodes.clients[1].execute(("GET", nodes.keys[1])))
        await asyncio.sleep(0.1)
        assert not reading.done()
        await nodes.cluster.services[nodes.names[1]].replication.delegate.return_all_shards()
        assert await reading == nodes.names[1].encode()

    run_with_masters(work)


def test_requests_for_paused_primary_get_a_response() -> None:
    async def work(nodes: Masters) -> None:
        host = nodes.cluster.world.host(nodes.names[0])
        host.pause()
        answers = await asyncio.gather(*(client.execute(("GET", nodes.keys[0])) for client in nodes.clients[1:]))
        assert all(answer == nodes.names[0].encode() or "MOVED" in str(answer) for answer in answers)
        host.resume()

    run_with_masters(work)
