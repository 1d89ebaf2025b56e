"""The services that a backup reads, and their order. An incomplete backup does not change the repository."""

import pytest

from cluster.deployment.catalog import NAMES
from orrery.backup.cluster import SourceCluster
from orrery.backup.create import _stateful_services, create_backup
from orrery.backup.manifest import BackedUpCluster
from orrery.backup.repository import Repository
from orrery.backup.settings import ReportedSettings
from plugin.backup.files import GroupRecord
from plugin.backup.service import ServiceBackup
from plugin.errors import OperatorError
from runtime.real import EventLoopNet
from tests.unit.orrery.backup.fake_cluster import back_up
from tests.unit.orrery.backup.memory_storage import MemoryStorage


@pytest.mark.parametrize(
    ("reported", "message"),
    [
        ({}, "no process of cache responds: all are stopped"),
        ({"cache": ReportedSettings({}, error="refused")}, "its settings"),
    ],
)
async def test_a_stopped_service_or_unknown_settings_fail_the_backup(reported, message):
    repository = Repository(MemoryStorage())
    earlier, _ = await back_up(repository, {"cache/state": b"precious"})
    record = BackedUpCluster("token", "standard", False, ["cache"], {}, "a")
    with pytest.raises(OperatorError, match=message):
        await create_backup(SourceCluster(record, [], EventLoopNet(), None, None, reported), repository, [], keep=1)
    assert await repository.list_names() == [earlier.name]


@pytest.mark.parametrize(
    ("source", "target"),
    [("tables", "objects"), ("tables", "broker"), ("objects", "broker"), ("scheduler", "broker"), ("broker", "kv")],
)
@pytest.mark.parametrize("available", [NAMES, NAMES[::-1]])
def test_a_service_is_read_before_the_targets_of_its_references_and_deliveries(available, source, target):
    order = _stateful_services(available, [])
    assert order.index(source) < order.index(target)


@pytest.mark.parametrize(("has_users", "read"), [(True, ["cache", "kv"]), (False, ["cache"])])
async def test_a_backup_of_one_service_includes_the_user_store(has_users, read, monkeypatch):
    async def back_up_nothing(self, source, writer, scratch):
        return {1: GroupRecord(f"{self.service}/state", 1, 1, (0, 1))}

    monkeypatch.setattr(ServiceBackup, "back_up", back_up_nothing)
    record = BackedUpCluster("token", "standard", False, ["kv", "cache"], {}, "a", has_users)
    cluster = SourceCluster(record, [], EventLoopNet(), None)
    assert [*(await create_backup(cluster, Repository(MemoryStorage()), ["cache"])).manifest.services] == read
