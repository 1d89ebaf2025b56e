"""The cache keeps acknowledged writes under simulated faults.

Method: see services.cache.simulation. Every run ends with all faults healed and the same keys on all nodes.
"""

import asyncio
import contextlib
import itertools
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from cluster.membership.core import Status
from cluster.raft.driver import records, snapshots
from cluster.replica import proposals, replica
from lab.sim.single_run import run_seed
from runtime import Runtime
from runtime.process import StopSignal
from runtime.sim import SwarmOptions, World, run
from services.cache.keyspace.database import Database
from services.cache.main import GROUP
from services.cache.protocol.client import Client, NoReply
from services.cache.replication import consistency, journal, large_chunks
from services.cache.replication.snapshot import CacheStateMachine
from services.cache.simulation.scenarios import FAULTS_S, NODES, CacheCluster


@pytest.mark.parametrize(("scenario", "seed"), [("cache", 2), ("cache-owner", 1), ("cache-isolated", 7)])
def test_invariants_hold_under_faults_and_nodes_converge(scenario: str, seed: int) -> None:
    result = run_seed(scenario, seed)
    assert result.passed, result.failure
    assert result.outcome.virtual_s > FAULTS_S


def test_command_failing_midway_leaves_no_partial_effects(monkeypatch: pytest.MonkeyPatch) -> None:
    changed = Database.notify_key_changed
    numbers = itertools.count(1)
    failed = list[str]()

    def fail_now_and_then(self: Database, key: bytes, kind: str, event: str) -> None:
        changed(self, key, kind, event)
        if self.keyspace.effects is not None and next(numbers) % 40 == 0:
            failed.append(event)
            raise RuntimeError(event)

    monkeypatch.setattr(Database, "notify_key_changed", fail_now_and_then)
    result = run_seed("cache-owner", 1)
    assert result.passed, result.failure
    assert len(failed) > 3


@pytest.mark.parametrize(("method", "command"), [("propose", ("SET", "key", "lost")), ("read_barrier", ("GET", "key"))])
def test_failed_journal_task_is_reported_and_the_primary_recovers(method: str, command: tuple[str, ...]) -> None:
    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})

        async def work(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            await client.execute(("SET", "key", "kept"))
            await asyncio.sleep(5)  # The read lease expires.
            monitors = [service.process.jobs for service in cluster.services.values()]
            for monitor in monitors:
                monitor.fail_fast = False
            original = getattr(replica.Replica, method)
            errors = [ValueError()]

            async def fail_once(*arguments: object, **options: object) -> object:
                if errors and "Journal." in repr(asyncio.current_task().get_coro()):
                    raise errors.pop()
                return await original(*arguments, **options)

            with patch.object(replica.Replica, method, fail_once), pytest.raises(NoReply):
                await client.execute(command)
            assert any("'journal'" in notice for monitor in monitors for notice in monitor.notices())
            await asyncio.sleep(5)
            assert await (await Client.connect(runtime, NODES[0])).execute(("GET", "key")) == b"kept"

        cluster.boot_all()
        await cluster.wait_until_writable()
        await cluster.clients[0].boot(work)
        assert not cluster.broken

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("seed", [1, 5, 8])  # With 5 and 8, the leadership transfer overtakes a proxied reply.
def test_graceful_stop_leaves_no_indeterminate_commands(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """During a graceful stop of any node, a command gets a response if and only if it was executed."""
    stops: list[StopSignal] = []

    def stop_signal() -> StopSignal:
        stops.append(StopSignal())
        return stops[-1]

    monkeypatch.setattr("lab.sim.cluster.StopSignal", stop_signal)

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})
        answers = list[object]()
        pauses_s = [0.1]

        async def count(runtime: Runtime) -> None:
            while pauses_s:
                try:
                    client = await Client.connect(runtime, NODES[runtime.random.integer(0, len(NODES))])
                    while pauses_s:
                        answers.append(await client.execute(("INCR", "counter")))
                        await asyncio.sleep(pauses_s[-1])
                except (OSError, NoReply):
                    await asyncio.sleep(0.1)

        async def read(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            assert await client.execute(("GET", "counter")) == b"%d" % len(answers)

        cluster.boot_all()
        counting = [host.boot(count) for host in cluster.clients]
        for place in range(len(NODES)):
            await asyncio.sleep(3)
            pauses_s.append(0)  # Keep a request in flight at all times.
            await asyncio.sleep(0.2)
            stops[place].set("a test")
            await asyncio.sleep(0.2)
            pauses_s.pop()
            await asyncio.sleep(2)
            cluster.boot_all()
        pauses_s.clear()
        await asyncio.gather(*counting)
        assert set(answers) == set(range(1, len(answers) + 1))
        await cluster.clients[0].boot(read)

    run(seed, scenario, options=SwarmOptions())


def test_primary_step_down_lets_workers_record_popped_jobs() -> None:
    """Celery's workers pop a job with one command, and record it with a second."""

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})
        popped = list[object]()
        noted = list[object]()

        async def work(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            await client.execute(("RPUSH", "jobs", *range(1000)))
            with contextlib.suppress(NoReply):
                while True:
                    popped.append(await client.execute(("BLPOP", "jobs", 0)))
                    await asyncio.sleep(0.05)
                    noted.append(await client.execute(("INCR", "noted")))

        cluster.boot_all()
        await cluster.wait_until_writable()
        working = [host.boot(work) for host in cluster.clients]
        await asyncio.sleep(1)
        primary = next(each for each in cluster.services.values() if each.state.roles.stream)
        await primary.step_down()
        await asyncio.gather(*working)
        assert len(popped) == len(noted) > 10

    run(1, scenario, options=SwarmOptions())


def test_value_may_exceed_raft_pending_bytes_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    # All limits on the value's path shrink by the same factor, which preserves the relations between them.
    for module, name in (
        (proposals, "PENDING_BYTES_MAX"),
        (replica, "COMMAND_BYTES_MAX"),
        (records, "ENTRY_BYTES_MAX"),
        (snapshots, "CHUNK_BYTES_MAX"),
        (journal, "PART_BYTES"),
        (journal, "UNCOMMITTED_BYTES_MAX"),
        (large_chunks, "PIECE_BYTES"),
    ):
        monkeypatch.setattr(module, name, getattr(module, name) // 16)

    async def scenario(world: World) -> None:
        value = bytes(proposals.PENDING_BYTES_MAX + 1)
        cluster = CacheCluster(world, {"cache.snapshot_log_bytes": proposals.PENDING_BYTES_MAX})

        async def ask(*words: str | bytes, runtime: Runtime) -> object:
            client = await Client.connect(runtime, NODES[0])
            return await client.execute(words, within_s=60)

        async def write(runtime: Runtime) -> None:
            assert await ask("SET", "long", value, runtime=runtime) == b"OK"

        async def read(runtime: Runtime) -> None:
            assert await ask("STRLEN", "long", runtime=runtime) == len(value)

        cluster.boot_all()
        await cluster.wait_until_writable()
        await cluster.clients[0].boot(write)
        while not all(each.host.raft.snapshots.completed_count for each in cluster.services.values()):
            await asyncio.sleep(1)
        for member in cluster.members:
            member.kill()
        cluster.boot_all()
        await cluster.wait_until_writable()
        await cluster.clients[0].boot(read)

    run(1, scenario, options=SwarmOptions())


def test_full_log_applies_backpressure_without_data_loss(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "LOG_BYTES_MAX", 100_000)

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {"cache.snapshot_trailing_entries": 2})

        async def write(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            for number in range(1, 101):
                assert await client.execute(("APPEND", "long", "x" * 10_000)) == number * 10_000
                [primary] = [each for each in cluster.services.values() if each.state.roles.stream]
                assert primary.host.raft.groups[GROUP].log.size_bytes < 120_000

        cluster.boot_all()
        await cluster.wait_until_writable()
        await cluster.clients[0].boot(write)

    run(1, scenario, options=SwarmOptions())


def test_diverged_replica_is_detected_and_rebuilt() -> None:
    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})

        async def write(runtime: Runtime) -> None:
            client = await Client.connect(runtime, "cache-1:6379")
            await client.execute(*(("SET", f"key-{number}", number) for number in range(100)))

        cluster.boot_all()
        await asyncio.sleep(5)
        await cluster.clients[0].boot(write)
        await asyncio.sleep(1)
        copy, other = [name for name, service in cluster.services.items() if not service.state.roles.stream]
        world.host(other).kill()
        cluster.services[copy].state.node.keyspace.databases[0].put(b"key-7", b"damaged")
        await asyncio.sleep(5)
        assert "damaged" in cluster.describe_divergence()
        cluster.boot_all()  # Replicas are compared when a node rejoins.
        await asyncio.sleep(15)
        assert not cluster.describe_divergence()
        assert [cluster.services[name].replication.consistency.differences for name in (copy, other)] == [1, 0]

    run(1, scenario, options=SwarmOptions())


def test_diverged_replicas_rebuild_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    restore = CacheStateMachine.restore
    restoring = set[CacheStateMachine]()
    overlaps = list[int]()

    async def slow_restore(self, chunks):
        restoring.add(self)
        overlaps.append(len(restoring))
        await asyncio.sleep(3)
        await restore(self, chunks)
        restoring.remove(self)

    monkeypatch.setattr(consistency, "INTERVAL_S", 10.0)

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})
        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(1)
        monkeypatch.setattr(CacheStateMachine, "restore", slow_restore)
        for service in cluster.services.values():
            if not service.state.roles.stream:
                service.state.node.keyspace.databases[0].put(b"visited", b"damaged")
        await asyncio.sleep(25)
        assert not cluster.describe_divergence()
        assert overlaps == [1, 1]
        assert not any(service.state.repair_queue for service in cluster.services.values())

    run(1, scenario, options=SwarmOptions())


def test_a_primary_that_sends_heartbeats_but_no_gossip_is_not_reported_down(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})
        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(1)
        service = next(each for each in cluster.services.values() if not each.state.roles.stream)
        failed = SimpleNamespace(member=lambda _: SimpleNamespace(status=Status.FAILED))
        with monkeypatch.context() as patch:
            patch.setattr(type(service.process.presence), "membership", failed)
            alive = {
                member for member in service.state.addresses if service.topology.endpoint(member, "redis").is_alive
            }
        assert alive == {service.state.primary, service.topology.own_id}

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize(("settings", "loses_writes"), [({}, False), ({"cache.acknowledge": "two"}, True)])
def test_power_loss_of_all_nodes_loses_writes_only_without_syncs(settings: dict[str, str], loses_writes: bool) -> None:
    jobs = 50

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, settings)

        async def enqueue(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            for number in range(1, jobs + 1):
                assert await client.execute(("RPUSH", "jobs", number)) == number
            for member in cluster.members:
                member.crash()

        async def count(runtime: Runtime) -> None:
            client = await Client.connect(runtime, NODES[0])
            kept = await client.execute(("LLEN", "jobs"))
            assert isinstance(kept, int)
            assert (kept < jobs) == loses_writes

        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(5)
        await cluster.clients[0].boot(enqueue)
        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(5)
        await cluster.clients[1].boot(count)

    run(1, scenario, options=SwarmOptions())
