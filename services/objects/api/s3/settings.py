"""Bucket configuration documents, which are validated and then stored as received."""

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

from services.objects.access.acl import decode
from services.objects.access.authorization import ACL, POLICY
from services.objects.access.denials import parse_new_policy
from services.objects.access.ownership import SETTING as OWNERSHIP
from services.objects.access.ownership import Ownership, check_acls_can_be_disabled, parse_ownership
from services.objects.access.policy import has_no_statements, parse_policy
from services.objects.access.public_access import SETTING as PUBLIC_ACCESS_BLOCK
from services.objects.access.public_access import (
    describe_public_access_block,
    parse_public_access_block,
    public_access_block_of,
)
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import EnableObjectLock, GetBucket, SetBucketSetting
from services.objects.records import Bucket
from services.objects.rules import cors, encryption, lifecycle, locking, tagging
from services.objects.rules.stored_only import parse_stored_only
from services.objects.xml_schemas import check_document

_WILDCARD_PRINCIPAL = re.compile(rb'"Principal"\s*+:\s*+\{\s*+"\*"\s*+:\s*+(?:"\*"|\[\s*+"\*"\s*+\])\s*+\}')
"""Terragrunt's spelling of `*`. It is stored in the usual form, which members of every release can read."""


class BucketSetting(NamedTuple):
    """One kind of bucket configuration document."""

    subresource: str
    """The setting's name in the URL query string, which is also its key in the bucket's settings."""
    title: str
    """The operation name without its Get, Put or Delete prefix."""
    permission: str
    """The policy action without its `s3:Get` or `s3:Put` prefix. Put also allows deletion, except for policies."""
    missing: ErrorCode
    """The S3 error code that a GET returns if the bucket does not have this setting."""
    accept: Callable[[Bucket, bytes], bytes] | None = None
    """A function that validates a document and returns the bytes to store, or raises S3Error. None if the setting is
    unsupported; deleting it then still succeeds, as in S3.
    """
    put_status: int = 200
    content_type: str = "application/xml"
    describe: Callable[[bytes], bytes] = lambda document: document
    """A function that converts the stored document to the response of a GET."""

    def operations(self) -> Iterator[S3Operation]:

        async def get(call: S3Request) -> S3Response:
            bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
            document = bucket.settings.get(self.subresource)
            if document is None:
                raise S3Error(self.missing, BucketName=call.bucket)
            headers = {"content-type": self.content_type}
            if self.subresource == lifecycle.SETTING:
                headers[lifecycle.MINIMUM_SIZE_HEADER] = _minimum_transition_size(bucket)
            return S3Response(200, headers, self.describe(document))

        async def put(call: S3Request) -> S3Response:
            assert self.accept is not None
            bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
            document = await call.read_document()
            if self.subresource == POLICY and call.store.follows_minio and has_no_statements(document):
                await _store_setting(call, POLICY, None)
                return S3Response(self.put_status)
            if self.subresource == POLICY:
                document = _WILDCARD_PRINCIPAL.sub(rb'"Principal":"*"', document)
            document = self.accept(bucket, document)
            if self.subresource == lifecycle.SETTING:
                return await _store_lifecycle(call, bucket, document)
            await _store_setting(call, self.subresource, document)
            return S3Response(self.put_status)

        async def delete(call: S3Request) -> S3Response:
            if self.subresource == "website":
                call.reject_if_denied("s3:DeleteBucketWebsite")
            await _store_setting(call, self.subresource, None)
            return S3Response(204)

        read = f"s3:Get{self.permission}"
        write = f"s3:Put{self.permission}"
        delete_action = "s3:DeleteBucketPolicy" if self.subresource == POLICY else write
        yield S3Operation(f"Get{self.title}", "GET", ResourceLevel.BUCKET, read, get, self.subresource)
        if self.accept is not None:
            yield S3Operation(f"Put{self.title}", "PUT", ResourceLevel.BUCKET, write, put, self.subresource)
        # S3 shortens the name of this one operation.
        delete_name = f"Delete{self.title}".replace("LifecycleConfiguration", "Lifecycle")
        yield S3Operation(delete_name, "DELETE", ResourceLevel.BUCKET, delete_action, delete, self.subresource)


async def _store_setting(call: S3Request, name: str, document: bytes | None) -> None:
    await call.store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=name, document=document))


def _minimum_transition_size(bucket: Bucket) -> str:
    return bucket.settings.get(lifecycle.MINIMUM_SIZE_SETTING, b"").decode() or lifecycle.MINIMUM_SIZES[0]


async def _store_lifecycle(call: S3Request, bucket: Bucket, document: bytes) -> S3Response:
    header = lifecycle.MINIMUM_SIZE_HEADER
    if (size := call.headers.get(header, lifecycle.MINIMUM_SIZES[0])) not in lifecycle.MINIMUM_SIZES:
        raise S3Error(ErrorCode.INVALID_REQUEST, f"{header} must be {' or '.join(lifecycle.MINIMUM_SIZES)}.")
    await _store_setting(call, lifecycle.SETTING, document)
    if size != _minimum_transition_size(bucket):
        await _store_setting(call, lifecycle.MINIMUM_SIZE_SETTING, size.encode())
    return S3Response(200, {header: size})


def _make_document_validator(check: Callable[[bytes], object], root: str = "") -> Callable[[Bucket, bytes], bytes]:
    def accept(_bucket: Bucket, document: bytes) -> bytes:
        check(check_document(document, root) if root else document)
        return document

    return accept


def _validate_policy(bucket: Bucket, document: bytes) -> bytes:
    if parse_new_policy(document, bucket.name).is_public and public_access_block_of(bucket).block_public_policy:
        raise S3Error(ErrorCode.ACCESS_DENIED)
    return document


def _validate_ownership(bucket: Bucket, document: bytes) -> bytes:
    if parse_ownership(document) is Ownership.BUCKET_OWNER_ENFORCED:
        check_acls_can_be_disabled(decode(bucket.settings.get(ACL, b""), bucket.owner), bucket.owner)
    return document


SETTINGS = (
    BucketSetting(
        POLICY,
        "BucketPolicy",
        "BucketPolicy",
        ErrorCode.NO_SUCH_BUCKET_POLICY,
        _validate_policy,
        204,
        "application/json",
    ),
    BucketSetting(
        PUBLIC_ACCESS_BLOCK,
        "PublicAccessBlock",
        "BucketPublicAccessBlock",
        ErrorCode.NO_SUCH_PUBLIC_ACCESS_BLOCK_CONFIGURATION,
        _make_document_validator(parse_public_access_block, "PublicAccessBlockConfiguration"),
        describe=describe_public_access_block,
    ),
    BucketSetting(
        OWNERSHIP,
        "BucketOwnershipControls",
        "BucketOwnershipControls",
        ErrorCode.OWNERSHIP_CONTROLS_NOT_FOUND_ERROR,
        _validate_ownership,
    ),
    BucketSetting(
        cors.SETTING,
        "BucketCors",
        "BucketCORS",
        ErrorCode.NO_SUCH_CORS_CONFIGURATION,
        _make_document_validator(cors.parse_cors),
    ),
    BucketSetting(
        lifecycle.SETTING,
        "BucketLifecycleConfiguration",
        "LifecycleConfiguration",
        ErrorCode.NO_SUCH_LIFECYCLE_CONFIGURATION,
        lambda _bucket, document: lifecycle.add_missing_rule_ids(document),
        describe=lifecycle.with_effective_statuses,
    ),
    BucketSetting(
        tagging.SETTING,
        "BucketTagging",
        "BucketTagging",
        ErrorCode.NO_SUCH_TAG_SET,
        _make_document_validator(lambda document: tagging.parse_tagging(document, tagging.BUCKET_TAGS_MAX), "Tagging"),
        204,
    ),
    BucketSetting(
        encryption.SETTING,
        "BucketEncryption",
        "EncryptionConfiguration",
        ErrorCode.SERVER_SIDE_ENCRYPTION_CONFIGURATION_NOT_FOUND_ERROR,
        _make_document_validator(encryption.check_new_encryption),
        describe=encryption.describe_encryption,
    ),
    BucketSetting(
        "website",
        "BucketWebsite",
        "BucketWebsite",
        ErrorCode.NO_SUCH_WEBSITE_CONFIGURATION,
        _make_document_validator(lambda document: parse_stored_only(document, "WebsiteConfiguration")),
    ),
    BucketSetting(
        "replication",
        "BucketReplication",
        "ReplicationConfiguration",
        ErrorCode.REPLICATION_CONFIGURATION_NOT_FOUND_ERROR,
    ),
)


async def _get_policy_status(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    document = bucket.settings.get(POLICY)
    is_public = decode(bucket.settings.get(ACL, b""), bucket.owner).is_public
    if document is not None:
        is_public = is_public or parse_policy(document, bucket.name).is_public
    return xml_response("PolicyStatus", [("IsPublic", is_public)])


async def _get_object_lock(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    return S3Response(200, {"content-type": "application/xml"}, locking.get_lock_configuration(bucket))


async def _put_object_lock(call: S3Request) -> S3Response:
    document = check_document(await call.read_document(), "ObjectLockConfiguration")
    locking.parse_lock_configuration(document)
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    if not bucket.object_lock:
        await call.store.metadata.propose(EnableObjectLock(bucket=call.bucket))
    await _store_setting(call, locking.SETTING, document)
    return S3Response()


async def _handle_cors_preflight(call: S3Request) -> S3Response:
    """Handles a CORS preflight request, which browsers do not sign."""
    return S3Response(200, cors.preflight_response_headers(await call.find_bucket(), call.headers))


OPERATIONS = (
    *(operation for setting in SETTINGS for operation in setting.operations()),
    S3Operation(
        "GetBucketPolicyStatus",
        "GET",
        ResourceLevel.BUCKET,
        "s3:GetBucketPolicyStatus",
        _get_policy_status,
        "policyStatus",
    ),
    S3Operation(
        "GetObjectLockConfiguration",
        "GET",
        ResourceLevel.BUCKET,
        "s3:GetBucketObjectLockConfiguration",
        _get_object_lock,
        "object-lock",
    ),
    S3Operation(
        "PutObjectLockConfiguration",
        "PUT",
        ResourceLevel.BUCKET,
        "s3:PutBucketObjectLockConfiguration",
        _put_object_lock,
        "object-lock",
    ),
    S3Operation("PreflightBucket", "OPTIONS", ResourceLevel.BUCKET, "", _handle_cors_preflight),
    S3Operation("PreflightObject", "OPTIONS", ResourceLevel.OBJECT, "", _handle_cors_preflight),
)
