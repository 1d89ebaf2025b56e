"""Tests that invalid input causes a client error, and never a 500 in the same or a later request."""

import random
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from services.objects.api.s3.operation import ResourceLevel
from services.objects.api.s3.operations import OPERATIONS
from services.objects.api.s3.request_headers import KNOWN
from tests.unit.mutations import mutations_of
from tests.unit.services.objects.api.s3.client import S3Client

OVERFLOWING_TIME = "9999-12-31T23:59:59-23:59"
"""A time that overflows when converted to UTC."""
PARAMETERS = (
    "continuation-token", "delimiter", "encoding-type", "key-marker", "marker", "max-buckets", "max-keys", "max-parts",
    "max-uploads", "part-number-marker", "partNumber", "prefix", "response-content-type", "start-after",
    "upload-id-marker", "uploadId", "version-id-marker", "versionId",
)  # fmt: skip
HEADERS = (
    "content-encoding", "content-md5", "if-match", "if-modified-since", "range", "x-amz-acl", "x-amz-checksum-crc32",
    "x-amz-checksum-type", "x-amz-copy-source", "x-amz-max-parts", "x-amz-metadata-directive", "x-amz-mp-object-size",
    "x-amz-sdk-checksum-algorithm", "x-amz-storage-class", "x-amz-tagging", "x-amz-trailer",
)  # fmt: skip
VALUES = (
    "", "x", "-1", "0", "1", "9" * 19, "000000001" + "9" * 5000, "²", "٣", "€", "a\nb", "\0", "%", "a,b", "*", "null",
    OVERFLOWING_TIME, "Thu, 01 Jan 9999 00:00:00 -2359", "AAAAAA==", "é==", "bytes=5-2", 'id="a', "uri=x", "a=b&c",
    "/bkt/k?versionId=", "ffffffffffffffff", "A" * 22, "Enabled", "GOVERNANCE", "aws:kms", " " * 500,
)  # fmt: skip


def cors(exposed: str) -> str:
    rule = f"<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod><ExposeHeader>{exposed}</ExposeHeader>"
    return f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"


def lifecycle(days: int) -> str:
    rule = f"<Prefix/><Status>Enabled</Status><Expiration><Days>{days}</Days></Expiration>"
    return f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"


MODE = "<Mode>GOVERNANCE</Mode>"
ENCRYPTION = (
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>"
    "<KMSMasterKeyID>€</KMSMasterKeyID></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


@pytest.mark.parametrize(
    ("target", "body"),
    [
        (
            "/locked/k?retention",
            f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{OVERFLOWING_TIME}</RetainUntilDate></Retention>",
        ),
        ("/locked?cors", cors("€")),
        ("/locked?cors", cors("a\nb")),
        ("/locked?lifecycle", lifecycle(10**15)),
        ("/locked?encryption", ENCRYPTION),
        ("/locked/k?uploadId=x&partNumber=000000001" + "9" * 5000, "x"),
    ],
)
async def test_invalid_documents_do_not_break_later_requests(s3: S3Client, target: str, body: str) -> None:
    await s3("PUT", "/locked", x_amz_bucket_object_lock_enabled="true")
    await s3("PUT", "/locked/k", b"x")
    assert (await s3("PUT", target, body.encode())).status < 500
    page = {"origin": "http://example.com"}
    for method in ("GET", "PUT", "HEAD"):
        response = await s3(method, "/locked/k", **page)
        assert response.status == 200
        "".join(response.headers.values()).encode("latin-1")


async def test_invalid_values_never_cause_500(s3: S3Client) -> None:
    chance = random.Random(7)
    headers = sorted({*KNOWN, *HEADERS})
    for _ in range(1500):
        operation = chance.choice(OPERATIONS)
        path = ("/", "/bkt", "/bkt/k", "/v20180820/tags/arn:aws:s3:::bkt")[operation.level]
        wanted = [operation.subresource, *operation.parameters, chance.choice(PARAMETERS)]
        query = "&".join(
            f"{name}={quote(chance.choice(VALUES))}" if name in PARAMETERS else name for name in wanted if name
        )
        sent = {chance.choice(headers): chance.choice(VALUES).replace("\n", "").replace("\0", "") for _ in range(2)}
        sent.pop("x-amz-date", None)
        if operation.level is ResourceLevel.CONTROL:
            sent["x-amz-account-id"] = "000000000000"
        response = await s3(operation.method, f"{path}?{query}", b"", **sent)
        assert response.status != 500, (operation.name, query, sent)
        "".join(response.headers.values()).encode("latin-1")
        if operation.name in ("DeleteBucket", "DeleteObject"):
            await s3("PUT", "/bkt")
            await s3("PUT", "/bkt/k", b"x")


DOCUMENTS = {
    "/bkt?delete": b"<Delete><Quiet>true</Quiet><Object><Key>a</Key><VersionId>null</VersionId></Object></Delete>",
    "/bkt/k?uploadId=": b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>a</ETag></Part>"
    b"</CompleteMultipartUpload>",
}


@given(st.one_of([st.tuples(st.just(target), mutations_of(good)) for target, good in DOCUMENTS.items()]))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=50)
async def test_mutated_documents_never_cause_server_error(s3: S3Client, sent: tuple[str, bytes]) -> None:
    target, body = sent
    if target.endswith("="):
        target += (await s3("POST", "/bkt/k?uploads")).xml("InitiateMultipartUploadResult").child_text("UploadId") or ""
    assert (await s3("POST", target, body)).status < 500
