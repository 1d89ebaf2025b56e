"""Finds the AWS service that a request is signed for. The gateway does not verify the signature."""

import re

HEADER_MARK = b"AWS"
"""A string that occurs in the header lines of every request with a signature in its Authorization header."""
TARGET_MARK = ord("A")
"""A byte that occurs in every presigned URL."""
_HEADER = re.compile(rb"AWS4-HMAC-SHA256 [^/]{1,300}/[0-9]{8}/[^/]{0,64}/([a-z0-9-]{1,64})/aws4_request")
_CREDENTIAL = re.compile(rb"[?&]X-Amz-Credential=([^&]{1,512})")
_VERSION_2_KEY = re.compile(rb"[?&]AWSAccessKeyId=")


def signed_service(authorization: bytes, target: bytes) -> str:
    """Returns the service name in the signature of a header or a presigned URL, or "" for an unsigned request.

    Signature Version 2 has no service name, and only S3 accepts it.
    """
    if found := _HEADER.match(authorization):
        return found[1].decode()
    if found := _CREDENTIAL.search(target):
        scope = found[1].replace(b"%2F", b"/").replace(b"%2f", b"/").split(b"/")
        return scope[-2].decode("latin-1") if len(scope) >= 5 else ""
    return "s3" if authorization.startswith(b"AWS ") or _VERSION_2_KEY.search(target) else ""
