"""Concurrent changes, listings, limits and random input of the SNS API."""

import asyncio
import json
import random
from unittest.mock import Mock, patch

import pytest

from services.notifications.sns import commands, state
from services.notifications.sns.commands import Publication
from services.notifications.sns.store import _match
from tests.unit.services.notifications.sns.harness import Rejected, queue_arn, simulate


def test_concurrent_changes_are_all_kept():
    async def test(sns):
        read = sns.store.shard.read

        async def read_and_yield():
            await asyncio.sleep(0)
            return await read()

        propose = sns.store.shard.propose

        async def propose_late(command):
            await asyncio.sleep(0.01)
            return await propose(command)

        sns.store.shard.read = read_and_yield
        sns.store.shard.propose = propose_late
        (topic,) = {*await asyncio.gather(*(sns.create_topic("t") for _ in range(5)))}
        assert len({*await asyncio.gather(*(sns.subscribe_queue(topic, "q") for _ in range(5)))}) == 1
        tags = ({"Tags.member.1.Key": str(number), "Tags.member.1.Value": "v"} for number in range(10))
        await asyncio.gather(*(sns.call("TagResource", ResourceArn=topic, **each) for each in tags))
        assert len(sns.state.topics["t"].tags) == 10

    simulate(test)


def test_listings_have_pages_and_records_have_limits(monkeypatch):
    monkeypatch.setattr(state, "DEFINITION_BYTES_MAX", 152 * state.RECORD_BYTES_MIN)
    monkeypatch.setattr(commands, "TOPIC_SUBSCRIPTIONS_MAX", 1)

    async def test(sns):
        topics = [await sns.create_topic(f"t{number:03}") for number in range(150)]
        first = await sns.call("ListTopics")
        second = await sns.call("ListTopics", NextToken=first.findtext(".//{*}NextToken"))
        assert [each.text for page in (first, second) for each in page.iterfind(".//{*}TopicArn")] == topics
        assert second.find(".//{*}NextToken") is None
        await sns.subscribe_queue(topics[0], "q")
        with pytest.raises(Rejected, match="SubscriptionLimitExceeded"):
            await sns.subscribe_queue(topics[0], "r")
        await sns.create_topic("last")
        with pytest.raises(Rejected, match="TopicLimitExceeded"):
            await sns.create_topic("further")
        await sns.call("DeleteTopic", TopicArn=topics[0])
        await sns.create_topic("further")
        with pytest.raises(Rejected, match="NotFound"):
            await sns.call("PublishBatch", TopicArn=topics[0], **{"PublishBatchRequestEntries.member.1.Id": "empty"})

    simulate(test)


@pytest.mark.slow
def test_random_parameters_never_cause_an_internal_error_or_block_a_delivery():
    rng = random.Random(1)
    names = [
        *("TopicArn", "TargetArn", "ResourceArn", "SubscriptionArn", "Name", "Protocol", "Endpoint", "Token", "Label"),
        *("Message", "Subject", "MessageStructure", "MessageGroupId", "PhoneNumber", "AttributeName", "AttributeValue"),
        *("Attributes", "Attributes.entry.1.key", "Attributes.entry.1.value", "Tags.member.1.Key", "Tags.member.1"),
        *("PlatformApplicationArn", "EndpointArn", "Platform", "attributes.member.1", "attributes.entry.1.key"),
        *("TagKeys.member.1", "ActionName.member.1.x", "Message.member.1", "NextToken", "MessageAttributes.member.1"),
        *(f"MessageAttributes.entry.1.{each}" for each in ("Name", "Value", "Value.DataType", "Value.BinaryValue")),
        *(f"PublishBatchRequestEntries.member.1{each}" for each in ("", ".Id", ".Message", ".Message.x")),
    ]
    texts = [
        *("", "a", "é\n", "true", "json", "sqs", "http", "email", "sms", "+15550100", "a@b", "Binary", "[]", "{}"),
        *("Policy", "DeliveryPolicy", "RedrivePolicy", "FilterPolicy", "FilterPolicyScope", "RawMessageDelivery"),
        *('{"Statement": 1}', '{"default": 1}', '{"deadLetterTargetArn": []}', '{"http": 1}', '{"a": [1e999]}'),
        *("[" * 5000, "http://[", "http://hook/200", queue_arn("q"), "arn:aws:sns:::"),
        *("GCM", "Enabled", "arn:aws:sns:::app/GCM/a", "arn:aws:sns:::endpoint/GCM/a/b"),
    ]

    async def test(sns):
        actions = sorted({*sns.api.operations} - {"GetSigningCertificate"})
        for _ in range(1200):
            topic = await sns.create_topic("t")
            subscription = await sns.subscribe(topic, "sqs", queue_arn("q"))
            valid = {"TopicArn": topic, "ResourceArn": topic, "SubscriptionArn": subscription, "Message": "a"}
            changes = {name: rng.choice(texts) for name in rng.sample(names, rng.randint(0, 6))}
            action = rng.choice(actions)
            if action.startswith("Set"):
                changes |= {"AttributeName": rng.choice(texts[14:20]), "AttributeValue": rng.choice(texts)}
            error = ""
            try:
                await sns.call(action, **(valid | changes))
            except Rejected as rejected:
                error = str(rejected)
            assert not error.startswith("Internal"), (action, changes)
        await sns.drain()
        assert sns.queues["q"]

    simulate(test)


def test_a_topic_sets_the_maximum_size_and_stores_no_control_characters():
    async def test(sns):
        topics = {1 << 18: await sns.create_topic("t")}
        topics |= {size: await sns.create_topic(f"t{size}", MaximumMessageSize=size) for size in (1024, 1 << 20)}
        for size, topic in topics.items():
            await sns.subscribe_queue(topic, "q", FilterPolicy={"k": [1]}, FilterPolicyScope="MessageBody")
            await sns.publish(topic, '{"k": 1}'.ljust(size))
            with pytest.raises(Rejected, match="Message too long"):
                await sns.publish(topic, "a" * (size + 1))
        await sns.drain()
        assert [*map(len, sns.bodies("q"))] == [*topics]
        await sns.subscribe(topics[1024], "sms", "+15550100")
        change = {"AttributeName": "MaximumMessageSize", "AttributeValue": 1 << 20}
        for request in (
            sns.subscribe(topics[1 << 20], "sms", "+15550100"),
            sns.call("SetTopicAttributes", TopicArn=topics[1024], **change),
        ):
            with pytest.raises(Rejected, match="all of them queues"):
                await request
        for attributes in ({"MaximumMessageSize": 1023}, {"MaximumMessageSize": "1e4"}, {"DisplayName": "\x02"}):
            with pytest.raises(Rejected, match="InvalidParameter"):
                await sns.create_topic("u", **attributes)

    simulate(test)


def test_default_attributes_match_an_existing_topic_and_a_url_is_not_a_fifo_queue():
    async def test(sns):
        topic = await sns.create_topic("t")
        assert await sns.create_topic("t", DisplayName="", SignatureVersion="1") == topic
        with pytest.raises(Rejected, match="different attributes"):
            await sns.create_topic("t", SignatureVersion="2")
        await sns.subscribe(topic, "http", "http://a/b.fifo", RedrivePolicy={"deadLetterTargetArn": queue_arn("d")})

    simulate(test)


def test_a_repeated_topic_can_format_its_policies_differently():
    async def test(sns):
        retries = {"http": {"defaultHealthyRetryPolicy": {"numRetries": 1, "minDelayTarget": 2}}}
        topic = await sns.create_topic("t", Policy={"Version": "1", "Id": "a"}, DeliveryPolicy=retries)
        same = {"Policy": '{"Id":"a","Version":"1"}', "DeliveryPolicy": json.dumps(retries, sort_keys=True, indent=1)}
        assert await sns.create_topic("t", **same, ArchivePolicy="{ }") == topic
        with pytest.raises(Rejected, match="different attributes"):
            await sns.create_topic("t", Policy={"Version": "1", "Id": "b"})
        topic = await sns.create_topic("default")
        entries = (await sns.call("GetTopicAttributes", TopicArn=topic)).iterfind(".//{*}entry")
        policy = {key.text: value.text for key, value in entries}["Policy"]
        assert await sns.create_topic("default", Policy=json.loads(policy)) == topic

    simulate(test)


def test_a_repeated_subscription_can_format_its_policy_differently():
    async def test(sns):
        topic = await sns.create_topic("t")
        arn = await sns.subscribe_queue(topic, "q", FilterPolicy={"a": [1], "b": [2]})
        assert await sns.subscribe_queue(topic, "q", FilterPolicy='{"b":[2],"a":[1]}') == arn
        with pytest.raises(Rejected, match="different attributes"):
            await sns.subscribe_queue(topic, "q", FilterPolicy={"a": [True], "b": [2]})

    simulate(test)


@pytest.mark.parametrize(("conditions", "threads"), [(1, 0), (150, 1)])
def test_long_filter_policies_are_evaluated_in_a_thread_even_for_a_short_message(conditions, threads):
    async def test(sns):
        topic = await sns.create_topic("t")
        loop = asyncio.get_running_loop()
        for number in range(10):
            await sns.subscribe_queue(topic, f"q{number}", FilterPolicy={"a": [{"cidr": "10.0.0.0/24"}] * conditions})
        with patch.object(type(loop), "run_in_executor", wraps=loop.run_in_executor) as run_in_executor:
            await sns.publish(topic, "a")
        assert run_in_executor.call_count == threads

    simulate(test)


def test_wildcard_patterns_take_turns_and_reject_no_message():
    async def test(sns):
        topic = await sns.create_topic("t")
        loop = asyncio.get_running_loop()
        policy = {"a": [{"wildcard": f"*{'x' * 2000}{at}*"} for at in range(4)]}
        for number in range(10):
            await sns.subscribe_queue(topic, f"q{number}", FilterPolicy=policy, FilterPolicyScope="MessageBody")
        with patch.object(type(loop), "run_in_executor", wraps=loop.run_in_executor) as run_in_executor:
            await sns.publish(topic, '{"a": "%s"}' % ("x" * 200_000))
        assert run_in_executor.call_count > 1

    simulate(test)


def test_a_request_keeps_no_parsed_message_while_it_waits_for_its_second_turn():
    policy = {"FilterPolicy": '{"a": [{"wildcard": "*x*"}]}', "FilterPolicyScope": "MessageBody"}
    subscriptions = [Mock(id=name, protocol="sqs", attributes=policy) for name in "abc"]
    publication = Publication(Mock(text='{"a": "x"}', texts={}), [], "")
    turns = _match([publication], subscriptions, 4 << 20)
    assert [len(turns.gi_frame.f_locals["documents"]) for _ in turns] == [0, 1]
    assert publication.subscription_ids == ["a", "b", "c"]


def test_a_message_has_one_destination():
    async def test(sns):
        topic = await sns.create_topic("t")
        for other in ({"PhoneNumber": "+12025550100"}, {"TargetArn": await sns.create_topic("u")}):
            with pytest.raises(Rejected, match="only one of"):
                await sns.publish(topic, "a", **other)

    simulate(test)


@pytest.mark.parametrize(
    ("limit", "code"),
    [("FILTER_POLICIES_MAX", "FilterPolicyLimitExceeded"), ("LARGE_TOPIC_QUEUES_MAX", "InvalidParameter")],
)
def test_concurrent_subscriptions_stay_within_the_limits_of_a_topic(monkeypatch, limit, code):
    monkeypatch.setattr(commands, limit, 2)

    async def test(sns):
        topic = await sns.create_topic("t", MaximumMessageSize="300000")
        propose = sns.store.shard.propose

        async def propose_late(command):
            await asyncio.sleep(0.01)
            return await propose(command)

        sns.store.shard.propose = propose_late
        requests = (sns.subscribe_queue(topic, name, FilterPolicy='{"a": [1]}') for name in "pqr")
        assert sum(code in str(each) for each in await asyncio.gather(*requests, return_exceptions=True)) == 1
        assert len(sns.state.by_topic["t"]) == 2

    simulate(test)
