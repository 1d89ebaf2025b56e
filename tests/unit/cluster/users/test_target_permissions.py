"""Tests that configuring a queue or topic target needs the broker's `write` permission on it."""

from types import SimpleNamespace

import grpc
import pytest

from cluster.delivery import HttpTarget, QueueTarget, SnsTarget, TopicTarget
from cluster.delivery.permissions import may_send
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2 as pb
from cluster.users.access import AccessControl
from cluster.users.directory import Directory
from cluster.users.records import Grant, User
from runtime.real import SystemClock
from services.scheduler.api.admin import SchedulerApi

GRANTS = (
    Grant("scheduler", ("write",)),
    Grant("broker", ("write",), kind="queue").for_name(b"mine"),
    Grant("notifications", ("write",), kind="sns").for_name(b"news"),
)
ANN = User("ann", "1", grants=GRANTS)


@pytest.fixture
def access():
    access = AccessControl("scheduler", [bytes(32)], SystemClock())
    directory = Directory({})
    directory.users["ann"] = ANN
    access.install(directory)
    return access


def test_a_target_needs_a_grant_in_the_broker(access):
    targets = (QueueTarget("mine"), QueueTarget("other"), TopicTarget("mine"), HttpTarget("http://hook/"))
    assert [may_send(access, access.principal(ANN), each) for each in targets] == [True, False, False, True]
    assert [may_send(access, None, each) for each in targets] == [False, False, False, True]
    assert all(may_send(access, access.root, each) for each in targets)


def test_an_sns_target_needs_a_grant_in_the_notifications_service(access):
    targets = (SnsTarget("news"), SnsTarget("mine"), TopicTarget("news"))
    assert [may_send(access, access.principal(ANN), each) for each in targets] == [True, False, False]
    assert not may_send(access, None, SnsTarget("news"))


@pytest.mark.parametrize("denied", ["target", "dead_letter"])
async def test_the_scheduler_checks_both_targets(access, denied):
    async def abort(code, _message):
        return code

    api = SchedulerApi(None, access)
    request = pb.Schedule(name="job", expression="every 1s")
    request.target.queue.name = request.dead_letter.queue.name = "mine"
    getattr(request, denied).queue.name = "other"
    context = SimpleNamespace(principal=access.principal(ANN), abort=abort)
    assert await api._make_behavior(api.put)(request, context) is grpc.StatusCode.PERMISSION_DENIED
