"""A DynamoDB client for one table, which distinguishes definite from indefinite failures."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Any

from msgspec import json

from cluster.aws.protocols import JSON_1_0
from cluster.spec import AWS_REGION
from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpClient, parse_url
from net.http.body import IncompleteBody
from net.s3.signature import Credentials, signing_headers
from runtime import Runtime

Document = dict[str, Any]

RETRY_PAUSE_S = 0.2
READ_BYTES = 1 << 16
STREAM_ACTIONS = ("DescribeStream", "GetShardIterator", "GetRecords")
REJECTIONS = (
    "ServiceUnavailable",
    "TransactionCanceledException",
    "TransactionConflictException",
    "TransactionInProgressException",
)
"""The error codes of valid requests that had no effect."""


class RequestFailed(Exception):
    """A request failed. It may have taken effect unless `definite` is set."""

    def __init__(self, reason: str, *, definite: bool) -> None:
        super().__init__(reason)
        self.definite = definite


class TableClient:
    """Sends each request to a random node. Requests are signed if there are credentials."""

    def __init__(
        self,
        runtime: Runtime,
        addresses: Callable[[], Sequence[str]],
        table: str,
        timeout_s: float,
        credentials: Credentials | None = None,
    ) -> None:
        self.table = table
        self.random = runtime.random
        self._clock = runtime.clock
        self._http = HttpClient(runtime.net)
        self.addresses = addresses
        self._timeout_s = timeout_s
        self._credentials = credentials

    def close(self) -> None:
        self._http.close()

    async def call(self, action: str, request: Document, *, tolerated: str = "") -> Document:
        """Makes one attempt, and returns the response or the error document with the code `tolerated`.

        Raises RequestFailed, or GuaranteeViolation for an error that a valid request must not get.
        """
        addresses = self.addresses()
        body = json.encode(request)
        content = b""
        address = addresses[self.random.integer(0, len(addresses))]
        headers = [*self._headers(address, action, body).items()]
        try:
            async with (
                asyncio.timeout(self._timeout_s),
                await self._http.request("POST", parse_url(f"http://{address}/"), headers, body) as response,
            ):
                while chunk := await response.stream.read(READ_BYTES):
                    content += chunk
        except (OSError, IncompleteBody) as error:
            raise RequestFailed(type(error).__name__, definite=False) from error
        if response.status != 200:
            is_document = content.startswith(b"{")
            code = json.decode(content)["__type"].partition("#")[2] if is_document else f"HTTP {response.status}"
            if code in REJECTIONS or response.status >= 500:
                raise RequestFailed(code, definite=code in REJECTIONS)
            if code != tolerated:
                raise GuaranteeViolation(f"a valid {action} request was rejected: {content[:300]!r}")
        return json.decode(content, type=Document)

    async def call_until_success(self, action: str, request: Document, *, tolerated: str = "") -> Document:
        """Repeats an idempotent request until it succeeds."""
        while True:
            with suppress(RequestFailed):
                return await self.call(action, request, tolerated=tolerated)
            await asyncio.sleep(RETRY_PAUSE_S)

    def _headers(self, host: str, action: str, body: bytes) -> dict[str, str]:
        headers = {"x-amz-target": f"DynamoDB{'Streams' if action in STREAM_ACTIONS else ''}_20120810.{action}"}
        if self._credentials is not None:
            headers["x-amz-content-sha256"] = sha256(body).hexdigest()
            signed = {"host": host, **headers}
            now_s = self._clock.wall_s()
            headers |= signing_headers(
                self._credentials, AWS_REGION, "POST", "/", {}, signed, now_s, service="dynamodb"
            )
        return {"content-type": JSON_1_0, **headers}
