"""Tests whether an SNS ARN in a notification configuration names an SNS topic or a topic of the broker."""

import json

import pytest

from cluster.delivery import DeliveryFailed, SnsTarget, TopicTarget
from services.objects.metadata.events import ListBacklogs
from tests.unit.services.objects.api.s3.test_notifications import TARGET, document

SNS = SnsTarget("us-east-1:news", "Amazon S3 Notification")
KAFKA = TopicTarget("news")


def configuration(name="news"):
    fields = f"<Topic>arn:aws:sns:us-east-1:000000000000:{name}</Topic><Event>s3:ObjectCreated:*</Event>"
    return document(f"<TopicConfiguration>{fields}</TopicConfiguration>")


class FakeSender:
    """Records the targets of test events. `topics` are the SNS topics, or None during an outage."""

    def __init__(self):
        self.topics = set()
        self.tested = []

    async def has_sns_topic(self, name, _timeout_s):
        if self.topics is None:
            raise DeliveryFailed("unreachable", retryable=True)
        return name.removeprefix("us-east-1:") in self.topics

    async def send(self, target, _message_id, body, _timeout_s):
        assert json.loads(body)["Event"] == "s3:TestEvent"
        self.tested.append(target)


@pytest.fixture
def sender(handler):
    sender = FakeSender()
    handler._store = handler._store._replace(sender=sender)
    return sender


@pytest.mark.parametrize(("before", "after", "target"), [({"news"}, set(), SNS), (set(), {"news"}, KAFKA)])
async def test_a_name_keeps_the_meaning_that_it_had_when_it_was_configured(s3, sender, before, after, target):
    for topics in (before, after, None):
        sender.topics = topics
        assert (await s3("PUT", TARGET, configuration())).status == 200
    assert sender.tested == [target] * 3


async def test_pending_events_keep_their_target_when_the_meaning_changes(s3, sender, handler):
    for topics, writes in ((set(), 1), ({"news"}, 2)):
        sender.topics = topics
        await s3("PUT", TARGET, document())
        await s3("PUT", TARGET, configuration())
        for _ in range(writes):
            await s3("PUT", "/bkt/key", b"x")
    backlogs = await handler._store.metadata.query(ListBacklogs())
    assert {each.target: each.pending for each in backlogs} == {KAFKA: 1, SNS: 2}


@pytest.mark.parametrize("skip", ["false", "true"])
async def test_a_new_name_is_rejected_during_an_outage(s3, sender, skip):
    sender.topics = None
    response = await s3("PUT", TARGET, configuration(), x_amz_skip_destination_validation=skip)
    assert (response.status, response.code) == (503, "ServiceUnavailable")
    assert not (await s3("GET", TARGET)).xml("NotificationConfiguration").children


async def test_an_sns_topic_must_be_standard_and_permitted(s3, sender, handler):
    store = handler._store
    sender.topics = {"news", "news.fifo"}
    assert (await s3("PUT", TARGET, configuration("news.fifo"))).code == "InvalidArgument"
    handler._store = store._replace(may_send=lambda _user, target: target != SNS)
    assert (await s3("PUT", TARGET, configuration())).code == "AccessDenied"
    assert (await s3("PUT", TARGET, configuration("other.fifo"))).status == 200
    assert sender.tested == [TopicTarget("other.fifo")]
