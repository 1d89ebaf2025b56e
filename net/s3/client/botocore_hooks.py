"""botocore event handlers that adapt it to S3-compatible stores."""

import ipaddress
import threading
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from hashlib import md5
from typing import Any

from net.http import Url, parse_url
from net.s3.client.errors import StoreError

CONTEXT_PARAMETER = "OrreryCall"
"""The name of the extra parameter that passes an `OperationContext` to every S3 operation."""
REDIRECTS_MAX = 3
_TEMPORARY_REDIRECTS = (307, 308)


@dataclass(slots=True)
class OperationContext:
    """The state of one S3 client operation, which is kept across its retries."""

    headers: Mapping[str, str]
    """HTTP headers to send unchanged. botocore's parameters reject non-ASCII metadata and a non-date `Expires`."""
    cancelled: threading.Event = field(default_factory=threading.Event)
    redirects: int = 0


def register_hooks(events: Any, endpoint: Url, attempts_max: int) -> None:
    """Registers all handlers with a client's event emitter."""
    events.register_first("before-parameter-build.s3", _attach_operation_context)
    events.register_last("before-call.s3", _set_headers)
    events.register("before-call.s3.DeleteObjects", _set_content_md5)
    events.register("request-created.s3", _stop_if_cancelled)
    events.register_first("needs-retry.s3", _skip_region_lookup)
    events.register_last("needs-retry.s3", partial(_follow_redirect, endpoint))
    events.register_last("needs-retry.s3", partial(_retry_too_many_requests, attempts_max))


def content_md5(data: bytes) -> str:
    """Returns the value of the Content-MD5 header."""
    return b64encode(md5(data, usedforsecurity=False).digest()).decode()


def is_redirect_allowed(endpoint: Url, target: Url) -> bool:
    """Returns whether a redirect stays with the store: on its host, or in the parent domain of its host name."""
    if endpoint.scheme == "https" and target.scheme != "https":
        return False
    host = endpoint.host.lower().rstrip(".")
    try:
        ipaddress.ip_address(host)
    except ValueError:
        _, _, parent_domain = host.partition(".")
        domain = parent_domain if host.count(".") >= 2 else host  # A top-level domain is too broad.
        if target.host.lower().endswith(f".{domain}"):
            return True
    return target.host.lower() == host


def _attach_operation_context(params: dict[str, Any], context: dict[str, Any], **_: object) -> None:
    context[CONTEXT_PARAMETER] = params.pop(CONTEXT_PARAMETER, None) or OperationContext({})


def _set_headers(params: dict[str, Any], context: dict[str, Any], **_: object) -> None:
    # `Expect: 100-continue` costs a round trip per upload, and a second with stores that ignore it.
    params["headers"].pop("Expect", None)
    params["headers"].update(context[CONTEXT_PARAMETER].headers)


def _set_content_md5(params: dict[str, Any], **_: object) -> None:
    """Replaces botocore's CRC32 for DeleteObjects. Older stores require Content-MD5, and some reject the CRC32."""
    params["context"].get("checksum", {}).clear()
    params["headers"]["Content-MD5"] = content_md5(params["body"])


def _stop_if_cancelled(request: Any, **_: object) -> None:
    if request.context[CONTEXT_PARAMETER].cancelled.is_set():
        raise StoreError("the request was cancelled")


def _skip_region_lookup(response: Any, request_dict: dict[str, Any], **_: object) -> None:
    """Stops botocore from sending HeadBucket after a redirect that names no region, which could recurse."""
    if response is None:
        return
    http_response, parsed = response
    if not 300 <= http_response.status_code < 400:
        return
    names_region = "x-amz-bucket-region" in http_response.headers or "Region" in parsed.get("Error", {})
    if not names_region:
        request_dict["context"]["s3_redirect"]["redirected"] = True


def _retry_too_many_requests(attempts_max: int, response: Any, attempts: int, **_: object) -> float | None:
    """Returns the seconds until a retry after the status 429, which older versions of botocore do not retry."""
    if response is None or attempts >= attempts_max:
        return None
    http_response, _parsed = response
    return 2.0 ** (attempts - 2) if http_response.status_code == 429 else None


def _follow_redirect(store: Url, response: Any, request_dict: dict[str, Any], **_kwargs: object) -> int | None:
    """Returns 0 to retry immediately at the response's Location, which botocore ignores for a custom endpoint."""
    if response is None:
        return None
    http_response, _ = response
    if http_response.status_code not in _TEMPORARY_REDIRECTS or "location" not in http_response.headers:
        return None
    call = request_dict["context"][CONTEXT_PARAMETER]
    call.redirects += 1
    if call.redirects > REDIRECTS_MAX:
        raise StoreError(f"the store redirected the request more than {REDIRECTS_MAX} times")
    location = http_response.headers["location"]
    if location.startswith("/"):  # Not urljoin, which would remove `..` from keys.
        origin = "/".join(request_dict["url"].split("/")[:3])  # `scheme://authority`
        location = origin + location
    try:
        target = parse_url(location)
    except ValueError as error:
        raise StoreError(f"the store redirected the request to an invalid URL: {error}") from error
    if not is_redirect_allowed(store, target):
        raise StoreError(
            f"the store redirected the request to {target.scheme}://{target.authority}; if you trust that host,"
            " use it as the endpoint"
        )
    _, _, query = request_dict["url"].partition("?")
    path, _, _ = target.target.partition("?")
    url = f"{target.scheme}://{target.authority}{path}"
    request_dict["url"] = f"{url}?{query}" if query else url
    return 0
