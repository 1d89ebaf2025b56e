"""Every S3 operation applies a denial of its bucket, and of a key that it names, lists or affects."""

import pytest

from cluster.users.records import Grant
from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.operation import ResourceLevel
from services.objects.api.s3.operations import OPERATIONS
from tests.unit.services.objects.api.s3.client import S3Client
from tests.unit.services.objects.api.s3.test_policy_context import shared_user

FORM = (
    b'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\nsecret\r\n'
    b'--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\nx\r\n--b--\r\n'
)
BODIES = {
    "DeleteObjects": b"<Delete><Object><Key>secret</Key></Object></Delete>",
    "PostObject": FORM,
    "PutObjectTagging": b"<Tagging><TagSet/></Tagging>",
    "PutObjectLegalHold": b"<LegalHold><Status>ON</Status></LegalHold>",
    "PutObjectRetention": b"<Retention/>",
    "TagResource": b"<TagResourceRequest><Tags/></TagResourceRequest>",
}


@pytest.mark.parametrize("denied", [b"bkt", b"bkt/secret"])
async def test_every_operation_applies_a_denial(handler: S3Handler, s3: S3Client, denied: bytes) -> None:
    for target in "/bkt/secret", "/open", "/open/a":
        assert (await s3("PUT", target)).status == 200
    upload = (await s3("POST", "/open/a?uploads")).xml("InitiateMultipartUploadResult").child_text("UploadId")
    eve = shared_user(handler, Grant("objects", ("*",), deny=True).for_name(denied))
    for operation in OPERATIONS:
        is_lookup = operation.name in ("HeadBucket", "GetBucketLocation") and denied != b"bkt"
        if is_lookup or operation.level is ResourceLevel.SERVICE or operation.method == "OPTIONS":
            continue
        query = f"uploadId={upload}" if operation.subresource == "uploadId" else operation.subresource
        query += "&partNumber=1" * ("partNumber" in operation.parameters)
        requests = [("/bkt/secret" if operation.level is ResourceLevel.OBJECT else "/bkt", "open/a")]
        if operation.level is ResourceLevel.CONTROL:
            requests = [("/v20180820/tags/arn:aws:s3:::bkt", "")]
        if operation.has_source:
            requests += [("/open/a", "bkt/secret"), ("/open/a", "/bkt%2F%73ecret")]
        for path, source in requests:
            headers = {"content_type": "multipart/form-data; boundary=b", "x_amz_account_id": "000000000000"}
            headers |= {"x_amz_copy_source": source} if operation.has_source else {}
            reply = await eve(operation.method, f"{path}?{query}", BODIES.get(operation.name, b""), **headers)
            assert b"<Code>AccessDenied</Code>" in reply.body, (operation.name, source, reply)
    assert (b"<Name>bkt</Name>" in (await eve("GET", "/")).body) == (denied != b"bkt")
