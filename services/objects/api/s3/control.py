"""The operations of S3 Control that read and change a bucket's tags."""

from collections.abc import Callable, Iterable, Mapping

from cluster.aws.sts import ACCOUNT_ID
from services.objects.access.request import ConditionContext
from services.objects.api.s3.operation import XML, ResourceLevel, S3Operation, S3Request, S3Response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import CompareAndSetBucketSetting, GetBucket
from services.objects.records import Bucket
from services.objects.rules.tagging import (
    BUCKET_TAGS_MAX,
    SETTING,
    parse_tagging,
    read_tags,
    render_tagging,
    tag_condition_keys,
    validate_tags,
)
from services.objects.xml_documents import Content, malformed_xml_error, parse, render
from services.objects.xml_schemas import check_elements

ACCOUNT_HEADER = "x-amz-account-id"
NAMESPACE = "http://awss3control.amazonaws.com/doc/2018-08-20/"
ATTEMPTS_MAX = 20
"""The maximum number of attempts to change tags that other requests change at the same time."""


async def _authorize(call: S3Request, action: str, equivalent: str, context: ConditionContext) -> None:
    """Raises S3Error (AccessDenied) unless `action` is allowed, and S3's `equivalent` action is not denied."""
    call.context = context
    try:
        await call.authorize(action, call.bucket)
        call.reject_if_denied(equivalent)
    except S3Error as error:
        if error.code is not ErrorCode.ACCESS_DENIED:
            raise
        # Terraform's provider uses S3's own tagging operations after an error with these words.
        denied = S3Error(error.code, f"The user is not authorized to perform: {action} on this resource.")
        denied.denial = error.denial
        raise denied from error
    if call.headers[ACCOUNT_HEADER] != ACCOUNT_ID:
        raise S3Error(ErrorCode.ACCESS_DENIED, f"The account ID of this cluster is {ACCOUNT_ID}.")


def _tags_of(bucket: Bucket) -> dict[str, str]:
    document = bucket.settings.get(SETTING)
    return {} if document is None else parse_tagging(document, BUCKET_TAGS_MAX)


async def _list_tags(call: S3Request) -> S3Response:
    await _authorize(call, "s3:ListTagsForResource", "s3:GetBucketTagging", {})
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    tags = _tags_of(bucket)
    elements: Content = [("Tag", [("Key", key), ("Value", tags[key])]) for key in sorted(tags)]
    body = render("ListTagsForResourceResult", [("Tags", elements)], namespace=NAMESPACE)
    return S3Response(200, {"content-type": XML}, body)


async def _tag_resource(call: S3Request) -> S3Response:
    document = parse(await call.read_document(), "TagResourceRequest")
    elements = check_elements(document).find("Tags")
    if elements is None:
        raise malformed_xml_error()
    added = read_tags(elements.find_all("Tag"), BUCKET_TAGS_MAX)
    await _authorize(call, "s3:TagResource", "s3:PutBucketTagging", tag_condition_keys(added))
    return await _change_tags(call, lambda tags: {**tags, **added}.items())


async def _untag_resource(call: S3Request) -> S3Response:
    assert call.address is not None
    keys = {value for name, value in (*call.query.items(), *call.address.repeated) if name == "tagKeys"}
    await _authorize(call, "s3:UntagResource", "s3:PutBucketTagging", {"aws:tagkeys": sorted(keys) or None})
    if not 1 <= len(keys) <= BUCKET_TAGS_MAX:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, f"tagKeys must name 1 to {BUCKET_TAGS_MAX} tags.")
    return await _change_tags(call, lambda tags: ((key, tags[key]) for key in tags if key not in keys))


async def _change_tags(call: S3Request, change: Callable[[Mapping[str, str]], Iterable[tuple[str, str]]]) -> S3Response:
    """Replaces the bucket's tags by the result of `change`, without losing concurrent changes. Raises S3Error."""
    for _ in range(ATTEMPTS_MAX):
        bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
        call.reject_if_newer_bucket(bucket)
        tags = validate_tags(change(_tags_of(bucket)), BUCKET_TAGS_MAX)
        command = CompareAndSetBucketSetting(
            bucket=call.bucket,
            name=SETTING,
            document=render_tagging(tags) if tags else None,
            number=bucket.number,
            expected=bucket.settings.get(SETTING),
        )
        if await call.store.metadata.propose(command):
            return S3Response(204)
    raise S3Error(ErrorCode.SLOW_DOWN)


OPERATIONS = (
    S3Operation("ListTagsForResource", "GET", ResourceLevel.CONTROL, "", _list_tags),
    S3Operation("TagResource", "POST", ResourceLevel.CONTROL, "", _tag_resource),
    S3Operation("UntagResource", "DELETE", ResourceLevel.CONTROL, "", _untag_resource, parameters=("tagKeys",)),
)
