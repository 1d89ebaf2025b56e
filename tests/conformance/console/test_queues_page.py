"""The pages for queues and their messages."""

import json
from contextlib import closing

import botocore.session
import pytest
import urllib3

from tests.conformance.console.stores import console_request
from tests.conformance.console.tab import MARKUP

STATES, RECEIVES, BODIES = (f".data-list td:nth-child({column})" for column in (2, 4, 6))


@pytest.fixture
def sqs(variables):
    client = botocore.session.get_session().create_client(
        "sqs",
        region_name="us-east-1",
        endpoint_url=variables["AWS_ENDPOINT_URL_SQS"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )
    with closing(client):
        yield client


@pytest.fixture
def request_queue(variables):
    """Sends a request to the JSON form of the gRPC API."""
    address = variables["ORRERY_BROKER_ENDPOINTS"].split(",")[0]

    def request(method, path, **body):
        response = urllib3.request(method, f"http://{address}/v1/broker/queues/{path}", json=body, timeout=60)
        assert response.status == 200, response.data
        return response.json()

    return request


def receive(sqs, url, **options):
    options = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], "WaitTimeSeconds": 20} | options
    (message,) = sqs.receive_message(QueueUrl=url, **options)["Messages"]
    return message


async def open_queue(tab, queue):
    await tab.click("#navigation a", "Queues")
    await tab.enter("contains", queue)
    await tab.expect(".data-list td:first-child", queue)
    await tab.click(".data-list a", queue)
    await tab.expect_text(".summary", "Ready")


async def test_messages_are_shown_without_being_received_and_purged(tab, sqs):
    url = sqs.create_queue(QueueName="viewed")["QueueUrl"]
    bodies = [f"body {number}." for number in range(60)]
    for start in range(0, 60, 10):
        entries = [{"Id": str(at), "MessageBody": body} for at, body in enumerate(bodies[start : start + 10])]
        sqs.send_message_batch(QueueUrl=url, Entries=entries)
    attributes = {"price": {"DataType": "Number", "StringValue": "12345678901234567890"}}
    sent = sqs.send_message(QueueUrl=url, MessageBody=MARKUP, DelaySeconds=900, MessageAttributes=attributes)
    receive(sqs, url, VisibilityTimeout=900)
    await tab.click("#navigation a", "Queues")
    await tab.enter("contains", "viewed")
    await tab.expect(".data-list td:nth-child(-n+7)", "viewed", "Standard", "59", "1", "1", "0", "0")
    await tab.click(".data-list a", "viewed")
    await tab.expect(BODIES, *bodies[:50])
    await tab.click(".data-list button", "Next")
    await tab.expect(BODIES, *bodies[50:], MARKUP)
    await tab.click(BODIES, MARKUP)
    await tab.expect(".headers > *", "price (Number)", "12345678901234567890")
    await tab.expect(".value pre", MARKUP)
    for part, body in (("y 59", bodies[59]), ("price=123", MARKUP), ("y 7", bodies[7]), (sent["MessageId"], MARKUP)):
        await tab.enter("contains", part)
        await tab.expect(BODIES, body)
    await tab.enter("contains", "")
    await tab.enter("state", "leased")
    await tab.expect(f"{STATES}, {RECEIVES}, {BODIES}", "In flight", "1", bodies[0])
    following = receive(sqs, url)
    assert (following["Body"], following["Attributes"]["ApproximateReceiveCount"]) == (bodies[1], "1")
    await tab.click(".toolbar button:not([hidden])", "Purge")
    await tab.expect("dialog[open] h2", "Delete all messages of viewed?")
    await tab.submit("Purge")
    await tab.expect_text(".summary", "Ready: 0. In flight: 0. Delayed: 0.")
    await tab.expect(BODIES)


async def test_messages_are_sent_to_standard_and_fifo_queues(tab, sqs):
    standard = sqs.create_queue(QueueName="sent-standard")["QueueUrl"]
    fifo = sqs.create_queue(QueueName="sent.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    await open_queue(tab, "sent-standard")
    await tab.expect_text(".data-list .status", "There are no messages.")
    await tab.click(".toolbar button", "Send")
    await tab.submit("Send", body="é", headers="bad name=x")
    await tab.expect_text("dialog[open] .problem", "has an invalid name")
    await tab.submit("Send", headers="kind=a=b")
    await tab.expect(BODIES, "é")
    message = receive(sqs, standard)
    assert (message["Body"], message["MessageAttributes"]["kind"]["StringValue"]) == ("é", "a=b")
    await open_queue(tab, "sent.fifo")
    await tab.click(".toolbar button", "Send")
    await tab.submit("Send", body="first", group="g", headers="raw=\\xff")
    await tab.expect_text("dialog[open] .problem", "ContentBasedDeduplication")
    await tab.submit("Send", deduplication="d")
    await tab.expect(BODIES, "first")
    message = receive(sqs, fifo)
    assert (message["Attributes"]["MessageGroupId"], message["Attributes"]["MessageDeduplicationId"]) == ("g", "d")
    assert message["MessageAttributes"]["raw"]["BinaryValue"] == b"\xff"


async def test_a_dead_letter_queue_is_redriven(tab, sqs):
    dead = sqs.create_queue(QueueName="redriven-dlq")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
    url = sqs.create_queue(QueueName="redriven-source", Attributes={"RedrivePolicy": policy})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="poison")
    receive(sqs, url, VisibilityTimeout=0)
    receive(sqs, dead, VisibilityTimeout=0)
    await open_queue(tab, "redriven-dlq")
    await tab.click(BODIES, "poison")
    await tab.expect_text(".data-detail dd", "redriven-source")
    await tab.click(".toolbar button", "Redrive to source")
    await tab.submit("Redrive")
    await tab.expect_text(".summary", "completed, 1 of 1 moved.")
    await tab.expect(BODIES)
    assert receive(sqs, url)["Body"] == "poison"


async def test_dead_letters_of_a_grpc_queue_are_redriven_and_purged(tab, request_queue):
    request_queue("PUT", "rejected")
    request_queue("POST", "rejected/messages", messages=[{"body": "/w=="}] * 2)

    def reject_all():
        messages = request_queue("POST", "rejected/receive", count=2)["messages"]
        receipts = [{"id": each["id"], "lease": each["lease"]} for each in messages]
        request_queue("POST", "rejected/reject", receipts=receipts, reason=MARKUP)

    reject_all()
    await open_queue(tab, "rejected")
    await tab.click(BODIES, r"\xff")
    await tab.expect_text(".data-detail dd", MARKUP)
    await tab.click(".data-detail button", "Redrive")
    await tab.submit("Redrive")
    await tab.expect(STATES, "Ready", "Dead letter")
    await tab.click(".toolbar button", "Redrive dead letters")
    await tab.submit("Redrive")
    await tab.expect(STATES, "Ready", "Ready")
    reject_all()
    await tab.click(".toolbar button", "Refresh")
    await tab.click(".toolbar button:not([hidden])", "Purge dead letters")
    await tab.submit("Purge")
    await tab.expect(STATES)


@pytest.mark.parametrize("delay_s", [None, 0])
def test_send_rejects_what_sqs_rejects(variables, sqs, delay_s):
    def send(**fields):
        return console_request(
            variables, "calls/broker/send", {"queue": queue, "body": "YQ==", "delay_s": delay_s} | fields
        )

    queue = f"validated-{delay_s}"
    header = {"name": "a", "value": "AA=="}
    url = sqs.create_queue(QueueName=queue, Attributes={"DelaySeconds": "0" if delay_s is None else "900"})["QueueUrl"]
    for fields in (
        *({"body": body} for body in ("", "/wA=", "AA==")),
        *({"headers": [header | change]} for change in ({"name": "AWS.a"}, {"value": ""})),
        {"headers": [header, header]},
        {"group": "a b"},
        {"deduplication_id": "d"},
        {"delay_s": 901},
    ):
        assert send(**fields).status == 400, fields
    assert send(headers=[header], group="g").status == 200
    message = receive(sqs, url)
    assert (message["Attributes"]["MessageGroupId"], message["MessageAttributes"]["a"]["BinaryValue"]) == ("g", b"\0")
    assert send(body="/wA=", api="grpc").status == 200


async def test_a_reader_gets_no_link_to_the_messages(tab, sqs):
    sqs.create_queue(QueueName="listed")
    await tab.session.evaluate("document.body.dataset.reader = true")
    await tab.click("#navigation a", "Queues")
    await tab.enter("contains", "listed")
    await tab.expect(".data-list td:first-child", "listed")
    assert await tab.texts(".data-list td :is(a, button)") == []
