"""boto3 session. Each check uses its own bucket."""

import base64
import gzip
import hashlib
import io
import random
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.conformance.s3.session import main, new_bucket

MIB = 1 << 20
LARGE_BYTES = 200 * MIB
STRANGE_KEYS = (
    "with space",
    "plus+and%20percent%",
    "a//b",
    "/slash first",
    "slash last/",
    "./..",
    "../up/../and/down",
    "quotes'\"<&>;?#=@:,$!*()[]{}|\\^`~",
    "Grüße/日本語/🔭",
    "e\u0301 is not \u00e9",
    "\u00e9",
    "line\nbreak\ttab",
    "k" * 1024,
)

s3 = boto3.client("s3", config=Config(max_pool_connections=32, retries={"max_attempts": 2}))


def random_bytes(size, seed=1):
    return random.Random(seed).randbytes(size)


def error_code(call, *, status=None, **arguments):
    """Returns the call's error code, or None if it succeeds."""
    try:
        call(**arguments)
    except ClientError as error:
        response = error.response
    else:
        return None
    assert status in (None, response["ResponseMetadata"]["HTTPStatusCode"]), response
    return response["Error"]["Code"]


def content(bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def check_buckets():
    name = new_bucket(s3)
    assert name in [each["Name"] for each in s3.list_buckets()["Buckets"]]
    s3.head_bucket(Bucket=name)
    assert s3.get_bucket_location(Bucket=name)["LocationConstraint"] is None
    s3.put_object(Bucket=name, Key="x")
    assert error_code(s3.delete_bucket, Bucket=name, status=409) == "BucketNotEmpty"
    s3.delete_object(Bucket=name, Key="x")
    s3.delete_bucket(Bucket=name)
    assert error_code(s3.head_bucket, Bucket=name) == "404"
    assert error_code(s3.list_objects_v2, Bucket=name, status=404) == "NoSuchBucket"
    assert error_code(s3.create_bucket, Bucket="Not_A_Name", status=400) == "InvalidBucketName"


def check_objects():
    bucket = new_bucket(s3)
    body = random_bytes(100_000)
    response = s3.put_object(
        Bucket=bucket, Key="a", Body=body, ContentType="text/x", CacheControl="no-cache", Metadata={"colour": "blue"}
    )
    assert response["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    found = s3.get_object(Bucket=bucket, Key="a")
    assert found["Body"].read() == body
    for answer in (found, s3.head_object(Bucket=bucket, Key="a")):
        assert (answer["ContentLength"], answer["ETag"], answer["AcceptRanges"]) == (
            len(body),
            response["ETag"],
            "bytes",
        )
        assert (answer["ContentType"], answer["CacheControl"]) == ("text/x", "no-cache")
        assert answer["Metadata"] == {"colour": "blue"}
    s3.put_object(Bucket=bucket, Key="a", Body=b"")
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b""
    assert s3.head_object(Bucket=bucket, Key="a")["Metadata"] == {}
    s3.put_object(Bucket=bucket, Key="zipped", Body=gzip.compress(body), ContentEncoding="gzip")
    assert s3.head_object(Bucket=bucket, Key="zipped")["ContentEncoding"] == "gzip"
    assert gzip.decompress(content(bucket, "zipped")) == body
    for _ in range(2):
        s3.delete_object(Bucket=bucket, Key="a")
    assert error_code(s3.get_object, Bucket=bucket, Key="a", status=404) == "NoSuchKey"


def check_sizes():
    """Tests sizes around chunk and stripe boundaries, where data is most likely to be lost or duplicated."""
    bucket = new_bucket(s3)
    sizes = [border + more for border in (0, 1, 16 << 10, 64 << 10, MIB, 4 * MIB, 5 * MIB) for more in (-1, 0, 1)]

    def store(size):
        body = random_bytes(size, size)
        s3.put_object(Bucket=bucket, Key=str(size), Body=body)
        assert content(bucket, str(size)) == body, size

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(store, [size for size in sizes if size >= 0]))


def check_ranges():
    bucket = new_bucket(s3)
    body = random_bytes(3 * MIB + 7)
    s3.put_object(Bucket=bucket, Key="a", Body=body)
    for asked, wanted in (
        ("bytes=0-0", body[:1]),
        ("bytes=1048570-1048585", body[1048570:1048586]),
        ("bytes=3145730-", body[3145730:]),
        ("bytes=-5", body[-5:]),
        ("bytes=2000000-99999999", body[2000000:]),
    ):
        found = s3.get_object(Bucket=bucket, Key="a", Range=asked)
        assert found["ResponseMetadata"]["HTTPStatusCode"] == 206, asked
        assert found["ContentRange"].endswith(f"/{len(body)}")
        assert found["Body"].read() == wanted, asked
    assert error_code(s3.get_object, Bucket=bucket, Key="a", Range="bytes=99999999-", status=416) == "InvalidRange"


def check_conditional_reads():
    bucket = new_bucket(s3)
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"x")["ETag"]
    modified = s3.head_object(Bucket=bucket, Key="a")["LastModified"]
    later = modified + timedelta(hours=1)
    of_a = {"Bucket": bucket, "Key": "a"}
    assert content(bucket, "a", IfMatch=etag) == content(bucket, "a", IfNoneMatch='"other"') == b"x"
    assert error_code(s3.get_object, **of_a, IfNoneMatch=etag) == "304"
    assert error_code(s3.get_object, **of_a, IfMatch='"other"', status=412) == "PreconditionFailed"
    assert error_code(s3.get_object, **of_a, IfModifiedSince=modified) == "304"
    assert error_code(s3.get_object, **of_a, IfUnmodifiedSince=modified - timedelta(hours=1)) == "PreconditionFailed"
    assert content(bucket, "a", IfUnmodifiedSince=later) == b"x"


def check_listing():
    bucket = new_bucket(s3)
    keys = sorted([f"{folder}/{number:03}" for folder in ("a", "b", "b b") for number in range(70)] + ["b", "c", "é"])
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=key.encode()), keys))

    def list_pages(operation, **options):
        pages = list(s3.get_paginator(operation).paginate(Bucket=bucket, **options))
        found = [each for page in pages for each in page.get("Contents", [])]
        prefixes = [each["Prefix"] for page in pages for each in page.get("CommonPrefixes", [])]
        return [each["Key"] for each in found], prefixes, len(pages)

    for operation in ("list_objects", "list_objects_v2"):
        assert list_pages(operation, PaginationConfig={"PageSize": 50}) == (keys, [], 5), operation
        assert list_pages(operation, Delimiter="/") == (["b", "c", "é"], ["a/", "b b/", "b/"], 1)
        one_by_one = list_pages(operation, Delimiter="/", PaginationConfig={"PageSize": 1})
        assert one_by_one == (["b", "c", "é"], ["a/", "b b/", "b/"], 6), one_by_one
        assert list_pages(operation, Prefix="b/0", PaginationConfig={"PageSize": 33})[0] == [
            f"b/{n:03}" for n in range(70)
        ]
        assert list_pages(operation, Prefix="b", Delimiter="/") == (["b"], ["b b/", "b/"], 1)
        assert list_pages(operation, Prefix="none") == ([], [], 1)
    assert list_pages("list_objects_v2", StartAfter="b/068")[0] == ["b/069", "c", "é"]
    first = s3.list_objects_v2(Bucket=bucket, MaxKeys=1)
    assert (first["IsTruncated"], first["KeyCount"], first["Contents"][0]["Size"]) == (True, 1, 5)
    assert first["Contents"][0]["ETag"] == f'"{hashlib.md5(b"a/000").hexdigest()}"'


def check_strange_keys():
    bucket = new_bucket(s3)
    for key in STRANGE_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    for key in STRANGE_KEYS:
        assert content(bucket, key) == key.encode(), key
    # Keys are listed in byte order.
    listed = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert listed == sorted(STRANGE_KEYS, key=str.encode), listed
    assert error_code(s3.put_object, Bucket=bucket, Key="k" * 1025, status=400) == "KeyTooLongError"
    response = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in [*STRANGE_KEYS, "none"]]})
    assert len(response["Deleted"]) == len(STRANGE_KEYS) + 1
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def check_large_object():
    """Uses boto3's transfer manager, with parallel parts in both directions."""
    size = LARGE_BYTES if s3.meta.endpoint_url.startswith("http:") else LARGE_BYTES // 8
    bucket = new_bucket(s3)
    transfer = TransferConfig(multipart_chunksize=16 * MIB, max_concurrency=4)
    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as target:
        for part in range(size // MIB):
            source.write(random_bytes(MIB, part))
        source.seek(0)
        wanted = hashlib.file_digest(source, "sha256").digest()
        source.seek(0)
        # boto3 closes what it uploads.
        s3.upload_fileobj(io.BufferedReader(io.FileIO(source.fileno(), closefd=False)), bucket, "a", Config=transfer)
        s3.download_fileobj(bucket, "a", target, Config=transfer)
        target.seek(0)
        assert hashlib.file_digest(target, "sha256").digest() == wanted
    found = s3.head_object(Bucket=bucket, Key="a")
    assert (found["ContentLength"], found["ETag"].rpartition("-")[2]) == (
        size,
        f'{-(-size // transfer.multipart_chunksize)}"',
    )


def check_parts():
    bucket = new_bucket(s3)
    upload = {"Bucket": bucket, "Key": "a"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ContentType="text/x", Metadata={"m": "1"})["UploadId"]
    first = random_bytes(5 * MIB, 1)
    second = random_bytes(5 * MIB, 2)
    last = b"end"
    s3.upload_part(**upload, PartNumber=7, Body=b"replaced")
    etags = {number: s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]
             for number, body in ((9, last), (7, second), (2, first))}  # fmt: skip
    assert [each["UploadId"] for each in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == [upload["UploadId"]]
    page = s3.list_parts(**upload, MaxParts=2)
    assert ([each["PartNumber"] for each in page["Parts"]], page["IsTruncated"]) == ([2, 7], True)
    assert error_code(s3.get_object, Bucket=bucket, Key="a") == "NoSuchKey"

    def complete(*numbers, **wrong):
        parts = [{"PartNumber": number, "ETag": wrong.get("etag", etags.get(number))} for number in numbers]
        return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    assert error_code(lambda: complete(7, 2)) == "InvalidPartOrder"
    assert error_code(lambda: complete(2, etag='"00000000000000000000000000000000"')) == "InvalidPart"
    assert error_code(lambda: complete(2, 9, 7)) == "InvalidPartOrder"
    response = complete(2, 7, 9)
    digests = b"".join(hashlib.md5(body).digest() for body in (first, second, last))
    assert response["ETag"] == f'"{hashlib.md5(digests).hexdigest()}-3"'
    assert content(bucket, "a") == first + second + last
    assert content(bucket, "a", Range="bytes=5242870-5242890") == (first + second)[5242870:5242891]
    found = s3.get_object(Bucket=bucket, Key="a", PartNumber=2)
    assert (found["PartsCount"], found["Body"].read()) == (3, second)
    assert (found["ContentType"], found["Metadata"]) == ("text/x", {"m": "1"})

    small = {"Bucket": bucket, "Key": "small"}
    small["UploadId"] = s3.create_multipart_upload(**small)["UploadId"]
    parts = [{"PartNumber": n, "ETag": s3.upload_part(**small, PartNumber=n, Body=b"x")["ETag"]} for n in (1, 2)]
    assert error_code(s3.complete_multipart_upload, **small, MultipartUpload={"Parts": parts}) == "EntityTooSmall"
    s3.abort_multipart_upload(**small)
    assert error_code(s3.list_parts, **small, status=404) == "NoSuchUpload"
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def check_copies():
    bucket = new_bucket(s3)
    body = random_bytes(6 * MIB)
    source = {"Bucket": bucket, "Key": "from/é +%"}
    s3.put_object(**source, Body=body, ContentType="text/x", Metadata={"m": "1"})
    s3.copy_object(Bucket=bucket, Key="same", CopySource=source)
    found = s3.get_object(Bucket=bucket, Key="same")
    assert (found["Body"].read(), found["Metadata"], found["ContentType"]) == (body, {"m": "1"}, "text/x")
    replaced = {"MetadataDirective": "REPLACE", "Metadata": {"m": "2"}}
    s3.copy_object(Bucket=bucket, Key="same", CopySource={"Bucket": bucket, "Key": "same"}, **replaced)
    assert s3.head_object(Bucket=bucket, Key="same")["Metadata"] == {"m": "2"}
    onto_itself = {"Bucket": bucket, "Key": "same", "CopySource": {"Bucket": bucket, "Key": "same"}}
    assert error_code(s3.copy_object, **onto_itself, status=400) == "InvalidRequest"
    nowhere = {"Bucket": bucket, "Key": "x", "CopySource": {"Bucket": bucket, "Key": "none"}}
    assert error_code(s3.copy_object, **nowhere, status=404) == "NoSuchKey"

    upload = {"Bucket": bucket, "Key": "joined"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    ranges = ("bytes=0-5242879", "bytes=5242880-6291455")
    parts = []
    for number, each in enumerate(ranges, 1):
        response = s3.upload_part_copy(**upload, PartNumber=number, CopySource=source, CopySourceRange=each)
        parts.append({"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"]})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert content(bucket, "joined") == body


def check_checksums():
    bucket = new_bucket(s3)
    body = random_bytes(100_000)
    wrong = {"CRC32": "AAAAAA==", "CRC32C": "AAAAAA==", "SHA1": 20, "SHA256": 32, "CRC64NVME": "AAAAAAAAAAA="}
    for algorithm, other in wrong.items():
        name = f"Checksum{algorithm}"
        response = s3.put_object(Bucket=bucket, Key=algorithm, Body=body, ChecksumAlgorithm=algorithm)
        found = s3.get_object(Bucket=bucket, Key=algorithm, ChecksumMode="ENABLED")
        assert response[name] == found[name], algorithm
        assert found["Body"].read() == body
        if isinstance(other, int):
            other = base64.b64encode(bytes(other)).decode()
        assert (
            error_code(s3.put_object, Bucket=bucket, Key="wrong", Body=body, **{name: other}, status=400) == "BadDigest"
        )
    sha256 = base64.b64encode(hashlib.sha256(body).digest()).decode()
    assert s3.head_object(Bucket=bucket, Key="SHA256", ChecksumMode="ENABLED")["ChecksumSHA256"] == sha256
    md5 = base64.b64encode(bytes(16)).decode()
    assert error_code(s3.put_object, Bucket=bucket, Key="wrong", Body=body, ContentMD5=md5, status=400) == "BadDigest"
    assert error_code(s3.get_object, Bucket=bucket, Key="wrong") == "NoSuchKey"


def curl(*arguments, data=b""):
    """Runs curl and returns the status and the body."""
    done = subprocess.run(
        ["curl", "--silent", "--show-error", "--max-time", "20", "--write-out", "\n%{http_code}", *arguments],
        input=data, capture_output=True, check=True,
    )  # fmt: skip
    body, _, status = done.stdout.rpartition(b"\n")
    return int(status), body


def check_presigned_urls():
    """A presigned URL authorizes exactly one operation, without credentials or an S3 client."""
    bucket = new_bucket(s3)
    trust = []
    if s3.meta.endpoint_url.startswith("https:"):
        trust = ["--cacert", boto3.Session()._session.get_config_variable("ca_bundle")]
    there = {"Bucket": bucket, "Key": "dir/é +%"}
    put = s3.generate_presigned_url("put_object", there)
    assert curl(*trust, "--upload-file", "-", put, data=b"hello")[0] == 200
    get = s3.generate_presigned_url("get_object", {**there, "ResponseContentType": "text/y"})
    assert curl(*trust, get) == (200, b"hello")
    assert curl(*trust, "--range", "1-2", get) == (206, b"el")
    assert curl(*trust, "--upload-file", "-", get, data=b"other")[0] == 403
    assert curl(*trust, get.replace("text%2Fy", "text%2Fz"))[0] == 403
    assert curl(*trust, get.partition("?")[0])[0] == 403
    assert content(bucket=bucket, key=there["Key"]) == b"hello"


def check_credentials():
    bucket = new_bucket(s3)
    for options, code in (
        ({"aws_access_key_id": "AKIANOBODY"}, "InvalidAccessKeyId"),
        ({"aws_secret_access_key": "wrong"}, "SignatureDoesNotMatch"),
    ):
        known = boto3.Session().get_credentials()
        keys = {"aws_access_key_id": known.access_key, "aws_secret_access_key": known.secret_key, **options}
        assert error_code(boto3.client("s3", **keys).list_objects_v2, Bucket=bucket, status=403) == code


def check_conditional_writes():
    bucket = new_bucket(s3)
    of_a = {"Bucket": bucket, "Key": "a"}

    def create(number):
        return error_code(s3.put_object, **of_a, Body=str(number).encode(), IfNoneMatch="*")

    with ThreadPoolExecutor(8) as pool:
        outcomes = list(pool.map(create, range(8)))
    assert outcomes.count(None) == 1, outcomes
    assert set(outcomes) <= {None, "PreconditionFailed", "ConditionalRequestConflict"}, outcomes
    assert content(bucket, "a") == str(outcomes.index(None)).encode()
    etag = s3.head_object(**of_a)["ETag"]
    newer = s3.put_object(**of_a, Body=b"newer", IfMatch=etag)["ETag"]
    assert error_code(s3.put_object, **of_a, Body=b"stale", IfMatch=etag, status=412) == "PreconditionFailed"
    assert error_code(s3.put_object, Bucket=bucket, Key="none", IfMatch=etag, status=404) == "NoSuchKey"
    upload = {**of_a, "UploadId": s3.create_multipart_upload(**of_a)["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"parts")["ETag"]}]}
    finish = {**upload, "MultipartUpload": parts}
    assert error_code(s3.complete_multipart_upload, **finish, IfNoneMatch="*", status=412) == "PreconditionFailed"
    s3.complete_multipart_upload(**finish, IfMatch=newer)
    assert content(bucket, "a") == b"parts"


def check_versions():
    bucket = new_bucket(s3)
    of_a = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**of_a, Body=b"0")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    ids = ["null", *(s3.put_object(**of_a, Body=str(number).encode())["VersionId"] for number in (1, 2))]
    marker = s3.delete_object(**of_a)
    assert marker["DeleteMarker"]
    assert error_code(s3.get_object, **of_a) == "NoSuchKey"
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    assert [content(bucket, "a", VersionId=each) for each in ids] == [b"0", b"1", b"2"]
    listed = s3.list_object_versions(Bucket=bucket)
    assert [each["VersionId"] for each in listed["Versions"]] == ids[::-1]
    assert [(each["VersionId"], each["IsLatest"]) for each in listed["DeleteMarkers"]] == [(marker["VersionId"], True)]
    s3.delete_object(**of_a, VersionId=marker["VersionId"])
    assert content(bucket, "a") == b"2"
    s3.delete_object(**of_a, VersionId=ids[2])
    assert content(bucket, "a") == b"1"
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(**of_a, Body=b"null again")
    assert content(bucket, "a", VersionId="null") == b"null again"
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 2
    everything = [{"Key": "a", "VersionId": each} for each in ("null", ids[1])]
    assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": everything})
    s3.delete_bucket(Bucket=bucket)


def check_tags():
    bucket = new_bucket(s3)
    of_a = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**of_a, Tagging="colour=blue&empty=")
    tags = [{"Key": "colour", "Value": "blue"}, {"Key": "empty", "Value": ""}]
    assert s3.get_object_tagging(**of_a)["TagSet"] == tags
    assert s3.get_object(**of_a)["TagCount"] == 2
    s3.put_object_tagging(**of_a, Tagging={"TagSet": tags[:1]})
    assert s3.get_object_tagging(**of_a)["TagSet"] == tags[:1]
    s3.delete_object_tagging(**of_a)
    assert s3.get_object_tagging(**of_a)["TagSet"] == []


if __name__ == "__main__":
    main(globals())
