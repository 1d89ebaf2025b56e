"""Small clients without retries, configured by the variables of `orrery env`."""

import base64
import json
import socket
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

import botocore.config
import botocore.session
import hiredis
import urllib3

from tests.conformance.clock.application import Application

TIMEOUT_S = 60


def request(method: str, url: str, body: object = None, token: str = "") -> urllib3.BaseHTTPResponse:
    headers = {"content-type": "application/json"}
    if token:
        headers["authorization"] = f"Bearer {token}"
    data = None if body is None else json.dumps(body)
    full_url = url if "://" in url else f"http://{url}"
    return urllib3.request(method, full_url, body=data, headers=headers, timeout=TIMEOUT_S, retries=False)


def call(method: str, url: str, body: object = None) -> Any:
    """Returns the JSON of a successful response."""
    response = request(method, url, body)
    assert response.status == 200, response.data
    return response.json() if response.data else None


class Redis:
    """One connection."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._socket = socket.create_connection((parts.hostname, parts.port), TIMEOUT_S)
        self._reader = hiredis.Reader(encoding="utf-8")

    def __call__(self, *command: str | int) -> Any:
        self._socket.sendall(hiredis.pack_command(command))
        return self.receive()

    def receive(self) -> Any:
        while (reply := self._reader.gets()) is False:
            data = self._socket.recv(65536)
            assert data, "the connection was closed"
            self._reader.feed(data)
        assert not isinstance(reply, hiredis.ReplyError), reply
        return reply

    def close(self) -> None:
        self._socket.close()


class Apis:
    """The APIs of one cluster."""

    application: Application
    """The server to which the cluster sends requests. A test that needs it sets it."""

    def __init__(self, env: Mapping[str, str]) -> None:
        self.env = env
        self._clients: dict[str, Any] = {}
        self._session = botocore.session.Session()

    def clock(self, body: object = None) -> urllib3.BaseHTTPResponse:
        method = "GET" if body is None else "POST"
        return request(method, f"{self.env['ORRERY_FAULTS_URL']}/clock", body, self.env["ORRERY_FAULTS_TOKEN"])

    def advance(self, seconds: float) -> None:
        """Advances the clock. If that has reached the limit on its wait for deliveries, waits for them again."""
        for step_s in (seconds, 0, 0, 0):
            response = self.clock({"advance": step_s, "yes": True})
            assert response.status == 200, response.data
            if not response.json()["pending"]:
                return

    def now_s(self) -> float:
        return float(self.clock().json()["now"])

    def offset_s(self) -> float:
        return float(self.clock().json()["offset_s"])

    def redis(self, *command: str | int) -> Any:
        connection = Redis(self.env["REDIS_URL"])
        try:
            return connection(*command)
        finally:
            connection.close()

    def aws(self, service: str) -> Any:
        if service not in self._clients:
            self._clients[service] = self._create_client(service)
        return self._clients[service]

    def _create_client(self, service: str) -> Any:
        variable = f"AWS_ENDPOINT_URL_{service.upper()}".replace("DYNAMODBSTREAMS", "DYNAMODB_STREAMS")
        return self._session.create_client(
            service,
            endpoint_url=self.env.get(variable) or self.env["AWS_ENDPOINT_URL"],
            region_name=self.env["AWS_REGION"],
            aws_access_key_id=self.env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=self.env["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(retries={"total_max_attempts": 1}, signature_version=_signature(service)),
        )

    def etcd(self, path: str, **body: object) -> Any:
        return call("POST", f"{self.env['ETCDCTL_ENDPOINTS']}/v3/{path}", body)

    def put_with_lease(self, key: str, ttl_s: int) -> str:
        lease = self.etcd("lease/grant", TTL=ttl_s)["ID"]
        self.etcd("kv/put", key=encode(key), lease=lease)
        return str(lease)

    def has_key(self, key: str) -> bool:
        return "kvs" in self.etcd("kv/range", key=encode(key))

    def at(self, delay_s: float) -> str:
        """Returns the expression of a schedule that is due once, after a delay."""
        due = datetime.fromtimestamp(self.now_s() + delay_s, UTC)
        return f"at({due:%Y-%m-%dT%H:%M:%S})"

    def schedule(self, name: str, expression: str, arn: str) -> None:
        self.aws("scheduler").create_schedule(
            Name=name,
            ScheduleExpression=expression,
            FlexibleTimeWindow={"Mode": "OFF"},
            Target={"Arn": arn, "RoleArn": "arn:aws:iam::000000000000:role/scheduler", "Input": name},
        )

    def consul(self, method: str, path: str, body: object = None) -> Any:
        return call(method, f"{self.env['CONSUL_HTTP_ADDR']}/v1/{path}", body)


class Queue:
    """An SQS queue."""

    def __init__(self, apis: Apis, name: str, **attributes: str) -> None:
        self.sqs = apis.aws("sqs")
        self.url = self.sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        described = self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["QueueArn"])
        self.arn = described["Attributes"]["QueueArn"]

    def send(self, body: str, **options: object) -> None:
        self.sqs.send_message(QueueUrl=self.url, MessageBody=body, **options)

    def count(self) -> int:
        """Returns the number of visible messages."""
        described = self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["ApproximateNumberOfMessages"])
        return int(described["Attributes"]["ApproximateNumberOfMessages"])

    def receive(self) -> list[str]:
        """Returns the bodies of all visible messages, without waiting."""
        bodies = []
        while messages := self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10).get("Messages"):
            bodies += [message["Body"] for message in messages]
        return bodies


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _signature(service: str) -> str:
    return "s3v4" if service == "s3" else "v4"
