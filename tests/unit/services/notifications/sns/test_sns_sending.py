"""The memory, requests and CPU time that deliveries take, and how subscriptions share them."""

import asyncio
import gc
import json
from itertools import pairwise
from unittest.mock import patch
from weakref import WeakValueDictionary

import pytest

from cluster.delivery import DeliveryFailed
from services.notifications.sns import retrying, sending
from services.notifications.sns.rendering import Rendering
from tests.unit.services.notifications.sns.harness import queue_arn, simulate

REDRIVE = {"deadLetterTargetArn": queue_arn("dead")}


def live_requests():
    return sum(isinstance(each, sending.HttpRequest) for each in gc.get_objects())


def test_many_subscriptions_resume_gradually_and_share_the_rate_of_retries(monkeypatch):
    async def test(sns):
        sns.dispatcher.cancel()
        topic = await sns.create_topic("t")
        sns.is_broker_down = True
        for number in range(100):
            await sns.subscribe_queue(topic, f"q{number}")
        await sns.publish(topic, "a")
        with patch.object(sns.state, "first_attempts", wraps=sns.state.first_attempts) as select:
            sns.dispatcher = sns.start_dispatcher()
            counts = [0]
            while counts[-1] < 100:
                await asyncio.sleep(0)
                counts.append(select.call_count)
        assert max(after - before for before, after in pairwise(counts)) <= 10
        await asyncio.sleep(100)
        with patch.object(sns, "send_to_sqs", wraps=sns.send_to_sqs) as send:
            await asyncio.sleep(20)
        assert 0 < send.call_count < 20 * 10
        sns.is_broker_down = False
        await sns.drain()
        assert all(sns.bodies(f"q{number}") == ["a"] for number in range(100))

    monkeypatch.setattr(retrying, "RETRYING_TASKS_MAX", 5)
    simulate(test)


def test_a_slow_broker_gets_more_time_for_each_attempt():
    async def test(sns):
        send = sns.send_to_sqs
        timeouts_s = []

        async def send_to_sqs(queue, messages, timeout_s):
            timeouts_s.append(timeout_s)
            await asyncio.sleep(min(timeout_s, 12))
            if timeout_s < 12:
                raise DeliveryFailed("no response", retryable=True)
            await send(queue, messages, timeout_s)

        topic = await sns.create_topic("t")
        await sns.subscribe_queue(topic, "q")
        sns.send_to_sqs = send_to_sqs
        await sns.publish(topic, "a")
        await asyncio.sleep(60)
        assert (sns.bodies("q"), timeouts_s) == (["a"], [5, 10, 20])

    simulate(test)


@pytest.mark.parametrize("size", [1000, 100_000, 250_000])
def test_an_endpoint_that_hangs_does_not_delay_a_queue(size):
    """The endpoint's backlog outgrows the budget at the largest size, and its requests time out and are retried."""

    async def test(sns):
        topic = await sns.create_topic("t")
        await sns.subscribe(topic, "http", "http://hook/hang")
        await sns.subscribe_queue(topic, "q")
        for _ in range(300):
            await sns.publish(topic, "x" * size)
            await asyncio.sleep(0.2)
            assert len(sns.queues.pop("q")) == 1
        assert sns.state.pending_deliveries == 300

    simulate(test)


def test_large_requests_wait_for_the_memory_of_other_endpoints(monkeypatch):
    async def test(sns):
        large = await sns.create_topic("large")
        small = await sns.create_topic("small")
        for number in range(5):
            await sns.subscribe(large, "http", f"http://{number}:a@hook/hang")
        await sns.subscribe_queue(large, "q")
        await sns.subscribe(small, "http", "http://hook/200")
        await sns.drain()
        sns.requests.clear()
        await sns.publish(large, "x" * 100_000)
        await asyncio.gather(*(sns.publish(small, "a" * 5000) for _ in range(50)))
        await asyncio.sleep(1)
        assert len(sns.requests["/hang"]) in (2, 3)  # Two fit, and one more can start before they are counted.
        assert len(sns.requests["/200"]) == 50
        assert live_requests() == len(sns.requests["/hang"])
        await asyncio.sleep(61)
        assert len(sns.requests["/hang"]) >= 5
        assert len(sns.bodies("q")) == 1

    monkeypatch.setattr(sending, "REQUESTS_BYTES_MAX", 250_000)
    simulate(test)


@pytest.mark.parametrize(
    ("protocol", "endpoint"),
    [("sqs", queue_arn("full")), ("sqs", queue_arn("q")), ("http", "http://hook/404")],
    ids=["full queue", "converted dead letter", "dead letter of an endpoint"],
)
def test_messages_take_no_memory_while_a_queue_is_full(monkeypatch, protocol, endpoint):
    class Body(str):  # noqa: SLOT000
        """A text that can be weakly referenced."""

    bodies = WeakValueDictionary()
    render = Rendering.body

    def body(*arguments):
        text = Body(render(*arguments))
        bodies[id(text)] = text
        return text

    async def test(sns):
        send = sns.send_to_sqs
        is_full = True

        async def send_to_sqs(queue, messages, timeout_s):
            if is_full and (queue == "us-east-1:full" or messages[0].body != "invalid"):
                raise DeliveryFailed("RESOURCE_EXHAUSTED", retryable=True, is_target_full=True)
            await send("q" if queue == "us-east-1:full" else queue, messages, timeout_s)

        sns.send_to_sqs = send_to_sqs
        topics = [await sns.create_topic(f"t{number}") for number in range(10)]
        for topic in topics:
            await sns.subscribe(topic, protocol, endpoint, RawMessageDelivery="true", RedrivePolicy=REDRIVE)
        for topic in topics:
            await sns.publish(topic, "invalid")
        await asyncio.sleep(10)
        assert (sns.state.pending_deliveries, len(bodies)) == (10, 0)
        assert not live_requests()
        is_full = False
        await sns.drain()
        assert [json.loads(each)["Message"] for each in sns.bodies("dead")] == ["invalid"] * 10
        assert all("Signature" in json.loads(each) for each in sns.bodies("dead"))

    monkeypatch.setattr(Rendering, "body", body)
    simulate(test)


def test_a_dead_letter_that_waits_for_its_conversion_follows_a_new_redrive_policy(monkeypatch):
    async def test(sns):
        send = sns.send_to_sqs
        topic = await sns.create_topic("t")

        async def send_to_sqs(queue, messages, timeout_s):
            await asyncio.sleep(0 if messages[0].body == "invalid" else 4)
            await send(queue, messages, timeout_s)

        sns.send_to_sqs = send_to_sqs
        arns = [await sns.subscribe_queue(topic, name, RedrivePolicy=REDRIVE) for name in "ab"]
        await sns.publish(topic, "invalid")
        await asyncio.sleep(2)
        policy = json.dumps({"deadLetterTargetArn": queue_arn("new")})
        for arn in arns:
            await sns.call(
                "SetSubscriptionAttributes", SubscriptionArn=arn, AttributeName="RedrivePolicy", AttributeValue=policy
            )
        await sns.drain()
        assert (len(sns.bodies("dead")), len(sns.bodies("new"))) == (1, 1)

    monkeypatch.setattr(sending, "REQUESTS_BYTES_MAX", sending.QUEUE_REQUEST_BYTES)
    simulate(test)


@pytest.mark.parametrize(("size", "requests"), [(100_000, 3), (1, 7)])
def test_a_fan_out_limits_its_requests(monkeypatch, size, requests):
    async def test(sns):
        send = sns.send_to_sqs
        running = set()
        most = [0]

        async def send_to_sqs(queue, messages, timeout_s):
            running.add(queue)
            most[0] = max(most[0], len(running))
            await asyncio.sleep(1)
            running.remove(queue)
            await send(queue, messages, timeout_s)

        topic = await sns.create_topic("t")
        other = await sns.create_topic("other")
        sns.send_to_sqs = send_to_sqs
        for number in range(50):
            await sns.subscribe_queue(topic, f"q{number}")
        await sns.subscribe_queue(other, "other")
        await sns.publish(topic, "x" * size)
        await asyncio.sleep(0.5)
        await sns.publish(other, "a")
        await sns.drain()
        assert (most[0], [len(each) for each in sns.queues.values()]) == (requests, [1] * 51)

    monkeypatch.setattr(sending, "REQUESTS_BYTES_MAX", 1 << 20)
    simulate(test)


def test_invalid_messages_are_not_rendered_again_for_each_of_their_predecessors():
    async def test(sns):
        sns.dispatcher.cancel()
        topic = await sns.create_topic("t")
        await sns.subscribe_queue(topic, "q")
        for text in ["invalid"] * 100 + ["valid"] * 300:
            await sns.publish(topic, text)
        with patch.object(sns, "send_to_sqs", wraps=sns.send_to_sqs) as send:
            sns.dispatcher = sns.start_dispatcher()
            await sns.drain()
        sizes = [len(call.args[1]) for call in send.call_args_list]
        assert sum(sizes) < 1000
        assert 100 in sizes[-3:]
        assert sns.bodies("q") == ["valid"] * 300

    simulate(test)


def test_retries_have_one_message_and_do_not_delay_other_queues():
    async def test(sns):
        send = sns.send_to_sqs
        sizes = []

        async def send_to_sqs(queue, messages, timeout_s):
            if queue != "us-east-1:healthy":
                sizes.append(len(messages))
                await asyncio.sleep(timeout_s)
                raise DeliveryFailed("no response", retryable=True)
            await send(queue, messages, timeout_s)

        sns.dispatcher.cancel()
        topic = await sns.create_topic("t")
        other = await sns.create_topic("other")
        sns.send_to_sqs = send_to_sqs
        for number in range(20):
            await sns.subscribe_queue(topic, f"q{number}")
        await sns.subscribe_queue(other, "healthy")
        for _ in range(10):
            await sns.publish(topic, "a")
        sns.dispatcher = sns.start_dispatcher()
        await asyncio.sleep(30)
        assert (sizes.count(10), set(sizes)) == (20, {1, 10})
        for number in range(1, 10):
            await sns.publish(other, "b")
            await asyncio.sleep(0.5)
            assert len(sns.bodies("healthy")) == number

    simulate(test)


def test_a_request_that_waited_for_memory_follows_the_changes_of_its_subscription(monkeypatch):
    async def test(sns):
        slow = await sns.create_topic("slow")
        topic = await sns.create_topic("t")
        await sns.subscribe(slow, "http", "http://hook/hang")
        arn = await sns.subscribe(topic, "http", "http://hook/500")
        await sns.drain()
        sns.requests.clear()
        for each in (slow, topic):
            await sns.publish(each, "x" * 100_000)
            await asyncio.sleep(1)
        policy = json.dumps({"requestPolicy": {"headerContentType": "text/csv"}})
        for name, value in (("RawMessageDelivery", "true"), ("DeliveryPolicy", policy)):
            await sns.call("SetSubscriptionAttributes", SubscriptionArn=arn, AttributeName=name, AttributeValue=value)
        await sns.call("DeleteTopic", TopicArn=topic)
        await sns.drain()
        assert [(len(body), head["Content-Type"]) for _, head, body in sns.requests["/500"]] == [(100_000, "text/csv")]

    monkeypatch.setattr(sending, "REQUESTS_BYTES_MAX", 150_000)
    simulate(test)


def test_subscriptions_share_a_signature_until_all_have_received_their_messages():
    async def test(sns):
        topic = await sns.create_topic("t")
        signer = await sns.store.signer()
        for number in range(30):
            await sns.subscribe(topic, "sqs", queue_arn(f"q{number}"))
        with patch.object(signer, "_key", wraps=signer._key) as key:
            await sns.publish(topic, "a")
            await sns.drain()
        assert (key.sign.call_count, len(sns.queues), signer._recent) == (1, 30, {})

    simulate(test)
