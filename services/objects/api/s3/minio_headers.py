"""The response headers of `objects.dialect = "minio"`, for clients that compare header names case-sensitively."""

from msgspec.structs import replace

from net.http import Response

_FIXED_HEADERS = (("server", "Orrery"), ("vary", "Origin"), ("x-xss-protection", "1; mode=block"))
_SPELLINGS = {"etag": "ETag", "x-amz-request-id": "X-Amz-Request-Id", "x-amz-id-2": "X-Amz-Id-2"}


def with_minio_headers(response: Response) -> Response:
    """Adds the headers that MinIO always sends, and capitalizes the standard headers' names as it does."""
    return replace(response, headers=(*_FIXED_HEADERS, *response.headers), spell_name=_spell_name)


def _spell_name(name: str) -> str:
    return _SPELLINGS.get(name) or (name if name.startswith("x-amz-") else name.title())
