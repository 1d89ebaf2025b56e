"""Notifications: SNS messages that grow when they are escaped go to queues and the inbox; the largest mail."""

import json
import smtplib

import requests

from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients, Retryable, Verify, eventually, retry
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same, digest
from tests.chaos.largest_inputs.queues import drain
from tests.chaos.largest_inputs.sqs import ARN

MAILPIT = "ORRERY_MAIL_URL"
MESSAGES = 8


def _read_inbox(clients: Clients, recipient: str) -> list[bytes]:
    def download(mail_id: str) -> bytes:
        url = f"http://{clients.address(MAILPIT)}/api/v1/message/{mail_id}/raw"
        if not (response := requests.get(url, headers=dict(clients.metadata), timeout=WAIT_S_MAX)).ok:
            raise Retryable(response.status_code)
        return response.content

    found = clients.http(MAILPIT)("GET", f"/api/v1/search?limit=0&query=addressed:{recipient}")
    return [retry(download, each["ID"]) for each in found["messages"]]


def write(clients: Clients, content: Content) -> Verify:
    sns = clients.aws("sns", "AWS_ENDPOINT_URL_SNS")
    sqs = clients.aws("sqs", "AWS_ENDPOINT_URL_SQS")
    name = content.name(256)
    raw = content.name(80)
    wrapped = content.name(80)
    dead = content.name(80)
    tags = {content.wide(128): content.wide(256) for _ in range(50)}
    policy = json.dumps({"Id": content.text(30_710)})
    pairs = [{"Key": key, "Value": value} for key, value in tags.items()]
    topic = sns.create_topic(Name=name, Tags=pairs, Attributes={"Policy": policy, "MaximumMessageSize": str(MIB)})[
        "TopicArn"
    ]
    key = content.name(256)
    phone_number = "155555501001234"
    filter_policy = json.dumps({key: [{"exists": True}, content.text(30_000)]})
    for queue in (raw, wrapped, dead):
        sqs.create_queue(QueueName=queue)
    for queue, attributes in (
        (raw, {"RawMessageDelivery": "true", "FilterPolicy": filter_policy}),
        (wrapped, {}),
        (content.name(80), {"RedrivePolicy": json.dumps({"deadLetterTargetArn": ARN + dead})}),  # A missing queue.
    ):
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=ARN + queue, Attributes=attributes)
    sms_topic = sns.create_topic(Name=(sms_name := content.name(256)))["TopicArn"]  # Only queues get larger messages.
    sns.subscribe(TopicArn=sms_topic, Protocol="sms", Endpoint=phone_number)
    attributes = {key: {"DataType": "String." + content.text(249), "StringValue": "v"}}
    texts = [content.text(64 * KIB - 513) + '"' * (192 * KIB) for _ in range(MESSAGES)]
    largest = [content.text(MIB - 513) for _ in range(MESSAGES)]  # Their documents are too large for a queue.
    for text in texts + largest:
        sns.publish(TopicArn=topic, Message=text, Subject=content.wide(100), MessageAttributes=attributes)
    for text in texts:
        sns.publish(TopicArn=sms_topic, Message=text, Subject=content.wide(100), MessageAttributes=attributes)
    admin = clients.http("ORRERY_NOTIFICATIONS_ENDPOINTS")
    paths = [f"/v1/notifications/topics/{each}" for each in (name, sms_name)]
    eventually("the messages are delivered", lambda: not any(int(admin("GET", path)["pending"]) for path in paths))

    def verify() -> None:
        found = sns.list_tags_for_resource(ResourceArn=topic)["Tags"]
        assert_same("tags", {each["Key"]: each["Value"] for each in found}, tags)
        small, expected = ({digest(text.encode()) for text in each} for each in (texts, texts + largest))
        assert_same("raw messages", {digest(each.body) for each in drain(clients, raw)}, expected)
        for queue, wanted in ((wrapped, small), (dead, expected)):  # The largest dead letters are raw text.
            received = (each.body for each in drain(clients, queue))
            unwrapped = (
                each if digest(each) in wanted - small else json.loads(each)["Message"].encode() for each in received
            )
            assert_same("documents", set(map(digest, unwrapped)), wanted)
        bodies = (each.partition(b"\r\n\r\n")[2] for each in _read_inbox(clients, phone_number))
        assert_same("SMS messages", set(map(digest, bodies)), small)

    return verify


def write_mail(clients: Clients, content: Content) -> Verify:
    recipients = [f"{content.name(64)}@{content.name(63)}.example.com" for _ in range(900)]  # 128,000 characters
    head = f"Subject: {content.text(100 * KIB)}\r\n\r\n"
    mail = f"{head}{content.text(25 * MIB - len(head) - 2)}\r\n".encode()

    def send() -> None:
        try:
            with smtplib.SMTP(clients.address("SMTP_URL"), local_hostname="localhost", timeout=WAIT_S_MAX) as smtp:
                smtp.login("root", clients.token)
                assert not smtp.sendmail(recipients[0], recipients, mail)
        except smtplib.SMTPResponseException as error:
            raise Retryable(error.smtp_error) if error.smtp_code // 100 == 4 else error from None

    retry(send)
    return lambda: assert_same("mail", set(map(digest, _read_inbox(clients, recipients[0]))), {digest(mail)})
