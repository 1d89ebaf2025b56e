"""The kinds of expiry in SNS."""

import json

from tests.conformance.clock.apis import TIMEOUT_S, Apis
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, INTERRUPTION, MARGIN, MINUTE, Ages
from tests.conformance.clusters import wait_for


def retry(apis: Apis, name: str) -> Ages:
    application = apis.application
    path = f"/{name}"
    sns = apis.aws("sns")
    topic = sns.create_topic(Name=name)["TopicArn"]
    policy = json.dumps({"healthyRetryPolicy": {"numRetries": 1, "minDelayTarget": HOUR, "maxDelayTarget": HOUR}})
    endpoint = f"http://{application.address}{path}"
    sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=endpoint, Attributes={"DeliveryPolicy": policy})
    wait_for("the confirmation arrives", lambda: path in application.tokens, TIMEOUT_S)
    sns.confirm_subscription(TopicArn=topic, Token=application.tokens[path])
    sns.publish(TopicArn=topic, Message="a")
    apis.advance(0)  # Waits until the first attempt has failed.
    yield BEFORE_AN_HOUR
    assert application.failures[path] == 1
    yield AFTER_AN_HOUR
    assert application.failures[path] == 2


def deduplication(apis: Apis, name: str) -> Ages:
    def publish() -> str:
        return str(sns.publish(TopicArn=topic, Message="a", MessageGroupId="g")["SequenceNumber"])

    sns = apis.aws("sns")
    attributes = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}
    topic = sns.create_topic(Name=f"{name}.fifo", Attributes=attributes)["TopicArn"]
    first = publish()
    yield INTERRUPTION
    assert publish() == first
    yield 5 * MINUTE + MARGIN
    assert publish() != first
