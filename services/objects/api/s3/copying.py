"""CopyObject, and the code it shares with UploadPartCopy."""

from typing import NamedTuple
from urllib.parse import urlencode

from msgspec.structs import replace

from services.objects.access.authorization import is_explicitly_denied
from services.objects.api.s3.address import percent_decode
from services.objects.api.s3.conditions import ConditionVerdict, evaluate_preconditions, write_condition
from services.objects.api.s3.content import (
    UPLOAD_BYTES_MAX,
    ContentSource,
    UncommittedContent,
    commit_content,
    discard_if_bucket_recreated,
    store_payload,
)
from services.objects.api.s3.keepalive import with_keepalive
from services.objects.api.s3.new_version import new_version, resolve_data_key
from services.objects.api.s3.notifications import with_origin
from services.objects.api.s3.object_headers import (
    META,
    STORAGE_CLASS,
    checksum_kind,
    format_version_id,
    parse_version_id,
    version_headers,
)
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.api.s3.payload import Payload
from services.objects.checksums import DIGESTS
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.objects import PutObject
from services.objects.records import NULL_VERSION, Checksum, Version
from services.objects.rules.encryption import BUCKET_KEY, SOURCE, DataKey, encryption_headers
from services.objects.rules.lifecycle import expiration_header
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content

_CONDITIONS = "x-amz-copy-source-"


class CopySource(NamedTuple):
    """The object version from which an S3 copy request reads."""

    bucket: str
    key: str
    version: Version
    are_tags_denied: bool
    """Whether the client is denied reading the version's tags, if it has any."""


def parse_source(call: S3Request) -> tuple[str, str, int | None]:
    """Returns the bucket, the key and the version ID in `x-amz-copy-source`. Raises S3Error."""
    path, _, query = call.headers["x-amz-copy-source"].partition("?")
    bucket, _, key = percent_decode(path).removeprefix("/").partition("/")
    name, _, version = query.partition("=")
    if not bucket or not key or (query and name != "versionId"):
        message = "Copy Source must mention the source bucket and key: sourcebucket/sourcekey"
        raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="x-amz-copy-source", ArgumentValue=path)
    return bucket, key, parse_version_id(version if query else None)


async def find_source(call: S3Request) -> CopySource:
    """Returns the object in `x-amz-copy-source` after checking read access and conditions. Raises S3Error."""
    bucket, key, version_id = parse_source(call)
    await call.authorize("s3:GetObject", bucket, key, version_id)
    record, version = await call.find_version(bucket, key, version_id)
    call.check_owner(record, "x-amz-source-expected-bucket-owner")
    if version.content is None:
        if version_id is not None:
            message = "The source of a copy request may not specifically refer to a delete marker by version id."
            raise S3Error(ErrorCode.INVALID_REQUEST, message)
        raise S3Error(ErrorCode.NO_SUCH_KEY, Key=key)
    if evaluate_preconditions(call.headers, version, _CONDITIONS) is not ConditionVerdict.GO_ON:
        raise S3Error(ErrorCode.PRECONDITION_FAILED)
    reading_tags = call.access_request("s3:GetObjectTagging", record, key, version, version_id)
    are_tags_denied = bool(version.tags) and is_explicitly_denied(reading_tags)
    return CopySource(bucket, key, version, are_tags_denied)


async def store_copy(
    call: S3Request, source: CopySource, start: int, end: int, algorithm: str, sealed: DataKey | None
) -> UncommittedContent:
    """Stores a copy of a byte range of the source, encrypted with the data key `sealed`. Raises S3Error."""
    if end - start > UPLOAD_BYTES_MAX:
        message = "The specified copy source is larger than the maximum allowable size for a copy source"
        raise S3Error(ErrorCode.INVALID_REQUEST, f"{message}: {UPLOAD_BYTES_MAX}")
    source_data_key = await resolve_data_key(call.store, source.version.encryption, call.headers, SOURCE)
    pieces = ContentSource(call.store, source.bucket, source.version, start, end, source_data_key)
    return await store_payload(call.store, Payload(pieces, {}, None, algorithm), sealed)


def copy_result_elements(modified_ms: int, etag: str, checksum: Checksum | None) -> list[tuple[str, Content]]:
    """Returns the response elements common to CopyObject and UploadPartCopy."""
    result: list[tuple[str, Content]] = [("LastModified", format_iso_time(modified_ms)), ("ETag", f'"{etag}"')]
    if checksum is not None:
        result.append((f"Checksum{checksum.algorithm}", checksum.value))
    return result


def source_version_header(source: CopySource) -> dict[str, str]:
    """Returns the header that identifies the source version, if it has an ID."""
    version_id = source.version.id
    return {} if version_id == NULL_VERSION else {"x-amz-copy-source-version-id": format_version_id(version_id)}


async def _copy_object(call: S3Request) -> S3Response:
    source = await find_source(call)
    if not _is_replace_directive(call, "x-amz-tagging-directive"):
        if source.are_tags_denied:
            raise S3Error.access_denied("s3:GetObjectTagging", source.bucket, source.key)
        await _authorize_copied_tags(call, source.version.tags)
    await call.authorize_etag_comparison(call.key, write_condition(call.headers))
    return await with_keepalive(call, _perform_copy(call, source))


async def _authorize_copied_tags(call: S3Request, tags: dict[str, str]) -> None:
    """Authorizes a copy with the tags that it takes from its source, instead of those in its ignored header."""
    ignored = call.headers.pop("x-amz-tagging", None)
    if tags:
        call.headers["x-amz-tagging"] = urlencode(tags)
    if tags or ignored is not None:
        await call.authorize("s3:PutObject", call.bucket, call.key)


async def _perform_copy(call: S3Request, source: CopySource) -> S3Response:
    version = source.version
    replaces_metadata = _is_replace_directive(call, "x-amz-metadata-directive")
    copy = await new_version(call)
    headers = copy.headers
    if not replaces_metadata:
        headers = _copied_headers(version.headers, copy.headers)
    names_version = "?" in call.headers["x-amz-copy-source"]
    is_self_copy = (source.bucket, source.key) == (call.bucket, call.key) and not names_version
    is_unchanged = not replaces_metadata and headers == version.headers and copy.encryption is None
    if is_self_copy and is_unchanged:
        message = (
            "This copy request is illegal because it is trying to copy an object to itself without changing the"
            " object's metadata, storage class, website redirect location or encryption attributes."
        )
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    algorithm = call.headers.get("x-amz-checksum-algorithm", "").upper()
    if algorithm and algorithm not in DIGESTS:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Checksum algorithm provided is unsupported.")
    if not algorithm and version.checksum is not None:
        algorithm = version.checksum.algorithm
    tags = copy.tags if _is_replace_directive(call, "x-amz-tagging-directive") else version.tags
    data_key = await resolve_data_key(call.store, copy.encryption, call.headers)
    stored = await store_copy(call, source, 0, version.size, algorithm, data_key)
    await discard_if_bucket_recreated(call, stored)
    copy = replace(copy, modified_ms=call.store.now_ms(), headers=headers, tags=tags, **stored._asdict())
    put = PutObject(bucket=call.bucket, key=call.key, version=copy, condition=write_condition(call.headers))
    command = await with_origin(call, put, "Copy")
    copy = await commit_content(call.store, stored, command)
    elements = copy_result_elements(copy.modified_ms, copy.etag, copy.checksum)
    if copy.checksum:
        elements.append(("ChecksumType", checksum_kind(is_composite=False)))
    response = xml_response("CopyObjectResult", elements)
    response.headers |= version_headers(copy) | encryption_headers(copy) | source_version_header(source)
    response.headers |= expiration_header(await call.find_bucket(), call.key, copy)
    return response


def _copied_headers(source: dict[str, str], requested: dict[str, str]) -> dict[str, str]:
    """Returns the stored headers of a copy. `x-amz-` headers other than user metadata come from the request."""
    inherited = {name: value for name, value in source.items() if name not in (STORAGE_CLASS, BUCKET_KEY)}
    overrides = {name: value for name, value in requested.items() if name.startswith("x-amz-") and META not in name}
    return inherited | overrides


def _is_replace_directive(call: S3Request, name: str) -> bool:
    directive = call.headers.get(name, "COPY").upper()
    if directive not in ("COPY", "REPLACE"):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, f"Unknown {name}.", ArgumentName=name, ArgumentValue=directive)
    return directive == "REPLACE"


OPERATIONS = (S3Operation("CopyObject", "PUT", ResourceLevel.OBJECT, "s3:PutObject", _copy_object, has_source=True),)
