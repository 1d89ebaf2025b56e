"""SNS topics, which deliver to the queue `events`, and the inbox."""

from smtplib import SMTP
from urllib.parse import urlsplit

from tests.conformance.clock.apis import TIMEOUT_S, request
from tests.conformance.snapshots.calls import queue_arn, send


def _arn(name):
    return f"arn:aws:sns:us-east-1:000000000000:{name}"


def _inbox_url(apis):
    return f"{apis.env['ORRERY_MAIL_URL']}/api/v1/messages"


def create_topic(apis, name, number):
    return apis.aws("sns").create_topic(Name=name)["TopicArn"]


def subscribe(apis, name, number):
    apis.aws("sns").subscribe(TopicArn=_arn(name), Protocol="sqs", Endpoint=queue_arn("events"))


def publish(apis, name, number):
    apis.aws("sns").publish(TopicArn=_arn(name), Message=str(number))


def send_mail(apis, name, number):
    url = urlsplit(apis.env["SMTP_URL"])
    with SMTP(url.hostname, url.port, local_hostname="localhost", timeout=TIMEOUT_S) as smtp:
        smtp.sendmail("shop@example.com", f"{name}@example.com", f"Subject: {number}\r\n\r\nText\r\n")


def open_latest_mail(apis, name, number):
    """Marks the message as read, although the request is a GET."""
    return send("GET", f"{apis.env['ORRERY_MAIL_URL']}/api/v1/message/latest")["Subject"]


def read_subscriptions(apis, name, number):
    subscriptions = apis.aws("sns").list_subscriptions_by_topic(TopicArn=_arn(name))["Subscriptions"]
    return [subscription["Endpoint"] for subscription in subscriptions]


def read_inbox(apis, name, number):
    return [(mail["Subject"], mail["Read"]) for mail in send("GET", _inbox_url(apis))["messages"]]


def drop_topic(apis, name, number):
    apis.aws("sns").delete_topic(TopicArn=_arn(name))


def drop_mail(apis, name, number):
    assert request("DELETE", f"{apis.env['ORRERY_MAIL_URL']}/api/v1/search?query=to:{name}").status == 200
