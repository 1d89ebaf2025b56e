"""A real cluster with botocore clients and raw requests for its AWS endpoints."""

import asyncio
import http.client
import json
import uuid
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import botocore.session
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials

from runtime.platform import raise_open_file_limit
from tests.conformance.clusters import OrreryCluster, wait_for

ENDPOINTS = ("AWS_ENDPOINT_URL", "ORRERY_GATEWAY_URL")
CLIENT_ADDRESS = "127.0.0.1"


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


class Deployment(OrreryCluster):
    """A cluster whose request log records."""

    def __init__(self, folder: Path, services: str, *options: str) -> None:
        super().__init__(folder, services=services, options=options)
        self.env = json.loads(self.command("env", "--json"))
        self.session = botocore.session.Session()
        self.command("requests", "--record", "30m")

    def client(self, api: str, variable: str, *, attempts: int = 1, secret: str = "", **config: Any) -> Any:
        """Returns a client whose endpoint is the value of a variable."""
        return self.session.create_client(
            api,
            "us-east-1",
            endpoint_url=self.env[variable],
            aws_access_key_id=self.env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=secret or self.env["AWS_SECRET_ACCESS_KEY"],
            verify=self.env.get("AWS_CA_BUNDLE"),
            config=Config(retries={"mode": "standard", "total_max_attempts": attempts}, proxies={}, **config),
        )

    def request(
        self,
        variable: str,
        method: str,
        target: str,
        body: bytes | None = None,
        source: str = CLIENT_ADDRESS,
        **headers: str,
    ) -> Reply:
        """Sends an unsigned request from the address `source`. An underscore in a header's name is a hyphen."""
        address = urlsplit(self.env[variable]).netloc
        connection = http.client.HTTPConnection(address, timeout=60, source_address=(source, 0))
        try:
            connection.request(method, target, body, {name.replace("_", "-"): text for name, text in headers.items()})
            response = connection.getresponse()
            return Reply(response.status, response.headers, response.read())
        finally:
            connection.close()

    def signed_request(
        self, variable: str, service: str, method: str, target: str, body: bytes = b"", **headers: str
    ) -> Reply:
        """Sends a request whose signature has any service name. The target must need no percent-encoding."""
        fields = {name.replace("_", "-"): text for name, text in headers.items()}
        request = AWSRequest(method, self.env[variable] + target, fields, body)
        keys = Credentials(self.env["AWS_ACCESS_KEY_ID"], self.env["AWS_SECRET_ACCESS_KEY"])
        S3SigV4Auth(keys, service, "us-east-1").add_auth(request)
        return self.request(variable, method, target, body, **request.headers)

    def logged(self, *patterns: str) -> list[dict[str, Any]]:
        output = self.command("requests", "--json", "--lines", "10000", *patterns)
        return [json.loads(line) for line in output.splitlines()]

    async def start_long_polls(
        self, variable: str, queue_url: str, count: int
    ) -> list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Sends ReceiveMessage on `count` connections, each of which closes after its response."""
        url = urlsplit(self.env[variable])
        body = json.dumps({"QueueUrl": queue_url, "WaitTimeSeconds": 20, "VisibilityTimeout": 600})
        request = AWSRequest("POST", f"{url.geturl()}/", {"x-amz-target": "AmazonSQS.ReceiveMessage"}, body.encode())
        keys = Credentials(self.env["AWS_ACCESS_KEY_ID"], self.env["AWS_SECRET_ACCESS_KEY"])
        SigV4Auth(keys, "sqs", "us-east-1").add_auth(request)
        headers = {**request.headers, "host": url.netloc, "content-length": len(body), "connection": "close"}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        polls = []
        for _ in range(count):
            polls.append(await asyncio.open_connection(url.hostname, url.port))
            polls[-1][1].write(f"POST / HTTP/1.1\r\n{head}\r\n{body}".encode())
        return polls


def check_long_polls(deployment: Deployment, variable: str, count: int) -> None:
    """Checks that long polls block no other request, that each gets a message, and that abandoned ones get none."""
    sqs = deployment.client("sqs", variable)
    s3 = deployment.client("s3", variable)
    queue_url = sqs.create_queue(QueueName=(name := f"polls-{uuid.uuid4()}"))["QueueUrl"]

    def cancelled() -> int:
        return sum(entry["outcome"] == "cancelled" for entry in deployment.logged(f"sqs:ReceiveMessage:{name}"))

    async def poll() -> None:
        abandoned = await deployment.start_long_polls(variable, queue_url, 3)
        polls = await deployment.start_long_polls(variable, queue_url, count)
        s3.list_buckets()
        sqs.list_queues()
        for _, writer in abandoned:
            writer.close()
            await writer.wait_closed()
        wait_for("the abandoned polls end", lambda: cancelled() == len(abandoned), 15)
        for first in range(0, count, 10):
            entries = [{"Id": str(number), "MessageBody": str(number)} for number in range(first, first + 10)]
            sqs.send_message_batch(QueueUrl=queue_url, Entries=entries)
        bodies = set()
        for reader, writer in polls:
            response = await reader.read()
            writer.close()
            assert response.startswith(b"HTTP/1.1 200"), response
            bodies.add(json.loads(response.partition(b"\r\n\r\n")[2])["Messages"][0]["Body"])
        assert len(bodies) == count

    raise_open_file_limit()
    asyncio.run(poll())
