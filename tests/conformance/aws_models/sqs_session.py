"""Calls every operation of SQS."""

import json
from contextlib import suppress

from botocore.exceptions import ClientError

from tests.conformance.aws_models.recorder import Recorder

recorder = Recorder()
sqs = recorder.client("sqs")
FIFO = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
MESSAGE = {
    "MessageGroupId": "group",
    "MessageAttributes": {
        "text": {"DataType": "String", "StringValue": "a"},
        "bytes": {"DataType": "Binary", "BinaryValue": b"a"},
    },
    "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
}
INVALID_RECEIPT = {"Id": "invalid", "ReceiptHandle": "invalid"}


def create(name, **attributes):
    queue = {"QueueUrl": sqs.create_queue(QueueName=name, Attributes=FIFO | attributes)["QueueUrl"]}
    return queue, sqs.get_queue_attributes(**queue, AttributeNames=["All"])["Attributes"]["QueueArn"]


dead, dead_arn = create("dead.fifo")
redrive = json.dumps({"deadLetterTargetArn": dead_arn, "maxReceiveCount": 5})
jobs, jobs_arn = create("jobs.fifo", RedrivePolicy=redrive)
other, _ = create("other.fifo")
sqs.set_queue_attributes(**other, Attributes={"RedrivePolicy": redrive})
sqs.get_queue_url(QueueName="jobs.fifo")
sqs.list_queues(MaxResults=1)
sqs.list_dead_letter_source_queues(**dead, MaxResults=1)
sqs.tag_queue(**jobs, Tags={"team": "a"})
sqs.list_queue_tags(**jobs)
sqs.untag_queue(**jobs, TagKeys=["team"])
sqs.add_permission(**jobs, Label="send", AWSAccountIds=["123456789012"], Actions=["SendMessage"])
sqs.remove_permission(**jobs, Label="send")

sqs.send_message(**jobs, **MESSAGE, MessageBody="a")
sqs.send_message_batch(
    **jobs, Entries=[MESSAGE | {"Id": "b", "MessageBody": "b"}, MESSAGE | {"Id": "c", "MessageBody": "\0"}]
)
received = sqs.receive_message(**jobs, MaxNumberOfMessages=2, AttributeNames=["All"], MessageAttributeNames=["All"])
first, second = ({"ReceiptHandle": each["ReceiptHandle"]} for each in received["Messages"])
entries = [second | {"Id": "b"}, INVALID_RECEIPT]
sqs.change_message_visibility(**jobs, **first, VisibilityTimeout=600)
sqs.delete_message(**jobs, **first)
for batch in (entries, entries[:1], entries[1:]):
    sqs.change_message_visibility_batch(**jobs, Entries=[each | {"VisibilityTimeout": 600} for each in batch])
for batch in (entries, entries[:1], entries[1:]):
    sqs.delete_message_batch(**jobs, Entries=batch)
sqs.send_message_batch(**dead, Entries=[MESSAGE | {"Id": body, "MessageBody": body} for body in "ab"])

# A task keeps running while the messages are in flight.
sqs.receive_message(**dead, MaxNumberOfMessages=10, VisibilityTimeout=600)
task = sqs.start_message_move_task(SourceArn=dead_arn, DestinationArn=jobs_arn, MaxNumberOfMessagesPerSecond=1)
sqs.list_message_move_tasks(SourceArn=dead_arn)
sqs.cancel_message_move_task(TaskHandle=task["TaskHandle"])
sqs.purge_queue(**dead)
sqs.delete_queue(**other)
with suppress(ClientError):
    sqs.delete_queue(**other)
recorder.print_report()
