"""Compressed requests and responses, as DynamoDB negotiates them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from cluster.aws.request import AwsRequest
from net.http import HttpError, Request, Response
from net.http.body_budget import BodyBudget
from net.http.content_encoding import WINDOW_BITS, InvalidEncoding, compress_in_steps, decompress_in_steps
from services.documents.requests.fields import REQUEST_BYTES_MAX

COMPRESSED_BYTES_MIN = 4096
"""The size from which a response is compressed for a client that accepts it."""
DECOMPRESSED_BYTES_MAX = 256 << 20
"""The maximum total size of the decompressed requests in progress."""
ACCEPTED_CODINGS_MAX = 32
_BROWSER_HEADERS = ("origin", "sec-fetch-site")


@asynccontextmanager
async def decompressed(http: Request, budget: BodyBudget) -> AsyncIterator[Request]:
    """Yields the request with a plain body, which `budget` counts meanwhile. Raises AwsError and HttpError."""
    coding = http.headers.get("content-encoding", "").lower()
    if coding in ("", "identity"):
        yield http
        return
    pieces = []
    size = 0
    try:
        for piece in decompress_in_steps(http.body, coding):
            if size + len(piece) > REQUEST_BYTES_MAX:
                raise HttpError(413, f"the decompressed body is larger than {REQUEST_BYTES_MAX} bytes")
            budget.reserve(size, len(piece))
            size += len(piece)
            pieces.append(piece)
            await asyncio.sleep(0)
        http = replace(http, body=b"".join(pieces))
        pieces.clear()
        yield http
    except InvalidEncoding as error:
        raise AwsError("InternalFailure", f"The request was not executed: {error}", 500) from None
    finally:
        budget.release(size)


def _weight(parameters: str) -> float:
    """Returns the weight of an entry of Accept-Encoding. A missing or malformed one counts as 1."""
    try:
        return min(1.0, float(parameters.partition("q=")[2].partition(";")[0]))
    except ValueError:
        return 1.0


def response_coding(http: Request, body: bytes) -> str:
    """Returns the content coding for a response body, or an empty string. Of equal weights, the first wins."""
    # A browser decompresses the body before the JavaScript SDK verifies `x-amz-crc32`, which covers the sent bytes.
    if len(body) < COMPRESSED_BYTES_MIN or any(name in http.headers.first_values for name in _BROWSER_HEADERS):
        return ""
    weights: dict[str, float] = {}
    for entry in http.headers.get("accept-encoding", "").lower().split(",")[:ACCEPTED_CODINGS_MAX]:
        name, _, parameters = entry.partition(";")
        weights[name.strip()] = max(weights.get(name.strip(), 0.0), _weight(parameters))
    for name in WINDOW_BITS:
        weights.setdefault(name, weights.get("*", 0.0))
    best = max((name for name in weights if name in WINDOW_BITS), key=weights.__getitem__)
    return best if weights[best] > 0 else ""


async def compressed_response(request: AwsRequest, body: bytes, coding: str) -> Response:
    """Returns a compressed response. Its checksum covers the compressed bytes."""
    pieces = []
    for piece in compress_in_steps(body, coding):
        pieces.append(piece)
        await asyncio.sleep(0)
    response = request.envelope.json_response(b"".join(pieces), request.request_id)
    return replace(response, headers=(*response.headers, ("content-encoding", coding)))
