"""The checksum algorithms that S3 added in 2026, compared with the implementations that botocore uses."""

from base64 import b64encode
from hashlib import md5

import pytest
from botocore import httpchecksum

from services.objects.metadata import uploads

ALGORITHMS = ["MD5", "SHA512", "XXHASH128", "XXHASH3", "XXHASH64"]


def digest(algorithm, data):
    if algorithm == "MD5":
        return md5(data).digest()
    checksum = httpchecksum._CHECKSUM_CLS[algorithm.lower()]()
    checksum.update(data)
    return checksum.digest()


def header(algorithm, data):
    return {f"x-amz-checksum-{algorithm.lower()}": b64encode(digest(algorithm, data)).decode()}


@pytest.mark.parametrize("algorithm", ALGORITHMS)
async def test_a_checksum_is_verified_stored_and_copied(s3, algorithm):
    data = bytes(range(256)) * 1000
    assert (await s3("PUT", "/bkt/k", data, **header(algorithm, b"other"))).code == "BadDigest"
    assert (await s3("PUT", "/bkt/k", data, **header(algorithm, data))).status == 200
    await s3("PUT", "/bkt/copy", x_amz_copy_source="/bkt/k")
    for key in ("k", "copy"):
        head = await s3("HEAD", f"/bkt/{key}", x_amz_checksum_mode="ENABLED")
        assert head.headers.items() >= header(algorithm, data).items()


@pytest.mark.parametrize("algorithm", ALGORITHMS)
async def test_a_multipart_upload_has_a_composite_checksum(s3, algorithm, monkeypatch):
    monkeypatch.setattr(uploads, "PART_BYTES_MIN", 1)
    full = await s3("POST", "/bkt/k?uploads", x_amz_checksum_algorithm=algorithm, x_amz_checksum_type="FULL_OBJECT")
    assert full.code == "InvalidRequest"
    begun = await s3("POST", "/bkt/k?uploads", x_amz_checksum_algorithm=algorithm)
    target = f"/bkt/k?uploadId={begun.xml('InitiateMultipartUploadResult').child_text('UploadId')}"
    parts = ""
    for number, data in enumerate((b"one", b"two"), 1):
        part = await s3("PUT", f"{target}&partNumber={number}", data, **header(algorithm, data))
        parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    done = await s3("POST", target, f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode())
    (expected,) = header(algorithm, digest(algorithm, b"one") + digest(algorithm, b"two")).values()
    assert done.xml("CompleteMultipartUploadResult").child_text(f"Checksum{algorithm}") == f"{expected}-2"


async def test_an_unknown_algorithm_is_rejected_for_a_copy(s3):
    await s3("PUT", "/bkt/k", b"data")
    copy = await s3("PUT", "/bkt/copy", x_amz_copy_source="/bkt/k", x_amz_checksum_algorithm="SHA3")
    assert copy.code == "InvalidRequest"
