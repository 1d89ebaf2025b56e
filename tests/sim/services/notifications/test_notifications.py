"""Backups and idle memory of the notifications service in the simulator. `orrery sim` has the scenarios with faults."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from cluster.replica.idle_memory import release_when_idle
from plugin.backup.source import PeerClient
from runtime.sim import SwarmOptions, run
from services.notifications.operations.restore_check import NotificationsRestoreCheck
from services.notifications.simulation.scenarios import NotificationsCluster
from services.notifications.sns.sending import MessageSender
from tests.sim.services.test_backup_in_transit import assert_detects, assert_passes, check_backup

ORDER = ["notifications", "broker"]


@pytest.fixture
def restored_templates(monkeypatch):
    """Creates an SES template before the backup, and collects the responses to GetTemplate after the restore."""
    prepare = NotificationsRestoreCheck.prepare
    find_problem = NotificationsRestoreCheck.find_problem
    restored = []

    async def create_template(check):
        await prepare(check)
        template = {"Template.TemplateName": "welcome", "Template.SubjectPart": "Hello"}
        await check._client.attempt("CreateTemplate", template, "ses")

    async def read_template(check):
        problem = await find_problem(check)
        _, body = await check._client.attempt("GetTemplate", {"TemplateName": "welcome"}, "ses")
        restored.append(body)
        return problem

    monkeypatch.setattr(NotificationsRestoreCheck, "prepare", create_template)
    monkeypatch.setattr(NotificationsRestoreCheck, "find_problem", read_template)
    return restored


def test_a_backup_has_the_undelivered_messages_and_the_templates(monkeypatch, restored_templates):
    verify = NotificationsRestoreCheck.verify
    pending = []
    prepare = MessageSender._rendering
    is_restored = False

    async def deliver_after_the_restore(*arguments):
        while not is_restored:
            await asyncio.sleep(0.5)
        return await prepare(*arguments)

    def release_and_verify(check, site):
        nonlocal is_restored
        is_restored = True
        return verify(check, site)

    async def record_backlog(cluster, group):
        pending.append(cluster.services["notifications-1"].store.shard.state.pending_deliveries)

    monkeypatch.setattr(MessageSender, "_rendering", deliver_after_the_restore)
    monkeypatch.setattr(NotificationsRestoreCheck, "verify", release_and_verify)
    assert_passes(check_backup(monkeypatch, "notifications", ORDER, record_backlog))
    assert min(pending) >= 20
    assert b"<SubjectPart>Hello</SubjectPart>" in restored_templates[-1]


def test_reading_the_inbox_first_loses_deliveries(monkeypatch):
    list_groups = PeerClient.list_groups

    async def list_in_reverse(source):
        return (await list_groups(source))[:: -1 if source.service == "notifications" else 1]

    monkeypatch.setattr(PeerClient, "list_groups", list_in_reverse)
    assert_detects(check_backup(monkeypatch, "notifications", ORDER), "messages to the inbox")


@pytest.mark.parametrize(("stored_mib", "idle_s"), [(0, 1), (40, 11), (10_000, 60)])
def test_a_larger_store_must_be_idle_for_longer(stored_mib, idle_s):
    async def main(_):
        engine = SimpleNamespace(size_bytes=stored_mib << 20)
        writes = []
        shards = SimpleNamespace(shards=[SimpleNamespace(engine=engine)], release_idle_memory=AsyncMock())
        task = asyncio.create_task(release_when_idle(shards, lambda: len(writes)))
        await asyncio.sleep(0.5)
        writes.append(1)
        await asyncio.sleep(idle_s - 0.01)
        assert not shards.release_idle_memory.called
        await asyncio.sleep(1.02)
        assert shards.release_idle_memory.called
        await asyncio.sleep(200)
        assert shards.release_idle_memory.call_count == 1
        task.cancel()

    run(1, main, options=SwarmOptions())


def test_an_idle_node_frees_the_logs_of_both_groups():
    async def publish(client):
        await client.create_queue("q")
        await client.call("CreateTopic", Name="t")
        topic, queue = (f"arn:aws:{name}:us-east-1:000000000000:" for name in ("sns", "sqs"))
        await client.call("Subscribe", TopicArn=f"{topic}t", Protocol="sqs", Endpoint=f"{queue}q")
        for _ in range(3):
            await client.call("Publish", TopicArn=f"{topic}t", Message="x" * 100_000)
            await client.call("Publish", PhoneNumber="+15550100", Message="x" * 100_000)

    async def main(world):
        cluster = NotificationsCluster(world, {"notifications": 1, "broker": 1}, ("client",), {})
        cluster.boot_all()
        await world.host("client").boot(partial(cluster.run_client, publish))
        service = cluster.services["notifications-1"]
        logs = [shard.replica.group.log for shard in (service.store.shard, service.mail.inbox.shard)]
        assert all(log.size_bytes > 300_000 for log in logs)
        await asyncio.sleep(20)
        assert [log.size_bytes for log in logs] == [0, 0]

    run(1, main, options=SwarmOptions())
