"""Bucket operations and ListBuckets."""

import re
from ipaddress import AddressValueError, IPv4Address

from cluster.aws.regions import signing_region
from cluster.aws.sts import ACCOUNT_ID
from cluster.spec import AWS_REGION
from services.objects.access.acl import decode, has_grant_headers
from services.objects.access.authorization import ACL, is_denied_by_policy
from services.objects.access.ownership import SETTING as OWNERSHIP
from services.objects.access.ownership import Ownership, check_acls_can_be_disabled, render_ownership
from services.objects.access.policy import PolicyVerdict
from services.objects.access.root import ROOT
from services.objects.access.shared_users import SharedUser, owns_new_resources
from services.objects.api.s3.acls import acl_from_request, authorize_initial_acl
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import (
    CreateBucket,
    DeleteBucket,
    GetBucket,
    ListBuckets,
    SetBucketSetting,
    SetVersioning,
)
from services.objects.metadata.objects import ListVersions
from services.objects.metadata.uploads import AbortUpload, ListUploads
from services.objects.metadata.versions import SEQUENCE_OFFSET, random_sequence_offset
from services.objects.records import Bucket, Versioning
from services.objects.rules.regions import SETTING as REGION
from services.objects.rules.regions import UNCONSTRAINED, chosen_region, region_of
from services.objects.rules.tagging import BUCKET_TAGS_MAX, read_tags, render_tagging, tag_condition_keys
from services.objects.rules.tagging import SETTING as TAGGING
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content, malformed_xml_error, parse

BUCKETS_MAX = 10_000
_MFA_DELETE = "mfa-delete"
"""The setting that exists once a request has disabled MFA delete. S3 reports that state only then."""
_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_RESERVED_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def check_bucket_name(name: str) -> None:
    """Raises S3Error (InvalidBucketName) for names that S3 does not allow."""
    is_well_formed = _NAME.fullmatch(name) and ".." not in name
    is_reserved = name.startswith(_RESERVED_PREFIXES) or name.endswith(_RESERVED_SUFFIXES)
    if is_well_formed and not is_reserved:
        try:
            IPv4Address(name)
        except AddressValueError:
            return
    raise S3Error(ErrorCode.INVALID_BUCKET_NAME, BucketName=name)


async def _list_buckets(call: S3Request) -> S3Response:
    if call.requester is None or is_denied_by_policy(call.creation_request("s3:ListAllMyBuckets")):
        raise S3Error.access_denied("s3:ListAllMyBuckets", "")
    limit = call.int_parameter("max-buckets", BUCKETS_MAX, BUCKETS_MAX)
    prefix = call.query.get("prefix", "")
    after = call.query.get("continuation-token", "")
    query = ListBuckets(owner=call.requester.id, prefix=prefix, after=after, limit=limit + 1)
    visible = await _visible_buckets(call, query, call.query.get("bucket-region"))
    # S3 reports regions only if the request has at least one parameter.
    has_parameter = any(name in call.query for name in ("max-buckets", "prefix", "continuation-token", "bucket-region"))
    buckets: list[tuple[str, Content]] = []
    for bucket in visible[:limit]:
        fields = [("Name", bucket.name), ("CreationDate", format_iso_time(bucket.created_ms))]
        if has_parameter:
            fields.append(("BucketRegion", region_of(bucket, call.store.region)))
        buckets.append(("Bucket", [*fields, ("BucketArn", _arn(bucket.name))]))
    owner: Content = [("ID", call.requester.id), ("DisplayName", call.requester.name)]
    content: list[tuple[str, Content]] = [("Owner", owner), ("Buckets", buckets)]
    is_truncated = len(visible) > limit
    if is_truncated and limit > 0:
        content.append(("ContinuationToken", visible[limit - 1].name))
    if prefix:
        content.append(("Prefix", prefix))
    return xml_response("ListAllMyBucketsResult", content)


def _arn(bucket: str) -> str:
    return f"arn:aws:s3:::{bucket}"


async def _visible_buckets(call: S3Request, query: ListBuckets, region: str | None) -> list[Bucket]:
    """Returns the user's own buckets, and those that a shared user's grants or IAM policies let it see."""
    user = call.requester
    metadata = call.store.metadata
    may_see_others = isinstance(user, SharedUser) or (user and user.is_root and call.store.users is not None)
    if not may_see_others and region is None:
        return await metadata.query(query)
    owner = "" if may_see_others else query.owner

    def is_visible(bucket: Bucket) -> bool:
        if region not in (None, region_of(bucket, call.store.region)):
            return False
        if not isinstance(user, SharedUser):
            return True
        verdict = user.evaluate(call.access_request("s3:ListAllMyBuckets", bucket))
        return verdict is PolicyVerdict.ALLOWED or bucket.owner == user.id or user.can_read_part_of(bucket.name)

    visible: list[Bucket] = []
    after = query.after
    while len(visible) < query.limit:
        page = await metadata.query(ListBuckets(owner=owner, prefix=query.prefix, after=after))
        if not page:
            break
        visible += filter(is_visible, page)
        after = page[-1].name
    return visible


async def _create_bucket(call: S3Request) -> S3Response:
    if call.requester is None:
        raise S3Error.access_denied("s3:CreateBucket", call.bucket)
    check_bucket_name(call.bucket)
    constraint, tags = _parse_bucket_configuration(await call.read_document())
    region = chosen_region(constraint, signing_region(call.http) or AWS_REGION)
    _check_namespace(call, region or call.store.region)
    lock_header = call.headers.get("x-amz-bucket-object-lock-enabled", "").lower()
    if lock_header not in ("", "true", "false"):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "x-amz-bucket-object-lock-enabled must be true or false.")
    object_lock = lock_header == "true"
    call.context = {"s3:locationconstraint": [constraint] if constraint else None, **tag_condition_keys(tags or {})}
    await _authorize_creation(call, tags, object_lock=object_lock)
    owner = call.requester.id
    if isinstance(call.requester, SharedUser) and not owns_new_resources(call.requester):
        owner = ROOT.id
    settings = await _initial_settings(call, owner)
    if tags is not None:
        settings[TAGGING] = render_tagging(tags)
    # Unlike `settings`, these are not compared with those of an existing bucket.
    generated_settings = {REGION: region.encode()} if region else {}
    if call.store.has_random_version_ids:
        generated_settings[SEQUENCE_OFFSET] = random_sequence_offset(call.store.random)
    create = CreateBucket(
        bucket=call.bucket,
        owner=owner,
        created_ms=call.store.now_ms(),
        object_lock=object_lock,
        settings=settings | generated_settings,
    )
    try:
        await call.store.metadata.propose(create)
    except S3Error as error:
        # In us-east-1, S3 lets an owner create a bucket again, but the request fails if its settings differ.
        is_us_east_1 = (constraint or call.store.region) == UNCONSTRAINED
        may_create_again = is_us_east_1 and not call.store.follows_minio
        if error.code is not ErrorCode.BUCKET_ALREADY_OWNED_BY_YOU or not may_create_again:
            raise
        bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
        names = {ACL, OWNERSHIP, *settings}
        if any(bucket.settings.get(name) != settings.get(name) for name in names):
            raise S3Error(ErrorCode.BUCKET_ALREADY_EXISTS, BucketName=call.bucket) from error
    return S3Response(200, {"location": f"/{call.bucket}", "x-amz-bucket-arn": _arn(call.bucket)})


def _check_namespace(call: S3Request, region: str) -> None:
    """Raises S3Error unless the new bucket's name belongs to the requested namespace, which only reserves a suffix."""
    namespace = call.headers.get("x-amz-bucket-namespace", "global")
    suffix = f"-{ACCOUNT_ID}-{region}-an"
    if namespace not in ("global", "account-regional"):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "x-amz-bucket-namespace must be global or account-regional.")
    if namespace != "global" and not call.bucket.endswith(suffix):
        raise S3Error(ErrorCode.INVALID_BUCKET_NAME, f"The name must end with {suffix}.", BucketName=call.bucket)


def _parse_bucket_configuration(document: bytes) -> tuple[str, dict[str, str] | None]:
    """Returns the location constraint, which may be empty, and the tags of a new bucket. Raises S3Error."""
    if not document:
        return "", None
    configuration = parse(document, "CreateBucketConfiguration")
    if configuration.find("Location") or configuration.find("Bucket"):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, "Directory buckets are not supported.")
    tags = configuration.find("Tags")
    region = configuration.child_text("LocationConstraint") or ""
    if not tags or not tags.children:
        return region, None
    return region, read_tags(tags.find_all("Tag"), BUCKET_TAGS_MAX)


async def _authorize_creation(call: S3Request, tags: dict[str, str] | None, *, object_lock: bool) -> None:
    """Raises S3Error (AccessDenied) unless the client may create the bucket with the requested settings."""
    await call.authorize("s3:CreateBucket", call.bucket)
    authorize_initial_acl(call, "s3:PutBucketAcl")
    implied = {
        "s3:PutBucketAcl": call.headers.get("x-amz-acl", "private") != "private" or has_grant_headers(call.headers),
        "s3:PutBucketObjectLockConfiguration": object_lock,
        "s3:PutBucketOwnershipControls": "x-amz-object-ownership" in call.headers,
        "s3:PutBucketVersioning": object_lock,
        "s3:TagResource": bool(tags),
    }
    for action, is_performed in implied.items():
        if is_performed:
            call.reject_if_denied(action)


async def _initial_settings(call: S3Request, owner: str) -> dict[str, bytes]:
    settings: dict[str, bytes] = {}
    bucket = Bucket(name=call.bucket, number=0, owner=owner, created_ms=0)
    if acl := await acl_from_request(call, bucket, owner):
        settings[ACL] = acl
    if (ownership := call.headers.get("x-amz-object-ownership")) is not None:
        if ownership not in list(Ownership):
            raise S3Error(ErrorCode.INVALID_ARGUMENT, ArgumentName="x-amz-object-ownership", ArgumentValue=ownership)
        settings[OWNERSHIP] = render_ownership(Ownership(ownership))
        if ownership == Ownership.BUCKET_OWNER_ENFORCED:
            check_acls_can_be_disabled(decode(acl or b"", owner), owner)
    return settings


async def _head_bucket(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    headers = call.region_headers(bucket)
    return S3Response(200, headers | {"x-amz-bucket-arn": _arn(call.bucket), "x-amz-access-point-alias": "false"})


async def _delete_bucket(call: S3Request) -> S3Response:
    metadata = call.store.metadata
    delete = DeleteBucket(bucket=call.bucket)
    try:
        await metadata.propose(delete)
    except S3Error as error:
        if error.code is not ErrorCode.BUCKET_NOT_EMPTY:
            raise
        listing = await metadata.query(ListVersions(bucket=call.bucket, limit=1))
        if listing.versions:
            raise
        await _abort_uploads(call)
        await metadata.propose(delete)
    return S3Response(204)


async def _abort_uploads(call: S3Request) -> None:
    """Aborts the bucket's incomplete multipart uploads, which are deleted with the bucket."""
    metadata = call.store.metadata
    while True:
        page = await metadata.query(ListUploads(bucket=call.bucket))
        if not page.uploads:
            return
        for upload in page.uploads:
            abort = AbortUpload(bucket=call.bucket, key=upload.key, upload=upload.id, aborted_ms=call.store.now_ms())
            await metadata.propose(abort)


async def _get_location(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    region = region_of(bucket, call.store.region)
    return xml_response("LocationConstraint", "" if region == UNCONSTRAINED else region)


async def _get_versioning(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    status = [("Status", bucket.versioning.name.capitalize())] if bucket.versioning else []
    if _MFA_DELETE in bucket.settings:
        status.append(("MfaDelete", "Disabled"))
    return xml_response("VersioningConfiguration", status)


async def _put_versioning(call: S3Request) -> S3Response:
    configuration = parse(await call.read_document(), "VersioningConfiguration")
    mfa_delete = (configuration.child_text("MfaDelete"), configuration.child_text("MFADelete"))
    if "Enabled" in mfa_delete:
        raise S3Error(ErrorCode.NOT_IMPLEMENTED)
    status = configuration.child_text("Status")
    states = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}
    if status not in states:
        raise malformed_xml_error()
    await call.store.metadata.propose(SetVersioning(bucket=call.bucket, state=states[status]))
    if "Disabled" in mfa_delete:
        await call.store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=_MFA_DELETE, document=b"Disabled"))
    return S3Response()


OPERATIONS = (
    S3Operation("ListBuckets", "GET", ResourceLevel.SERVICE, "s3:ListAllMyBuckets", _list_buckets),
    S3Operation("CreateBucket", "PUT", ResourceLevel.BUCKET, "", _create_bucket),
    S3Operation("HeadBucket", "HEAD", ResourceLevel.BUCKET, "s3:ListBucket", _head_bucket),
    S3Operation("DeleteBucket", "DELETE", ResourceLevel.BUCKET, "s3:DeleteBucket", _delete_bucket),
    S3Operation("GetBucketLocation", "GET", ResourceLevel.BUCKET, "s3:GetBucketLocation", _get_location, "location"),
    S3Operation(
        "GetBucketVersioning", "GET", ResourceLevel.BUCKET, "s3:GetBucketVersioning", _get_versioning, "versioning"
    ),
    S3Operation(
        "PutBucketVersioning", "PUT", ResourceLevel.BUCKET, "s3:PutBucketVersioning", _put_versioning, "versioning"
    ),
)
