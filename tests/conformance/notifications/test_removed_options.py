"""Deleting a resource's option from the project file ends its effect, and deletes no data."""

import json
import re
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import pytest

from orrery.main import main
from orrery.project.file import parse_project
from orrery.project.seed import apply_create
from orrery.testing import Cluster
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

HEAD = """services = ["s3", "sns"]
dev = true
[settings]
"broker.topic_defaults" = ["retention.ms=3600000"]
[create]
"""
ARN = "arn:aws:sns:us-east-1:000000000000:"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    (folder / "orrery.toml").write_text(HEAD)
    with Cluster(project_dir=folder, profile="small") as started:
        yield started


def apply(cluster, text):
    directory = ClusterDirectory(cluster.data_dir)
    apply_create(directory, directory.require_state(), parse_project(HEAD + text))


def call(cluster, **parameters):
    with urlopen(cluster.env["AWS_ENDPOINT_URL"], urlencode(parameters).encode(), 30) as response:
        return response.read().decode()


def s3(cluster, path, body=None):
    headers = {"authorization": "AWS any:key", "content-type": "text/plain"}
    request = Request(cluster.env["AWS_ENDPOINT_URL"] + path, body, headers, method="PUT" if body else "GET")
    with urlopen(request, timeout=30) as response:
        return response.read().decode()


def test_buckets(cluster):
    names = ("edited", "removed", "own")
    tables = [f'{{ name = "{name}", public = true, versioning = true }}' for name in names]
    apply(cluster, f"buckets = [{', '.join(tables)}]")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::own/*"}
    s3(cluster, "/own?policy", json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode())
    s3(cluster, "/removed/a", b"kept")
    apply(cluster, 'buckets = ["edited", "own"]')
    for name in ("edited", "removed"):
        with pytest.raises(HTTPError, match="404") as missing:
            s3(cluster, f"/{name}?policy")
        missing.value.close()
    assert "s3:*" in s3(cluster, "/own?policy")
    assert "Suspended" in s3(cluster, "/edited?versioning")
    assert s3(cluster, "/removed/a") == "kept"


def test_queues(cluster):
    def attributes():
        response = call(cluster, Action="GetQueueAttributes", QueueUrl="jobs", **{"AttributeName.1": "All"})
        return dict(re.findall("<Name>(.*?)</Name><Value>(.*?)</Value>", response))

    retention = "MessageRetentionPeriod = 1209600"
    redrive = 'RedrivePolicy = { deadLetterTargetArn = "arn:aws:sqs:us-east-1:000000000000:d", maxReceiveCount = 3 }'
    queues = 'queues = ["d", {{ name = "jobs", attributes = {{ {} }} }}]'
    apply(cluster, queues.format(f"VisibilityTimeout = 5, DelaySeconds = 5, {redrive}, {retention}"))
    change = {"Attribute.1.Name": "DelaySeconds", "Attribute.1.Value": "7"}
    call(cluster, Action="SetQueueAttributes", QueueUrl="jobs", **change)
    apply(cluster, queues.format(retention))
    found = attributes()
    assert (found["VisibilityTimeout"], found["DelaySeconds"], found.get("RedrivePolicy")) == ("30", "7", None)
    with pytest.raises(OperatorError, match="the default of MessageRetentionPeriod could delete stored messages"):
        apply(cluster, queues.format(""))
    apply(cluster, "")
    assert attributes()["MessageRetentionPeriod"] == "1209600"


def test_topics(cluster, capsys, monkeypatch):
    def described():
        assert main(["broker", "topic", "describe", "prices", "--data-dir", cluster.data_dir]) == 0
        return capsys.readouterr().out

    monkeypatch.delenv("ORRERY_KAFKA_BOOTSTRAP", raising=False)
    topics = 'topics = [{{ name = "prices", config = {{ {} }} }}]'
    apply(cluster, topics.format('cleanup.policy = "compact", max.message.bytes = 12345'))
    assert "12345" in described()
    apply(cluster, topics.format('cleanup.policy = "compact"'))
    assert "12345" not in described()
    with pytest.raises(OperatorError, match=r"the default of cleanup\.policy could delete"):
        apply(cluster, topics.format(""))
    apply(cluster, "")
    assert "compact" in described()


def test_a_topic_does_not_return_to_a_shorter_default_of_the_broker(cluster, monkeypatch):
    monkeypatch.delenv("ORRERY_KAFKA_BOOTSTRAP", raising=False)
    apply(cluster, 'topics = [{ name = "audit", config = { retention.ms = 86400000 } }]')
    with pytest.raises(OperatorError, match=r"the default of retention\.ms could delete.*'3600000'"):
        apply(cluster, 'topics = ["audit"]')
    apply(cluster, "")


def test_sns_topics(cluster):
    options = 'RawMessageDelivery = true, FilterPolicy.a.b = ["c"], FilterPolicyScope = "MessageBody"'
    topic = 'queues = ["a", "b"]\n[[create.sns_topics]]\nname = "news"\n'
    subscriptions = f'subscriptions = ["a", {{ queue = "b", attributes = {{ {options} }} }}]'
    apply(cluster, f'{topic}attributes = {{ DisplayName = "Daily" }}\n{subscriptions}')
    apply(cluster, f'{topic}subscriptions = ["b"]')
    assert "Daily" not in call(cluster, Action="GetTopicAttributes", TopicArn=f"{ARN}news")
    listed = call(cluster, Action="ListSubscriptionsByTopic", TopicArn=f"{ARN}news")
    (arn,) = re.findall("<SubscriptionArn>(.*?)<", listed)
    found = call(cluster, Action="GetSubscriptionAttributes", SubscriptionArn=arn)
    assert "FilterPolicy" not in found
    assert "<key>RawMessageDelivery</key><value>false<" in found
