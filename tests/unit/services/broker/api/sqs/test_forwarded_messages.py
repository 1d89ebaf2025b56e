"""Messages that `TargetSender.send_to_sqs` delivers, compared with those of SendMessage."""

import random
from base64 import b64encode

import pytest

from cluster.delivery import DeliveryFailed, QueueTarget, SqsMessage, TargetSender
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.sim import SimDisk
from services.broker.queues.service import QueueService
from tests.unit.services.broker.api.sqs.test_handler import Client
from tests.unit.services.broker.queue_server import serving_queues

FIFO = {"FifoQueue": "true"}
ATTRIBUTES = {
    "text": ("String", "é"),
    "list": ("String.Array", '["a"]'),
    "count": ("Number.x", "1.5"),
    "data": ("Binary", b"\xff\x00"),
    "ascii": ("Binary", b"abc"),
}


class Deliveries:
    """A sender and an SQS client of one broker."""

    def __init__(self, served):
        runtime = Runtime(SystemClock(), SystemRandomness(), SimDisk(random.Random(1)), EventLoopNet())
        self.sender = TargetSender(runtime, (), [served.address], runtime.net)
        self.client = Client(served.node, served.service, has_users=False)
        self.client.caller.name = "root"

    async def create(self, name, **attributes):
        assert (await self.client.call("CreateQueue", QueueName=name, Attributes=attributes))[0] == 200

    async def send(self, name, *messages):
        await self.sender.send_to_sqs(name, messages, 10)

    async def receive(self, name):
        names = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
        _, output = await self.client.call("ReceiveMessage", QueueUrl=name, MaxNumberOfMessages=10, **names)
        return output.get("Messages", [])


@pytest.fixture
async def deliveries():
    async with serving_queues() as served:
        deliveries = Deliveries(served)
        yield deliveries
        await deliveries.sender.close()


def comparable(message):
    system = {name: value for name, value in message["Attributes"].items() if not name.endswith("Timestamp")}
    return {**message, "MessageId": None, "ReceiptHandle": None, "Attributes": system}


@pytest.mark.parametrize(
    ("suffix", "settings", "deduplication_id"),
    [("", {}, ""), (".fifo", FIFO, "d"), (".fifo", {**FIFO, "ContentBasedDeduplication": "true"}, "")],
)
async def test_a_message_equals_one_from_send_message(deliveries, suffix, settings, deduplication_id):
    for name in "ab":
        await deliveries.create(name + suffix, **settings)
    await deliveries.send("a" + suffix, SqsMessage("body é", ATTRIBUTES, "g", deduplication_id, "Root=1"))
    await deliveries.client.call(
        "SendMessage",
        QueueUrl="b" + suffix,
        MessageBody="body é",
        MessageGroupId="g",
        MessageDeduplicationId=deduplication_id or None,
        MessageSystemAttributes={"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
        MessageAttributes={
            name: {"DataType": kind, "BinaryValue": b64encode(value).decode()}
            if kind == "Binary"
            else {"DataType": kind, "StringValue": value}
            for name, (kind, value) in ATTRIBUTES.items()
        },
    )
    (forwarded,) = await deliveries.receive("a" + suffix)
    (direct,) = await deliveries.receive("b" + suffix)
    assert comparable(forwarded) == comparable(direct)


async def test_a_standard_queue_neither_orders_nor_deduplicates(deliveries):
    await deliveries.create("q")
    await deliveries.send("q", *(SqsMessage("same", {}, group, "d") for group in ("g", "g", "not valid")))
    assert [each["Attributes"].get("MessageGroupId") for each in await deliveries.receive("q")] == ["g", "g", None]


async def test_an_explicit_deduplication_id_takes_precedence_over_the_content(deliveries):
    await deliveries.create("q.fifo", **FIFO, ContentBasedDeduplication="true")
    await deliveries.send("q.fifo", *(SqsMessage("same", {}, "g", each) for each in ("a", "b", "b", "", "")))
    found = [each["Attributes"]["MessageDeduplicationId"] for each in await deliveries.receive("q.fifo")]
    assert (found[:2], len(found)) == (["a", "b"], 3)


async def test_the_queue_delay_applies(deliveries):
    await deliveries.create("q", DelaySeconds="900")
    await deliveries.send("q", SqsMessage("a", {}))
    _, output = await deliveries.client.call("GetQueueAttributes", QueueUrl="q", AttributeNames=["All"])
    assert output["Attributes"]["ApproximateNumberOfMessagesDelayed"] == "1"


async def test_an_invalid_message_fails_the_whole_batch_permanently(deliveries):
    await deliveries.create("q.fifo", **FIFO, MaximumMessageSize="1024")
    valid = SqsMessage("a", {}, "g", "d")
    for changes in (
        {"group": ""},
        {"deduplication_id": ""},
        {"body": ""},
        {"body": "\x00"},
        {"body": "\ud800"},
        {"attributes": {"a": ("String", "x" * 1024)}},
        {"attributes": {"a": ("String", b"\xff")}},
        {"attributes": {"a": ("Number", "x")}},
        {"attributes": dict.fromkeys("abcdefghijk", ("String", "x"))},
    ):
        with pytest.raises(DeliveryFailed) as failure:
            await deliveries.send("q.fifo", valid, valid._replace(**changes))
        assert (failure.value.retryable, failure.value.is_target_missing) == (False, False), changes
    assert await deliveries.receive("q.fifo") == []


async def test_a_missing_queue_is_reported(deliveries):
    with pytest.raises(DeliveryFailed) as failure:
        await deliveries.send("absent", SqsMessage("a", {}))
    assert failure.value.is_target_missing


async def test_a_message_id_replaces_the_deduplication_id_except_for_receivers(deliveries):
    await deliveries.create("q.fifo", **FIFO)
    await deliveries.send("q.fifo", *(SqsMessage(each, {}, "g", "same", message_id=each) for each in "aab"))
    received = [
        (each["Body"], each["Attributes"]["MessageDeduplicationId"]) for each in await deliveries.receive("q.fifo")
    ]
    assert received == [("a", "same"), ("b", "same")]


async def test_stale_settings_reject_no_delivery(deliveries, monkeypatch):
    await deliveries.create("stale", MaximumMessageSize="1024")
    await deliveries.create("q")
    with monkeypatch.context() as patch:
        patch.setattr(QueueService, "get_cached_queue", lambda service, _: service.get_queue("stale"))
        await deliveries.send("q", SqsMessage("a" * 2000, {}))
        await deliveries.sender.send(QueueTarget("q"), "1", b"b" * 2000, 10, sqs_rules=True)
    assert [each["Body"] for each in await deliveries.receive("q")] == ["a" * 2000, "b" * 2000]
