"""The faults of SNS through botocore. S3's port forwards to it by a call in the same process."""

import json
import uuid
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ReadTimeoutError

from services.notifications.api.sns import REQUESTS_MAX
from tests.conformance.clusters import wait_for
from tests.conformance.faults.aws_cluster import CLOSED, WAIT_S, AwsCluster, Queue, disable_backoff, failure_of, logged

FIFO = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}


class Topic:
    """A new topic with one subscribed queue."""

    def __init__(self, aws, sns, *, is_fifo=False):
        self.name = uuid.uuid4().hex + (".fifo" if is_fifo else "")
        self.arn = sns.create_topic(Name=self.name, Attributes=FIFO if is_fifo else {})["TopicArn"]
        self._sns = sns
        self._is_fifo = is_fifo
        self._queue = Queue(aws, ".fifo", FifoQueue="true") if is_fifo else Queue(aws)
        sns.subscribe(TopicArn=self.arn, Protocol="sqs", Endpoint=self._queue.arn)

    def message(self, text):
        """Returns the input of Publish. Each text has its own group, because the tests delete no message."""
        return {"TopicArn": self.arn, "Message": text} | ({"MessageGroupId": text} if self._is_fifo else {})

    def receive(self, count):
        """Waits for `count` deliveries, and returns the text and the ID of each."""
        return sorted((each["Message"], each["MessageId"]) for each in map(json.loads, self._queue.receive(count)))

    def published_texts(self):
        """Returns the texts of all messages so far. A queue gets messages in order, so a last one marks their end."""
        self._sns.publish(**self.message("~last"))
        wait_for("the last message arrives", lambda: self.receive(1)[-1][0] == "~last", WAIT_S)
        return [text for text, _ in self.receive(1)[:-1]]


@pytest.fixture(scope="module")
def aws(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sns")
    with closing(AwsCluster(folder, "objects,broker,notifications", "--profile", "small")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def sns(aws):
    return aws.client("sns", aws.env["AWS_ENDPOINT_URL_SNS"])


@pytest.fixture
def topic(aws, sns):
    return Topic(aws, sns)


@pytest.mark.parametrize("endpoint", ["AWS_ENDPOINT_URL_SNS", "AWS_ENDPOINT_URL"])
@pytest.mark.parametrize(
    ("fault", "seen", "is_applied"),
    [
        ("drop-request", CLOSED, False),
        ("drop-response", CLOSED, True),
        ("error", ("Throttling", 400), False),
        ("error=InternalError", ("InternalError", 500), False),
        ("error-after", ("InternalError", 500), True),
    ],
)
def test_a_failed_publication_and_its_retry(aws, topic, monkeypatch, endpoint, fault, seen, is_applied):
    disable_backoff(monkeypatch)
    with aws.fault(f"sns:Publish:{topic.name} {fault}") as rule:
        assert failure_of(aws.client("sns", aws.env[endpoint]).publish, **topic.message("failed")) == seen
        assert (rule.hits, [entry.hints.is_applied for entry in logged(rule, "Publish")]) == (1, [is_applied])
    with aws.fault(f"sns:Publish#1 {fault}"):
        published = aws.client("sns", aws.env[endpoint], attempts=3).publish(**topic.message("retried"))
    assert published["ResponseMetadata"]["RetryAttempts"] == 1
    assert topic.published_texts() == (["failed", "retried", "retried"] if is_applied else ["retried"])


def test_a_fifo_topic_discards_a_retry_and_is_never_duplicated(aws, sns, monkeypatch):
    disable_backoff(monkeypatch)
    topic = Topic(aws, sns, is_fifo=True)
    with aws.fault("sns:Publish#1 drop-response") as rule:
        aws.client("sns", attempts=3).publish(**topic.message("once"))
        assert [entry.hints.is_idempotent for entry in logged(rule, "Publish", 2)] == [True, True]
    with aws.fault(f"sns:Deliver:{topic.name} duplicate") as rule:
        sns.publish(**topic.message("two"))
        assert (topic.published_texts(), rule.hits) == (["once", "two"], 0)


def test_a_delayed_message_is_published_after_its_client_has_left(aws, topic):
    with aws.fault("sns:Publish#1 delay=1m") as rule:
        with pytest.raises(ReadTimeoutError):
            aws.client("sns", read_timeout=0.1).publish(**topic.message("late"))
        wait_for("the request is held back", lambda: rule.hits == 1, WAIT_S)
        assert topic.published_texts() == []
    assert [text for text, _ in topic.receive(2)] == ["late", "~last"]


def test_a_late_response_follows_the_publication(aws, topic):
    with aws.fault("sns:Publish delay-response=1m"):
        with pytest.raises(ReadTimeoutError):
            aws.client("sns", read_timeout=0.1).publish(**topic.message("early"))
        assert [text for text, _ in topic.receive(1)] == ["early"]


@pytest.mark.parametrize(("texts", "published"), [("a", ""), ("abcde", "ab")])
def test_a_partial_batch_publishes_only_its_successful_entries(aws, sns, topic, texts, published):
    entries = [{"Id": each, "Message": each} for each in texts]
    with aws.fault("sns:PublishBatch partial"):
        result = sns.publish_batch(TopicArn=topic.arn, PublishBatchRequestEntries=entries)
    assert [each["Id"] for each in result["Successful"]] == topic.published_texts() == [*published]
    failed = [(each["Id"], each["Code"], each["SenderFault"]) for each in result["Failed"]]
    assert failed == [(each, "InternalError", False) for each in texts.removeprefix(published)]


@pytest.mark.parametrize(("count", "lengths"), [(0, [0]), (1, [0, 1]), (4, [2, 1, 1])])
def test_short_pages_together_contain_every_subscription(aws, sns, count, lengths):
    arn = sns.create_topic(Name=uuid.uuid4().hex)["TopicArn"]
    numbers = [f"+1555555010{each}" for each in range(count)]
    for number in numbers:
        sns.subscribe(TopicArn=arn, Protocol="sms", Endpoint=number)
    with aws.fault("sns:List* partial") as rule:
        pages = [
            page["Subscriptions"] for page in sns.get_paginator("list_subscriptions_by_topic").paginate(TopicArn=arn)
        ]
        assert ([len(page) for page in pages], rule.hits) == (lengths, len(lengths) - 1)
    assert sorted(each["Endpoint"] for page in pages for each in page) == numbers


@pytest.mark.parametrize(("operation", "field"), [("list_topics", "Topics"), ("list_subscriptions", "Subscriptions")])
def test_short_pages_together_equal_the_whole_listing(aws, sns, topic, operation, field):
    whole = getattr(sns, operation)()[field]
    with aws.fault("sns:List* partial"):
        pages = [page[field] for page in sns.get_paginator(operation).paginate()]
    assert (len(pages[0]), [each for page in pages for each in page]) == (len(whole) // 2, whole)


def test_a_message_is_delivered_twice_with_one_id(aws, sns, topic):
    other = Topic(aws, sns)
    with aws.fault(f"sns:Deliver:{topic.name} duplicate") as rule:
        ids = [sns.publish(**each.message("a"))["MessageId"] for each in (topic, other)]
        assert (topic.receive(2), other.receive(1)) == ([("a", ids[0])] * 2, [("a", ids[1])])
        entries = {entry.resources[0]: entry for entry in logged(rule, "Deliver", 2)}
        assert (entries[topic.name].fault, entries[other.name].fault, rule.hits) == ("duplicate", "", 1)
        assert entries[other.name].hints.worthwhile_kinds == ["duplicate"]


def test_a_partial_batch_that_fails_by_itself_is_not_a_hit(aws, sns, topic):
    batch = {"TopicArn": f"{topic.arn}-missing", "PublishBatchRequestEntries": [{"Id": "a", "Message": "a"}]}
    with aws.fault("sns:PublishBatch partial") as rule:
        assert (failure_of(sns.publish_batch, **batch), rule.hits) == (("NotFound", 404), 0)


def test_the_hints(aws, sns, topic):
    with aws.fault(None) as rule:
        sns.get_topic_attributes(TopicArn=topic.arn)
        sns.list_topics()
        sns.publish(**topic.message("a"))
        sns.publish_batch(TopicArn=topic.arn, PublishBatchRequestEntries=[{"Id": "a", "Message": "a"}])
        operations = ("GetTopicAttributes", "ListTopics", "Publish", "PublishBatch")
        hints = [logged(rule, operation)[0].hints for operation in operations]
    reads = {"drop-response", "error", "delay-response"}
    writes = reads | {"drop-request", "error-after", "delay"}
    assert [set(each.worthwhile_kinds) for each in hints] == [reads, reads | {"partial"}, writes, writes | {"partial"}]
    assert [each.is_idempotent for each in hints] == [True, True, False, False]


def test_delayed_requests_leave_room_for_others(aws, sns, topic):
    url = urlsplit(aws.env["AWS_ENDPOINT_URL_SNS"])
    with aws.fault(f"sns:Publish:{topic.name} delay=10m") as rule, ExitStack() as stack:
        for _ in range(REQUESTS_MAX):
            connection = stack.enter_context(closing(HTTPConnection(url.hostname, url.port)))
            request = AWSRequest("POST", url.geturl(), data={"Action": "Publish", **topic.message("a")})
            request.headers["Content-Type"] = "application/x-www-form-urlencoded"
            sns._request_signer.sign("Publish", request)
            connection.request("POST", "/", request.prepare().body, dict(request.headers))
        wait_for("all requests are delayed", lambda: rule.hits == REQUESTS_MAX, WAIT_S)
        assert sns.list_topics()["Topics"]
