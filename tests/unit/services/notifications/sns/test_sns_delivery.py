"""Deliveries: retries, dead letters, deduplication, deleted subscriptions, and the removal of finished messages."""

import asyncio
import json
from itertools import pairwise
from unittest.mock import patch

import msgspec
import pytest

from cluster.delivery import DeliveryFailed, TargetSender
from net.http import HttpServer, Response
from services.notifications.sns import dispatcher, signing, state
from services.notifications.sns.delivery_policy import POLICY_CHARACTERS_MAX
from services.notifications.sns.records import Subscription
from services.notifications.sns.state import DEDUPLICATION, MESSAGE_BYTES, RECORD_BYTES_MIN, SnsState
from tests.unit.services.notifications.sns.harness import Rejected, queue_arn, simulate

REDRIVE = {"deadLetterTargetArn": queue_arn("dead")}


def stored_kinds(sns):
    return {key[:1] for key, _ in sns.state.scan(b"", b"\xff")}


def test_http_retries_follow_the_policy_and_end_in_the_dead_letter_queue():
    async def test(sns):
        topic = await sns.create_topic("t")
        for path in ("503", "404", "200"):
            url = f"http://ann:p%40ss@hook/{path}"
            await sns.subscribe(topic, "http", url, RawMessageDelivery="true", RedrivePolicy=REDRIVE)
        await sns.publish(topic, "a")
        await sns.drain()
        times_s = [time_s for time_s, _, _ in sns.requests["/503"]]
        assert [round(later - earlier) for earlier, later in pairwise(times_s)] == [20, 20, 20]
        assert len(sns.requests["/404"]) == len(sns.requests["/200"]) == 1
        assert sns.requests["/200"][0][1]["Authorization"] == "Basic YW5uOnBAc3M="
        assert sns.bodies("dead") == ["a", "a"]
        listing = await sns.call("ListSubscriptions")
        assert {each.text.partition("@")[0] for each in listing.iterfind(".//{*}Endpoint")} == {"http://ann:****"}

    simulate(test)


def test_the_error_of_a_dead_letter_is_logged_and_not_attached(monkeypatch):
    reasons = []
    monkeypatch.setattr(dispatcher._log, "warning", lambda _, extra: reasons.append(extra["reason"]))

    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe(topic, "http", "http://hook/404", RawMessageDelivery="true", RedrivePolicy=REDRIVE)
        await sns.publish(topic, "text")
        await sns.drain()
        (message,) = sns.queues["dead"]
        assert (message.body, message.attributes) == ("text", {})
        assert reasons == ["HTTP 404"]

    simulate(test)


def test_a_hanging_endpoint_and_a_retry_delay_no_other_delivery():
    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe(topic, "http", "http://hook/hang")
        await sns.subscribe(topic, "http", "http://hook/503")
        await sns.subscribe_queue(topic, "q")
        for number in range(40):
            await sns.publish(topic, str(number))
            await asyncio.sleep(0.01)
        await asyncio.sleep(1)
        assert len(sns.requests["/hang"]) == 16
        assert sns.bodies("q") == [*map(str, range(40))]
        assert len(sns.requests["/503"]) == 40

    simulate(test)


def test_an_invalid_message_is_dead_lettered_alone_and_a_missing_queue_discards():
    async def test(sns):
        topic = await sns.create_topic("t")
        kept = await sns.subscribe_queue(topic, "q")
        missing = await sns.subscribe_queue(topic, "missing")
        await sns.subscribe(topic, "sqs", queue_arn("missing-2"), RedrivePolicy=REDRIVE)
        sns.is_broker_down = True
        for text in ("a", "b", "invalid", "c"):
            await sns.publish(topic, text)
        await asyncio.sleep(600)
        assert sns.state.backlogs[kept[-36:]].error == "UNAVAILABLE"
        sns.is_broker_down = False
        await sns.drain()
        assert sns.bodies("q") == ["a", "b", "c"]
        assert [json.loads(each)["Message"] for each in sns.bodies("dead")] == ["a", "b", "invalid", "c"]
        assert [sns.state.backlogs[each[-36:]].discarded for each in (kept, missing)] == [1, 4]

    simulate(test)


def test_messages_outlive_their_topic_and_a_restart_and_are_then_removed():
    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe_queue(topic, "q")
        await sns.subscribe_queue(topic, "small")
        await sns.subscribe(topic, "http", "http://hook/hang", RawMessageDelivery="true", RedrivePolicy=REDRIVE)
        sns.dispatcher.cancel()
        for number in range(100):
            await sns.publish(topic, str(number))
        await sns.call("DeleteTopic", TopicArn=topic)
        await sns.publish(await sns.create_topic("t"), "for no subscription")
        sns.state.write_batch()
        reloaded = SnsState(sns.state.engine)
        for name in ("topics", "subscriptions", "backlogs", "by_topic", "last_sequence", "_definition_bytes"):
            assert getattr(reloaded, name) == getattr(sns.state, name)
        backlog_bytes = sns.state.live_bytes()
        sns.dispatcher = sns.start_dispatcher()
        await sns.drain()
        assert sns.bodies("q") == sns.bodies("small") == sns.bodies("dead") == [*map(str, range(100))]
        assert len(sns.requests["/hang"]) == 16
        assert stored_kinds(sns) - {MESSAGE_BYTES} == {b"t", b"q", b"k"}
        assert sns.state.live_bytes() == RECORD_BYTES_MIN < backlog_bytes - 100 * 50

    simulate(test)


def test_a_rejected_unsubscribe_confirmation_does_not_fail_the_remaining_messages():
    async def test(sns):
        topic = await sns.create_topic("t")
        received = []
        await sns.subscribe(topic, "http", "http://h/500")
        for number in range(100):
            await sns.publish(topic, str(number))
        await asyncio.sleep(5)

        async def send(target, _message_id, body, _timeout_s, headers, admit):
            if dict(headers)["x-amz-sns-message-type"] != "Notification":
                raise DeliveryFailed("HTTP 400", retryable=False)
            await asyncio.sleep(0.1)
            received.append(json.loads(body)["Message"])

        sns.send = send
        await sns.follow(json.loads(sns.requests["/500"][0][2])["UnsubscribeURL"])
        await sns.drain()
        assert sorted(map(int, received)) == list(range(100))

    simulate(test)


@pytest.mark.parametrize("queue", ["three.fifo", "missing.fifo"])
def test_the_accepted_part_of_a_batch_is_recorded_while_the_queue_is_full(queue):
    async def test(sns):
        topic = await sns.create_topic("t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
        arn = await sns.subscribe_queue(topic, queue, RedrivePolicy={"deadLetterTargetArn": queue_arn("three.fifo")})
        sns.dispatcher.cancel()
        for number in range(10):
            await sns.publish(topic, str(number), MessageGroupId="g")
        sns.dispatcher = sns.start_dispatcher()
        await asyncio.sleep(10)
        assert (sns.bodies("three.fifo"), sns.state.backlogs[arn[-36:]].pending) == (["0", "1", "2"], 7)

    simulate(test)


@pytest.mark.parametrize(("scope", "expected"), [("Topic", ["a", "d"]), ("MessageGroup", ["a", "c", "d"])])
def test_a_fifo_topic_deduplicates_for_five_minutes(scope, expected):
    async def test(sns):
        async def publish(text, group="g"):
            return await sns.publish(topic, text, MessageGroupId=group, MessageDeduplicationId="id")

        topic = await sns.create_topic("t.fifo", FifoTopic="true", FifoThroughputScope=scope)
        await sns.subscribe_queue(topic, "q.fifo")
        first = await publish("a")
        await asyncio.sleep(295)
        assert await publish("b") == first
        await publish("c", "other")
        await asyncio.sleep(1200)
        assert await publish("d") != first
        await sns.drain()
        assert sns.bodies("q.fifo") == expected
        assert len({each.message_id for each in sns.queues["q.fifo"]}) == len(expected)
        assert len([*sns.state.scan(DEDUPLICATION, DEDUPLICATION + b"\xff")]) == 1

    simulate(test)


def test_each_protocol_gets_its_text_and_only_after_its_confirmation():
    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe(topic, "sms", "+1-555-0100")
        await sns.subscribe(topic, "email", "ann@example.test")
        await sns.subscribe_queue(topic, "q", FilterPolicy={"for": ["sqs"]}, FilterPolicyScope="MessageBody")
        await sns.publish(topic, "early")
        await sns.drain()
        (confirmation,) = (text for recipient, _, text in sns.mail if "@" in recipient)
        await sns.follow(confirmation.split()[-1])
        sns.mail.clear()
        texts = {"default": "all", "sms": "short", "sqs": '{"for": "sqs"}'}
        await sns.publish(topic, json.dumps(texts), MessageStructure="json")
        await sns.drain()
        assert {recipient: text.split("\n")[0] for recipient, _, text in sns.mail} == {
            "+15550100": "short",
            "ann@example.test": "all",
        }
        assert sns.bodies("q") == [texts["sqs"]]

    simulate(test)


def test_a_full_disk_rejects_new_data_but_not_deletions():
    async def test(sns):
        topic = await sns.create_topic("t")
        subscription = await sns.subscribe_queue(topic, "q")
        sns.full_disk = "the disk is full"
        for request in (sns.publish(topic, "a"), sns.create_topic("u"), sns.subscribe_queue(topic, "r")):
            with pytest.raises(Rejected, match=r"InternalError: .*the disk is full"):
                await request
        await sns.call("Unsubscribe", SubscriptionArn=subscription)
        await sns.call("DeleteTopic", TopicArn=topic)
        assert not stored_kinds(sns)

    simulate(test)


def test_concurrent_deliveries_generate_one_key(monkeypatch):
    keys = [signing.generate_key()]
    monkeypatch.setattr(signing, "generate_key", keys.pop)

    async def test(sns):
        topic = await sns.create_topic("t")
        for number in range(5):
            await sns.subscribe(topic, "sqs", queue_arn(number))
        await sns.publish(topic, "a")
        await sns.drain()
        assert len(sns.queues) == 5

    simulate(test)


def test_messages_that_a_queue_would_reject_are_adapted():
    async def test(sns):
        topic = await sns.create_topic("t")
        policy = {"FilterPolicy": {"k": ["v"]}, "FilterPolicyScope": "MessageBody"}
        filtered = await sns.subscribe_queue(topic, "filtered", **policy)
        assert await sns.subscribe(topic, "sqs", "arn:aws:sqs:us-east-1:123456789012:filtered") == filtered
        await sns.subscribe_queue(topic, "raw", RedrivePolicy=REDRIVE)
        await sns.subscribe(topic, "sqs", queue_arn("wrapped"))
        fields = {"Name": "AWS.SNS.SMS.SMSType", "Value.DataType": "String", "Value.StringValue": "Transactional"}
        attribute = {f"MessageAttributes.entry.1.{name}": value for name, value in fields.items()}
        texts = [r'{"k": "v", "cut": "\ud83d", "huge": [1e999, ' + "9" * 5000 + "]}", "invalid", "\uffff"]
        for text in texts:
            await sns.publish(topic, text, **attribute)
        await sns.drain()
        assert [(each.body, each.attributes) for each in sns.queues["filtered"]] == [(texts[0], {})]
        assert [json.loads(each)["Message"] for each in sns.bodies("dead")] == ["invalid"]
        assert [json.loads(each)["Message"] for each in sns.bodies("wrapped") if each.isascii()] == texts

    simulate(test)


def test_a_new_redrive_policy_ends_the_wait_for_a_full_queue():
    async def test(sns):
        topic = await sns.create_topic("t")
        arn = await sns.subscribe_queue(topic, "missing", RedrivePolicy={"deadLetterTargetArn": queue_arn("full")})
        await sns.publish(topic, "a")
        await asyncio.sleep(60)
        change = {"AttributeName": "RedrivePolicy", "AttributeValue": json.dumps(REDRIVE)}
        await sns.call("SetSubscriptionAttributes", SubscriptionArn=arn, **change)
        await sns.drain()
        assert sns.bodies("dead") == ["a"]

    simulate(test)


def test_a_message_whose_document_is_too_large_is_dead_lettered_as_raw_text():
    async def test(sns):
        topic = await sns.create_topic("t", MaximumMessageSize=1 << 20)
        await sns.subscribe(topic, "sqs", queue_arn("q"), RedrivePolicy=REDRIVE)
        await sns.publish(topic, "a" * (1 << 20))
        await sns.drain()
        assert [*map(len, sns.bodies("dead"))] == [1 << 20]

    simulate(test)


def test_a_new_subscription_of_a_fifo_queue_follows_the_backlog_of_the_deleted_one():
    async def test(sns):
        topic = await sns.create_topic("t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
        sns.is_broker_down = True
        for first in (0, 150, 300):
            subscription = await sns.subscribe_queue(topic, "q.fifo")
            for number in range(first, first + 150):
                await sns.publish(topic, str(number), MessageGroupId="g")
            await asyncio.sleep(10)
            await sns.call("Unsubscribe", SubscriptionArn=subscription)
        sns.is_broker_down = False
        await sns.drain()
        assert sns.bodies("q.fifo") == [*map(str, range(450))]

    simulate(test)


def test_a_deleted_subscription_waits_for_a_full_dead_letter_queue_until_it_has_a_successor():
    async def test(sns):
        topic = await sns.create_topic("t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
        arn = await sns.subscribe_queue(topic, "q.fifo", RedrivePolicy={"deadLetterTargetArn": queue_arn("full.fifo")})
        for text in ("a", "invalid", "b"):
            await sns.publish(topic, text, MessageGroupId="g")
        await sns.call("Unsubscribe", SubscriptionArn=arn)
        await asyncio.sleep(60)
        assert sns.state.pending_deliveries
        await sns.subscribe_queue(topic, "q.fifo")
        await sns.drain()
        assert sns.bodies("q.fifo") == ["a", "b"]

    simulate(test)


@pytest.mark.parametrize("unsubscribes", [False, True])
def test_a_backlog_keeps_the_delivery_policy_of_its_deleted_topic(unsubscribes):
    async def test(sns):
        defaults = {
            "defaultRequestPolicy": {"headerContentType": "application/json"},
            "defaultThrottlePolicy": {"maxReceivesPerSecond": 1},
        }
        topic = await sns.create_topic("t", DeliveryPolicy={"http": defaults})
        subscription = await sns.subscribe(topic, "http", "http://a/200")
        for number in range(10):
            await sns.publish(topic, str(number))
        if unsubscribes:
            await sns.call("Unsubscribe", SubscriptionArn=subscription)
        await sns.call("DeleteTopic", TopicArn=topic)
        await sns.create_topic("t", DeliveryPolicy={"http": {"disableSubscriptionOverrides": True}})
        await sns.drain()
        times_s, headers, _ = zip(*sns.requests["/200"][:10], strict=True)
        assert [each["Content-Type"] for each in headers] == ["application/json"] * 10
        assert times_s[-1] - times_s[0] > 8

    simulate(test)


def test_the_longest_delivery_policies_work():
    def longest(policy):
        text = json.dumps(policy, separators=",:")
        return text.replace("=", "=" + "a" * 40).ljust(POLICY_CHARACTERS_MAX)

    async def test(sns):
        request = {"headerContentType": "text/plain; charset="}
        topic = await sns.create_topic("t", DeliveryPolicy=longest({"http": {"defaultRequestPolicy": request}}))
        arn = await sns.subscribe(topic, "http", "http://a/200", DeliveryPolicy=longest({"requestPolicy": request}))
        await sns.call("GetTopicAttributes", TopicArn=topic)
        await sns.call("GetSubscriptionAttributes", SubscriptionArn=arn)
        await sns.publish(topic, "a")
        await sns.call("Unsubscribe", SubscriptionArn=arn)
        await sns.drain()
        types = [headers["x-amz-sns-message-type"] for _, headers, _ in sns.requests["/200"]]
        assert types == ["Notification"]

    simulate(test)


def test_content_based_deduplication_covers_the_texts_of_protocols():
    async def test(sns):
        topic = await sns.create_topic("t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
        await sns.subscribe_queue(topic, "q.fifo")
        for text in "aba":
            message = json.dumps({"default": "same", "sqs": text})
            await sns.publish(topic, message, MessageStructure="json", MessageGroupId="g")
        await sns.drain()
        assert sns.bodies("q.fifo") == ["a", "b"]

    simulate(test)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_pause_of_the_process_uses_up_no_attempt(is_deleted):
    async def test(sns):
        async def handle(request):
            if pauses_s:
                sns.world.host("client").pause()
                asyncio.get_running_loop().call_later(pauses_s.pop(), sns.world.host("client").resume)
            await asyncio.sleep(1)
            return Response(200)

        async def serve(runtime):
            await HttpServer(runtime.net, runtime.clock, "hook:80", handle).start()
            await asyncio.Event().wait()

        async def send(target, message_id, body, timeout_s, headers, admit):
            await sender.send(target, message_id, body, timeout_s, headers, admit=admit)
            acknowledged.append(int(json.loads(body)["Message"]))

        topic = await sns.create_topic("t")
        pauses_s = [20]
        acknowledged = []
        sns.world.host("hook").boot(serve)
        policy = {"healthyRetryPolicy": {"numRetries": 0}}
        arn = await sns.subscribe(topic, "http", "http://hook/200", DeliveryPolicy=policy)
        await sns.drain()
        sns.dispatcher.cancel()
        for number in range(20):
            await sns.publish(topic, str(number))
        if is_deleted:
            await sns.call("Unsubscribe", SubscriptionArn=arn)
        sender = TargetSender(sns.runtime, (), (), sns.runtime.net)
        sns.send = send
        sns.dispatcher = sns.start_dispatcher()
        await sns.drain()
        await sender.close()
        assert sorted(acknowledged) == list(range(20))

    simulate(test)


@pytest.mark.parametrize("path", ["503", "hang"])
def test_a_subscription_that_waits_for_a_retry_or_a_response_is_not_polled(path):
    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe(topic, "http", f"http://a/{path}")
        await sns.publish(topic, "a")
        await asyncio.sleep(1)
        with patch.object(sns.state, "scan", wraps=sns.state.scan) as scan:
            await asyncio.sleep(10)
        assert not scan.called
        await sns.drain()
        assert len(sns.requests[f"/{path}"]) == 4

    simulate(test)


def test_a_retry_follows_a_step_of_the_clock():
    async def test(sns):
        topic = await sns.create_topic("t")
        policy = {"healthyRetryPolicy": {"numRetries": 1, "minDelayTarget": 3000, "maxDelayTarget": 3000}}
        await sns.subscribe(topic, "http", "http://a/503", DeliveryPolicy=policy)
        await sns.publish(topic, "a")
        await asyncio.sleep(5)
        sns.store.wall_s = lambda: sns.runtime.clock.wall_s() + 3000
        await asyncio.sleep(2)
        assert len(sns.requests["/503"]) == 2

    simulate(test)


def test_a_deleted_subscription_keeps_the_largest_delivery_policy_without_growing():
    counts = dict.fromkeys(("numMaxDelayRetries", "numNoDelayRetries", "numMinDelayRetries"), 10)
    retries = {"minDelayTarget": 10, "maxDelayTarget": 20, "numRetries": 100, "backoffFunction": "exponential"} | counts
    policy = {
        "defaultHealthyRetryPolicy": retries,
        "defaultSicklyRetryPolicy": retries,
        "defaultThrottlePolicy": {"maxReceivesPerSecond": 2**31 - 1},
        "defaultRequestPolicy": {"headerContentType": "application/x-www-form-urlencoded; charset=" + "x" * 40},
    }

    async def test(sns):
        topic = await sns.create_topic("t", DeliveryPolicy={"http": policy})
        await sns.subscribe(topic, "http", "http://hook/500")
        await sns.publish(topic, "pending")
        (live,) = sns.state.subscriptions.values()
        expected = sns.state.delivery_policy(live)
        await sns.call("DeleteTopic", TopicArn=topic)
        (deleted,) = sns.state.subscriptions.values()
        assert sns.state.delivery_policy(deleted) == expected
        assert len(msgspec.msgpack.encode(deleted)) <= state._size(deleted) <= state._size(live)

    simulate(test)


def test_only_the_last_target_of_a_redrive_policy_is_converted():
    policy = f'{{"deadLetterTargetArn": 1, "other": [1e999], "deadLetterTargetArn": "{queue_arn("dead")}"}}'
    subscription = Subscription("id", "topic", "sqs", "queue", "", "", attributes={"RedrivePolicy": policy})
    assert subscription.dead_letter_queue == "dead"
