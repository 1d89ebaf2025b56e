"""In development mode, a foreign web page can send only the requests that a bucket's CORS rules allow."""

from contextlib import suppress

from msgspec.structs import replace

from cluster.service.web_guard import WebGuard, describe_foreign_origin
from net.http import Response
from services.objects.api.s3.copying import parse_source
from services.objects.api.s3.operation import S3Request
from services.objects.errors import ErrorCode, S3Error
from services.objects.rules.cors import cors_headers

_SANDBOX = ("content-security-policy", "sandbox allow-scripts allow-forms allow-modals allow-popups allow-downloads")


def sandboxed(response: Response) -> Response:
    """Gives a stored page an opaque origin, because a foreign page may have uploaded it."""
    if ("content-type", "application/pdf") in response.headers:
        return response  # Browsers do not show a sandboxed PDF.
    return replace(response, headers=(*response.headers, _SANDBOX))


async def check_origin(call: S3Request, guard: WebGuard) -> None:
    """Raises S3Error (AccessDenied) for a request from a foreign origin, unless its bucket's rules allow it."""
    if (origin := guard.foreign_origin(call.http)) is None:
        return
    with suppress(S3Error):
        if _stays_in_bucket(call) and cors_headers(await call.find_bucket(), call.method, {"origin": origin}):
            return
    message = f"{describe_foreign_origin(origin)}, or to the bucket's CORS rules"
    raise S3Error(ErrorCode.ACCESS_DENIED, message)


def _stays_in_bucket(call: S3Request) -> bool:
    """Returns whether a request concerns only the objects of its bucket.

    The page acts as root. It must not copy from other buckets, or change the bucket's rules and notification targets.
    """
    if not call.bucket or (not call.key and call.method in ("PUT", "DELETE")):
        return False
    return "x-amz-copy-source" not in call.headers or parse_source(call)[0] == call.bucket
