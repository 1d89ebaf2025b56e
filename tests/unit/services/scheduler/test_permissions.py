"""The permissions that the scheduler declares."""

from cluster.pb.orrery.scheduler.v1.scheduler_pb2 import DESCRIPTOR
from services.scheduler.main import SchedulerService


def test_every_method_has_a_permission():
    methods = DESCRIPTOR.services_by_name["Scheduler"].methods
    assert set(SchedulerService.permissions) == {f"Scheduler/{method.name}" for method in methods}


def test_methods_have_their_access_and_resource():
    permissions = SchedulerService.permissions
    reads = {name for name, permission in permissions.items() if not permission.is_write}
    assert reads == {"Scheduler/Get", "Scheduler/List", "Scheduler/ListRuns"}
    assert [name for name, permission in permissions.items() if permission.resource is None] == ["Scheduler/List"]
