"""The faults of SQS in the small profile. See also test_dynamodb_sqs_nodes.py."""

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
import urllib3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ConnectionClosedError, ReadTimeoutError

from tests.conformance.clusters import wait_for
from tests.conformance.faults.item_and_queue_clients import Queue, bodies, error_of, started

FIFO = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("sqs"), "broker", "--profile", "small") as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client("sqs")


@pytest.fixture
def queue(client):
    return Queue(client)


@pytest.mark.parametrize(("fault", "applied"), [("drop-request", 0), ("drop-response", 1)])
def test_dropped_connection(cluster, queue, fault, applied):
    with cluster.rule(f"sqs:SendMessage:{queue.name}#1 {fault}"), pytest.raises(ConnectionClosedError):
        queue.send("a")
    assert queue.counts() == (applied, 0)
    queue.send("b")
    with cluster.rule(f"sqs:ReceiveMessage#1 {fault}"), pytest.raises(ConnectionClosedError):
        queue.receive()
    assert queue.counts() == ((0, 2) if applied else (1, 0))


def test_errors(cluster, queue):
    errors = [
        ("error", "ServiceUnavailable", 503),
        ("error=RequestThrottled", "RequestThrottled", 403),
        ("error=InternalError", "InternalError", 500),
        ("error-after", "InternalError", 500),
    ]
    for fault, code, status in errors:
        with cluster.rule(f"sqs:SendMessage {fault}"):
            assert error_of(queue.send, body="a") == (code, status)
        assert queue.counts() == (fault == "error-after", 0)


def test_delays(cluster, queue):
    impatient = cluster.client("sqs", timeout_s=0.2)
    with cluster.rule("sqs:SendMessage#1 delay=1h"):
        with pytest.raises(ReadTimeoutError):
            queue.send("a", impatient)
        assert queue.counts() == (0, 0)
    wait_for("the message is sent", lambda: queue.counts() == (1, 0), 10)
    with cluster.rule("sqs:ReceiveMessage#1 delay-response=1h"):
        with pytest.raises(ReadTimeoutError):
            queue.receive(impatient, VisibilityTimeout=0)
        (again,) = queue.receive(VisibilityTimeout=0)
        assert again["Attributes"]["ApproximateReceiveCount"] == "2"
    with cluster.rule("sqs:ReceiveMessage#1 delay=1h"):
        with pytest.raises(ReadTimeoutError):
            queue.receive(impatient)
        assert bodies(queue.receive(VisibilityTimeout=0)) == ["a"]
    wait_for("the late receive hides the message", lambda: queue.counts() == (0, 1), 10)


def test_nth_counts_only_receives_that_have_a_message(cluster, queue):
    with cluster.rule("sqs:ReceiveMessage#2 error") as rule, ThreadPoolExecutor() as pool:
        assert queue.receive() == queue.receive() == []
        queue.send("a")
        assert sorted(pool.map(lambda _: bodies(queue.receive()), range(4))) == [[], [], [], ["a"]]
        poll = pool.submit(error_of, queue.receive, WaitTimeSeconds=20)
        queue.send("b")
        assert (poll.result(), rule.hits) == (("ServiceUnavailable", 503), 1)
        (message,) = queue.receive()
        assert (message["Body"], message["Attributes"]["ApproximateReceiveCount"]) == ("b", "1")


def test_a_rule_without_nth_fails_an_empty_poll_at_once(cluster, queue):
    with cluster.rule("sqs:ReceiveMessage error"):
        impatient = cluster.client("sqs", timeout_s=10)
        assert error_of(queue.receive, client=impatient, WaitTimeSeconds=20) == ("ServiceUnavailable", 503)


def test_partial_batches(cluster, client, queue):
    def split(response):
        assert {(each["Code"], each["SenderFault"]) for each in response["Failed"]} == {("InternalError", False)}
        return [[each["Id"] for each in response.get(name, [])] for name in ("Successful", "Failed")]

    with cluster.rule("sqs:*Batch partial"):
        entries = [{"Id": body, "MessageBody": body} for body in "abcd"]
        assert split(client.send_message_batch(QueueUrl=queue.url, Entries=entries)) == [["a", "b"], ["c", "d"]]
        handles = [{"Id": each["Body"], "ReceiptHandle": each["ReceiptHandle"]} for each in queue.receive()]
        changes = [each | {"VisibilityTimeout": 0} for each in handles]
        assert split(client.change_message_visibility_batch(QueueUrl=queue.url, Entries=changes)) == [["a"], ["b"]]
        assert queue.counts() == (1, 1)
        assert split(client.delete_message_batch(QueueUrl=queue.url, Entries=handles)) == [["a"], ["b"]]
        assert split(client.delete_message_batch(QueueUrl=queue.url, Entries=handles[1:])) == [[], ["b"]]
        assert queue.counts() == (0, 1)


def test_partial_receives(cluster, queue):
    queue.send("a")
    queue.send("b")
    with cluster.rule("sqs:ReceiveMessage partial") as rule:
        assert (bodies(queue.receive()), queue.receive(), queue.counts()) == (["a"], [], (1, 1))
        assert (bodies(queue.receive(WaitTimeSeconds=1)), rule.hits) == (["b"], 2)


@pytest.mark.parametrize(("nth", "expected"), [("#1", ["a", "a", "b"]), ("", ["a", "a", "b", "b"])])
def test_duplicate(cluster, queue, nth, expected):
    with cluster.rule(f"sqs:ReceiveMessage{nth} duplicate") as rule:
        attributes = {"n": {"DataType": "Number", "StringValue": "7"}}
        sent = queue.send("a", MessageAttributes=attributes)
        first, second = queue.drain()
        queue.send("b")
        assert bodies([first, second, *queue.drain()]) == expected
        assert (rule.hits, queue.counts()) == (len(expected) - 2, (0, 0))
    assert (first["MessageId"], second["MessageId"], second["MessageAttributes"]) == (sent, sent, attributes)
    assert second["Attributes"] == first["Attributes"] | {"ApproximateReceiveCount": "2"}
    assert first["ReceiptHandle"] != second["ReceiptHandle"]


def test_a_fifo_queue_has_no_duplicates(cluster, client):
    queue = Queue(client, ".fifo", **FIFO)
    with cluster.rule("sqs:* duplicate") as rule:
        queue.send("a", MessageGroupId="g")
        assert (bodies(queue.drain()), rule.hits) == (["a"], 0)
        assert rule.entries()[0].hints.is_idempotent


def test_query_protocol(cluster, queue):
    def call(action, **parameters):
        body = urlencode({"Action": action, **parameters})
        request = AWSRequest("POST", queue.url, {"content-type": "application/x-www-form-urlencoded"}, body)
        keys = Credentials(cluster.variables["AWS_ACCESS_KEY_ID"], cluster.variables["AWS_SECRET_ACCESS_KEY"])
        SigV4Auth(keys, "sqs", "us-east-1").add_auth(request)
        response = urllib3.request(
            "POST", queue.url, body=body, headers=dict(request.headers), retries=False, timeout=60
        )
        return response.status, response.data.decode()

    with cluster.rule("sqs:SendMessage error=RequestThrottled"):
        status, text = call("SendMessage", MessageBody="a")
    assert (status, "<Type>Sender</Type><Code>RequestThrottled</Code>" in text) == (403, True)
    with cluster.rule("sqs:SendMessageBatch partial"):
        entry = {"SendMessageBatchRequestEntry.1.Id": "x", "SendMessageBatchRequestEntry.1.MessageBody": "a"}
        assert "<SenderFault>false</SenderFault><Code>InternalError</Code>" in call("SendMessageBatch", **entry)[1]
    with cluster.rule("sqs:SendMessage drop-response"), pytest.raises(urllib3.exceptions.ProtocolError):
        call("SendMessage", MessageBody="b")
    assert queue.counts() == (1, 0)
    with cluster.rule("sqs:ReceiveMessage duplicate"):
        assert ["<Body>b</Body>" in call("ReceiveMessage")[1] for _ in range(3)] == [True, True, False]


def test_hints(cluster, client, queue):
    with cluster.rule(None) as log:
        client.get_queue_url(QueueName=queue.name)
        queue.receive()
        queue.send("a")
        (message,) = queue.receive(VisibilityTimeout=7, WaitTimeSeconds=1)
        client.change_message_visibility(
            QueueUrl=queue.url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=9
        )
        url, empty, send, receive, change = (each.hints for each in log.entries())
    assert (url.worthwhile_kinds, empty.kinds, empty.expiry_s) == ([], [], 0)
    assert (len(send.worthwhile_kinds), send.is_idempotent, change.is_idempotent) == (6, False, True)
    assert receive.worthwhile_kinds == ["drop-response", "error", "delay-response", "duplicate"]
    assert (receive.expiry_s, change.expiry_s) == (7, 9)


def test_boto3_with_its_default_retries(cluster, queue):
    with cluster.rule("sqs:SendMessage#1 drop-response"), cluster.rule("sqs:ReceiveMessage#1 error=RequestThrottled"):
        assert cluster.run_boto3("send_and_receive", queue.url) == {"bodies": ["a", "a"]}
