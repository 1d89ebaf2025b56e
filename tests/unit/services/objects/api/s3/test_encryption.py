"""Tests encryption at rest: the client-visible behavior and the stored bytes."""

from base64 import b64encode
from hashlib import md5

import pytest

from services.objects.api.s3.handler import S3Handler
from services.objects.metadata.objects import GetObject
from services.objects.records import InlineData
from tests.unit.services.objects.api.s3.client import S3Client

PREFIX = "x-amz-server-side-encryption"


def customer(key: bytes, start: str = "x-amz-") -> dict[str, str]:
    start += "server-side-encryption-customer-"
    digest = b64encode(md5(key).digest()).decode()
    return {f"{start}algorithm": "AES256", f"{start}key": b64encode(key).decode(), f"{start}key-md5": digest}


CUSTOMER_KEY_HEADERS = customer(b"o" * 32)
OTHER_KEY_HEADERS = customer(b"t" * 32)
MANAGED = {PREFIX: "AES256"}
LARGE = bytes(range(256)) * 12_000


@pytest.mark.parametrize("data", [b"hello", LARGE])
@pytest.mark.parametrize("asked", [CUSTOMER_KEY_HEADERS, MANAGED, {PREFIX: "aws:kms", f"{PREFIX}-aws-kms-key-id": "k"}])
async def test_encrypted_object_is_read_whole_and_by_range(s3: S3Client, data: bytes, asked: dict[str, str]) -> None:
    put = await s3("PUT", "/bkt/a", data, **asked)
    assert put.status == 200
    reading = asked if asked is CUSTOMER_KEY_HEADERS else {}
    got = await s3("GET", "/bkt/a", **reading)
    assert got.body == data
    for told in (put.headers, got.headers):
        assert {
            name: value for name, value in asked.items() if not name.endswith("customer-key")
        }.items() <= told.items()
    assert (await s3("GET", "/bkt/a", range="bytes=3-", **reading)).body == data[3:]


async def test_stored_bytes_are_encrypted(s3: S3Client, handler: S3Handler) -> None:
    await s3("PUT", "/bkt/a", b"hello", **CUSTOMER_KEY_HEADERS)
    found = await handler._store.metadata.query(GetObject(bucket="bkt", key="a"))
    assert found.version is not None
    assert isinstance(found.version.content, InlineData)
    assert len(found.version.content.data) == 5
    assert found.version.content.data != b"hello"


async def test_read_requires_matching_customer_key(s3: S3Client) -> None:
    await s3("PUT", "/bkt/sealed", b"x", **CUSTOMER_KEY_HEADERS)
    await s3("PUT", "/bkt/open", b"x")
    for target, headers in (
        ("/bkt/sealed", {}),
        ("/bkt/sealed", OTHER_KEY_HEADERS),
        ("/bkt/open", CUSTOMER_KEY_HEADERS),
        ("/bkt/open", MANAGED),
    ):
        assert (await s3("GET", target, **headers)).status == 400
        assert (await s3("HEAD", target, **headers)).status == 400


async def test_copy_is_reencrypted(s3: S3Client) -> None:
    await s3("PUT", "/bkt/a", LARGE, **CUSTOMER_KEY_HEADERS)
    source = customer(b"o" * 32, "x-amz-copy-source-")
    assert (await s3("PUT", "/bkt/b", x_amz_copy_source="/bkt/a", **OTHER_KEY_HEADERS)).status == 400
    assert (await s3("PUT", "/bkt/b", x_amz_copy_source="/bkt/a", **source, **OTHER_KEY_HEADERS)).status == 200
    assert (await s3("GET", "/bkt/b", **OTHER_KEY_HEADERS)).body == LARGE
    assert (await s3("PUT", "/bkt/c", x_amz_copy_source="/bkt/a", **source)).status == 200
    assert (await s3("GET", "/bkt/c")).body == LARGE


async def test_multipart_upload_uses_one_key(s3: S3Client) -> None:
    begun = await s3("POST", "/bkt/a?uploads", **CUSTOMER_KEY_HEADERS)
    upload = begun.xml("InitiateMultipartUploadResult").child_text("UploadId")
    sizes = (5 << 20, 1000)
    listed = ""
    data = (LARGE * 2)[: sum(sizes)]
    for number, (start, end) in enumerate(((0, sizes[0]), (sizes[0], sum(sizes))), start=1):
        target = f"/bkt/a?partNumber={number}&uploadId={upload}"
        assert (await s3("PUT", target, data[start:end], **OTHER_KEY_HEADERS)).status == 400
        etag = (await s3("PUT", target, data[start:end], **CUSTOMER_KEY_HEADERS)).headers["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    assert (await s3("POST", f"/bkt/a?uploadId={upload}", document)).status == 400
    assert (await s3("POST", f"/bkt/a?uploadId={upload}", document, **CUSTOMER_KEY_HEADERS)).status == 200
    assert (await s3("GET", "/bkt/a", **CUSTOMER_KEY_HEADERS)).body == data
    across = f"bytes={sizes[0] - 7}-{sizes[0] + 7}"
    assert (await s3("GET", "/bkt/a", range=across, **CUSTOMER_KEY_HEADERS)).body == data[sizes[0] - 7 : sizes[0] + 8]
