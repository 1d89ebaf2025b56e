"""Builds the metadata and encryption parameters of a new object version."""

from collections.abc import Mapping

from services.objects.access.acl import has_grant_headers
from services.objects.access.authorization import is_denied_by_policy
from services.objects.access.ownership import owner_of_new_object
from services.objects.access.shared_users import owns_new_resources
from services.objects.api.s3.acls import acl_from_request, authorize_initial_acl
from services.objects.api.s3.object_headers import stored_headers
from services.objects.api.s3.operation import ObjectStore, S3Request
from services.objects.errors import S3Error
from services.objects.metadata.cluster import GetSecret, PutSecretIfAbsent
from services.objects.records import EncryptionParameters, Version
from services.objects.rules.encryption import (
    BUCKET_KEY,
    NONCE_BYTES,
    SECRET,
    TARGET,
    DataKey,
    derive_managed_key,
    encryption_of_new_version,
    require_customer_key,
    uses_bucket_key,
)
from services.objects.rules.locking import LOCK_PREFIX, resolve_version_lock
from services.objects.rules.tagging import parse_tagging_header

_IMPLIED_ACTIONS = {
    "x-amz-object-lock-legal-hold": "s3:PutObjectLegalHold",
    "x-amz-tagging": "s3:PutObjectTagging",
}
"""The action that an upload performs with each header. A denial of the action rejects the upload."""


async def new_version(call: S3Request) -> Version:
    """Returns an object version without data, from request headers and bucket settings. Raises S3Error."""
    headers = call.headers
    bucket = await call.find_bucket()
    now_ms = call.store.now_ms()
    if any(name.startswith(LOCK_PREFIX) for name in headers):
        await call.authorize("s3:PutObjectRetention", call.bucket, call.key)
    for header, action in _IMPLIED_ACTIONS.items():
        if header in headers:
            call.reject_if_denied(action)
    # A denial of `admin` in a grant concerns only an ACL that opens the object to others.
    has_acl = "x-amz-acl" in headers or has_grant_headers(headers)
    if has_acl and is_denied_by_policy(call.creation_request("s3:PutObjectAcl")):
        raise S3Error.access_denied("s3:PutObjectAcl", call.bucket, call.key)
    # Uploads of anonymous clients, root and shared users belong to the bucket owner, so that it can manage them.
    writer = call.requester.id if call.requester is not None and owns_new_resources(call.requester) else bucket.owner
    owner = owner_of_new_object(bucket, writer, headers)
    authorize_initial_acl(call, "s3:PutObjectAcl")
    retention, legal_hold = resolve_version_lock(bucket, headers, now_ms)
    stored = stored_headers(headers)
    tags = parse_tagging_header(headers.get("x-amz-tagging", ""))
    acl = await acl_from_request(call, bucket, owner) or b""
    encryption = encryption_of_new_version(bucket, headers, call.store.random.bytes(NONCE_BYTES))
    if uses_bucket_key(bucket, headers, encryption):
        stored[BUCKET_KEY] = "true"
    return Version(
        modified_ms=now_ms,
        owner=owner,
        headers=stored,
        tags=tags,
        acl=acl,
        retention=retention,
        legal_hold=legal_hold,
        encryption=encryption,
    )


async def resolve_data_key(
    store: ObjectStore, encryption: EncryptionParameters | None, headers: Mapping[str, str], prefix: str = TARGET
) -> DataKey | None:
    """Returns the key and nonce for a version's data, or None if it is unencrypted. `prefix` is the common prefix of
    the SSE-C header names. Raises S3Error unless the request supplies exactly the customer key that the version needs.
    """
    customer = require_customer_key(encryption, headers, prefix)
    if encryption is None:
        return None
    if customer is not None:
        return DataKey(customer.key, encryption.nonce)
    secret = await store.metadata.query(GetSecret(name=SECRET), fresh=False)
    if secret is None:
        secret = await store.metadata.propose(PutSecretIfAbsent(name=SECRET, secret=store.random.bytes(32)))
    return DataKey(derive_managed_key(secret, encryption), encryption.nonce)
