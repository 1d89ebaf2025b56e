"""The console's DynamoDB client."""

import time
from hashlib import sha256
from typing import Any

import msgspec

from cluster.aws.protocols import JSON_1_0
from cluster.aws.regions import NO_REGION, split_reference
from net.http import BadResponse, HttpError, parse_url
from net.s3.signature import Credentials, signing_headers
from plugin.page_calls import CallContext

CHUNK_BYTES = 1 << 16
_STATUSES = {"ConditionalCheckFailedException": 409, "ResourceNotFoundException": 404, "AccessDeniedException": 403}


class DynamoDb:
    """Sends requests with the caller's credentials to the running node with the fewest faults."""

    def __init__(self, context: CallContext, stored_name: str) -> None:
        """Creates a client for the region of a table."""
        self._region = split_reference(stored_name)[0] or NO_REGION
        api = context.api
        variables = context.aws_variables()
        node = min(api.live_nodes(), key=lambda each: api.rank(each.name), default=None)
        if node is None:
            raise HttpError(503, "no process of documents is running")
        self._http = api.http
        self._url = parse_url(f"{node.endpoints['dynamodb']}/")
        key = variables["AWS_ACCESS_KEY_ID"]
        secret = variables["AWS_SECRET_ACCESS_KEY"]
        self._credentials = Credentials(key, secret, variables.get("AWS_SESSION_TOKEN", ""))

    async def request(self, action: str, **fields: object) -> Any:
        """Makes one attempt, and returns the response. Raises OSError, or HttpError with 409 if a condition fails."""
        body = msgspec.json.encode(fields)
        content = bytearray()
        headers = {"host": self._url.authority, "content-type": JSON_1_0, "x-amz-target": f"DynamoDB_20120810.{action}"}
        headers["x-amz-content-sha256"] = sha256(body).hexdigest()
        headers |= signing_headers(
            self._credentials, self._region, "POST", "/", {}, headers, time.time(), service="dynamodb"
        )
        async with await self._http.request("POST", self._url, list(headers.items()), body) as reply:
            while chunk := await reply.stream.read(CHUNK_BYTES):
                content += chunk
        try:
            response = msgspec.json.decode(content)
        except msgspec.DecodeError as error:
            raise BadResponse(f"the response with status {reply.status} is not JSON") from error
        if reply.status != 200:
            code = response.get("__type", "").rpartition("#")[2]
            message = response.get("message") or response.get("Message") or ""
            raise HttpError(_STATUSES.get(code, reply.status), f"{code}: {message}")
        return response
