"""A project's SNS topics, at a start, after an edit and after a reset."""

import json
from urllib.parse import urlencode
from urllib.request import urlopen
from xml.etree.ElementTree import fromstring

from orrery.project.file import parse_project
from orrery.project.seed import create_resources
from orrery.testing import Cluster
from plugin.local.state import ClusterDirectory
from tests.conformance.notifications.mail_client import MailClient

PROJECT = """
services = ["sns"]
dev = true
[create]
sns_topics = [
    { name = "orders.fifo", attributes.ContentBasedDeduplication = true, subscriptions = ["all.fifo"] },
    { name = "news", subscriptions = [{ queue = "sport", attributes = { RawMessageDelivery = true, FILTER } }] },
]
queues = ["all.fifo", "sport"]
[env]
AWS_REGION = "eu-west-2"
"""
ON_ATTRIBUTES = 'FilterPolicy.kind = ["a&b"], FilterPolicyScope = "MessageAttributes"'
ON_BODY = 'FilterPolicy.match.kind = ["é"], FilterPolicyScope = "MessageBody"'
ARN = "arn:aws:sns:eu-west-2:000000000000:"


def call(cluster, tag, **parameters):
    with urlopen(cluster.env["AWS_ENDPOINT_URL"], urlencode(parameters).encode(), 30) as response:
        return [each.text for each in fromstring(response.read()).iterfind(f".//{{*}}{tag}")]


def publish(cluster, topic, message, **parameters):
    assert call(cluster, "MessageId", Action="Publish", TopicArn=ARN + topic, Message=message, **parameters)


def receive(cluster, queue):
    return call(cluster, "Body", Action="ReceiveMessage", QueueUrl=queue, WaitTimeSeconds=20, MaxNumberOfMessages=10)


def test_topics_follow_the_file_and_are_recreated_by_a_reset(tmp_path):
    path = tmp_path / "orrery.toml"
    path.write_text(PROJECT.replace("FILTER", ON_ATTRIBUTES))
    with Cluster(project_dir=tmp_path, profile="small") as cluster:
        with urlopen(f"{cluster.env['AWS_ENDPOINT_URL']}/_localstack/health") as health:
            assert json.load(health)["services"].keys() >= {"sns", "ses"}
        publish(cluster, "orders.fifo", "order", MessageGroupId="g")
        assert [json.loads(each)["Message"] for each in receive(cluster, "all.fifo")] == ["order"]

        directory = ClusterDirectory(cluster.data_dir)
        subscriptions = {"Action": "ListSubscriptions"}
        before = call(cluster, "SubscriptionArn", **subscriptions)
        for policy in (ON_ATTRIBUTES, ON_BODY, ON_ATTRIBUTES, ON_BODY):
            edited = parse_project(PROJECT.replace("FILTER", policy), path)
            create_resources(directory, directory.require_state(), edited, lambda: None)
        assert call(cluster, "SubscriptionArn", **subscriptions) == before
        for kind in ("other", "é"):
            publish(cluster, "news", body := json.dumps({"match": {"kind": kind}}))
        assert receive(cluster, "sport") == [body]

        assert call(cluster, "TopicArn", Action="CreateTopic", Name="extra")
        (mail := MailClient(cluster.env)).send(b"Subject: a\r\n\r\nb\r\n")
        cluster.reset()
        assert MailClient(mail.variables).get("messages")["total"] == 0
        assert call(cluster, "TopicArn", Action="ListTopics") == [f"{ARN}news", f"{ARN}orders.fifo"]
        attribute = {"Name": "kind", "Value.DataType": "String", "Value.StringValue": "a&b"}
        publish(cluster, "news", body)
        publish(cluster, "news", "goal", **{f"MessageAttributes.entry.1.{k}": v for k, v in attribute.items()})
        assert receive(cluster, "sport") == ["goal"]
