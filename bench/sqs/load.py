"""A closed-loop SQS load generator over raw HTTP/1.1. Requests are signed and responses are checked outside the timed
phases.
"""

import asyncio
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

from msgspec import json

from bench.procfs import cpu_seconds
from net.s3.signature import Credentials
from services.broker.operations.sqs_traffic import signed_headers

OPERATIONS = ("send", "receive", "delete")
CONNECTIONS = 64
BODY_BYTES = 256

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Server(NamedTuple):
    """An SQS endpoint and the processes that serve it."""

    address: str
    credentials: Credentials
    pids: Sequence[int]

    def encode(self, action: str, **document: object) -> bytes:
        """Returns a complete signed request."""
        body = json.encode(document)
        headers = signed_headers(self.credentials, self.address, action, body, time.time())
        headers |= {"host": self.address, "content-length": str(len(body))}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"POST / HTTP/1.1\r\n{lines}\r\n".encode() + body


class Sample(NamedTuple):
    """The result of one timed phase."""

    messages_per_s: float
    cpu_us_per_message: float
    """The CPU time of all server processes."""


async def exchange(connections: Sequence[Connection], requests: Sequence[bytes]) -> list[bytes]:
    """Sends the requests, one at a time per connection, and returns the response bodies in any order."""
    remaining = iter(requests)
    bodies = []

    async def run_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for request in remaining:
            writer.write(request)
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            body = await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r")[0]))
            if not head.startswith(b"http/1.1 200"):
                raise SystemExit(f"a request failed: {head[:12]!r} {body[:300]!r}")
            bodies.append(body)

    await asyncio.gather(*(run_connection(*each) for each in connections))
    return bodies


async def measure_round(server: Server, requests: int, batch: int) -> dict[str, Sample]:
    """Sends, receives and then deletes `requests * batch` messages in a new standard queue."""
    samples: dict[str, Sample] = {}
    connections: list[Connection] = []
    body = "x" * BODY_BYTES
    total = requests * batch

    async def timed(operation: str, encoded: Sequence[bytes]) -> list[Any]:
        cpu_before_s = sum(map(cpu_seconds, server.pids))
        started_s = time.perf_counter()
        bodies = await exchange(connections, encoded)
        elapsed_s = time.perf_counter() - started_s
        cpu_s = sum(map(cpu_seconds, server.pids)) - cpu_before_s
        samples[operation] = Sample(total / elapsed_s, cpu_s * 1e6 / total)
        documents = [json.decode(each or b"{}") for each in bodies]
        if failed := [each for each in documents if each and each.get("Failed")]:
            raise SystemExit(f"{operation} failed for some entries: {failed[0]}")
        return documents

    def batch_of(action: str, field: str, values: Sequence[str]) -> bytes:
        if batch == 1:
            return server.encode(action, QueueUrl=url, **{field: values[0]})
        entries = [{"Id": str(index), field: value} for index, value in enumerate(values)]
        return server.encode(f"{action}Batch", QueueUrl=url, Entries=entries)

    with ExitStack() as stack:
        for _ in range(CONNECTIONS):
            connections.append(await asyncio.open_connection(*server.address.split(":")))
            stack.enter_context(closing(connections[-1][1]))
        create = server.encode("CreateQueue", QueueName=uuid.uuid4().hex, Attributes={"VisibilityTimeout": "600"})
        url = json.decode((await exchange(connections, [create]))[0])["QueueUrl"]
        await timed("send", [batch_of("SendMessage", "MessageBody", [body] * batch)] * requests)
        receive = server.encode("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=batch)
        messages = [
            each for found in await timed("receive", [receive] * requests) for each in found.get("Messages", [])
        ]
        if len({each["MessageId"] for each in messages if each["Body"] == body}) != total:
            raise SystemExit(f"{server.address} delivered {len(messages)} of {total} messages")
        handles = [each["ReceiptHandle"] for each in messages]
        starts = range(0, total, batch)
        await timed("delete", [batch_of("DeleteMessage", "ReceiptHandle", handles[at : at + batch]) for at in starts])
        await exchange(connections, [server.encode("DeleteQueue", QueueUrl=url)])
    return samples
