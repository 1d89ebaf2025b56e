"""A backup keeps what is in transit between Raft groups or services, and the checks of `orrery chaos` detect a loss.

Method: a service's restore check runs during a backup whose reads are slow. Each mechanism is also switched off once.
"""

import asyncio
from contextlib import nullcontext
from itertools import cycle

import pytest

from cluster.deployment.catalog import import_service_module
from lab.sim.cluster import SimCluster
from orrery.backup.create import _stateful_services
from plugin.backup.service import ServiceBackup
from plugin.chaos.traffic import ClusterAccess, client_addresses
from plugin.errors import OperatorError
from runtime.sim import SwarmOptions, World, run
from services.broker.backup_hold import BackupHold
from services.broker.operations.backup import BrokerBackup
from services.broker.shard.segment_transfer import SegmentServer
from services.objects.simulation.client import KEY
from services.search.operations.backup import CATALOG_GROUP, SearchBackup
from services.search.operations.restore_check import SearchRestoreCheck
from storage.log import LogStore
from tests.sim.services.test_backup import back_up_wipe_and_restore, boot_idle_runtime

READ_DELAY_S = 0.5
"""The time before each snapshot, in which each circulating message changes its queue once."""
SETTINGS = {
    "broker": {"broker.shards": 3},
    "objects": {"objects.root_secret_key": KEY.secret, "objects.shards": 2},
}


def check_backup(monkeypatch, service, order, before_read=lambda cluster, group: asyncio.sleep(READ_DELAY_S)):
    """Returns the verdict and summary of a service's restore check on a backup of the services in `order`."""
    read_group = ServiceBackup.back_up_group
    results = []
    monkeypatch.setattr("plugin.chaos.restore_check.EFFECTS_S_MAX", 5.0)
    monkeypatch.setattr("services.broker.operations.restore_check.BrokerRestoreCheck.pause_s", READ_DELAY_S)

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, dict.fromkeys(order, 3), ["client"], settings := {**SETTINGS})
        addresses = client_addresses([*cluster.nodes.values()])
        host = world.host("client")
        settings["objects"] = SETTINGS["objects"] | {"objects.brokers": addresses.get("broker.grpc", [])}

        async def read_group_later(backup, source, group, store):
            await before_read(cluster, group)
            return await read_group(backup, source, group, store)

        async def stop_clients() -> None:
            check.on_backup_completed()
            check.stop()
            await asyncio.gather(*clients)

        monkeypatch.setattr(ServiceBackup, "back_up_group", read_group_later)
        cluster.boot_all()
        site = ClusterAccess(await boot_idle_runtime(host), addresses, {"AWS_SECRET_ACCESS_KEY": KEY.secret}, "run")
        check = import_service_module(service, "operations.restore_check").RESTORE_CHECK(site)
        await host.spawn(check.retry(check.prepare), name="prepare")
        clients = [host.spawn(client, name="client") for client in check.clients()]
        while check.acknowledged < 10:
            await asyncio.sleep(0.1)
        check.on_backup_started()
        try:
            await back_up_wipe_and_restore(cluster, ",".join(order), stop_clients, kills_member=False)
        except OperatorError as error:
            await stop_clients()
            results.append(("no", str(error)))
        else:
            results.append(await host.spawn(check.verify(site), name="verify"))

    run(1, scenario, options=SwarmOptions())
    return results[0]


def assert_passes(result):
    assert result[0] == "yes", result


def assert_detects(result, problem):
    assert result[0] == "no", result
    assert problem in result[1]


@pytest.fixture
def brokers_ignore_the_hold(monkeypatch):
    monkeypatch.setattr(BackupHold, "transfer", lambda hold: nullcontext())


def test_messages_that_move_between_queues_are_restored(monkeypatch):
    assert_passes(check_backup(monkeypatch, "broker", ["broker"]))


def test_the_hold_survives_the_restart_of_a_broker(monkeypatch):
    monkeypatch.setattr("services.broker.operations.backup.PAUSE_MS", 2000)
    victims = ["broker-1"]

    async def restart_a_broker(cluster, group):
        if group == 3 and victims:
            cluster.world.host(victims.pop()).kill()
            cluster.boot_all()
            await asyncio.sleep(5)  # Longer than the hold, which must be renewed.
        await asyncio.sleep(0.3)

    assert_passes(check_backup(monkeypatch, "broker", ["broker"], restart_a_broker))
    assert not victims


def test_a_damaged_segment_is_backed_up_from_another_broker(monkeypatch):
    read_segment = LogStore.read_segment
    damaged = set()

    async def damage_the_first_copy(store, log, segment, *span):
        if log not in damaged:
            await read_segment(store, log, segment, *span)  # It writes the buffered batches.
            await store._files.write(store._reader.path(log, segment), [b"\xff"], segment.size_bytes - 1, 1)
            damaged.add(log)
        return await read_segment(store, log, segment, *span)

    monkeypatch.setattr(LogStore, "read_segment", damage_the_first_copy)
    assert_passes(check_backup(monkeypatch, "broker", ["broker"]))
    assert damaged


def test_a_backup_fails_if_brokers_ignore_the_hold(monkeypatch, brokers_ignore_the_hold):
    monkeypatch.setattr("services.broker.operations.backup.ATTEMPTS_MAX", 1)
    assert_detects(check_backup(monkeypatch, "broker", ["broker"]), "keeps ending transactions or moving messages")


def test_the_hold_ends_if_the_backup_process_dies():
    async def scenario(world: World) -> None:
        hold = BackupHold()
        began_s = world.virtual_s
        await hold.hold(10)
        async with hold.transfer():
            assert world.virtual_s - began_s == pytest.approx(10, abs=0.5)

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("service", ["objects", "scheduler", "notifications"])
def test_deliveries_to_queues_are_restored(monkeypatch, service):
    assert_passes(check_backup(monkeypatch, service, _stateful_services(["broker", service], [])))


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        ("objects", "events of restored objects"),
        ("scheduler", "runs of restored schedules"),
        ("notifications", "messages to the queue"),
    ],
)
def test_reading_the_broker_first_loses_deliveries(monkeypatch, service, problem):
    assert_detects(check_backup(monkeypatch, service, ["broker", service]), problem)


def test_the_restore_check_of_the_document_store_passes(monkeypatch):
    assert_passes(check_backup(monkeypatch, "documents", ["documents"]))


def test_a_swapped_alias_has_its_documents(monkeypatch):
    assert_passes(check_backup(monkeypatch, "search", ["search"]))


def test_a_search_restore_raises_the_primary_term(monkeypatch):
    find_problem = SearchRestoreCheck.find_problem
    terms = set()

    async def read_terms(check):
        problem = await find_problem(check)
        found = await check._call("POST", "_search?seq_no_primary_term=true", {}, 200)
        terms.update(hit["_primary_term"] for hit in found["hits"]["hits"])
        return problem

    monkeypatch.setattr(SearchRestoreCheck, "find_problem", read_terms)
    assert_passes(check_backup(monkeypatch, "search", ["search"]))
    assert terms == {101}


def test_a_search_backup_starts_again_if_an_index_is_dropped_before_it_is_read(monkeypatch):
    catalog_reads = []

    async def delay_the_first_attempt(cluster, group):
        if group == CATALOG_GROUP:
            catalog_reads.append(cluster.world.virtual_s)
        elif len(catalog_reads) == 1:
            await asyncio.sleep(12)

    assert_passes(check_backup(monkeypatch, "search", ["search"], delay_the_first_attempt))
    assert len(catalog_reads) == 4


@pytest.mark.parametrize("aliases", [{}, {"scratch-alias": {}}])
def test_indexes_that_are_deleted_in_every_attempt_fail_a_backup_only_if_they_have_aliases(monkeypatch, aliases):
    monkeypatch.setattr("services.search.operations.backup.ATTEMPTS_MAX", 2)
    checks = []
    calls = cycle([("PUT", "/scratch", {"aliases": aliases}), ("DELETE", "/scratch")])

    async def remember(check):
        checks.append(check)

    async def create_or_delete_an_empty_index(cluster, group):
        if group == CATALOG_GROUP:
            await cluster.world.host("client").spawn(checks[0].request("search", *next(calls)), name="scratch")

    monkeypatch.setattr(SearchRestoreCheck, "prepare", remember)
    result = check_backup(monkeypatch, "search", ["search"], create_or_delete_an_empty_index)
    if aliases:
        assert_detects(result, "keep being deleted")
    else:
        assert_passes(result)


def test_reading_the_search_catalog_only_last_loses_documents(monkeypatch):
    async def read_catalog_last(backup, source, writer, scratch):
        groups = sorted(await source.list_groups(), reverse=True)
        return {group: await backup.back_up_group(source, group, writer.add_file) for group in groups}

    monkeypatch.setattr(SearchBackup, "back_up", read_catalog_last)
    assert_detects(check_backup(monkeypatch, "search", ["search"]), "the alias has 0")


@pytest.mark.parametrize("verifies", [True, False], ids=["today's brokers", "earlier brokers"])
def test_only_a_verified_segment_is_reused(monkeypatch, verifies):
    read = SegmentServer.Read
    back_up_segment = BrokerBackup._back_up_segment
    reads = []

    async def count_reads(server, request, context):
        reads.append(request.log)
        request.verify &= verifies
        async for piece in read(server, request, context):
            yield piece

    async def back_up_twice(*arguments):
        await back_up_segment(*arguments)
        await back_up_segment(*arguments)

    monkeypatch.setattr(SegmentServer, "Read", count_reads)
    monkeypatch.setattr(BrokerBackup, "_back_up_segment", back_up_twice)
    assert_passes(check_backup(monkeypatch, "broker", ["broker"]))
    assert len(reads) == len(set(reads)) * (1 if verifies else 2) > 0
