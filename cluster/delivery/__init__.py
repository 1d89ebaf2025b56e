"""Delivery of messages to targets that users configure: webhooks, queues, topics and SNS topics.

`TargetSender.send` makes one attempt. The caller stores the message durably, and retries it under the same ID.
"""

from cluster.delivery.sender import DeliveryFailed, SqsMessage, TargetSender
from cluster.delivery.targets import HttpTarget, QueueTarget, SnsTarget, Target, TopicTarget

__all__ = [
    "DeliveryFailed",
    "HttpTarget",
    "QueueTarget",
    "SnsTarget",
    "SqsMessage",
    "Target",
    "TargetSender",
    "TopicTarget",
]
