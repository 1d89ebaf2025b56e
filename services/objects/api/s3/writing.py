"""PutObject, DeleteObject and DeleteObjects."""

import asyncio
from itertools import starmap

from msgspec.structs import replace

from cluster.pipeline.faults.rule import PARTIAL
from runtime.failpoints import failpoint, register
from services.objects.access.authorization import applicable_policies
from services.objects.access.request import ConditionContext
from services.objects.api.s3.conditions import make_condition as condition_of
from services.objects.api.s3.conditions import write_condition
from services.objects.api.s3.content import commit_content, discard_if_bucket_recreated, store_payload
from services.objects.api.s3.new_version import new_version, resolve_data_key
from services.objects.api.s3.notifications import with_origin
from services.objects.api.s3.object_headers import format_version_id, headers_for_write_response, parse_version_id
from services.objects.api.s3.operation import (
    LIST_BYTES_MAX,
    ResourceLevel,
    S3Operation,
    S3Request,
    S3Response,
    resource_name,
    xml_response,
)
from services.objects.api.s3.payload import Payload, checksum_from_headers
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.interface import WriteCondition
from services.objects.metadata.objects import DeleteObject, DeleteResult, PutObject
from services.objects.records import Version
from services.objects.rules.lifecycle import expiration_header
from services.objects.xml_documents import Content, Element, malformed_xml_error, parse_large
from services.objects.xml_schemas import check_elements

DELETIONS_MAX = 1000
POLICY_CHECKS_AT_ONCE = 25

BEFORE_DELETE = register("objects.delete.before")
AFTER_DELETE = register("objects.delete.after")


async def _put_object(call: S3Request) -> S3Response:
    version = await put_version(call, call.payload())
    expiration = expiration_header(await call.find_bucket(), call.key, version)
    return S3Response(200, headers_for_write_response(version) | expiration)


async def put_version(call: S3Request, payload: Payload, operation: str = "") -> Version:
    """Stores a new version of the object that the request names. Raises S3Error."""
    condition = write_condition(call.headers)
    await call.authorize_etag_comparison(call.key, condition)
    version = await new_version(call)
    data_key = await resolve_data_key(call.store, version.encryption, call.headers)
    stored = await store_payload(call.store, payload, data_key)
    await discard_if_bucket_recreated(call, stored)
    version = replace(version, modified_ms=call.store.now_ms(), **stored._asdict())
    put = PutObject(bucket=call.bucket, key=call.key, version=version, condition=condition)
    command = await with_origin(call, put, operation)
    return await commit_content(call.store, stored, command)


async def _authorize_object_deletion(call: S3Request) -> None:
    call.decoded = write_condition(call.headers)
    await _authorize_deletion(call, call.key, call.version_id, call.decoded)


async def _delete_object(call: S3Request) -> S3Response:
    deleted = await _delete(call, call.key, call.version_id, call.decoded)
    headers = {}
    if deleted.is_marker:
        headers["x-amz-delete-marker"] = "true"
    if deleted.version_id is not None:
        headers["x-amz-version-id"] = format_version_id(deleted.version_id)
    return S3Response(204, headers)


async def _authorize_deletion(
    call: S3Request,
    key: str,
    version_id: int | None,
    condition: WriteCondition,
    context: ConditionContext | None = None,
) -> None:
    await call.authorize("s3:DeleteObject", call.bucket, key, version_id, context)
    await call.authorize_etag_comparison(key, condition)


async def _delete(call: S3Request, key: str, version_id: int | None, condition: WriteCondition) -> DeleteResult:
    """Performs the authorized deletion of one object or object version. Raises S3Error."""
    may_be_locked = False
    if version_id is not None:
        bucket = await call.find_bucket()
        may_be_locked = bucket.object_lock
    delete = DeleteObject(
        bucket=call.bucket,
        key=key,
        version_id=version_id,
        deleted_ms=call.store.retention_now_ms() if may_be_locked else call.store.now_ms(),
        owner=call.owner,
        bypasses_governance=await call.bypasses_governance(key, version_id),
        condition=condition,
    )
    failpoint(BEFORE_DELETE)
    command = await with_origin(call, delete)
    deleted = await call.store.metadata.propose(command)
    failpoint(AFTER_DELETE)
    return deleted


async def _decode_deletions(call: S3Request) -> Element:
    if "content-md5" not in call.headers and checksum_from_headers(call.headers) is None:
        message = "Missing required header for this request: Content-MD5 OR x-amz-checksum-*"
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    body = await call.read_document(size_max=LIST_BYTES_MAX)
    document = check_elements(await parse_large(body, "Delete"))
    entries = list(document.find_all("Object"))
    if not 1 <= len(entries) <= DELETIONS_MAX:
        raise malformed_xml_error()
    key_elements = (entry.find("Key") for entry in entries)
    call.record_keys(key.text for key in key_elements if key is not None)
    return document


async def _find_bucket_of_deletions(call: S3Request) -> None:
    """Reads the bucket before admission. Each entry is authorized as it is deleted."""
    await call.find_bucket()


async def _delete_objects(call: S3Request) -> S3Response:
    document: Element = call.decoded
    is_quiet = (document.child_text("Quiet") or "").lower() == "true"
    # Authorizing an entry takes milliseconds with a large policy, so one group starts per iteration of the event loop.
    policies = applicable_policies(call.requester, await call.find_bucket())
    group_size = POLICY_CHECKS_AT_ONCE if policies else DELETIONS_MAX
    entries = list(document.find_all("Object"))
    failing = _failing_positions(call, entries)

    async def delete_in_turn(position: int, entry: Element) -> tuple[str, Content]:
        for _ in range(position // group_size):
            await asyncio.sleep(0)
        return await _delete_batch_entry(call, entry, fails=position in failing)

    results = await asyncio.gather(*starmap(delete_in_turn, enumerate(entries)))
    if is_quiet:
        results = [(name, content) for name, content in results if name == "Error"]
    return xml_response("DeleteResult", results)


def _failing_positions(call: S3Request, entries: list[Element]) -> set[int]:
    """Returns the entries that the fault `partial` fails: those that its rule selects, or the second half if all."""
    fault = call.fault
    if fault is None or fault.kind != PARTIAL:
        return set()
    names = (resource_name(call.bucket, entry.child_text("Key") or "") for entry in entries)
    selected = [position for position, name in enumerate(names) if fault.selects(name)]
    if 0 < len(selected) < len(entries):
        return set(selected)
    second_half = range(len(entries) // 2, len(entries))
    return set(second_half)


async def _delete_batch_entry(call: S3Request, entry: Element, *, fails: bool) -> tuple[str, Content]:
    """Deletes one entry of a DeleteObjects request and returns its `DeleteResult` or `Error` element.

    With `fails`, a valid and authorized entry gets an injected error instead.
    """
    key = entry.find("Key")
    if key is None or not key.text:
        raise malformed_xml_error()
    version_text = entry.child_text("VersionId")
    version: list[tuple[str, Content]] = [("VersionId", version_text)] if version_text else []
    try:
        etag = (entry.child_text("ETag") or "").strip('"')
        if not etag and entry.find("ETag") is not None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The ETag to match is empty.")
        condition = condition_of(etag, "", entry.child_text("Size"), entry.child_text("LastModifiedTime"))
        context = {"s3:if-match": [entry.child_text("ETag") or ""] if etag else None}
        version_id = parse_version_id(version_text or None)
        await _authorize_deletion(call, key.text, version_id, condition, context)
        if fails:
            call.has_failed_by_fault = True
            raise S3Error(ErrorCode.INTERNAL_ERROR)
        deleted = await _delete(call, key.text, version_id, condition)
    except S3Error as error:
        if error.code is ErrorCode.ACCESS_DENIED:
            call.deny(error.denial or f"DeleteObjects {call.bucket}/{key.text}")
        message = call.record_error(error).message
        return "Error", [("Key", key.text), *version, ("Code", error.code), ("Message", message)]
    marker: list[tuple[str, Content]] = []
    if deleted.is_marker:
        marker = [("DeleteMarker", "true")]
        if deleted.version_id is not None:
            marker.append(("DeleteMarkerVersionId", format_version_id(deleted.version_id)))
    return "Deleted", [("Key", key.text), *version, *marker]


OPERATIONS = (
    S3Operation("PutObject", "PUT", ResourceLevel.OBJECT, "s3:PutObject", _put_object),
    S3Operation(
        "DeleteObject",
        "DELETE",
        ResourceLevel.OBJECT,
        "",
        _delete_object,
        parameters=("versionId",),
        authorize=_authorize_object_deletion,
    ),
    S3Operation(
        "DeleteObjects",
        "POST",
        ResourceLevel.BUCKET,
        "",
        _delete_objects,
        "delete",
        decode=_decode_deletions,
        authorize=_find_bucket_of_deletions,
    ),
)
