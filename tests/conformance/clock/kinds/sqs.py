"""The kinds of expiry in SQS."""

import json

from tests.conformance.clock.apis import Apis, Queue
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, INTERRUPTION, MARGIN, MINUTE, Ages


def visibility_timeout(apis: Apis, name: str) -> Ages:
    queue = Queue(apis, name, VisibilityTimeout=str(HOUR))
    queue.send("a")
    assert queue.receive() == ["a"]
    yield BEFORE_AN_HOUR
    assert queue.receive() == []
    yield AFTER_AN_HOUR
    assert queue.receive() == ["a"]


def delay(apis: Apis, name: str) -> Ages:
    queue = Queue(apis, name)
    queue.send("a", DelaySeconds=15 * MINUTE)
    yield 5 * MINUTE + MARGIN
    assert queue.receive() == []
    yield 15 * MINUTE + MARGIN
    assert queue.receive() == ["a"]


def retention(apis: Apis, name: str) -> Ages:
    queue = Queue(apis, name, MessageRetentionPeriod=str(HOUR))
    queue.send("old")
    yield BEFORE_AN_HOUR
    assert queue.count() == 1
    queue.send("new")
    yield AFTER_AN_HOUR
    assert queue.receive() == ["new"]


def deduplication(apis: Apis, name: str) -> Ages:
    queue = Queue(apis, f"{name}.fifo", FifoQueue="true", ContentBasedDeduplication="true")
    queue.send("a", MessageGroupId="g")
    yield INTERRUPTION
    queue.send("a", MessageGroupId="g")
    assert queue.count() == 1
    yield 5 * MINUTE + MARGIN
    queue.send("a", MessageGroupId="g")
    assert queue.count() == 2


def dead_letter_queue(apis: Apis, name: str) -> Ages:
    dead = Queue(apis, f"{name}-dead")
    policy = json.dumps({"deadLetterTargetArn": dead.arn, "maxReceiveCount": 1})
    queue = Queue(apis, name, VisibilityTimeout=str(HOUR), RedrivePolicy=policy)
    queue.send("a")
    assert queue.receive() == ["a"]
    yield BEFORE_AN_HOUR
    assert dead.receive() == []
    yield AFTER_AN_HOUR
    assert dead.receive() == ["a"]
