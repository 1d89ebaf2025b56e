"""Multipart upload operations."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from collections.abc import Callable, Mapping

from runtime.failpoints import failpoint, register
from services.objects.api.s3.conditions import http_date_ms, write_condition
from services.objects.api.s3.content import UncommittedContent, commit_content, store_payload
from services.objects.api.s3.copying import copy_result_elements, find_source, source_version_header, store_copy
from services.objects.api.s3.keepalive import with_keepalive
from services.objects.api.s3.listing import ListingRenderer, make_owner_renderer
from services.objects.api.s3.new_version import new_version, resolve_data_key
from services.objects.api.s3.notifications import with_origin
from services.objects.api.s3.object_headers import checksum_headers, checksum_kind, version_headers
from services.objects.api.s3.operation import (
    LIST_BYTES_MAX,
    ResourceLevel,
    S3Operation,
    S3Request,
    S3Response,
    xml_response,
)
from services.objects.api.s3.payload import DEFAULT_CHECKSUM, checksum_from_headers
from services.objects.api.s3.reading import parse_part_number
from services.objects.api.s3.request_headers import parse_range
from services.objects.checksums import DIGESTS, FULL_OBJECT
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.interface import query_local_first
from services.objects.metadata.uploads import (
    AbortUpload,
    BeginUpload,
    CompletedPart,
    CompleteUpload,
    GetUpload,
    ListParts,
    ListUploads,
    PutPart,
)
from services.objects.records import UPLOAD_ID_BYTES, Checksum, Part, Upload, make_upload_id
from services.objects.rules.encryption import NONCE_BYTES, DataKey, encryption_headers, require_customer_key
from services.objects.rules.lifecycle import abort_headers, expiration_header
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content, Element, escape_text, malformed_xml_error, parse_large

PARTS_MAX = 10_000
LISTED_MAX = 1000

BEFORE_COMPLETE = register("objects.complete.before")
AFTER_COMPLETE = register("objects.complete.after")


async def _create_upload(call: S3Request) -> S3Response:
    algorithm, is_composite = _requested_checksum_type(call)
    template = await new_version(call)
    # Fail early if the encryption key is missing.
    await resolve_data_key(call.store, template.encryption, call.headers)
    upload = Upload(
        id=make_upload_id(template.modified_ms, call.store.random.bytes(10)),
        key=call.key,
        started_ms=template.modified_ms,
        template=template,
        checksum_algorithm=algorithm,
        checksum_is_composite=is_composite,
    )
    await call.store.metadata.propose(BeginUpload(bucket=call.bucket, upload=upload))
    content = [("Bucket", call.bucket), ("Key", call.key), ("UploadId", _encode_upload_id(call, upload.id))]
    response = xml_response("InitiateMultipartUploadResult", content)
    response.headers |= encryption_headers(template) | abort_headers(await call.find_bucket(), upload)
    if "x-amz-checksum-algorithm" in call.headers:
        response.headers["x-amz-checksum-algorithm"] = algorithm
        response.headers["x-amz-checksum-type"] = checksum_kind(is_composite=is_composite)
    return response


def _requested_checksum_type(call: S3Request) -> tuple[str, bool]:
    """Returns the checksum algorithm that an upload requests, and whether the object's checksum is composite."""
    algorithm = call.headers.get("x-amz-checksum-algorithm", "").upper()
    kind = call.headers.get("x-amz-checksum-type", "").upper()
    if algorithm and algorithm not in DIGESTS:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Checksum algorithm provided is unsupported.")
    if kind not in ("", "COMPOSITE", "FULL_OBJECT") or (kind and not algorithm):
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The x-amz-checksum-type header must be valid and needs x-amz-checksum-algorithm.",
        )
    if not algorithm:
        return DEFAULT_CHECKSUM, False
    supports_composite = algorithm != DEFAULT_CHECKSUM
    is_composite = kind == "COMPOSITE" if kind else supports_composite
    is_supported = supports_composite if is_composite else algorithm in FULL_OBJECT
    if not is_supported:
        message = f"The {kind} checksum type cannot be used with the {algorithm.lower()} checksum algorithm."
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    return algorithm, is_composite


async def _find_upload(call: S3Request) -> Upload:
    """Returns the request's multipart upload. Raises S3Error (NoSuchUpload)."""
    # The record is immutable, so a local read is sufficient.
    upload = await query_local_first(call.store.metadata, GetUpload(bucket=call.bucket, upload=_upload_id(call)))
    if upload.key != call.key:
        raise S3Error(ErrorCode.NO_SUCH_UPLOAD, UploadId=call.query["uploadId"])
    return upload


async def _authorize_continuation(call: S3Request) -> None:
    """Authorizes a part or the completion of an upload. Clients send the encryption headers only when they create the
    upload, so a policy that requires these headers also accepts the upload's encryption.
    """
    try:
        await call.authorize("s3:PutObject", call.bucket, call.key)
    except S3Error as denial:
        if denial.code is not ErrorCode.ACCESS_DENIED:
            raise
        try:
            upload = await _find_upload(call)
        except S3Error as error:
            if error.code is ErrorCode.NO_SUCH_UPLOAD:
                raise denial from None
            raise error from None
        context = {f"s3:{name}": [value] for name, value in encryption_headers(upload.template).items()}
        await call.authorize("s3:PutObject", call.bucket, call.key, context=context)


async def _upload_part(call: S3Request) -> S3Response:
    number = parse_part_number(call.query.get("partNumber", ""))
    upload = await _find_upload(call)
    data_key = await _part_data_key(call, upload)
    stored = await store_payload(call.store, call.payload(upload.checksum_algorithm), data_key)
    part = await _put_part(call, upload, number, stored, data_key)
    sse_headers = encryption_headers(upload.template)
    return S3Response(200, {"etag": f'"{part.etag}"', **checksum_headers(part.checksum), **sse_headers})


async def _part_data_key(call: S3Request, upload: Upload) -> DataKey | None:
    """Returns the upload's encryption key with a fresh nonce for a new part. Raises S3Error."""
    data_key = await resolve_data_key(call.store, upload.template.encryption, call.headers)
    return None if data_key is None else DataKey(data_key.key, call.store.random.bytes(NONCE_BYTES))


async def _copy_part(call: S3Request) -> S3Response:
    number = parse_part_number(call.query.get("partNumber", ""))
    upload = await _find_upload(call)
    source = await find_source(call)
    field = call.headers.get("x-amz-copy-source-range")
    size = source.version.size
    requested = parse_range(field, size)
    start, end = requested or (0, size)
    # Unlike a GET range, this range must lie entirely within the source.
    if field is not None and requested is None:
        message = "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are the"
        details = {"ArgumentName": "x-amz-copy-source-range", "ArgumentValue": field}
        raise S3Error(ErrorCode.INVALID_ARGUMENT, f"{message} zero-based offsets of the bytes to copy", **details)
    if field is not None and field.rpartition("-")[2] != str(end - 1):
        message = f"Range specified is not valid for source object of size: {size}"
        raise S3Error(ErrorCode.INVALID_RANGE, message, RangeRequested=field)

    data_key = await _part_data_key(call, upload)

    async def copy() -> S3Response:
        stored = await store_copy(call, source, start, end, upload.checksum_algorithm, data_key)
        part = await _put_part(call, upload, number, stored, data_key)
        response = xml_response("CopyPartResult", copy_result_elements(part.modified_ms, part.etag, part.checksum))
        response.headers |= encryption_headers(upload.template) | source_version_header(source)
        return response

    return await with_keepalive(call, copy())


async def _put_part(
    call: S3Request, upload: Upload, number: int, stored: UncommittedContent, data_key: DataKey | None
) -> Part:
    part = Part(
        number=number,
        modified_ms=call.store.now_ms(),
        size=stored.size,
        etag=stored.etag,
        content=stored.content,
        checksum=stored.checksum,
        nonce=b"" if data_key is None else data_key.nonce,
    )
    await commit_content(call.store, stored, PutPart(bucket=call.bucket, upload=upload.id, part=part))
    return part


def _parse_completed_parts(document: Element) -> dict[int, CompletedPart]:
    """Returns the parts that a CompleteMultipartUpload document lists, by number. Raises S3Error (MalformedXML)."""
    parts = {}
    for element in document.find_all("Part"):
        number = element.child_text("PartNumber") or ""
        etag = element.child_text("ETag")
        is_integer = number.isascii() and number.isdigit() and len(number) < 9
        if not is_integer or etag is None:
            raise malformed_xml_error()
        checksums = [child.text.strip() for child in element.children if child.name.startswith("Checksum")]
        checksum = checksums[0] if checksums else ""
        # Clients may list a re-uploaded part twice; the later entry applies.
        parts[int(number)] = CompletedPart(int(number), etag.strip('"'), checksum)
    if not 1 <= len(parts) <= PARTS_MAX:
        raise malformed_xml_error()
    return parts


async def _complete_upload(call: S3Request) -> S3Response:
    body = await call.read_document(has_checksum=False, size_max=LIST_BYTES_MAX)
    document = await parse_large(body, "CompleteMultipartUpload")
    parts = _parse_completed_parts(document)
    try:
        upload = await _find_upload(call)
        require_customer_key(upload.template.encryption, call.headers)
        kind = checksum_kind(is_composite=upload.checksum_is_composite)
        if call.headers.get("x-amz-checksum-type", kind).upper() != kind:
            raise S3Error(ErrorCode.BAD_DIGEST, f"The upload was begun with the checksum type {kind}.")
        await _check_object_size(call, parts)
    except S3Error as error:
        # Completion is idempotent: a retry receives the original response.
        if error.code is not ErrorCode.NO_SUCH_UPLOAD:
            raise
    complete = CompleteUpload(
        bucket=call.bucket,
        key=call.key,
        upload=_upload_id(call),
        parts=list(parts.values()),
        modified_ms=call.store.now_ms(),
        expected=_expected_checksum(call),
        condition=write_condition(call.headers),
    )
    await call.authorize_etag_comparison(call.key, complete.condition)

    async def commit_and_respond() -> S3Response:
        failpoint(BEFORE_COMPLETE)
        try:
            command = await with_origin(call, complete)
            version = await call.store.metadata.propose(command)
        except S3Error as error:
            error.details["UploadId"] = call.query["uploadId"]
            raise
        failpoint(AFTER_COMPLETE)
        content: list[tuple[str, Content]] = [
            ("Location", f"{call.store.scheme}://{call.headers.get('host', '')}{call.path}"),
            ("Bucket", call.bucket),
            ("Key", call.key),
            ("ETag", f'"{version.etag}"'),
        ]
        if version.checksum is not None:
            content.append((f"Checksum{version.checksum.algorithm}", version.checksum.value))
            content.append(("ChecksumType", checksum_kind(is_composite=version.checksum.is_composite)))
        response = xml_response("CompleteMultipartUploadResult", content)
        response.headers |= version_headers(version) | encryption_headers(version)
        response.headers |= expiration_header(await call.find_bucket(), call.key, version)
        return response

    return await with_keepalive(call, commit_and_respond())


async def _check_object_size(call: S3Request, parts: Mapping[int, CompletedPart]) -> None:
    """Raises S3Error (InvalidRequest) if the parts' total size differs from `x-amz-mp-object-size`. The size cannot
    change before completion because parts are identified by ETag.
    """
    stated = call.headers.get("x-amz-mp-object-size")
    if stated is None:
        return
    size = 0
    after = 0
    is_last = False
    while not is_last:
        page = await call.store.metadata.query(ListParts(bucket=call.bucket, upload=_upload_id(call), after=after))
        size += sum(part.size for part in page.parts if part.number in parts)
        after = page.parts[-1].number if page.parts else 0
        is_last = page.is_last
    if stated != str(size):
        message = f"The provided 'x-amz-mp-object-size' header value {stated} does not match what was computed: {size}"
        raise S3Error(ErrorCode.INVALID_REQUEST, message)


def _expected_checksum(call: S3Request) -> Checksum | None:
    stated = checksum_from_headers(call.headers)
    if stated is None:
        return None
    algorithm, value = stated
    kind = call.headers.get("x-amz-checksum-type", "").upper()
    has_part_count = "-" in value
    is_composite = kind == "COMPOSITE" if kind else has_part_count
    return Checksum(algorithm, value, is_composite)


async def _abort_upload(call: S3Request) -> S3Response:
    started = call.headers.get("x-amz-if-match-initiated-time")
    if started is not None:
        expected_s = http_date_ms(started) // 1000
        upload = await _find_upload(call)
        if upload.started_ms // 1000 != expected_s:
            raise S3Error(ErrorCode.PRECONDITION_FAILED)
    abort = AbortUpload(bucket=call.bucket, key=call.key, upload=_upload_id(call), aborted_ms=call.store.now_ms())
    await call.store.metadata.propose(abort)
    return S3Response(204)


async def _list_parts(call: S3Request) -> S3Response:
    limit = call.int_parameter("max-parts", LISTED_MAX, LISTED_MAX)
    after = call.int_parameter("part-number-marker", 0, PARTS_MAX)
    query = ListParts(bucket=call.bucket, upload=_upload_id(call), after=after, limit=max(limit, 1))
    page = await call.store.metadata.query(query)
    if page.upload.key != call.key:
        raise S3Error(ErrorCode.NO_SUCH_UPLOAD, UploadId=call.query["uploadId"])
    parts = page.parts[:limit]
    render_owner = await make_owner_renderer(call)
    owner = page.upload.template.owner
    content: list[tuple[str, Content]] = [
        ("Bucket", call.bucket),
        ("Key", call.key),
        ("UploadId", call.query["uploadId"]),
        ("StorageClass", page.upload.template.headers.get("x-amz-storage-class", "STANDARD")),
        ("PartNumberMarker", after),
        ("NextPartNumberMarker", parts[-1].number if parts else 0),
        ("MaxParts", limit),
        ("IsTruncated", not page.is_last and limit > 0),
        ("ChecksumAlgorithm", page.upload.checksum_algorithm),
        ("ChecksumType", checksum_kind(is_composite=page.upload.checksum_is_composite)),
    ]
    for part in parts:
        result = copy_result_elements(part.modified_ms, part.etag, part.checksum)
        content.append(("Part", [("PartNumber", part.number), ("Size", part.size), *result]))
    response = xml_response("ListPartsResult", content, render_owner(owner, "Initiator") + render_owner(owner))
    response.headers |= abort_headers(await call.find_bucket(), page.upload)
    return response


async def _list_uploads(call: S3Request) -> S3Response:
    renderer = ListingRenderer(call)
    limit = call.int_parameter("max-uploads", LISTED_MAX, LISTED_MAX)
    marker = call.query.get("upload-id-marker", "")
    query = ListUploads(
        bucket=call.bucket,
        prefix=call.query.get("prefix", ""),
        delimiter=call.query.get("delimiter", ""),
        after=call.query.get("key-marker", ""),
        # Ignored without `key-marker`.
        after_upload=_decode_upload_id(marker) if marker and call.query.get("key-marker") else b"",
        limit=max(limit, 1),
    )
    page = await call.store.metadata.query(query)
    call.reject_if_newer_bucket(page.bucket)
    content: list[tuple[str, Content]] = [
        ("Bucket", call.bucket),
        *renderer.render_request_parameters(call, "KeyMarker", "UploadIdMarker", "Prefix", "Delimiter", "EncodingType"),
        ("MaxUploads", limit),
        ("IsTruncated", bool(page.next_key) and limit > 0),
    ]
    if page.next_key and limit:
        content.append(("NextKeyMarker", renderer.encode_key(page.next_key)))
        content.append(("NextUploadIdMarker", _encode_upload_id(call, page.next_upload)))
    render_owner = await make_owner_renderer(call)
    entries = "".join(_render_upload(call, renderer, upload, render_owner) for upload in page.uploads[:limit])
    prefixes = renderer.render_common_prefixes(page.prefixes[:limit])
    return xml_response("ListMultipartUploadsResult", content, entries + prefixes)


def _render_upload(call: S3Request, renderer: ListingRenderer, upload: Upload, render_owner: Callable[..., str]) -> str:
    owner = upload.template.owner
    return (
        f"<Upload><Key>{escape_text(renderer.encode_key(upload.key))}</Key>"
        f"<UploadId>{_encode_upload_id(call, upload.id)}</UploadId>"
        f"{render_owner(owner, 'Initiator')}{render_owner(owner)}"
        f"<StorageClass>{upload.template.headers.get('x-amz-storage-class', 'STANDARD')}</StorageClass>"
        f"<Initiated>{format_iso_time(upload.started_ms)}</Initiated>"
        f"<ChecksumAlgorithm>{upload.checksum_algorithm}</ChecksumAlgorithm>"
        f"<ChecksumType>{checksum_kind(is_composite=upload.checksum_is_composite)}</ChecksumType></Upload>"
    )


def _encode_upload_id(call: S3Request, upload: bytes) -> str:
    """Returns the ID that clients see. Programs for MinIO do not expect `_` in it."""
    return upload.hex() if call.store.follows_minio else urlsafe_b64encode(upload).decode().rstrip("=")


def _upload_id(call: S3Request) -> bytes:
    return _decode_upload_id(call.query.get("uploadId", ""))


def _decode_upload_id(text: str) -> bytes:
    try:
        is_hexadecimal = len(text) == 2 * UPLOAD_ID_BYTES
        upload = bytes.fromhex(text) if is_hexadecimal else urlsafe_b64decode(text + "==")
    except (Base64Error, ValueError):
        upload = b""
    if len(upload) != UPLOAD_ID_BYTES:
        raise S3Error(ErrorCode.NO_SUCH_UPLOAD, UploadId=text)
    return upload


_PART_PARAMETERS = ("partNumber",)
_CONTINUATIONS = (
    S3Operation("UploadPart", "PUT", ResourceLevel.OBJECT, "", _upload_part, "uploadId", parameters=_PART_PARAMETERS),
    S3Operation(
        "UploadPartCopy",
        "PUT",
        ResourceLevel.OBJECT,
        "",
        _copy_part,
        "uploadId",
        has_source=True,
        parameters=_PART_PARAMETERS,
    ),
    S3Operation("CompleteMultipartUpload", "POST", ResourceLevel.OBJECT, "", _complete_upload, "uploadId"),
)
OPERATIONS = (
    S3Operation("CreateMultipartUpload", "POST", ResourceLevel.OBJECT, "s3:PutObject", _create_upload, "uploads"),
    *(operation._replace(authorize=_authorize_continuation) for operation in _CONTINUATIONS),
    S3Operation(
        "AbortMultipartUpload", "DELETE", ResourceLevel.OBJECT, "s3:AbortMultipartUpload", _abort_upload, "uploadId"
    ),
    S3Operation("ListParts", "GET", ResourceLevel.OBJECT, "s3:ListMultipartUploadParts", _list_parts, "uploadId"),
    S3Operation(
        "ListMultipartUploads", "GET", ResourceLevel.BUCKET, "s3:ListBucketMultipartUploads", _list_uploads, "uploads"
    ),
)
