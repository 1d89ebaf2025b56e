"""Operations on a version's attributes, tags, retention and legal hold."""

from collections.abc import Callable
from typing import TypeVar
from urllib.parse import urlencode

from services.objects.api.s3.notifications import with_origin
from services.objects.api.s3.object_headers import (
    checksum_kind,
    format_version_id,
    headers_for_read_response,
    version_headers,
)
from services.objects.api.s3.operation import XML, ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.objects import GetParts, SetLegalHold, SetObjectTags, SetRetention
from services.objects.records import Parts, Version
from services.objects.rules.encryption import require_customer_key
from services.objects.rules.locking import (
    LOCK_PREFIX,
    check_lockable,
    lock_headers,
    parse_legal_hold,
    parse_retention,
    render_legal_hold,
    render_retention,
)
from services.objects.rules.tagging import parse_tagging, render_tagging
from services.objects.xml_documents import Content
from services.objects.xml_schemas import check_document

_T = TypeVar("_T")

PARTS_MAX = 1000
_ATTRIBUTE_NAMES = frozenset({"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"})


async def _get_tags(call: S3Request) -> S3Response:
    _, version = await call.find_live_version()
    return S3Response(200, {"content-type": XML, **version_headers(version)}, render_tagging(version.tags))


async def _decode_tags(call: S3Request) -> dict[str, str]:
    document = check_document(await call.read_document(), "Tagging")
    tags = parse_tagging(document)
    call.headers["x-amz-tagging"] = urlencode(tags)  # Policy conditions read the request's tags from this header.
    return tags


async def _authorize_tags(call: S3Request) -> None:
    await call.authorize("s3:PutObjectTagging", call.bucket, call.key, call.version_id)


async def _put_tags(call: S3Request) -> S3Response:
    return S3Response(200, version_headers(await _set_tags(call, call.decoded)))


async def _delete_tags(call: S3Request) -> S3Response:
    return S3Response(204, version_headers(await _set_tags(call, {})))


async def _set_tags(call: S3Request, tags: dict[str, str]) -> Version:
    set_tags = SetObjectTags(
        bucket=call.bucket, key=call.key, version_id=call.version_id, judged=call.authorized_version_sequence, tags=tags
    )
    command = await with_origin(call, set_tags, call.method.capitalize())
    return await call.store.metadata.propose(command)


async def _get_retention(call: S3Request) -> S3Response:
    bucket, version = await call.find_live_version()
    check_lockable(bucket)
    return S3Response(200, {"content-type": XML}, render_retention(version.retention))


async def _put_retention(call: S3Request) -> S3Response:
    retention = await _read_lock_change(
        call,
        "s3:PutObjectRetention",
        lambda document: parse_retention(document, call.store.now_ms()),
        lambda requested: lock_headers(requested, legal_hold=False),
    )
    set_retention = SetRetention(
        bucket=call.bucket,
        key=call.key,
        version_id=call.version_id,
        retention=retention,
        now_ms=call.store.retention_now_ms(),
        bypasses_governance=await call.bypasses_governance(call.key, call.version_id),
    )
    version = await call.store.metadata.propose(set_retention)
    return S3Response(200, version_headers(version))


async def _get_legal_hold(call: S3Request) -> S3Response:
    bucket, version = await call.find_live_version()
    check_lockable(bucket)
    return S3Response(200, {"content-type": XML}, render_legal_hold(held=version.legal_hold))


def _legal_hold_headers(held: bool) -> dict[str, str]:
    return {f"{LOCK_PREFIX}legal-hold": "ON" if held else "OFF"}


async def _put_legal_hold(call: S3Request) -> S3Response:
    held = await _read_lock_change(call, "s3:PutObjectLegalHold", parse_legal_hold, _legal_hold_headers)
    set_hold = SetLegalHold(bucket=call.bucket, key=call.key, version_id=call.version_id, held=held)
    version = await call.store.metadata.propose(set_hold)
    return S3Response(200, version_headers(version))


async def _read_lock_change(
    call: S3Request, action: str, parse: Callable[[bytes], _T], to_headers: Callable[[_T], dict[str, str]]
) -> _T:
    """Parses and authorizes a change to a version's lock. Policy conditions read it in the form of upload headers."""
    lock_header_names = [name for name in call.headers if name.startswith(LOCK_PREFIX)]
    for name in lock_header_names:
        del call.headers[name]
    document = await call.read_document()
    try:
        requested = parse(document)
        call.headers |= to_headers(requested)
    finally:  # These errors take precedence over an invalid document.
        await call.authorize(action, call.bucket, call.key, call.version_id)
        check_lockable(await call.find_bucket())
    return requested


async def _get_attributes(call: S3Request) -> S3Response:
    names = {name.strip() for name in call.headers.get("x-amz-object-attributes", "").split(",")}
    if not names <= _ATTRIBUTE_NAMES:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "Invalid attribute name specified.")
    bucket, version = await call.find_live_version()
    if call.is_read_denied("s3:GetObject", bucket, version):
        raise S3Error.access_denied("s3:GetObject", call.bucket, call.key)
    require_customer_key(version.encryption, call.headers)
    content: list[tuple[str, Content]] = []
    if "ETag" in names:
        content.append(("ETag", version.etag))
    if "Checksum" in names and version.checksum is not None:
        kind = checksum_kind(is_composite=version.checksum.is_composite)
        content.append(
            ("Checksum", [(f"Checksum{version.checksum.algorithm}", version.checksum.value), ("ChecksumType", kind)])
        )
    if "ObjectParts" in names and isinstance(version.content, Parts):
        content.append(("ObjectParts", await _list_parts(call, version, version.content)))
    if "StorageClass" in names:
        content.append(("StorageClass", version.headers.get("x-amz-storage-class", "STANDARD")))
    if "ObjectSize" in names:
        content.append(("ObjectSize", version.size))
    response = xml_response("GetObjectAttributesResponse", content)
    response.headers["last-modified"] = headers_for_read_response(version)["last-modified"]
    if version.id or call.version_id is not None:
        response.headers["x-amz-version-id"] = format_version_id(version.id)
    return response


async def _list_parts(call: S3Request, version: Version, content: Parts) -> list[tuple[str, Content]]:
    """Returns the XML elements that list an object's parts, renumbered from 1 as in GetObject."""
    limit = _int_header(call, "x-amz-max-parts", PARTS_MAX)
    after = _int_header(call, "x-amz-part-number-marker", 0)
    total = len(content.numbers)
    last = min(after + min(limit, PARTS_MAX), total)
    elements: list[tuple[str, Content]] = [
        ("PartsCount", total),
        ("PartNumberMarker", after),
        ("NextPartNumberMarker", last),
        ("MaxParts", limit),
        ("IsTruncated", last < total),
    ]
    numbers = content.numbers[after:last]
    parts = await call.store.metadata.query(GetParts(bucket=call.bucket, upload=content.upload, numbers=numbers))
    for number, part in enumerate(parts, start=after + 1):
        entry: list[tuple[str, Content]] = [("PartNumber", number), ("Size", part.size)]
        if part.checksum is not None:
            entry.append((f"Checksum{part.checksum.algorithm}", part.checksum.value))
        elements.append(("Part", entry))
    return elements


def _int_header(call: S3Request, name: str, default: int) -> int:
    text = call.headers.get(name, str(default))
    if not (text.isascii() and text.isdigit() and len(text) < 9):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, ArgumentName=name, ArgumentValue=text)
    return int(text)


_VERSION_OPERATIONS = (
    S3Operation("GetObjectTagging", "GET", ResourceLevel.OBJECT, "s3:GetObjectTagging", _get_tags, "tagging"),
    S3Operation(
        "PutObjectTagging",
        "PUT",
        ResourceLevel.OBJECT,
        "",
        _put_tags,
        "tagging",
        decode=_decode_tags,
        authorize=_authorize_tags,
    ),
    S3Operation(
        "DeleteObjectTagging", "DELETE", ResourceLevel.OBJECT, "s3:DeleteObjectTagging", _delete_tags, "tagging"
    ),
    S3Operation(
        "GetObjectRetention", "GET", ResourceLevel.OBJECT, "s3:GetObjectRetention", _get_retention, "retention"
    ),
    S3Operation("PutObjectRetention", "PUT", ResourceLevel.OBJECT, "", _put_retention, "retention"),
    S3Operation(
        "GetObjectLegalHold", "GET", ResourceLevel.OBJECT, "s3:GetObjectLegalHold", _get_legal_hold, "legal-hold"
    ),
    S3Operation("PutObjectLegalHold", "PUT", ResourceLevel.OBJECT, "", _put_legal_hold, "legal-hold"),
)
OPERATIONS = (
    S3Operation(
        "GetObjectAttributes", "GET", ResourceLevel.OBJECT, "s3:GetObjectAttributes", _get_attributes, "attributes"
    ),
    *(operation._replace(parameters=("versionId",)) for operation in _VERSION_OPERATIONS),
)
