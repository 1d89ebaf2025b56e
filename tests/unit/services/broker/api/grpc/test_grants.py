"""The gRPC API reveals and changes no more than the Kafka and SQS APIs do for the same user."""

from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.users.records import Grant
from runtime.real import SystemClock
from services.broker.api.grpc.groups import GroupServicer
from services.broker.api.grpc.queues import QueueServicer
from services.broker.api.grpc.topics import TopicServicer
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.groups.offsets import CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.permissions import PERMISSIONS
from services.broker.queues.records import QueueDefinition, QueuePolicy, QueueSettings
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.broker.local_broker import LocalBroker
from tests.unit.services.broker.queues.test_service import with_queues

READ = Grant("broker", ("read",))
ADMIN = Grant("broker", ("admin",))
SECRET = "secret"
REQUESTS = {
    "Topics/Create": pb.CreateTopicRequest(topic=SECRET),
    "Topics/Delete": pb.TopicRequest(topic=SECRET),
    "Topics/Describe": pb.TopicRequest(topic=SECRET),
    "Topics/List": pb.ListTopicsRequest(),
    "Groups/Describe": pb.GroupRequest(group=SECRET),
    "Groups/List": pb.ListGroupsRequest(),
}


class CallAborted(Exception):
    """The servicer ended the call with the status code and the message in `args`."""


def context_of(*grants):
    async def abort(code, message):
        raise CallAborted(code, message)

    users = LocalUsers("broker", SystemClock())
    users.set_user("ann", *grants)
    return SimpleNamespace(principal=users.access.principal(users.directory.users["ann"]), abort=abort, peer=str)


def denial(action, kind):
    return Grant("broker", (action,), deny=True, kind=kind).for_name(SECRET.encode())


async def call(broker, method, *grants, request=None):
    service, name = method.split("/")
    servicers = {
        "Topics": TopicServicer(broker.node, default_partitions=1),
        "Groups": GroupServicer(broker.node, GroupCoordinator(broker.node, GroupSettings())),
    }
    return await getattr(servicers[service], name)(request or REQUESTS[method], context_of(*grants))


@pytest.fixture
async def broker() -> AsyncIterator[LocalBroker]:
    """A broker with the topics `t` and `secret`, which the groups `g` and `secret` have both consumed."""
    async with LocalBroker.running() as broker:
        request = pb.CreateTopicRequest(topic=SECRET, configs={"retention.ms": "1000"})
        await call(broker, "Topics/Create", ADMIN, request=request)
        topics = broker.node.catalog.topics
        offsets = {name: TopicOffsets(topics[name].id, {0: Offset(0, -1, "", 1, 1)}) for name in topics}
        for group in ("g", SECRET):
            await broker.node.shard_for_key(group).propose(CommitOffsets(group, -1, offsets))
        yield broker


def test_every_method_for_topics_and_groups_is_tested() -> None:
    # Kafka's Produce and Fetch need only `write` and `read`, which are also the permissions of these methods.
    for_records = {"Topics/Produce", "Topics/Consume", "Topics/Search"}
    methods = {name for name in PERMISSIONS if not name.startswith("Queues/")} - for_records
    assert methods == REQUESTS.keys()


@pytest.mark.parametrize("method", REQUESTS)
async def test_denial_of_the_kafka_operation_applies(broker: LocalBroker, method: str) -> None:
    service, name = method.lower().split("/")
    kind = service.removesuffix("s")
    if name == "list":
        assert SECRET in str(await call(broker, method, READ))
        listed = await call(broker, method, READ, denial("describe", kind))
        assert len(getattr(listed, service)) == 1
        assert SECRET not in str(listed)
    else:
        with pytest.raises(CallAborted) as aborted:
            await call(broker, method, READ, ADMIN, denial(name, kind))
        assert aborted.value.args[0] is StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize(
    ("grants", "topics"),
    [
        ([READ], [SECRET, "t"]),
        ([READ, denial("describe", "topic")], ["t"]),
        ([READ.for_name(b"g")], []),
        ([READ.for_name(b"g"), Grant("broker", ("write",), kind="topic").for_name(b"t")], ["t"]),
    ],
)
async def test_group_shows_only_describable_topics(broker: LocalBroker, grants: list[Grant], topics: list[str]) -> None:
    group = await call(broker, "Groups/Describe", *grants, request=pb.GroupRequest(group="g"))
    assert sorted({each.topic for each in group.offsets}) == topics


async def test_groups_of_a_hidden_topic_are_not_listed(broker: LocalBroker) -> None:
    request = pb.ListGroupsRequest(topic=SECRET)
    assert (await call(broker, "Groups/List", READ, request=request)).groups == ["g", SECRET]
    assert not (await call(broker, "Groups/List", READ, denial("describe", "topic"), request=request)).groups


@pytest.mark.parametrize("method", ["Topics/Describe", "Topics/List"])
async def test_denial_of_describe_configs_hides_the_configs(broker: LocalBroker, method: str) -> None:
    assert "retention.ms" in str(await call(broker, method, READ))
    described = str(await call(broker, method, READ, denial("describe_configs", "topic")))
    assert SECRET in described
    assert "retention.ms" not in described


@pytest.mark.parametrize("method", ["Create", "Configure"])
def test_redrive_allow_policy_applies_to_a_new_dead_letter_queue(method: str) -> None:
    async def test(broker, queues):
        async def set_target(queue):
            request = getattr(pb, f"{method}QueueRequest")(queue=queue, settings={"dead_letter_queue": "dead"})
            servicer = QueueServicer(queues, broker.node)
            return await getattr(servicer, method)(request, context_of(ADMIN, Grant("broker", ("write",))))

        policy = '{"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:us-east-1:000000000000:listed"]}'
        await queues.define("dead", QueueDefinition(QueueSettings(), attributes={"RedriveAllowPolicy": policy}))
        await queues.define("earlier", QueueDefinition(QueueSettings(), QueuePolicy(dead_letter_queue="dead")))
        if method == "Configure":
            for name in ("listed", "other"):
                await queues.define(name, QueueDefinition(QueueSettings()))
        for name in ("listed", "earlier"):
            assert (await set_target(name)).settings.dead_letter_queue == "dead"
        with pytest.raises(CallAborted, match="RedriveAllowPolicy"):
            await set_target("other")

    with_queues(test)


def test_only_methods_that_change_nothing_are_reads() -> None:
    reads = {name.partition("/")[2] for name, permission in PERMISSIONS.items() if not permission.is_write}
    assert reads == {"Consume", "Describe", "List", "ListDead", "ListMessages", "Search"}
    assert PERMISSIONS["Topics/Produce"].resource(pb.ProduceRequest(topic="t")) == "t"
