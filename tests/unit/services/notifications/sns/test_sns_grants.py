"""The grants of SNS: what each action needs, and that deliveries follow the subscriber's current grants."""

import asyncio
import json
from functools import partial

import pytest
from msgspec.structs import replace

from cluster.pb.orrery.notifications.v1.notifications_pb2 import DESCRIPTOR
from cluster.users.access import AccessControl
from cluster.users.directory import Directory
from cluster.users.records import Grant, User
from runtime.real import SystemClock
from services.notifications.permissions import PERMISSIONS
from services.notifications.sns import sending, state
from services.notifications.sns.sending import INBOX_WRITES_MAX
from tests.unit.services.notifications.sns.harness import Rejected, queue_arn, simulate

READ = Grant("notifications", ("read",), kind="sns").for_name(b"t")
SEND = Grant("broker", ("write",), kind="queue").for_name(b"q")
ANN = User("ann", "1", grants=(READ, SEND))
BOB = User("bob", "2", grants=(READ, SEND))


def install(access, *users):
    directory = Directory({})
    directory.users.update({each.name: each for each in users})
    access.install(directory)


@pytest.fixture
def access():
    access = AccessControl("notifications", [bytes(32)], SystemClock())
    install(access, ANN, BOB)
    return access


def test_every_grpc_method_has_a_permission():
    methods = DESCRIPTOR.services_by_name["Notifications"].methods
    assert set(PERMISSIONS) == {f"Notifications/{method.name}" for method in methods}


def test_a_reader_can_change_only_its_own_subscriptions(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        other = await sns.create_topic("other")
        await sns.subscribe_queue(other, "q")
        sns.user.principal = access.principal(BOB)
        bobs = await sns.subscribe(topic, "http", "http://hook/200")
        sns.user.principal = access.principal(ANN)
        own = await sns.subscribe_queue(topic, "q")
        redrive = {
            "AttributeName": "RedrivePolicy",
            "AttributeValue": json.dumps({"deadLetterTargetArn": queue_arn("r")}),
        }
        for request in (
            sns.create_topic("t"),
            sns.call("DeleteTopic", TopicArn=topic),
            sns.call("SetTopicAttributes", TopicArn=topic, AttributeName="DisplayName", AttributeValue="x"),
            sns.call("AddPermission", TopicArn=topic, Label="x"),
            sns.call("TagResource", ResourceArn=topic),
            sns.call("GetTopicAttributes", TopicArn=other),
            sns.call("ListSubscriptionsByTopic", TopicArn=other),
            sns.publish(topic, "a"),
            sns.call("PublishBatch", TopicArn=topic),
            sns.call("Publish", PhoneNumber="+15550100", Message="a"),
            sns.subscribe_queue(other, "q"),
            sns.subscribe_queue(topic, "r"),
            sns.subscribe(topic, "sms", "+15550100"),
            sns.call("SetSubscriptionAttributes", SubscriptionArn=own, **redrive),
            sns.call("SetSubscriptionAttributes", SubscriptionArn=bobs, AttributeName="FilterPolicy"),
            sns.call("Unsubscribe", SubscriptionArn=bobs),
            sns.follow(f"/?Action=Unsubscribe&SubscriptionArn={bobs}"),
        ):
            with pytest.raises(Rejected, match="AuthorizationError"):
                await request
        for action in ("ListTopics", "ListSubscriptions"):
            assert {each.text for each in (await sns.call(action)).iterfind(".//{*}TopicArn")} == {topic}
        await sns.call("Unsubscribe", SubscriptionArn=own)
        sns.user.principal = None
        await sns.publish(topic, "a")
        await sns.drain()
        await sns.follow(json.loads(sns.requests["/200"][0][2])["UnsubscribeURL"])
        assert not sns.state.by_topic["t"]

    simulate(test, access)


@pytest.mark.parametrize(
    "changed", [replace(ANN, grants=(READ,)), replace(ANN, grants=(SEND,)), replace(ANN, id="3"), None]
)
def test_deliveries_end_with_a_grant_or_the_user_but_not_with_a_password(access, changed):
    async def test(sns):
        async def act_as(user, request):
            sns.user.principal = user and access.principal(user)
            await request
            await sns.drain()

        topic = await sns.create_topic("t")
        await act_as(ANN, sns.subscribe_queue(topic, "q"))
        install(access, replace(ANN, generation=5), BOB)
        await act_as(None, sns.publish(topic, "a"))
        install(access, BOB, *filter(None, [changed]))
        await act_as(None, sns.publish(topic, "denied"))
        await act_as(BOB, sns.subscribe_queue(topic, "q"))
        await act_as(None, sns.publish(topic, "b"))
        install(access, ANN)
        await act_as(None, sns.publish(topic, "c"))
        assert sns.bodies("q") == ["a", "b", "c"]

    simulate(test, access)


def test_a_denial_waits_until_the_users_are_current(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        sns.user.principal = access.principal(ANN)
        await sns.subscribe_queue(topic, "q")
        sns.user.principal = None
        sns.are_users_current = False
        install(access, BOB)
        await sns.publish(topic, "a")
        await asyncio.sleep(60)
        install(access, ANN)
        await sns.drain()
        assert sns.bodies("q") == ["a"]

    simulate(test, access)


def test_an_administrator_changes_a_subscription_but_cannot_redirect_it(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        change = partial(sns.call, "SetSubscriptionAttributes", SubscriptionArn=await sns.subscribe_queue(topic, "q"))
        install(access, user := User("eve", "3", grants=(replace(READ, actions=("admin",)),)))
        sns.user.principal = access.principal(user)
        await change(AttributeName="FilterPolicy", AttributeValue='{"a": [1]}')
        with pytest.raises(Rejected, match="AuthorizationError"):
            await change(
                AttributeName="RedrivePolicy", AttributeValue=json.dumps({"deadLetterTargetArn": queue_arn("r")})
            )

    simulate(test, access)


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_delivery_that_waits_for_the_broker_has_the_current_grants(access, is_shared):
    async def test(sns):
        topic = await sns.create_topic("t")
        sns.user.principal = access.principal(ANN)
        await sns.subscribe_queue(topic, "q")
        sns.user.principal = None
        sns.is_broker_down = True
        await sns.publish(topic, "a")
        await asyncio.sleep(60)
        if is_shared:
            await sns.subscribe_queue(topic, "q")
        install(access, replace(ANN, grants=(READ,)))
        sns.is_broker_down = False
        await sns.drain()
        assert sns.bodies("q") == ["a"] * is_shared

    simulate(test, access)


@pytest.mark.parametrize("successor", [BOB, None])
def test_a_revoked_owner_gets_no_dead_letters_and_cannot_end_a_shared_subscription(access, successor):
    async def test(sns):
        topic = await sns.create_topic("t")
        private = Grant("broker", ("write",), kind="queue").for_name(b"private")
        install(access, replace(ANN, grants=(READ, SEND, private)), BOB)
        sns.user.principal = access.principal(ANN)
        arn = await sns.subscribe_queue(topic, "q", RedrivePolicy={"deadLetterTargetArn": queue_arn("private")})
        sns.user.principal = successor and access.principal(successor)
        await sns.subscribe_queue(topic, "q")
        install(access, replace(ANN, grants=(SEND, private)), BOB)
        link = f"/?Action=Unsubscribe&SubscriptionArn={arn}&Token={sns.state.subscriptions[arn[-36:]].token}"
        for user in (ANN, BOB):
            sns.user.principal = access.principal(user)
            for request in (sns.call("Unsubscribe", SubscriptionArn=arn), sns.follow(link)):
                with pytest.raises(Rejected, match="AuthorizationError"):
                    await request
        sns.user.principal = None
        for text in ("invalid", "a"):
            await sns.publish(topic, text)
        await sns.drain()
        assert {name: sns.bodies(name) for name in sns.queues} == {"q": ["a"]}

    simulate(test, access)


def test_a_dead_letter_queue_that_root_has_set_does_not_bypass_a_revocation(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        sns.user.principal = access.principal(ANN)
        arn = await sns.subscribe_queue(topic, "q")
        policy = json.dumps({"deadLetterTargetArn": queue_arn("dead")})
        sns.user.principal = None
        await sns.call(
            "SetSubscriptionAttributes", SubscriptionArn=arn, AttributeName="RedrivePolicy", AttributeValue=policy
        )
        for text, grants in (("no queue", (READ,)), ("no topic", (SEND,))):
            install(access, replace(ANN, grants=grants))
            await sns.publish(topic, text)
            await sns.drain()
        assert {name: sns.bodies(name) for name in sns.queues} == {"dead": ["no queue"]}

    simulate(test, access)


def test_later_subscribers_never_displace_the_owner_and_a_denied_dead_letter_has_its_reason(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        users = [replace(BOB, name=f"u{n}", id=f"u{n}") for n in range(20)]
        dead = Grant("broker", ("write",), kind="queue").for_name(b"dead")
        install(access, replace(ANN, grants=(READ, SEND, dead)), *users)
        sns.user.principal = access.principal(ANN)
        arn = await sns.subscribe_queue(topic, "q", RedrivePolicy={"deadLetterTargetArn": queue_arn("dead")})
        for user in users:
            sns.user.principal = access.principal(user)
            await sns.subscribe_queue(topic, "q")
        install(access, ANN)
        sns.user.principal = None
        for text in ("a", "invalid"):
            await sns.publish(topic, text)
        await sns.drain()
        assert sns.bodies("q") == ["a"]
        assert sns.state.backlogs[arn[-36:]].error.endswith("dead letter: user ann may not write to queue dead")

    simulate(test, access)


@pytest.mark.parametrize("keep_read", [False, True])
def test_users_without_access_do_not_displace_the_successor_of_the_owner(access, keep_read):
    async def test(sns):
        topic = await sns.create_topic("t")
        users = [replace(BOB, name=f"u{n}", id=f"u{n}") for n in range(20)]
        readers = [replace(each, grants=(READ,)) for each in users if keep_read]
        for user in (ANN, BOB, *users):
            install(access, *{each.name: each for each in (*readers, BOB, user)}.values())
            sns.user.principal = access.principal(user)
            await sns.subscribe_queue(topic, "q")
        install(access, BOB)
        sns.user.principal = None
        await sns.publish(topic, "a")
        await sns.drain()
        assert sns.bodies("q") == ["a"]

    simulate(test, access)


@pytest.mark.parametrize(("remaining", "expected"), [([BOB], ["a", "b"]), ([], [])])
def test_the_backlog_of_a_deleted_fifo_subscription_can_use_the_grants_of_its_successor(access, remaining, expected):
    async def test(sns):
        topic = await sns.create_topic("t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
        grants = (Grant("notifications", ("read",), kind="sns"), Grant("broker", ("write",), kind="queue"))
        install(access, *(users := [replace(each, grants=grants) for each in (ANN, BOB)]))
        sns.user.principal = access.principal(users[0])
        sns.is_broker_down = True
        arn = await sns.subscribe_queue(topic, "q.fifo")
        sns.user.principal = None
        await sns.publish(topic, "a", MessageGroupId="g")
        await sns.call("Unsubscribe", SubscriptionArn=arn)
        sns.user.principal = access.principal(users[1])
        await sns.subscribe_queue(topic, "q.fifo")
        sns.user.principal = None
        await sns.publish(topic, "b", MessageGroupId="g")
        await sns.call("DeleteTopic", TopicArn=topic)
        install(access, *(replace(each, grants=grants) for each in remaining))
        await asyncio.sleep(10)
        sns.is_broker_down = False
        await sns.drain()
        assert sns.bodies("q.fifo") == expected

    simulate(test, access)


def test_an_unsigned_confirmation_needs_the_token(access):
    async def test(sns):
        topic = await sns.create_topic("t")
        arn = await sns.subscribe(topic, "email", "ann@example.test")
        link = f"/?Action=ConfirmSubscription&TopicArn={topic}&Token="
        for token in ("", "0" * 64):
            with pytest.raises(Rejected, match="InvalidParameter"):
                await sns.follow(link + token)
        pending = sns.state.subscriptions[arn[-36:]]
        assert pending.state == "pending"
        await sns.follow(link + pending.token)
        assert sns.state.subscriptions[pending.id].state == "confirmed"

    simulate(test, access)


@pytest.mark.parametrize("is_revoked", [False, True])
def test_deliveries_wait_for_the_inbox_and_then_use_the_current_grants(access, is_revoked):
    async def test(sns):
        topic = await sns.create_topic("t")
        install(access, user := replace(ANN, grants=(READ, Grant("notifications", ("write",), kind="inbox"))))
        sns.user.principal = access.principal(user)
        for number in range(20):
            await sns.subscribe(topic, "sms", f"+120255501{number:02}")
        sns.user.principal = None
        sns.mail_delay_s = 10
        await sns.publish(topic, "a")
        await asyncio.sleep(5)
        assert len(sns.mail) == INBOX_WRITES_MAX
        install(access, ANN if is_revoked else user)
        await sns.drain()
        assert len(sns.mail) == (INBOX_WRITES_MAX if is_revoked else 20)

    simulate(test, access)


def test_a_delivery_that_waits_for_other_requests_uses_the_current_grants(access, monkeypatch):
    async def test(sns):
        async def send_to_sqs(*arguments):
            await asyncio.sleep(4)
            await send(*arguments)

        topic = await sns.create_topic("t")
        other = await sns.create_topic("other")
        send = sns.send_to_sqs
        await sns.subscribe_queue(other, "slow")
        sns.user.principal = access.principal(ANN)
        await sns.subscribe_queue(topic, "q")
        sns.user.principal = None
        sns.send_to_sqs = send_to_sqs
        for each in (other, topic):
            await sns.publish(each, "a")
            await asyncio.sleep(1)
        install(access, BOB)
        await sns.drain()
        assert {name: sns.bodies(name) for name in sns.queues} == {"slow": ["a"]}

    monkeypatch.setattr(sending, "REQUESTS_BYTES_MAX", sending.QUEUE_REQUEST_BYTES)
    simulate(test, access)


@pytest.mark.parametrize("remaining", [READ, SEND])
def test_only_a_denied_delivery_is_audited(access, caplog, remaining):
    async def test(sns):
        async def audited_users(*users):
            install(access, *users)
            caplog.clear()
            await sns.publish(topic, "a")
            await sns.drain()
            return [record.user for record in caplog.records if hasattr(record, "audit")]

        topic = await sns.create_topic("t")
        for user in (ANN, BOB):
            sns.user.principal = access.principal(user)
            await sns.subscribe_queue(topic, "q")
        sns.user.principal = None
        assert await audited_users(replace(ANN, grants=(remaining,)), BOB) == []
        assert await audited_users(ANN, replace(BOB, grants=(remaining,))) == []
        assert await audited_users(replace(BOB, grants=(remaining,))) == ["bob"]
        assert sns.bodies("q") == ["a", "a"]

    simulate(test, access)


def test_one_user_cannot_use_up_the_space_for_topics_and_subscriptions(access, monkeypatch):
    monkeypatch.setattr(state, "SHARE_BYTES_MAX", 5 * state.RECORD_BYTES_MIN // 2)
    ann = replace(ANN, grants=(READ, Grant("notifications", ("admin",), kind="sns").for_name(b"own")))
    install(access, ann, BOB)

    async def test(sns):
        topic, *_ = [await sns.create_topic(name) for name in "tuv"]
        sns.user.principal = access.principal(ann)
        own = await sns.create_topic("own")
        await sns.subscribe(topic, "http", "http://hook/200")
        with pytest.raises(Rejected, match=r"SubscriptionLimitExceeded.*the user ann"):
            await sns.subscribe(topic, "http", "http://hook/201")
        await sns.call("DeleteTopic", TopicArn=own)
        await sns.subscribe(topic, "http", "http://hook/201")
        with pytest.raises(Rejected, match="TopicLimitExceeded"):
            await sns.create_topic("own")
        sns.user.principal = access.principal(BOB)
        with pytest.raises(Rejected, match="too long"):
            await sns.subscribe_queue(topic, "q", SubscriptionRoleArn="a" * 2049)
        await sns.subscribe_queue(topic, "q")

    simulate(test, access)
