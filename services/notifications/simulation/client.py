"""The client of the simulator's and `orrery chaos`'s workloads. It sends each request to a random node."""

import asyncio
import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import astuple
from hashlib import sha256
from typing import Literal, NamedTuple, TypeAlias
from urllib.parse import urlencode

from msgspec import json

from cluster.aws.sts import ACCOUNT_ID
from cluster.clients.queue import QueueError, Queues
from cluster.spec import AWS_REGION
from lab.sim.scenario_config import GuaranteeViolation
from net.bearer import default_headers
from net.http import parse_url
from net.http.address import split_address
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.s3.signature import Credentials, signing_headers
from runtime import Net, Runtime

REQUEST_TIMEOUT_S = 5.0
RETRY_PAUSE_S = 0.2
ADDRESS = "chaos@orrery.invalid"
PHONE_NUMBER = "+15555550100"
Outcome: TypeAlias = Literal["ok", "fail", "info"]
"""Acknowledged, definitely rejected, or unknown."""


def arn(service: str, name: str) -> str:
    """Returns the ARN of a topic or a queue."""
    return f"arn:aws:{service}:{AWS_REGION}:{ACCOUNT_ID}:{name}"


class Client(NamedTuple):
    """A client of SNS, SES, SMTP, the Mailpit API and the brokers. `addresses` has keys such as `broker.grpc`."""

    runtime: Runtime
    grpc_net: Net
    addresses: Mapping[str, Sequence[str]]
    key: Credentials

    async def request(self, port: str, method: str, path: str) -> bytes:
        """Repeats an HTTP request until it succeeds, and returns the response's body."""
        while True:
            headers = dict(default_headers(self.grpc_net))
            status, body = await self._fetch(self._address(port), method, path, headers)
            if _is_success(path, status, body):
                return body

    async def attempt(self, action: str, parameters: Mapping[str, str], service: str = "sns") -> tuple[int, bytes]:
        """Sends one request in the Query protocol. Returns the status and the body, or 503 without a response."""
        host = self._address("broker.sqs" if service == "sqs" else "notifications.sns")
        body = urlencode({"Action": action, **parameters}).encode()
        headers = {"content-type": "application/x-www-form-urlencoded", "host": host}
        headers["x-amz-content-sha256"] = sha256(body).hexdigest()
        now_s = self.runtime.clock.wall_s()
        headers |= signing_headers(self.key, AWS_REGION, "POST", "/", {}, headers, now_s, service=service)
        return await self._fetch(host, "POST", "/", headers, body)

    async def call(self, action: str, attributes: Mapping[str, object] = {}, **parameters: str) -> str:
        """Repeats an SNS request until it succeeds. Returns the response's `MessageId` or `DisplayName`, if any."""
        for number, (name, value) in enumerate(attributes.items(), 1):
            parameters[f"Attributes.entry.{number}.key"] = name
            parameters[f"Attributes.entry.{number}.value"] = json.encode(value).decode()
        while True:
            status, body = await self.attempt(action, parameters)
            if _is_success(action, status, body):
                values = re.findall("(?:<MessageId>|DisplayName</key><value>)([^<]{0,100})", body.decode())
                return "".join(values)

    async def send_mail(self, text: str) -> Outcome:
        """Makes one attempt through SES or, in a cluster without TLS and users, possibly through SMTP."""
        raw = f"From: {ADDRESS}\r\nTo: {ADDRESS}\r\n\r\n{text}"
        is_secured = self.grpc_net is not self.runtime.net or bool(default_headers(self.grpc_net))
        uses_ses = is_secured or self.runtime.random.integer(0, 2) == 1
        if not uses_ses:
            return await self._send_smtp(raw)
        parameters = {"RawMessage.Data": b64encode(raw.encode()).decode()}
        status, body = await self.attempt("SendRawEmail", parameters, "ses")
        return "ok" if _is_success("SendRawEmail", status, body) else "info"

    async def _send_smtp(self, raw: str) -> Outcome:
        reader = asyncio.StreamReader()
        host, port = split_address(self._address("notifications.smtp"))
        with suppress(OSError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                transport, _ = await self.runtime.net.connect(lambda: asyncio.StreamReaderProtocol(reader), host, port)
                with closing(transport):
                    for line in ("HELO chaos", f"MAIL FROM:<{ADDRESS}>", f"RCPT TO:<{ADDRESS}>", "DATA", f"{raw}."):
                        reply = await reader.readline()
                        if not reply.startswith((b"2", b"3")):
                            return "fail"
                        transport.write(f"{line}\r\n".encode())
                    return _smtp_outcome(await reader.readline())
        return "info"

    async def read_inbox(self, prefix: str) -> list[str]:
        """Returns the bodies of the mail and SMS messages that contain `prefix`."""
        body = await self.request("notifications.mail", "GET", f"/api/v1/search?limit=0&query={prefix}")
        messages = json.decode(body)["messages"]
        paths = [f"/api/v1/message/{message['ID']}/raw" for message in messages]
        raws = [await self.request("notifications.mail", "GET", path) for path in paths]
        return [raw.decode(errors="replace").partition("\r\n\r\n")[2] for raw in raws]

    async def create_queue(self, name: str) -> None:
        fifo = {"Attribute.1.Name": "FifoQueue", "Attribute.1.Value": "true"} if name.endswith(".fifo") else {}
        while True:
            status, body = await self.attempt("CreateQueue", {"QueueName": name, **fifo}, "sqs")
            if _is_success("CreateQueue", status, body):
                return

    async def read_queue(self, name: str) -> list[str]:
        """Empties a queue, and returns its messages in the order of their first delivery."""
        bodies: dict[int, str] = {}
        clock = self.runtime.clock
        random = self.runtime.random
        brokers = [*self.addresses["broker.grpc"]]
        async with Queues(brokers, clock=clock, random=random, net=self.grpc_net) as queues:
            while True:
                with suppress(QueueError):
                    async with queues.queue(name).receive(batch=100, wait_s=RETRY_PAUSE_S) as messages:
                        async for message in messages:
                            bodies[message.id] = message.body.decode()
                    message_counts = await queues.queue(name).state()
                    if not any(astuple(message_counts)):
                        return [*bodies.values()]
                await asyncio.sleep(RETRY_PAUSE_S)

    async def delete_all(self, run: str, topics: Sequence[str], queue_names: Sequence[str]) -> None:
        """Deletes topics by their ARNs, the queues RUN-NAME, and the mail that contains RUN/."""
        for topic in topics:
            await self.call("DeleteTopic", TopicArn=topic)
        await self.request("notifications.mail", "DELETE", f"/api/v1/search?query={run}/")
        for name in queue_names:
            await self.attempt("DeleteQueue", {"QueueUrl": f"{run}-{name}"}, "sqs")

    def _address(self, port: str) -> str:
        addresses = self.addresses[port]
        return addresses[self.runtime.random.integer(0, len(addresses))]

    async def _fetch(
        self, host: str, method: str, path: str, headers: Mapping[str, str], body: bytes = b""
    ) -> tuple[int, bytes]:
        request = prepare_request(parse_url(f"http://{host}{path}"), method, [*headers.items()], body)
        with suppress(FetchFailed):
            response = await fetch(self.runtime.net, request, within_s=REQUEST_TIMEOUT_S, limits=FetchLimits())
            if response.status < 500:
                return response.status, response.body
        await asyncio.sleep(RETRY_PAUSE_S)
        return 503, b""


def _smtp_outcome(final_reply: bytes) -> Outcome:
    """Returns the outcome for the reply to a message's data. Raises GuaranteeViolation for a permanent rejection."""
    code = final_reply[:3]
    if code.startswith(b"5"):
        raise GuaranteeViolation(f"valid mail was rejected with the reply {code.decode()}")
    if code == b"250":
        return "ok"
    is_connection_closed = code in (b"", b"421")
    return "info" if is_connection_closed else "fail"


def _is_success(operation: str, status: int, body: bytes) -> bool:
    if 200 < status < 500:
        raise GuaranteeViolation(f"the valid request {operation} was rejected with status {status}: {body[:300]!r}")
    return status == 200
