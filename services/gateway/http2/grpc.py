"""gRPC proxying: calls pass through unchanged, and the gateway's own errors become gRPC statuses.

Source: gRPC over HTTP/2 (PROTOCOL-HTTP2.md), and its "HTTP to gRPC Status Code Mapping".
"""

from base64 import b64encode
from collections.abc import Sequence
from struct import Struct

import grpc

from net.rpc.grpc.status import NUMBERS, encode_status_message, parse_status_code, status_from_http
from net.rpc.http2 import encode_headers
from net.rpc.transcoding.errors import HTTP_STATUS
from services.gateway.proxy.heads import Fields, ResponseHead

CONTENT_TYPE = b"application/grpc"
"""The content type prefix of gRPC and gRPC-Web calls."""
WEB = b"application/grpc-web"
WEB_TEXT = b"application/grpc-web-text"
CONNECTION_LOST_TRAILERS = encode_headers([(b"grpc-status", b"14"), (b"grpc-message", b"the reply was cut off")])
"""Trailers for a call whose server connection was lost: UNAVAILABLE, as a direct client would see."""
_FRAME = Struct(">BI")
_GRPC_STATUS_OVERRIDES = {
    408: grpc.StatusCode.DEADLINE_EXCEEDED,
    413: grpc.StatusCode.RESOURCE_EXHAUSTED,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
    431: grpc.StatusCode.RESOURCE_EXHAUSTED,
    504: grpc.StatusCode.DEADLINE_EXCEEDED,
}
"""The gRPC status codes that override the standard HTTP-to-gRPC mapping with a more specific code."""


def grpc_error_response(
    status: int, text: str, headers: Sequence[tuple[str, str]], kind: bytes
) -> tuple[ResponseHead, bytes]:
    """Returns the head and body of a gateway error for a call with content type `kind`. `status` is an HTTP status."""
    fields = [(name.encode(), value.encode("latin-1")) for name, value in headers]
    code = NUMBERS[_GRPC_STATUS_OVERRIDES.get(status) or status_from_http(b"%d" % status)]
    return status_only_response(
        [(b"grpc-status", b"%d" % code), (b"grpc-message", encode_status_message(text))], fields, kind
    )


def status_only_response(status: Fields, fields: Fields, kind: bytes) -> tuple[ResponseHead, bytes]:
    """Returns the head and body of a response without messages. `status` holds the status trailers.

    gRPC sends them in the head. Browsers hide those headers from cross-origin pages, so gRPC-Web gets them in the body.
    """
    data = b""
    if kind.startswith(WEB):
        data = encode_web_trailers(status, kind)
        status = ()
    lines = [(b"content-type", kind), (b"content-length", b"%d" % len(data)), *status, *fields]
    return ResponseHead(200, b"".join(b"%b: %b\r\n" % line for line in lines), len(data)), data


def encode_web_trailers(trailers: Fields, kind: bytes) -> bytes:
    """Encodes trailers as the final frame of a gRPC-Web body."""
    lines = b"".join(b"%b: %b\r\n" % field for field in trailers)
    frame = _FRAME.pack(0x80, len(lines)) + lines
    return b64encode(frame) if kind.startswith(WEB_TEXT) else frame


def http_status(fields: Fields) -> int | None:
    """Returns the HTTP equivalent of the gRPC status in `fields`, or None if it is absent or OK."""
    code = next((value for name, value in fields if name == b"grpc-status"), b"0")
    return None if code == b"0" else HTTP_STATUS[parse_status_code(code)]
