"""SQS: messages with large attributes pass through a dead-letter queue and a move task; FIFO batches; tags."""

import json

from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same, digest
from tests.chaos.largest_inputs.queues import count_messages

ARN = "arn:aws:sqs:us-east-1:000000000000:"


def _fingerprint(body: str, attributes: dict) -> str:
    values = sorted((name, each["DataType"], digest(each["BinaryValue"])) for name, each in attributes.items())
    return digest((body, values))


def write(clients: Clients, content: Content) -> Verify:
    sqs = clients.aws("sqs", "AWS_ENDPOINT_URL_SQS")
    source = content.name(80)
    dead = content.name(80)
    moved = content.name(80)
    fifo = content.name(75) + ".fifo"
    tags = {content.wide(128): content.wide(256) for _ in range(50)}
    policy = json.dumps({"Id": content.text(8182)})
    sqs.create_queue(QueueName=dead)
    sqs.create_queue(QueueName=moved, Attributes={"Policy": policy}, tags=tags)
    sqs.create_queue(QueueName=fifo, Attributes={"FifoQueue": "true"})
    redrive = json.dumps({"deadLetterTargetArn": ARN + dead, "maxReceiveCount": 1})
    sqs.create_queue(QueueName=source, Attributes={"RedrivePolicy": redrive})

    def message(size: int) -> dict:
        value_bytes = size // 10 - 513
        attributes = {
            content.name(256): {
                "DataType": "Binary." + content.text(249),
                "BinaryValue": content.randbytes(value_bytes),
            }
            for _ in range(10)
        }
        return {
            "MessageBody": content.text(size - 10 * (value_bytes + 512)),
            "MessageAttributes": attributes,
            "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": content.text(KIB)}},
            "MessageGroupId": content.text(128),
        }

    sent = {moved: [message(MIB) for _ in range(20)], fifo: [message(MIB // 10) for _ in range(10)]}
    for each in sent[moved]:
        sqs.send_message(QueueUrl=source, **each)
    entries = [{"Id": content.text(80), "MessageDeduplicationId": content.text(128), **each} for each in sent[fifo]]
    eventually("the batch is sent", lambda: not sqs.send_message_batch(QueueUrl=fifo, Entries=entries).get("Failed"))

    def receive(queue: str, visibility_s: int) -> list[dict]:
        options = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "WaitTimeSeconds": 1}
        return sqs.receive_message(QueueUrl=queue, VisibilityTimeout=visibility_s, **options).get("Messages", [])

    def is_dead_lettered() -> bool:
        while receive(source, 5):  # Later batches end their visibility timeouts while earlier ones are moved.
            pass
        return not count_messages(clients, source)

    eventually("the messages are dead-lettered", is_dead_lettered)
    sqs.start_message_move_task(SourceArn=ARN + dead, DestinationArn=ARN + moved, ignore=["UnsupportedOperation"])
    eventually("the messages are moved", lambda: not count_messages(clients, dead))

    def drain(queue: str) -> set[str]:
        found = set()

        def is_empty() -> bool:
            while messages := receive(queue, 20):
                found.update(_fingerprint(each["Body"], each["MessageAttributes"]) for each in messages)
                handles = [{"Id": str(n), "ReceiptHandle": each["ReceiptHandle"]} for n, each in enumerate(messages)]
                sqs.delete_message_batch(QueueUrl=queue, Entries=handles)
            return not count_messages(clients, queue)

        eventually("the queue is drained", is_empty)
        return found

    def verify() -> None:
        assert_same("tags", sqs.list_queue_tags(QueueUrl=moved)["Tags"], tags)
        attributes = sqs.get_queue_attributes(QueueUrl=moved, AttributeNames=["Policy"])["Attributes"]
        assert_same("attributes", attributes, {"Policy": policy})
        for queue, messages in sent.items():
            expected = {_fingerprint(each["MessageBody"], each["MessageAttributes"]) for each in messages}
            assert_same("messages", drain(queue), expected)

    return verify
