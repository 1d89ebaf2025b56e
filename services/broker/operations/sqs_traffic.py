"""The SQS part of the broker's chaos workload: senders and consumers on a standard queue and a FIFO queue."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from hashlib import sha256
from itertools import count
from typing import Any

from msgspec import DecodeError, json

from cluster.aws.protocols import JSON_1_0
from cluster.spec import AWS_REGION
from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpClient, parse_url
from net.http.body import IncompleteBody
from net.s3.signature import Credentials, signing_headers
from plugin.chaos.traffic import ClusterAccess
from services.broker.operations.sqs_checker import MessageKey, SqsChecker

ADDRESSES = "broker.sqs"
GROUPS = ("a", "b")
CONSUMERS = 2
VISIBILITY_S = 3
ABANDONED_SHARE = 0.03
"""The share of responses whose messages a consumer does not delete, so that they are delivered again."""
SEND_PAUSE_S_MAX = 0.3
RECEIVE_PAUSE_S = 0.2
RETRY_PAUSE_S = 0.2
REQUEST_TIMEOUT_S = 5.0
READ_BYTES = 1 << 16
COUNTS = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible", "Delayed")]


def signed_headers(credentials: Credentials, host: str, action: str, body: bytes, now_s: float) -> dict[str, str]:
    """Returns the headers of a request in the JSON protocol, except `host` and `content-length`."""
    headers = {"x-amz-target": f"AmazonSQS.{action}", "x-amz-content-sha256": sha256(body).hexdigest()}
    added = signing_headers(credentials, AWS_REGION, "POST", "/", {}, {"host": host, **headers}, now_s, service="sqs")
    return {"content-type": JSON_1_0, **headers, **added}


class SqsWorkload:
    """Sends each request to a random broker, and reports the responses to one `SqsChecker` per queue."""

    def __init__(self, site: ClusterAccess) -> None:
        self.stopping = False
        self._site = site
        self._random = site.runtime.random
        self._http = HttpClient(site.http_runtime.net)
        self._credentials = site.root_key
        self._checkers = {site.run: SqsChecker(is_fifo=False), f"{site.run}.fifo": SqsChecker(is_fifo=True)}

    async def create_queues(self) -> None:
        for queue, checker in self._checkers.items():
            attributes = {"VisibilityTimeout": str(VISIBILITY_S)}
            if checker.is_fifo:
                attributes["FifoQueue"] = "true"
            await self._call_until_success("CreateQueue", QueueName=queue, Attributes=attributes)

    def clients(self) -> list[Coroutine[Any, Any, None]]:
        senders = [self._send(queue, group) for queue in self._checkers for group in GROUPS]
        return senders + [self._consume(queue) for queue in self._checkers for _ in range(CONSUMERS)]

    async def audit(self) -> None:
        """Sends one more message to each queue, drains the queue, and checks that no message is lost."""
        for queue, checker in self._checkers.items():
            await self._send_one(queue, MessageKey(f"audit-{self._random.bytes(4).hex()}", 0))
            while True:
                response = await self._call_until_success("GetQueueAttributes", QueueUrl=queue, AttributeNames=COUNTS)
                if not any(int(response["Attributes"][name]) for name in COUNTS):
                    break
                await self._receive_and_delete(queue, abandon=False)
            checker.queue_is_empty()

    async def clean_up(self) -> None:
        try:
            for queue in self._checkers:
                with suppress(GuaranteeViolation):
                    await self._call("DeleteQueue", QueueUrl=queue)
        finally:
            self._http.close()

    async def _send(self, queue: str, group: str) -> None:
        for number in count():
            if self.stopping:
                return
            await self._send_one(queue, MessageKey(group, number))
            await asyncio.sleep(self._random.random() * SEND_PAUSE_S_MAX)

    async def _send_one(self, queue: str, key: MessageKey) -> None:
        checker = self._checkers[queue]
        fifo = {"MessageGroupId": key.group, "MessageDeduplicationId": str(key)} if checker.is_fifo else {}
        checker.send_started(key)
        await self._call_until_success("SendMessage", QueueUrl=queue, MessageBody=str(key), **fifo)
        checker.send_acknowledged(key)

    async def _consume(self, queue: str) -> None:
        while not self.stopping:
            await self._receive_and_delete(queue, abandon=self._random.random() < ABANDONED_SHARE)
            await asyncio.sleep(RECEIVE_PAUSE_S)

    async def _receive_and_delete(self, queue: str, *, abandon: bool) -> None:
        checker = self._checkers[queue]
        deletions = checker.deletions
        response = await self._call("ReceiveMessage", QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=1)
        messages = (response or {}).get("Messages", [])
        keys = checker.received([message["Body"] for message in messages], deletions)
        if abandon or not keys:
            return
        for key in keys:
            checker.delete_started(key)
        entries = [
            {"Id": str(index), "ReceiptHandle": message["ReceiptHandle"]} for index, message in enumerate(messages)
        ]
        response = await self._call("DeleteMessageBatch", QueueUrl=queue, Entries=entries)
        for entry in (response or {}).get("Successful", []):
            checker.delete_acknowledged(keys[int(entry["Id"])])

    async def _call_until_success(self, action: str, **document: object) -> dict[str, Any]:
        while True:
            if (response := await self._call(action, **document)) is not None:
                return response

    async def _call(self, action: str, **document: object) -> dict[str, Any] | None:
        """Makes one attempt. Returns None if its outcome is unknown. Raises GuaranteeViolation for a client error."""
        addresses = self._site.addresses[ADDRESSES]
        body = json.encode(document)
        address = addresses[self._random.integer(0, len(addresses))]
        headers = signed_headers(self._credentials, address, action, body, self._site.runtime.clock.wall_s())
        with suppress(OSError, IncompleteBody, DecodeError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                url = parse_url(f"http://{address}/")
                content = b""
                async with await self._http.request("POST", url, [*headers.items()], body) as response:
                    while chunk := await response.stream.read(READ_BYTES):
                        content += chunk
            if response.status == 200:
                return json.decode(content, type=dict[str, Any])
            if response.status < 500:
                raise GuaranteeViolation(f"SQS rejected a valid {action} request: {content[:300]!r}")
        await asyncio.sleep(RETRY_PAUSE_S)
        return None
