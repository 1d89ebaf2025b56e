"""gRPC status on the wire: codes, messages, and the mapping from HTTP errors.

Sources: gRPC over HTTP/2 ("PROTOCOL-HTTP2.md"), and gRPC's "HTTP to gRPC Status Code Mapping".
"""

import re
from enum import Enum, auto

import grpc
import grpc.aio

from net.rpc.http2 import Http2ErrorCode

CODES: dict[int, grpc.StatusCode] = {code.value[0]: code for code in grpc.StatusCode}
NUMBERS: dict[grpc.StatusCode, int] = {code: number for number, code in CODES.items()}
OK = grpc.StatusCode.OK

_OF_HTTP_STATUS = {
    b"400": grpc.StatusCode.INTERNAL,
    b"401": grpc.StatusCode.UNAUTHENTICATED,
    b"403": grpc.StatusCode.PERMISSION_DENIED,
    b"404": grpc.StatusCode.UNIMPLEMENTED,
    b"429": grpc.StatusCode.UNAVAILABLE,
    b"502": grpc.StatusCode.UNAVAILABLE,
    b"503": grpc.StatusCode.UNAVAILABLE,
    b"504": grpc.StatusCode.UNAVAILABLE,
}
_OF_RESET = {
    Http2ErrorCode.REFUSED_STREAM: grpc.StatusCode.UNAVAILABLE,
    Http2ErrorCode.CANCEL: grpc.StatusCode.CANCELLED,
    Http2ErrorCode.ENHANCE_YOUR_CALM: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Http2ErrorCode.INADEQUATE_SECURITY: grpc.StatusCode.PERMISSION_DENIED,
}

_TO_ESCAPE = re.compile(rb"[^ -$&-~]")
_ESCAPED = re.compile(rb"%([0-9A-Fa-f]{2})")


def status_from_http(status: bytes) -> grpc.StatusCode:
    """Returns the status code for the HTTP status of a non-gRPC response."""
    return _OF_HTTP_STATUS.get(status, grpc.StatusCode.UNKNOWN)


def status_from_reset_code(code: int) -> grpc.StatusCode:
    """Returns the status code for a stream reset's error code."""
    return _OF_RESET.get(code, grpc.StatusCode.INTERNAL)  # type: ignore[call-overload,no-any-return]


def parse_status_code(value: bytes) -> grpc.StatusCode:
    """Parses a `grpc-status` value. Returns UNKNOWN if it is invalid."""
    # Python rejects integers with thousands of digits.
    return CODES.get(int(value) if value.isdigit() and len(value) <= 2 else -1, grpc.StatusCode.UNKNOWN)


def encode_status_message(message: str) -> bytes:
    """Percent-encodes the percent sign and all bytes of a status message that are not printable ASCII."""
    return _TO_ESCAPE.sub(lambda match: b"%%%02X" % match[0][0], message.encode("utf-8", "replace"))


def decode_status_message(value: bytes) -> str:
    """Decodes a percent-encoded message. Invalid escapes are left unchanged and never raise."""
    return _ESCAPED.sub(lambda match: bytes((int(match[1], 16),)), value).decode("utf-8", "replace")


class CallFailed(grpc.aio.AioRpcError):
    """An `AioRpcError` that also records whether the call may have had an effect."""

    def __init__(
        self,
        code: grpc.StatusCode,
        initial_metadata: grpc.aio.Metadata,
        trailing_metadata: grpc.aio.Metadata,
        details: str,
        *,
        definite: bool,
    ) -> None:
        super().__init__(code, initial_metadata, trailing_metadata, details, f"{code.name}: {details}")
        self.definite = definite
        """Whether the request never reached the peer's application, and never will. False when in doubt."""

    def __reduce__(self) -> tuple[object, ...]:
        """Pickles as a plain AioRpcError, because `Exception` cannot restore the keyword argument."""
        return (grpc.aio.AioRpcError, (self.code(), self.initial_metadata(), self.trailing_metadata(), self.details()))


class FailureCause(Enum):
    """The reason for which the server itself has ended a call. A servicer can use the same code for another reason."""

    INVALID_REQUEST = auto()
    """A request message is malformed or too large."""
    DEADLINE = auto()
    """The call's deadline has passed."""
