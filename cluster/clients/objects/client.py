"""Signed S3 requests with retries. Errors indicate whether the request may have taken effect."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from typing import NamedTuple
from urllib.parse import quote

from cluster.clients.objects.failures import S3Failure, S3OutcomeUnknown, parse_error_response
from net.http import BadResponse, BodyStream, Headers, HttpClient, Url
from net.http.client_connection import StreamedResponse
from net.s3.signature import Credentials, canonical_query, signing_headers
from net.s3.xml_documents import Element, MalformedXml, parse
from runtime import Clock

ATTEMPTS_MAX = 6
PAUSE_S = 0.2
"""Seconds before the first retry. The pause doubles for each further retry."""
DOCUMENT_BYTES_MAX = 16 << 20
"""Default maximum size of a response body. A listing page is a few hundred KB."""
CHUNK_BYTES = 256 * 1024


class S3Reply(NamedTuple):
    """A successful response from an S3 server."""

    status: int
    headers: Headers
    body: memoryview

    @property
    def etag(self) -> str:
        """The entity tag without quotes; empty when there is none."""
        return (self.headers.get("etag") or "").strip('"')

    def document(self, root: str) -> Element:
        """Parses the body. Raises S3OutcomeUnknown unless it is an XML document with this root element."""
        try:
            return parse(bytes(self.body).strip(), root)
        except MalformedXml as error:
            raise S3OutcomeUnknown(f"the response is not a {root}") from error


class S3Client:
    """Sends single requests to this cluster's object store. `net.s3.client` is the client for other stores."""

    def __init__(
        self,
        http: HttpClient,
        endpoint: Url,
        credentials: Credentials | None,
        clock: Clock,
        *,
        region: str = "us-east-1",
        attempts_max: int = ATTEMPTS_MAX,
    ) -> None:
        """Creates a client. Without `credentials`, requests are anonymous and reach only public resources."""
        self.endpoint = endpoint
        self._http = http
        self._credentials = credentials
        self._clock = clock
        self._region = region
        self._attempts_max = attempts_max

    async def __call__(
        self,
        method: str,
        bucket: str = "",
        key: str = "",
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | memoryview = b"",
        *,
        bytes_max: int = DOCUMENT_BYTES_MAX,
        service: str = "s3",
    ) -> S3Reply:
        """Sends a request and reads its response. Header names are lower case.

        Raises S3Failure if the request had no effect, or its subclass S3OutcomeUnknown if the outcome is unknown.
        Transient failures are retried, so a request may be executed more than once.
        """
        pause_s = PAUSE_S
        attempt = 1
        while True:
            try:
                return await self._send_once(method, bucket, key, query or {}, headers or {}, body, bytes_max, service)
            except S3Failure as failure:
                if attempt >= self._attempts_max:
                    raise
                if failure.region and failure.region != self._region:
                    self._region = failure.region  # The setting `objects.region` differs from the default.
                elif failure.is_transient:
                    await asyncio.sleep(pause_s)
                    pause_s *= 2
                else:
                    raise
                attempt += 1

    async def stream(
        self, bucket: str, key: str, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> AsyncGenerator[bytes, None]:
        """Yields the content of an object with one request, which is not retried. Raises S3Failure and OSError."""
        async with await self._start_request("GET", bucket, key, query, headers) as reply:
            if reply.status >= 300:
                content = await _read_body(reply.stream, DOCUMENT_BYTES_MAX)
                raise parse_error_response(reply.status, reply.headers, bytes(content))
            while chunk := await reply.stream.read(CHUNK_BYTES):
                yield chunk

    async def _start_request(
        self,
        method: str,
        bucket: str,
        key: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        body: bytes | memoryview = b"",
        service: str = "s3",
    ) -> StreamedResponse:
        path = quote(f"/{bucket}/{key}" if key else f"/{bucket}", safe="/~")
        sent = {"host": self.endpoint.authority, **headers}
        if self._credentials is not None:
            now_s = self._clock.wall_s()
            sent |= signing_headers(self._credentials, self._region, method, path, query, sent, now_s, service=service)
        url = self.endpoint._replace(target=f"{path}?{canonical_query(query)}" if query else path)
        data = body if isinstance(body, bytes) else _iter_chunks(body)
        return await self._http.request(method, url, list(sent.items()), data, length=len(body))

    async def _send_once(
        self,
        method: str,
        bucket: str,
        key: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        body: bytes | memoryview,
        bytes_max: int,
        service: str,
    ) -> S3Reply:
        try:
            reply = await self._start_request(method, bucket, key, query, headers, body, service)
            async with reply:
                content = await _read_body(reply.stream, bytes_max)
        except OSError as error:  # Includes timeouts and malformed responses.
            raise S3OutcomeUnknown(f"{self.endpoint.authority}: {str(error) or type(error).__name__}") from error
        # A long-running POST can send status 200 and then report an error in the body.
        if reply.status >= 300 or (method == "POST" and b"<Error>" in bytes(content[:200])):
            raise parse_error_response(reply.status, reply.headers, bytes(content))
        return S3Reply(reply.status, reply.headers, content)


async def _read_body(stream: BodyStream, bytes_max: int) -> memoryview:
    """Reads the entire body, directly into a preallocated buffer if its length is known."""
    if stream.length is not None:
        if stream.length > bytes_max:
            raise BadResponse(f"a reply of {stream.length} bytes is larger than expected")
        data = memoryview(bytearray(stream.length))
        await stream.read_into(data)
        return data
    chunks = []
    size = 0
    while chunk := await stream.read(CHUNK_BYTES):
        chunks.append(chunk)
        size += len(chunk)
        if size > bytes_max:
            raise BadResponse(f"a reply is larger than the expected {bytes_max} bytes")
    return memoryview(b"".join(chunks))


async def _iter_chunks(data: memoryview) -> AsyncIterator[memoryview]:
    for start in range(0, len(data), CHUNK_BYTES):
        yield data[start : start + CHUNK_BYTES]
