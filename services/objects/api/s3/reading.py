"""GetObject and HeadObject."""

from msgspec.structs import replace

from services.objects.api.s3.conditions import ConditionVerdict, etag_matches, evaluate_preconditions
from services.objects.api.s3.content import prefetch_first_chunk, read_content
from services.objects.api.s3.new_version import resolve_data_key
from services.objects.api.s3.object_headers import (
    VALID_HEADER_VALUE,
    checksum_headers,
    format_version_id,
    headers_for_read_response,
)
from services.objects.api.s3.operation import ENVELOPE, XML, ResourceLevel, S3Operation, S3Request, S3Response
from services.objects.api.s3.request_headers import ByteRange, parse_range
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.objects import GetParts
from services.objects.records import InlineData, Parts, Version
from services.objects.rules.encryption import reject_encryption_on_read
from services.objects.rules.lifecycle import expiration_header

_OVERRIDES = {
    f"response-{name}": name
    for name in (
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
        "expires",
    )
}
_GUARDED_HEADERS = {
    "x-amz-object-lock-legal-hold": "s3:GetObjectLegalHold",
    "x-amz-object-lock-mode": "s3:GetObjectRetention",
    "x-amz-object-lock-retain-until-date": "s3:GetObjectRetention",
    "x-amz-tagging-count": "s3:GetObjectTagging",
}
"""The response headers that are omitted if an action is denied."""


async def _get_object(call: S3Request) -> S3Response:
    bucket, version = await call.find_version(call.bucket, call.key, call.version_id)
    if version.content is None:
        return _delete_marker_response(call, version)
    reject_encryption_on_read(call.headers)
    headers = headers_for_read_response(version)
    for name, action in _GUARDED_HEADERS.items():
        if name in headers and call.is_read_denied(action, bucket, version):
            del headers[name]
    if call.version_id is None:
        headers |= expiration_header(bucket, call.key, version)
    verdict = evaluate_preconditions(call.headers, version)
    if verdict is ConditionVerdict.FAILED:
        raise S3Error(ErrorCode.PRECONDITION_FAILED, Condition="If-Match")
    if verdict is ConditionVerdict.NOT_MODIFIED:
        headers.pop("content-type")
        return S3Response(304, headers)
    _apply_header_overrides(call, headers)
    requested = _requested_range(call, version, headers)
    data_key = await resolve_data_key(call.store, version.encryption, call.headers)
    start, end = requested or (0, version.size)
    status = 200
    if requested is not None:
        status = 206
        headers["content-range"] = requested.content_range(version.size)
    if call.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        headers |= await _range_checksum_headers(call, version, is_partial=requested is not None)
    if call.method == "HEAD":
        return S3Response(status, headers, length=end - start)
    if isinstance(version.content, InlineData) and data_key is None:
        data = version.content.data
        return S3Response(status, headers, data if requested is None else data[start:end])
    chunks = read_content(call.store, call.bucket, version.content, start, end, data_key)
    body = await prefetch_first_chunk(chunks)
    return S3Response(status, headers, body, end - start)


async def _range_checksum_headers(call: S3Request, version: Version, *, is_partial: bool) -> dict[str, str]:
    """Returns the checksum headers of a whole object or one uploaded part, and none for other byte ranges."""
    checksum = version.checksum
    if not is_partial or checksum is None:
        return checksum_headers(checksum)
    if "partNumber" not in call.query:
        return {}
    if isinstance(version.content, Parts):
        index = parse_part_number(call.query["partNumber"]) - 1
        uploaded_number = version.content.numbers[index]
        query = GetParts(bucket=call.bucket, upload=version.content.upload, numbers=(uploaded_number,))
        (part,) = await call.store.metadata.query(query)
        if part.checksum is None:
            return {}
        checksum = replace(part.checksum, is_composite=checksum.is_composite)
    return checksum_headers(checksum)


def _delete_marker_response(call: S3Request, version: Version) -> S3Response:
    """Returns the error for a delete marker: MethodNotAllowed if it was requested by ID, otherwise NoSuchKey."""
    if call.version_id is not None:
        error = S3Error(ErrorCode.METHOD_NOT_ALLOWED, Method=call.method, ResourceType="DeleteMarker")
    else:
        error = S3Error(ErrorCode.NO_SUCH_KEY, Key=call.key)
    body = ENVELOPE.error_body(call.record_error(error), call.request_id)
    response = S3Response(error.code.status, {"content-type": XML}, body)
    response.headers["x-amz-delete-marker"] = "true"
    response.headers["x-amz-version-id"] = format_version_id(version.id)
    if call.version_id is not None:
        response.headers["last-modified"] = headers_for_read_response(version)["last-modified"]
    return response


def _apply_header_overrides(call: S3Request, headers: dict[str, str]) -> None:
    if not call.query:
        return
    for parameter, name in _OVERRIDES.items():
        if parameter in call.query:
            if call.requester is None:
                message = "Request specific response headers cannot be used for anonymous GET requests."
                raise S3Error(ErrorCode.INVALID_REQUEST, message)
            value = call.query[parameter]
            if not VALID_HEADER_VALUE.fullmatch(value):
                message = "Header value cannot be represented using ISO-8859-1."
                raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName=parameter, ArgumentValue=value)
            headers[name] = value


def _requested_range(call: S3Request, version: Version, headers: dict[str, str]) -> ByteRange | None:
    """Returns the requested byte range, or None for the entire object."""
    part = call.query.get("partNumber")
    field = call.headers.get("range")
    if part is not None:
        if field is not None:
            raise S3Error(ErrorCode.INVALID_REQUEST, "Cannot specify both Range header and partNumber query parameter")
        return _byte_range_of_part(part, version, headers)
    if field is None:
        return None
    if_range = call.headers.get("if-range")
    if if_range is not None:
        is_unchanged = if_range == headers["last-modified"] or etag_matches(if_range, version.etag)
        if not is_unchanged:
            return None
    return parse_range(field, version.size)


def _byte_range_of_part(text: str, version: Version, headers: dict[str, str]) -> ByteRange | None:
    number = parse_part_number(text)
    content = version.content
    if not isinstance(content, Parts):
        if number > 1:
            raise S3Error(ErrorCode.INVALID_PART_NUMBER, PartNumberRequested=text, ActualPartCount="1")
        return ByteRange(0, version.size) if version.size else None
    headers["x-amz-mp-parts-count"] = str(len(content.numbers))
    # Parts are renumbered from 1, regardless of the numbers used for the upload.
    if number > len(content.numbers):
        raise S3Error(
            ErrorCode.INVALID_PART_NUMBER, PartNumberRequested=text, ActualPartCount=str(len(content.numbers))
        )
    start = sum(content.sizes[: number - 1])
    return ByteRange(start, start + content.sizes[number - 1])


def parse_part_number(text: str) -> int:
    """Parses a part number. Raises S3Error (InvalidArgument)."""
    if text.isascii() and text.isdigit() and len(text) < 9 and 1 <= int(text) <= 10_000:
        return int(text)
    message = "Part number must be an integer between 1 and 10000, inclusive"
    raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="partNumber", ArgumentValue=text)


OPERATIONS = (
    S3Operation("GetObject", "GET", ResourceLevel.OBJECT, "s3:GetObject", _get_object),
    S3Operation("HeadObject", "HEAD", ResourceLevel.OBJECT, "s3:GetObject", _get_object),
)
