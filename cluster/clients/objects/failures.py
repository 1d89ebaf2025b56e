"""Errors of S3 requests."""

from net.http import Headers
from net.s3.xml_documents import MalformedXml, parse

_TRANSIENT_CODES = frozenset({"RequestTimeout", "OperationAborted", "SlowDown"})
_NOT_IMPLEMENTED = 501


class S3Failure(Exception):
    """An S3 request failed and had no effect."""

    def __init__(self, status: int, code: str, message: str, region: str = "") -> None:
        super().__init__(f"{code}: {message}" if message else code)
        self.status = status
        self.code = code
        """The S3 error code, such as `NoSuchKey`. Responses to HEAD have none, so the numeric status is used."""
        self.region = region
        """The bucket's region, if the server reported it."""

    @property
    def is_transient(self) -> bool:
        """Whether the failure is transient, so that a retry may succeed."""
        return self.code in _TRANSIENT_CODES


class S3OutcomeUnknown(S3Failure):
    """The request failed, but the server may still have executed it."""

    def __init__(self, message: str, status: int = 0, code: str = "no answer") -> None:
        super().__init__(status, code, message)

    @property
    def is_transient(self) -> bool:
        return True


def parse_error_response(status: int, headers: Headers, body: bytes) -> S3Failure:
    """Converts an S3 error response to an exception."""
    region = headers.get("x-amz-bucket-region") or ""
    is_of_iam = b"<ErrorResponse" in body[:200]
    try:
        error = parse(body.strip(), "ErrorResponse" if is_of_iam else "Error")
        error = error.find("Error") or error
    except MalformedXml:  # An empty body, or a proxy's error page.
        code = str(status)
        message = ""
    else:
        code = error.child_text("Code") or str(status)
        message = error.child_text("Message") or ""
        region = error.child_text("Region") or region
    if (status >= 500 and status != _NOT_IMPLEMENTED) or status < 300:
        return S3OutcomeUnknown(message, status, code)
    return S3Failure(status, code, message, region)
