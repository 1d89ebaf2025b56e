"""The authorization decision for all requests.

The common case, an owner accessing their own resource, takes two comparisons. Otherwise an explicit deny wins; then
grants, ownership, a policy or an ACL may allow the request; everything else is denied.
"""

from msgspec.structs import replace

from services.objects.access.acl import Permission, decode
from services.objects.access.denials import parse_stored_policy
from services.objects.access.ownership import Ownership, ownership_of
from services.objects.access.policy import Policy, PolicyVerdict
from services.objects.access.public_access import public_access_block_of
from services.objects.access.request import AccessRequest
from services.objects.access.shared_users import SharedUser
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, User

POLICY = "policy"
ACL = "acl"
"""The names under which a bucket's policy and ACL are stored in its settings."""

_POLICY_ACTIONS = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})
"""Actions that the owner may always perform, so that a policy cannot lock the owner out."""
BUCKET_ACL_ACTIONS = {
    "s3:ListBucket": Permission.READ,
    "s3:ListBucketVersions": Permission.READ,
    "s3:ListBucketMultipartUploads": Permission.READ,
    "s3:PutObject": Permission.WRITE,
    "s3:DeleteObject": Permission.WRITE,
    "s3:DeleteObjectVersion": Permission.WRITE,
    "s3:AbortMultipartUpload": Permission.WRITE,
    "s3:ListMultipartUploadParts": Permission.WRITE,
    # Write access must not allow creating objects that the bucket owner cannot delete.
    "s3:BypassGovernanceRetention": Permission.FULL_CONTROL,
    "s3:GetObjectLegalHold": Permission.FULL_CONTROL,
    "s3:GetObjectRetention": Permission.FULL_CONTROL,
    "s3:PutObjectLegalHold": Permission.FULL_CONTROL,
    "s3:PutObjectRetention": Permission.FULL_CONTROL,
    "s3:GetBucketAcl": Permission.READ_ACP,
    "s3:PutBucketAcl": Permission.WRITE_ACP,
}
"""Actions that the bucket ACL governs, including some that target a key."""
_OBJECT_ACL_ACTIONS = {
    "s3:GetObject": Permission.READ,
    "s3:GetObjectVersion": Permission.READ,
    "s3:GetObjectAttributes": Permission.READ,
    "s3:GetObjectVersionAttributes": Permission.READ,
    "s3:GetObjectAcl": Permission.READ_ACP,
    "s3:GetObjectVersionAcl": Permission.READ_ACP,
    "s3:PutObjectAcl": Permission.WRITE_ACP,
    "s3:PutObjectVersionAcl": Permission.WRITE_ACP,
}


def authorize(request: AccessRequest) -> None:
    """Raises S3Error (AccessDenied) unless the request is allowed."""
    version = request.version
    object_exists = version is not None and not version.is_delete_marker
    if request.key is None or request.action in BUCKET_ACL_ACTIONS or object_exists:
        if not is_allowed(request):
            raise _denial_of(request)
    elif not can_reveal_missing_key(request) or is_denied_by_policy(request):
        if is_allowed(request):  # The object is missing, which the client may not learn.
            raise S3Error.access_denied("s3:ListBucket", request.bucket.name)
        raise _denial_of(request)
    elif not request.action.startswith("s3:Get"):
        # Fail now: the client is not authorized to modify an object that is created concurrently.
        raise S3Error(ErrorCode.NO_SUCH_KEY, Key=request.key)


def _denial_of(request: AccessRequest) -> S3Error:
    error = S3Error.access_denied(request.action, request.bucket.name, request.key)
    if request.action in ("s3:ListBucket", "s3:ListBucketVersions"):
        prefix = request.query.get("prefix")
        if prefix:
            error.denial += f"/{prefix}*"
    if is_denied_by_policy(request):
        error.denial += " (denied by a policy)"
    elif is_explicitly_denied(request):
        error.denial += " (denied by a grant)"
    return error


def is_allowed(request: AccessRequest) -> bool:
    """Returns whether the user's grants and the bucket's ownership, policy and ACLs allow an S3 request."""
    user = request.user
    bucket = request.bucket
    if user is not None and user.is_root:
        return True
    user_verdict = user.evaluate(request) if isinstance(user, SharedUser) else PolicyVerdict.SILENT
    if user_verdict is PolicyVerdict.DENIED:
        return False
    document = bucket.settings.get(POLICY)
    if document is None and user_verdict is PolicyVerdict.ALLOWED:
        return True
    owner = _resource_owner(request)
    is_owner = user is not None and user.id == owner
    is_owner_managing_policy = is_owner and request.action in _POLICY_ACTIONS
    if document is not None and not is_owner_managing_policy:
        policy = parse_stored_policy(document, bucket.name)
        verdict = policy.evaluate(request)
        if verdict is PolicyVerdict.DENIED:
            return False
        # A bucket policy cannot grant access to objects of other owners.
        if verdict is PolicyVerdict.ALLOWED and owner == bucket.owner:
            is_blocked = policy.is_public and public_access_block_of(bucket).restrict_public_buckets
            if not is_blocked:
                return True
    return is_owner or user_verdict is PolicyVerdict.ALLOWED or _is_granted_by_acl(request, owner)


def is_explicitly_denied(request: AccessRequest) -> bool:
    """Returns whether a denial in a grant, a user policy or the bucket's policy applies to a request."""
    user = request.user
    if isinstance(user, SharedUser) and not user.is_root and user.evaluate(request) is PolicyVerdict.DENIED:
        return True
    return is_denied_by_policy(request)


def is_denied_by_policy(request: AccessRequest) -> bool:
    """Returns whether a denial in a user policy or the bucket's policy applies to a request."""
    policies = applicable_policies(request.user, request.bucket)
    return any(policy.evaluate(request) is PolicyVerdict.DENIED for policy in policies)


def applicable_policies(user: User | None, bucket: Bucket) -> tuple[Policy, ...]:
    """Returns the user's policies and the bucket's policy. No policy applies to root."""
    if user is not None and user.is_root:
        return ()
    user_policies = user.policies if isinstance(user, SharedUser) else ()
    document = bucket.settings.get(POLICY)
    return user_policies if document is None else (*user_policies, parse_stored_policy(document, bucket.name))


def can_reveal_missing_key(request: AccessRequest) -> bool:
    """Returns whether the client may receive NoSuchKey instead of AccessDenied, which requires list permission."""
    return is_allowed(
        replace(request, action="s3:ListBucket", key=None, version=None, query={"prefix": request.key or ""})
    )


def _resource_owner(request: AccessRequest) -> str:
    """Returns the owner of the action's target: the object if it exists, otherwise the bucket."""
    version = request.version
    bucket = request.bucket
    if version is None or request.action in BUCKET_ACL_ACTIONS or version.owner == bucket.owner:
        return bucket.owner
    return bucket.owner if ownership_of(bucket) is Ownership.BUCKET_OWNER_ENFORCED else version.owner


def _is_granted_by_acl(request: AccessRequest, owner: str) -> bool:
    bucket = request.bucket
    version = request.version
    if ownership_of(bucket) is Ownership.BUCKET_OWNER_ENFORCED:
        return False
    permission = BUCKET_ACL_ACTIONS.get(request.action)
    if permission is not None:
        acl = decode(bucket.settings.get(ACL, b""), owner)
    else:
        permission = _OBJECT_ACL_ACTIONS.get(request.action)
        if permission is None or version is None:
            return False
        acl = decode(version.acl, owner)
    ignores_public = public_access_block_of(bucket).ignore_public_acls
    return acl.allows(request.user, permission, ignores_public=ignores_public)
