"""Tests the SQS API with the AWS CLI and the JavaScript and Java SDKs. Both SDKs verify MD5 digests."""

import json
import os
import subprocess
from contextlib import closing
from hashlib import md5

import pytest

from tests.conformance.clients import PYTHON, run_session
from tests.conformance.clusters import OrreryCluster

CHECKS = dict.fromkeys(("attributes", "fifo_batches", "visibility", "errors"), "ok")


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    with closing(OrreryCluster(tmp_path_factory.mktemp("sqs"), services="broker")) as cluster:
        exported = json.loads(cluster.command("env", "--json"))
        assert exported["AWS_ENDPOINT_URL_SQS"].startswith("http://127.0.0.1:")
        isolation = {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
        yield exported | isolation | {"AWS_EC2_METADATA_DISABLED": "true", "AWS_MAX_ATTEMPTS": "10"}


def test_javascript_sdk(javascript, variables):
    assert run_session(javascript("sqs.mjs"), variables=variables, within_s=300) == CHECKS


def test_java_sdk(java, variables):
    assert run_session(java("Sqs.java"), variables=variables, within_s=300) == CHECKS


def test_aws_cli(variables):
    def aws(*arguments):
        command = [PYTHON, "-m", "awscli", "--endpoint-url", variables["AWS_ENDPOINT_URL_SQS"], "sqs", *arguments]
        done = subprocess.run(command, env=os.environ | variables, stdout=subprocess.PIPE, check=True, timeout=300)
        return json.loads(done.stdout or "{}")

    queue = ("--queue-url", aws("create-queue", "--queue-name", "cli")["QueueUrl"])
    body = "größe <&>"
    attributes = {"size": {"DataType": "Number", "StringValue": "7"}}
    sent = aws("send-message", *queue, "--message-body", body, "--message-attributes", json.dumps(attributes))
    message = aws("receive-message", *queue, "--wait-time-seconds", "20", "--message-attribute-names", "All")[
        "Messages"
    ][0]
    assert (message["Body"], message["MessageAttributes"]) == (body, attributes)
    assert sent["MD5OfMessageBody"] == message["MD5OfBody"] == md5(body.encode(), usedforsecurity=False).hexdigest()
    aws("delete-message", *queue, "--receipt-handle", message["ReceiptHandle"])
    aws("delete-queue", *queue)
    assert aws("list-queues", "--queue-name-prefix", "cli") == {}
