"""An HTTP client for probing untrusted servers, with one connection per request.

All reads are bounded, redirects are not followed, and caller input cannot inject header lines. Connections are not
reused, because a probe must verify that a new one can be opened.
"""

import asyncio
import ssl
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

from net.http.body import IncompleteBody
from net.http.client_connection import BadResponse, HttpClientConnection, StreamedResponse
from net.http.message import Headers, HttpLimits
from net.http.url import Url
from net.http.writer import encode_request_head
from runtime import Net

HEADERS_MAX = 64
HEADER_BYTES_MAX = 16 * 1024
BODY_BYTES_MAX = 1024 * 1024
_DEFAULTS = (("User-Agent", "orrery/1"), ("Accept", "*/*"))


@dataclass(frozen=True, slots=True)
class FetchLimits:
    """Size limits for a response."""

    header_bytes_max: int = 32 * 1024
    """Maximum bytes of the status line and the header fields."""
    headers_max: int = 100
    body_bytes_max: int = 4 * 1024 * 1024
    """Maximum body bytes to read. The rest is ignored, and `FetchResponse.is_cut` is set."""


@dataclass(frozen=True, slots=True)
class FetchResponse:
    """A response, with a possibly truncated body."""

    status: int
    headers: Headers
    body: bytes
    is_cut: bool
    """Whether the body was longer than `body_bytes_max`."""


class FetchFailed(Exception):
    """No response was received. The message gives the cause and can be shown to users."""


@dataclass(frozen=True, slots=True)
class PreparedRequest:
    """A validated HTTP request that is ready to be sent."""

    url: Url
    method: str
    head: bytes
    body: bytes


def prepare_request(
    url: Url,
    method: str = "GET",
    headers: Sequence[tuple[str, str]] = (),
    body: bytes = b"",
    *,
    header_bytes_max: int = HEADER_BYTES_MAX,
) -> PreparedRequest:
    """Validates and encodes a request. Raises ValueError if it cannot be sent.

    `headers` may set anything except the framing headers. Host, User-Agent and Accept have defaults.
    """
    if len(headers) > HEADERS_MAX:
        raise ValueError(f"there are more than {HEADERS_MAX} headers")
    if len(body) > BODY_BYTES_MAX:
        raise ValueError(f"the body is larger than {BODY_BYTES_MAX} bytes")
    names = {name.lower() for name, _ in headers}
    defaults = [(name, value) for name, value in _DEFAULTS if name.lower() not in names]
    head = encode_request_head(method, url, [*defaults, *headers], length=len(body), close=True)
    if len(head) > header_bytes_max:
        raise ValueError(f"the headers take more than {header_bytes_max} bytes")
    return PreparedRequest(url, method, head, body)


async def fetch(
    net: Net,
    request: PreparedRequest,
    *,
    within_s: float,
    limits: FetchLimits,
    tls: ssl.SSLContext | None = None,
    server_hostname: str | None = None,
) -> FetchResponse:
    """Sends a request and reads the response, all within `within_s` seconds. Raises FetchFailed.

    `tls` is the context for an https URL. `server_hostname` overrides the host name to verify.
    """
    url = request.url
    secure = url.scheme == "https"
    if secure and tls is None:
        raise FetchFailed("https needs TLS, which is not configured")
    connection = HttpClientConnection(
        HttpLimits(
            header_bytes_max=limits.header_bytes_max,
            headers_max=limits.headers_max,
            body_bytes_max=sys.maxsize,
            receive_s_max=2 * within_s,  # the overall timeout expires first
            write_s_max=within_s,
        )
    )
    try:
        async with asyncio.timeout(within_s):
            await net.connect(
                lambda: cast("asyncio.Protocol", connection),
                url.host,
                url.port,
                tls=tls if secure else None,
                server_hostname=(server_hostname or url.host) if secure else None,
            )
            reply = await connection.send_request(request.method, request.head, request.body)
            async with reply:
                return await _read_response(reply, limits.body_bytes_max)
    except TimeoutError as error:
        raise FetchFailed(f"{connection.progress_description} within {within_s:g} s") from error
    except (BadResponse, IncompleteBody) as error:
        raise FetchFailed(str(error)) from error
    except (OSError, ValueError) as error:
        # ValueError: an invalid DNS name (UnicodeError) or a certificate verification error.
        layer = "TLS" if isinstance(error, ssl.SSLError) else "connection"
        raise FetchFailed(f"{layer} failed: {error}") from error
    finally:
        connection.abort()


async def _read_response(reply: StreamedResponse, body_bytes_max: int) -> FetchResponse:
    buffer = bytearray()
    # One byte beyond the limit shows that the body is cut.
    while len(buffer) <= body_bytes_max:
        data = await reply.stream.read(body_bytes_max + 1 - len(buffer))
        if not data:
            break
        buffer += data
    body = bytes(memoryview(buffer)[:body_bytes_max])
    return FetchResponse(reply.status, reply.headers, body, is_cut=len(buffer) > body_bytes_max)
