"""The DynamoDB and SQS clients of the fault tests. They are botocore's, which `boto3.client` also returns."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.conformance.clients import clients_skip_reason, python_session, run_session
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.faults.rules import fault_rule

_SESSION = botocore.session.get_session()
_numbers = count()


class AwsCluster(OrreryCluster):
    """A cluster with clients that use only its own addresses and keys."""

    def __init__(self, folder: Path, services: str, *options: str) -> None:
        super().__init__(folder, services=services, options=options)
        self.folder = folder
        self.variables: dict[str, str] = json.loads(self.command("env", "--json"))

    def client(self, service: str, *, attempts: int = 1, timeout_s: float = 30, **overrides: str) -> Any:
        settings = {
            "endpoint_url": self.variables[f"AWS_ENDPOINT_URL_{service.upper()}"],
            "aws_access_key_id": self.variables["AWS_ACCESS_KEY_ID"],
            "aws_secret_access_key": self.variables["AWS_SECRET_ACCESS_KEY"],
            "verify": self.variables.get("AWS_CA_BUNDLE"),
        }
        config = Config(read_timeout=timeout_s, retries={"total_max_attempts": attempts, "mode": "legacy"})
        return _SESSION.create_client(service, "us-east-1", config=config, **settings | overrides)

    def rule(self, text: str | None, **options: Any) -> Any:
        return fault_rule(self.folder, text, **options)

    def run_boto3(self, *arguments: str) -> dict[str, Any]:
        """Runs a function of `boto3_resources.py`, and returns its result."""
        if reason := clients_skip_reason():
            pytest.skip(reason)
        variables = self.variables | {"AWS_EC2_METADATA_DISABLED": "true"}
        return run_session(python_session("tests.conformance.faults.boto3_resources"), *arguments, variables=variables)


@contextmanager
def started(folder: Path, services: str, *options: str) -> Iterator[AwsCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    with closing(AwsCluster(folder, services, *options)) as cluster:
        yield cluster


def error_of(call: Callable[..., object], **parameters: object) -> tuple[str, int]:
    """Returns the code and the HTTP status of a call that must fail."""
    with pytest.raises(ClientError) as raised:
        call(**parameters)
    return raised.value.response["Error"]["Code"], raised.value.response["ResponseMetadata"]["HTTPStatusCode"]


def unique_name() -> str:
    return f"name{next(_numbers)}"


class Table:
    """A new table with the keys `p` and `s`, and a global index on `g`. All attributes except `n` are strings."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.name = unique_name()
        client.create_table(
            TableName=self.name,
            KeySchema=[{"AttributeName": "p", "KeyType": "HASH"}, {"AttributeName": "s", "KeyType": "RANGE"}],
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in "psg"],
            GlobalSecondaryIndexes=[
                {
                    "IndexName": "by_g",
                    "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}],
                    "Projection": {"ProjectionType": "ALL"},
                }
            ],
            BillingMode="PAY_PER_REQUEST",
        )
        client.get_waiter("table_exists").wait(TableName=self.name, WaiterConfig={"Delay": 0.02, "MaxAttempts": 1500})

    @staticmethod
    def item(s: str, **attributes: str) -> dict[str, dict[str, str]]:
        return {name: {"S": value} for name, value in {"p": "p", "s": s, **attributes}.items()}

    def put(self, s: str, **attributes: str) -> None:
        self.client.put_item(TableName=self.name, Item=self.item(s, **attributes))

    def increment(self, client: Any = None) -> None:
        update = {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
        (client or self.client).update_item(TableName=self.name, Key=self.item("counter"), **update)

    def counter(self) -> int:
        found = self.client.get_item(TableName=self.name, Key=self.item("counter"), ConsistentRead=True)
        return int(found["Item"]["n"]["N"]) if "Item" in found else 0

    def get(self, s: str, client: Any = None, **options: object) -> str | None:
        """Returns an item's attribute `g`, or None if there is no item."""
        found = (client or self.client).get_item(TableName=self.name, Key=self.item(s), **options)
        return found["Item"]["g"]["S"] if "Item" in found else None

    def query(self, name: str = "p", value: str = "p", client: Any = None, **options: object) -> dict[str, Any]:
        condition = {"KeyConditionExpression": f"{name} = :v", "ExpressionAttributeValues": {":v": {"S": value}}}
        options |= {"IndexName": "by_g"} if name == "g" else {}
        return (client or self.client).query(TableName=self.name, **condition, **options)


def sort_keys(items: list[dict[str, Any]]) -> list[str]:
    return [item["s"]["S"] for item in items]


class Queue:
    """A new queue."""

    def __init__(self, client: Any, suffix: str = "", **attributes: str) -> None:
        self.client = client
        self.name = unique_name() + suffix
        self.url = client.create_queue(QueueName=self.name, Attributes=attributes)["QueueUrl"]

    def send(self, body: str, client: Any = None, **options: object) -> str:
        return (client or self.client).send_message(QueueUrl=self.url, MessageBody=body, **options)["MessageId"]

    def receive(self, client: Any = None, **options: object) -> list[dict[str, Any]]:
        options = {"MaxNumberOfMessages": 10, "MessageSystemAttributeNames": ["All"], **options}
        return (client or self.client).receive_message(QueueUrl=self.url, **options).get("Messages", [])

    def drain(self, client: Any = None) -> list[dict[str, Any]]:
        """Receives and deletes messages until a poll is empty."""
        drained = []
        while messages := self.receive(client, MessageAttributeNames=["All"]):
            for message in messages:
                self.client.delete_message(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"])
            drained += messages
            assert len(drained) < 100
        return drained

    def counts(self) -> tuple[int, int]:
        """Returns the numbers of visible and of invisible messages."""
        found = self.client.get_queue_attributes(QueueUrl=self.url, AttributeNames=["All"])["Attributes"]
        return int(found["ApproximateNumberOfMessages"]), int(found["ApproximateNumberOfMessagesNotVisible"])


def bodies(messages: list[dict[str, Any]]) -> list[str]:
    return [message["Body"] for message in messages]
