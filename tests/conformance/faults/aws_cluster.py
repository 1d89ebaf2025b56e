"""A cluster with botocore clients, which are boto3's clients, for the faults of S3 and EventBridge Scheduler."""

import json
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionClosedError
from botocore.retries.standard import ExponentialBackoff

from cluster.pipeline.log_entry import LogEntry
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.faults.rules import AddedRule, fault_rule

WAIT_S = 60
CLOSED = "closed"
"""The result of `failure_of` for a connection that was closed without a response."""
QUEUE_ARN = "arn:aws:sqs:us-east-1:000000000000:"


class AwsCluster(OrreryCluster):
    def __init__(self, folder: Path, services: str, *options: str) -> None:
        super().__init__(folder, services=services, options=options)
        self.folder = folder
        self.env: dict[str, str] = json.loads(self.command("env", "--json"))
        self._session = botocore.session.Session()

    def client(self, api: str, url: str = "", *, attempts: int = 1, keys: tuple[str, str] | None = None, **config: Any):
        """Returns a client of `url`, by default of AWS_ENDPOINT_URL."""
        key_id, secret = keys or (self.env["AWS_ACCESS_KEY_ID"], self.env["AWS_SECRET_ACCESS_KEY"])
        return self._session.create_client(
            api,
            "us-east-1",
            endpoint_url=url or self.env["AWS_ENDPOINT_URL"],
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            verify=self.env.get("AWS_CA_BUNDLE"),
            config=Config(retries={"mode": "standard", "total_max_attempts": attempts}, proxies={}, **config),
        )

    def fault(self, rule: str | None, **options: Any) -> AbstractContextManager[AddedRule]:
        return fault_rule(self._folder, rule, **options)


class Queue:
    """A new SQS queue."""

    def __init__(self, cluster: AwsCluster, suffix: str = "", **attributes: str) -> None:
        self._sqs = cluster.client("sqs", attempts=10)
        name = uuid.uuid4().hex + suffix
        self._url = self._sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        self.arn = QUEUE_ARN + name
        self._bodies: list[str] = []

    def receive(self, count: int) -> list[str]:
        """Waits until `count` messages have arrived in total, and returns the bodies of all that have."""

        def has_enough() -> bool:
            messages = self._sqs.receive_message(QueueUrl=self._url, MaxNumberOfMessages=10).get("Messages", [])
            self._bodies += [message["Body"] for message in messages]
            return len(self._bodies) >= count and not messages

        wait_for(f"{count} messages arrive", has_enough, WAIT_S, 0.02)
        return self._bodies

    def subscribe(self, s3: Any, bucket: str, *events: str) -> None:
        configuration = {"QueueConfigurations": [{"QueueArn": self.arn, "Events": list(events)}]}
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration=configuration, SkipDestinationValidation=True
        )


def disable_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ExponentialBackoff, "delay_amount", lambda *_: 0.001)


def failure_of(call: Callable[..., object], **arguments: object) -> tuple[str, int] | str:
    """Returns the code and the status of a call's error, or CLOSED."""
    with pytest.raises((ClientError, ConnectionClosedError)) as caught:
        call(**arguments)
    if isinstance(caught.value, ConnectionClosedError):
        return CLOSED
    return caught.value.response["Error"]["Code"], caught.value.response["ResponseMetadata"]["HTTPStatusCode"]


def logged(rule: AddedRule, operation: str, count: int = 1) -> list[LogEntry]:
    """Waits for at least `count` entries of an operation, and returns them."""

    def entries() -> list[LogEntry]:
        return [entry for entry in rule.entries() if entry.operation == operation]

    wait_for(f"{operation} is logged", lambda: len(entries()) >= count, WAIT_S, 0.02)
    return entries()


def schedule(name: str, queue_arn: str = QUEUE_ARN + "jobs", *, is_due: bool = False, **target: Any) -> dict[str, Any]:
    """Returns the input of CreateSchedule. The schedule runs once at once, or else in the distant future."""
    return {
        "Name": name,
        "FlexibleTimeWindow": {"Mode": "OFF"},
        "Target": {"Arn": queue_arn, "RoleArn": "arn:aws:iam::000000000000:role/scheduler", "Input": name, **target},
        "ScheduleExpression": f"at({2020 if is_due else 2190}-01-01T00:00:00)",
    }
