"""A broker that a release's oversized move command stops at every start recovers when it is upgraded."""

import json
from contextlib import suppress
from pathlib import Path

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.release import make_release, release_skip_reason

COMMIT = "dcfef0c4"
"""The last release that limits the batches of move tasks only by count and body size."""
COUNT = 20
ATTRIBUTES = {"payload": {"DataType": "String", "StringValue": "x" * 1_000_000}}
OPTIONS = ("--profile", "small")

pytestmark = pytest.mark.timeout(400)


def connect(cluster: OrreryCluster):
    env = json.loads(cluster.command("env", "--json"))
    return botocore.session.Session().create_client(
        "sqs",
        endpoint_url=env["AWS_ENDPOINT_URL_SQS"],
        region_name="us-east-1",
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        config=Config(retries={"total_max_attempts": 1}),
    )


def queue_arn(sqs, url: str) -> str:
    return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


def test_upgrade_completes_the_move_that_stopped_the_broker(tmp_path: Path) -> None:
    if reason := release_skip_reason(COMMIT):
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path, services="broker", options=OPTIONS, orrery=make_release(COMMIT).orrery)
    try:
        sqs = connect(cluster)
        dead = sqs.create_queue(QueueName="dead")["QueueUrl"]
        dead_arn = queue_arn(sqs, dead)
        policy = json.dumps({"deadLetterTargetArn": dead_arn, "maxReceiveCount": 5})
        jobs = sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": policy})["QueueUrl"]
        for number in range(COUNT):
            sqs.send_message(QueueUrl=dead, MessageBody=str(number), MessageAttributes=ATTRIBUTES)
        jobs_arn = queue_arn(sqs, jobs)
        with suppress(BotoCoreError, ClientError):  # The broker can stop before it responds.
            sqs.start_message_move_task(SourceArn=dead_arn, DestinationArn=jobs_arn)
        wait_for(
            "the oversized command stops the broker",
            lambda: any("a command of" in path.read_text(errors="replace") for path in tmp_path.rglob("*.log")),
            60,
        )
        cluster.command("down")

        cluster.orrery = ORRERY
        cluster.command("up", "--services", "broker", "--port-base", str(cluster.port_base), "--detach", *OPTIONS)
        sqs, bodies = connect(cluster), []

        def has_received_all() -> bool:
            response = sqs.receive_message(
                QueueUrl=jobs, MaxNumberOfMessages=10, MessageAttributeNames=["All"], VisibilityTimeout=600
            )
            for message in response.get("Messages", []):
                assert message["MessageAttributes"] == ATTRIBUTES
                bodies.append(int(message["Body"]))
            return len(bodies) >= COUNT

        def is_completed() -> bool:
            return sqs.list_message_move_tasks(SourceArn=dead_arn)["Results"][0]["Status"] == "COMPLETED"

        wait_for("the move task is completed", is_completed, 120, every=0.5)
        wait_for("all messages are received", has_received_all, 60)
        assert sorted(bodies) == list(range(COUNT))
    finally:
        cluster.close()
