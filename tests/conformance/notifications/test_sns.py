"""HTTP and email subscriptions through botocore, whose clients are boto3's."""

import json
import queue
import re
import threading
import uuid
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import urllib3
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

from tests.conformance.clusters import wait_for
from tests.conformance.faults.aws_cluster import WAIT_S
from tests.conformance.notifications.mail_client import MailClient, new_address

TEXT = 'Grüße <&> "😀"\nsecond line'
CONFIRMATION_FIELDS = ("Message", "MessageId", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type")
NOTIFICATION_FIELDS = ("Message", "MessageId", "Subject", "Timestamp", "TopicArn", "Type")


class Endpoint(HTTPServer):
    """An HTTP endpoint that accepts every message."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/sns"
        self.requests = queue.Queue()

    def receive(self, message_type):
        headers, body = self.requests.get(timeout=WAIT_S)
        message = json.loads(body)
        assert headers["x-amz-sns-message-type"] == message["Type"] == message_type
        assert headers["x-amz-sns-message-id"] == message["MessageId"]
        assert headers["x-amz-sns-topic-arn"] == message["TopicArn"]
        return message


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.requests.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        """Suppresses request logging."""


@pytest.fixture
def endpoint():
    with Endpoint() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def follow(link, base_url):
    """Returns the body of the response to an unsigned request. The link must lead to the cluster."""
    assert link.startswith(f"{base_url}/")
    response = urllib3.request("GET", link, retries=False, timeout=WAIT_S)
    assert response.status == 200, response.data
    return response.data


def verify(message, version, base_url):
    """Raises InvalidSignature unless the downloaded certificate verifies the message."""
    assert message["SignatureVersion"] == version
    key = x509.load_pem_x509_certificate(follow(message["SigningCertURL"], base_url)).public_key()
    fields = NOTIFICATION_FIELDS if message["Type"] == "Notification" else CONFIRMATION_FIELDS
    text = "".join(f"{name}\n{message[name]}\n" for name in fields if name in message)
    algorithm = {"1": hashes.SHA1, "2": hashes.SHA256}[version]()
    key.verify(b64decode(message["Signature"]), text.encode(), padding.PKCS1v15(), algorithm)


def subscription_arns(sns, topic):
    return [each["SubscriptionArn"] for each in sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]]


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_SNS", "ORRERY_GATEWAY_URL"])
def test_an_http_endpoint_confirms_verifies_and_unsubscribes(aws, endpoint, variable, version):
    base_url = aws.env[variable]
    sns = aws.client("sns", aws.env[variable])
    topic = sns.create_topic(Name=uuid.uuid4().hex, Attributes={"SignatureVersion": version})["TopicArn"]
    subscribed = sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=endpoint.url)
    assert subscribed["SubscriptionArn"] == "pending confirmation"
    confirmation = endpoint.receive("SubscriptionConfirmation")
    verify(confirmation, version, base_url)
    sns.publish(TopicArn=topic, Message="The endpoint must not get this message.")
    response = follow(confirmation["SubscribeURL"], base_url).decode()
    assert re.findall(r"<SubscriptionArn>([^<]+)", response) == subscription_arns(sns, topic)

    for subject in ({"Subject": "Paid"}, {}):
        published = sns.publish(TopicArn=topic, Message=TEXT, **subject)
        message = endpoint.receive("Notification")
        assert (message["MessageId"], message["Message"]) == (published["MessageId"], TEXT)
        assert message.get("Subject") == subject.get("Subject")
        verify(message, version, base_url)
    with pytest.raises(InvalidSignature):
        verify(message | {"Message": "changed"}, version, base_url)

    follow(message["UnsubscribeURL"], base_url)
    verify(endpoint.receive("UnsubscribeConfirmation"), version, base_url)
    assert subscription_arns(sns, topic) == []


def test_an_endpoint_confirms_with_its_token_and_gets_raw_messages(aws, endpoint):
    sns = aws.client("sns")
    raw = {"RawMessageDelivery": "true"}
    topic = sns.create_topic(Name=uuid.uuid4().hex)["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=endpoint.url, Attributes=raw)
    token = endpoint.receive("SubscriptionConfirmation")["Token"]
    arn = sns.confirm_subscription(TopicArn=topic, Token=token)["SubscriptionArn"]
    sns.publish(TopicArn=topic, Message=TEXT)
    headers, body = endpoint.requests.get(timeout=WAIT_S)
    assert (headers["x-amz-sns-subscription-arn"], headers["x-amz-sns-rawdelivery"]) == (arn, "true")
    assert body.decode() == TEXT


@pytest.mark.parametrize("protocol", ["email", "email-json"])
def test_an_address_is_confirmed_through_the_inbox(aws, protocol):
    sns = aws.client("sns")
    inbox = MailClient(aws.env)
    address = new_address()
    base_url = aws.env["AWS_ENDPOINT_URL"]

    def receive(count):
        wait_for("the mail arrives", lambda: len(inbox.search(f"to:{address}")) >= count, WAIT_S, 0.02)
        return inbox.get("message/latest", query=f"to:{address}")

    topic = sns.create_topic(Name=uuid.uuid4().hex)["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol=protocol, Endpoint=address)
    mail = receive(1)
    assert mail["Subject"] == "AWS Notification - Subscription Confirmation"
    sns.publish(TopicArn=topic, Message="The address must not get this message.")
    assert subscription_arns(sns, topic) == ["PendingConfirmation"]
    follow(re.search(r'http://[^\s"]+ConfirmSubscription[^\s"]+', mail["Text"])[0], base_url)

    sns.publish(TopicArn=topic, Message=TEXT, Subject="Paid")
    mail = receive(2)
    text = json.loads(mail["Text"])["Message"] if protocol == "email-json" else mail["Text"]
    assert (mail["Subject"], text.splitlines()[:2]) == ("Paid", TEXT.splitlines())
    follow(re.search(r'http://[^\s"]+Unsubscribe[^\s"]+', mail["Text"])[0], base_url)
    assert subscription_arns(sns, topic) == []
