"""Access control lists of buckets and objects."""

from services.objects.access.acl import acl_from_headers, decode, from_document, has_grant_headers, to_document
from services.objects.access.authorization import ACL
from services.objects.access.ownership import Ownership, ownership_of
from services.objects.access.public_access import public_access_block_of
from services.objects.access.shared_users import owns_new_resources
from services.objects.api.s3.notifications import with_origin
from services.objects.api.s3.object_headers import version_headers
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import GetBucket, SetBucketSetting
from services.objects.metadata.cluster import ListUsers
from services.objects.metadata.objects import SetObjectAcl
from services.objects.records import Bucket, User

_PRIVATE_CANNED_ACLS = ("private", "bucket-owner-read", "bucket-owner-full-control")


async def acl_from_request(call: S3Request, bucket: Bucket, owner: str) -> bytes | None:
    """Returns the ACL in the request's headers for a resource owned by `owner`, or None if there is none.

    Raises S3Error (AccessControlListNotSupported; AccessDenied if public ACLs are blocked).
    """
    users = await _list_users(call) if has_grant_headers(call.headers) else []
    encoded = acl_from_headers(call.headers, owner, bucket.owner, users)
    return None if encoded is None else _check_public_acl(bucket, encoded, owner)


def authorize_initial_acl(call: S3Request, action: str) -> None:
    """Raises S3Error (AccessDenied) if a shared user opens a new resource to others without permission for `action`."""
    if call.requester is None or owns_new_resources(call.requester):
        return
    is_private = call.headers.get("x-amz-acl", "private") in _PRIVATE_CANNED_ACLS
    if not is_private or has_grant_headers(call.headers):
        call.require_grant(action)


async def _list_users(call: S3Request, *, fresh: bool = False) -> list[User]:
    shared = call.store.shared_users
    users = list(shared.list_users()) if shared else []
    users += await call.store.metadata.query(ListUsers(), fresh=fresh)
    return users


def _check_public_acl(bucket: Bucket, encoded: bytes, owner: str) -> bytes:
    if encoded and decode(encoded, owner).is_public and public_access_block_of(bucket).block_public_acls:
        raise S3Error(ErrorCode.ACCESS_DENIED)
    return encoded


async def _parse_put_acl(call: S3Request, bucket: Bucket, owner: str) -> bytes:
    document = await call.read_document()
    if ownership_of(bucket) is Ownership.BUCKET_OWNER_ENFORCED:
        raise S3Error(ErrorCode.ACCESS_CONTROL_LIST_NOT_SUPPORTED)
    encoded = await acl_from_request(call, bucket, owner)
    if encoded is None:
        users = await _list_users(call, fresh=True)
        encoded = _check_public_acl(bucket, from_document(document, owner, users), owner)
    elif document:
        raise S3Error(ErrorCode.UNEXPECTED_CONTENT)
    return encoded


async def _acl_response(call: S3Request, encoded: bytes, owner: str) -> S3Response:
    users = await _list_users(call)
    return S3Response(200, {"content-type": "application/xml"}, to_document(decode(encoded, owner), owner, users))


async def _get_bucket_acl(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    return await _acl_response(call, bucket.settings.get(ACL, b""), bucket.owner)


async def _put_bucket_acl(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    encoded = await _parse_put_acl(call, bucket, bucket.owner)
    await call.store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=ACL, document=encoded))
    return S3Response()


async def _get_object_acl(call: S3Request) -> S3Response:
    bucket, version = await call.find_live_version()
    if ownership_of(bucket) is Ownership.BUCKET_OWNER_ENFORCED:
        return await _acl_response(call, b"", bucket.owner)
    return await _acl_response(call, version.acl, version.owner)


async def _put_object_acl(call: S3Request) -> S3Response:
    bucket, version = await call.find_live_version()
    encoded = await _parse_put_acl(call, bucket, version.owner)
    set_acl = SetObjectAcl(
        bucket=call.bucket, key=call.key, version_id=call.version_id, judged=version.sequence, acl=encoded
    )
    command = await with_origin(call, set_acl)
    updated = await call.store.metadata.propose(command)
    return S3Response(200, version_headers(updated))


OPERATIONS = (
    S3Operation("GetBucketAcl", "GET", ResourceLevel.BUCKET, "s3:GetBucketAcl", _get_bucket_acl, "acl"),
    S3Operation("PutBucketAcl", "PUT", ResourceLevel.BUCKET, "s3:PutBucketAcl", _put_bucket_acl, "acl"),
    S3Operation("GetObjectAcl", "GET", ResourceLevel.OBJECT, "s3:GetObjectAcl", _get_object_acl, "acl"),
    S3Operation(
        "PutObjectAcl",
        "PUT",
        ResourceLevel.OBJECT,
        "s3:PutObjectAcl",
        _put_object_acl,
        "acl",
        parameters=("versionId",),
    ),
)
