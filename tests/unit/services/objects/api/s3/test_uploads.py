from base64 import b64encode
from hashlib import md5

import pytest
from awscrt.checksums import crc32c

from services.objects.api.s3.operation import ObjectStore
from tests.unit.services.objects.api.s3.client import S3Client

PARTS = [b"a" * (5 << 20), b"b" * (5 << 20), b"c"]


async def begin(s3: S3Client, **headers: str) -> str:
    created = (await s3("POST", "/bkt/k?uploads", b"", **headers)).xml("InitiateMultipartUploadResult")
    return created.child_text("UploadId") or ""


async def complete(s3: S3Client, upload: str, etags: dict[int, str]) -> bytes:
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>" for number, etag in etags.items()
    )
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    return (await s3("POST", f"/bkt/k?uploadId={upload}", body)).body


async def test_multipart_upload_lifecycle(s3: S3Client) -> None:
    upload = await begin(s3, x_amz_checksum_algorithm="CRC32C", x_amz_checksum_type="FULL_OBJECT")
    etags = {}
    for number, data in zip((2, 5, 9), PARTS, strict=True):
        put = await s3("PUT", f"/bkt/k?partNumber={number}&uploadId={upload}", data)
        etags[number] = put.headers["etag"]
    listed = (await s3("GET", f"/bkt/k?uploadId={upload}")).xml("ListPartsResult")
    assert [part.child_text("PartNumber") for part in listed.find_all("Part")] == ["2", "5", "9"]
    uploads = (await s3("GET", "/bkt?uploads")).xml("ListMultipartUploadsResult")
    assert [each.child_text("UploadId") for each in uploads.find_all("Upload")] == [upload]
    done = await complete(s3, upload, etags)
    expected = md5(b"".join(md5(part).digest() for part in PARTS)).hexdigest()
    assert f"{expected}-3".encode() in done
    assert await complete(s3, upload, etags) == done
    whole = b"".join(PARTS)
    assert (await s3("GET", "/bkt/k")).body == whole
    assert (await s3("GET", "/bkt/k", range="bytes=5242879-10485760")).body == whole[5242879:10485761]
    second = await s3("GET", "/bkt/k?partNumber=2")
    assert (second.status, second.body, second.headers["x-amz-mp-parts-count"]) == (206, PARTS[1], "3")
    summed = await s3("HEAD", "/bkt/k?partNumber=3", x_amz_checksum_mode="ENABLED")
    assert summed.headers["x-amz-checksum-crc32c"] == b64encode(crc32c(b"c").to_bytes(4, "big")).decode()
    assert (await s3("GET", "/bkt/k?partNumber=4")).code == "InvalidPartNumber"
    attributes = await s3("GET", "/bkt/k?attributes", x_amz_object_attributes="ObjectParts,ObjectSize,ETag")
    told = attributes.xml("GetObjectAttributesResponse")
    assert (told.child_text("ETag"), told.child_text("ObjectSize")) == (f"{expected}-3", str(len(whole)))


async def test_parts_are_copied(s3: S3Client) -> None:
    await s3("PUT", "/bkt/source", PARTS[0])
    upload = await begin(s3)
    target = f"/bkt/k?partNumber=1&uploadId={upload}"
    part = await s3("PUT", target, x_amz_copy_source="bkt/source", x_amz_copy_source_range="bytes=1-3")
    assert part.xml("CopyPartResult").child_text("ETag") == f'"{md5(b"aaa").hexdigest()}"'
    beyond = await s3("PUT", target, x_amz_copy_source="bkt/source", x_amz_copy_source_range="bytes=1-5242880")
    assert beyond.code == "InvalidRange"
    wrong = await s3("PUT", target, x_amz_copy_source="bkt/source", x_amz_copy_source_range="bytes=1")
    assert wrong.code == "InvalidArgument"


async def test_invalid_parts_are_rejected_and_abort_removes_upload(s3: S3Client) -> None:
    upload = await begin(s3)
    assert (await s3("PUT", f"/bkt/other?partNumber=1&uploadId={upload}", b"x")).code == "NoSuchUpload"
    assert (await s3("PUT", f"/bkt/k?partNumber=0&uploadId={upload}", b"x")).code == "InvalidArgument"
    assert b"InvalidPart" in await complete(s3, upload, {1: "x"})
    assert b"MalformedXML" in await complete(s3, upload, {})
    assert (await s3("DELETE", f"/bkt/k?uploadId={upload}")).status == 204
    for target in (f"/bkt/k?uploadId={upload}", "/bkt/k?uploadId=x"):
        assert (await s3("GET", target)).code == "NoSuchUpload"


async def test_complete_verifies_declared_object_size(s3: S3Client) -> None:
    upload = await begin(s3)
    put = await s3("PUT", f"/bkt/k?partNumber=1&uploadId={upload}", b"hello")
    part = f"<Part><PartNumber>1</PartNumber><ETag>{put.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    target = f"/bkt/k?uploadId={upload}"
    assert (await s3("POST", target, body, x_amz_mp_object_size="6")).code == "InvalidRequest"
    assert (await s3("POST", target, body, x_amz_mp_object_size="5")).status == 200


async def test_abort_checks_initiated_time_condition(s3: S3Client) -> None:
    target = f"/bkt/k?uploadId={await begin(s3)}"
    other = "Mon, 12 Jan 1970 13:46:40 GMT"
    assert (await s3("DELETE", target, x_amz_if_match_initiated_time=other)).code == "PreconditionFailed"
    assert (await s3("DELETE", target)).status == 204


async def test_uploads_are_listed_in_order_of_their_start(s3: S3Client, monkeypatch: pytest.MonkeyPatch) -> None:
    times = iter(range(1_000_000_000_000, 2_000_000_000_000, 1000))
    monkeypatch.setattr(ObjectStore, "now_ms", lambda _: next(times))
    begun = [await begin(s3) for _ in range(8)]
    listed = (await s3("GET", "/bkt?uploads")).xml("ListMultipartUploadsResult")
    assert [each.child_text("UploadId") for each in listed.find_all("Upload")] == begun
