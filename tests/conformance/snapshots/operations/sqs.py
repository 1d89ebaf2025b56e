"""Queues in the broker. The queue `events` receives the deliveries of other services."""

from tests.conformance.snapshots.calls import LIFETIME_S


def _url(apis, name):
    return apis.aws("sqs").get_queue_url(QueueName=name)["QueueUrl"]


def _counts(apis, name):
    counters = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible")]
    names = [*counters, "MaximumMessageSize"]
    return apis.aws("sqs").get_queue_attributes(QueueUrl=_url(apis, name), AttributeNames=names)["Attributes"]


def create_queues(apis, name, number):
    apis.aws("sqs").create_queue(QueueName="events")
    apis.aws("sqs").create_queue(QueueName=f"{name}.fifo", Attributes={"FifoQueue": "true"})


def configure(apis, name, number):
    attributes = {"MaximumMessageSize": str(2000 + number)}
    apis.aws("sqs").set_queue_attributes(QueueUrl=_url(apis, f"{name}.fifo"), Attributes=attributes)


def send(apis, name, number):
    message = {"MessageBody": str(number), "MessageGroupId": "group", "MessageDeduplicationId": str(number)}
    apis.aws("sqs").send_message(QueueUrl=_url(apis, f"{name}.fifo"), **message)


def receive(apis, name, number):
    response = apis.aws("sqs").receive_message(
        QueueUrl=_url(apis, f"{name}.fifo"), VisibilityTimeout=LIFETIME_S, AttributeNames=["ApproximateReceiveCount"]
    )
    return [(message["Body"], message["Attributes"]) for message in response.get("Messages", ())]


def read_counts(apis, name, number):
    return _counts(apis, f"{name}.fifo"), _counts(apis, "events")


def drop_queue(apis, name, number):
    apis.aws("sqs").delete_queue(QueueUrl=_url(apis, f"{name}.fifo"))
