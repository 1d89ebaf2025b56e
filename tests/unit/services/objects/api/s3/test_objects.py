"""End-to-end tests of writing, reading, copying, listing and deleting objects."""

from base64 import b64encode
from email.utils import formatdate
from hashlib import md5, sha256

import pytest

from cluster.service.web_guard import WebGuard
from services.objects.api.s3 import signature_v2
from services.objects.api.s3.handler import S3Handler
from tests.unit.services.objects.api.s3.client import S3Client
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.waiting import until

SMALL = b"hello"
LARGE = bytes(range(256)) * 12_000


def etag(data: bytes) -> str:
    return f'"{md5(data).hexdigest()}"'


async def enable_versions(s3: S3Client) -> None:
    body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert (await s3("PUT", "/bkt?versioning", body)).status == 200


@pytest.mark.parametrize("body", [b"", SMALL, LARGE])
async def test_put_get_and_head_object(s3: S3Client, body: bytes) -> None:
    put = await s3("PUT", "/bkt/k", body, content_type="text/plain", x_amz_meta_colour="blue", cache_control="no-cache")
    assert (put.status, put.headers["etag"], put.body) == (200, etag(body), b"")
    got = await s3("GET", "/bkt/k")
    assert (got.status, got.body) == (200, body)
    assert {"content-type": "text/plain", "x-amz-meta-colour": "blue", "cache-control": "no-cache"}.items() <= (
        got.headers.items()
    )
    head = await s3("HEAD", "/bkt/k")
    assert (head.body, head.length) == (b"", len(body))
    assert {**head.headers, "x-amz-request-id": "", "x-amz-id-2": ""} == {
        **got.headers, "x-amz-request-id": "", "x-amz-id-2": ""
    }  # fmt: skip


async def test_rejected_put_stores_nothing(s3: S3Client, drives: list[MemoryDrive]) -> None:
    for body in (SMALL, LARGE):
        put = await s3("PUT", "/bkt/k", body, x_amz_content_sha256=sha256(b"other").hexdigest())
        assert put.code == "XAmzContentSHA256Mismatch"
        assert (await s3("GET", "/bkt/k")).code == "NoSuchKey"
    await s3("PUT", "/bkt/k", SMALL)
    assert (await s3("PUT", "/bkt/k", LARGE, if_none_match="*")).code == "PreconditionFailed"
    await until(lambda: not any(drive.shards for drive in drives))


@pytest.mark.parametrize(
    ("field", "status", "start", "end"),
    [
        ("bytes=0-9", 206, 0, 10),
        ("bytes=-5", 206, len(LARGE) - 5, len(LARGE)),
        ("bytes=1048570-1048580", 206, 1048570, 1048581),
        ("bytes=0-1,2-3", 200, 0, len(LARGE)),
    ],
)
async def test_a_range_is_read(s3: S3Client, field: str, status: int, start: int, end: int) -> None:
    await s3("PUT", "/bkt/k", LARGE)
    got = await s3("GET", "/bkt/k", range=field)
    assert (got.status, got.body) == (status, LARGE[start:end])
    if status == 206:
        assert got.headers["content-range"] == f"bytes {start}-{end - 1}/{len(LARGE)}"


async def test_a_range_beyond_the_end(s3: S3Client) -> None:
    await s3("PUT", "/bkt/k", SMALL)
    got = await s3("GET", "/bkt/k", range="bytes=5-")
    assert (got.status, got.code) == (416, "InvalidRange")


async def test_preconditions_take_precedence_over_range(s3: S3Client) -> None:
    await s3("PUT", "/bkt/k", SMALL)
    assert (await s3("GET", "/bkt/k", range="bytes=5-", if_none_match=etag(SMALL))).status == 304
    assert (await s3("GET", "/bkt/k", range="bytes=5-", if_match='"x"')).status == 412


async def test_conditions_of_reads_and_writes(s3: S3Client) -> None:
    assert (await s3("PUT", "/bkt/k", SMALL, if_match=etag(SMALL))).code == "NoSuchKey"
    assert (await s3("PUT", "/bkt/k", SMALL, if_none_match="*")).status == 200
    again = await s3("PUT", "/bkt/k", LARGE, if_none_match="*")
    assert (again.status, again.code) == (412, "PreconditionFailed")
    unchanged = await s3("GET", "/bkt/k", if_none_match=etag(SMALL))
    assert (unchanged.status, unchanged.body, unchanged.headers["etag"]) == (304, b"", etag(SMALL))
    assert (await s3("GET", "/bkt/k", if_match='"x"')).status == 412
    assert (await s3("DELETE", "/bkt/k", if_match='"x"')).status == 412
    assert (await s3("DELETE", "/bkt/k", if_match=etag(SMALL))).status == 204


async def test_signed_request_can_override_response_headers(s3: S3Client, handler: S3Handler) -> None:
    await s3("PUT", "/bkt/k", SMALL)
    got = await s3("GET", "/bkt/k?response-content-type=text%2Fx&response-expires=never")
    assert (got.headers["content-type"], got.headers["expires"]) == ("text/x", "never")
    for wrong in ("%E2%82%AC", "a%0D%0Aset-cookie:b"):
        assert (await s3("GET", f"/bkt/k?response-content-disposition={wrong}")).code == "InvalidArgument"


async def test_checksum_is_returned_in_checksum_mode(s3: S3Client) -> None:
    put = await s3("PUT", "/bkt/k", SMALL, x_amz_checksum_crc32="NhCmhg==")
    assert put.headers["x-amz-checksum-crc32"] == "NhCmhg=="
    assert "x-amz-checksum-crc32" not in (await s3("GET", "/bkt/k")).headers
    got = await s3("GET", "/bkt/k", x_amz_checksum_mode="ENABLED")
    assert (got.headers["x-amz-checksum-crc32"], got.headers["x-amz-checksum-type"]) == ("NhCmhg==", "FULL_OBJECT")


async def test_non_ascii_metadata_is_rfc_2047_encoded(s3: S3Client) -> None:
    await s3("PUT", "/bkt/k", SMALL, x_amz_meta_a="größer €", x_amz_meta_b="=?UTF-8?Q?=E2=82=AC?=")
    told = (await s3("HEAD", "/bkt/k")).headers
    assert told["x-amz-meta-a"] == f"=?UTF-8?B?{b64encode('größer €'.encode()).decode()}?="
    assert told["x-amz-meta-b"] == "=?UTF-8?Q?=E2=82=AC?="


async def test_too_much_metadata(s3: S3Client) -> None:
    assert (await s3("PUT", "/bkt/k", SMALL, x_amz_meta_a="x" * 2047)).status == 200
    assert (await s3("PUT", "/bkt/k", SMALL, x_amz_meta_a="x" * 2048)).code == "MetadataTooLarge"


async def test_versions_and_markers(s3: S3Client) -> None:
    await s3("PUT", "/bkt/k", b"0")
    await enable_versions(s3)
    first = (await s3("PUT", "/bkt/k", b"1")).headers["x-amz-version-id"]
    deleted = await s3("DELETE", "/bkt/k")
    assert deleted.headers["x-amz-delete-marker"] == "true"
    marker = deleted.headers["x-amz-version-id"]
    hidden = await s3("GET", "/bkt/k")
    assert (hidden.code, hidden.headers["x-amz-delete-marker"]) == ("NoSuchKey", "true")
    assert (await s3("GET", f"/bkt/k?versionId={marker}")).status == 405
    assert (await s3("GET", f"/bkt/k?versionId={first}")).body == b"1"
    assert (await s3("GET", "/bkt/k?versionId=null")).body == b"0"
    assert (await s3("GET", "/bkt/k?versionId=x")).code == "InvalidArgument"
    listed = (await s3("GET", "/bkt?versions")).xml("ListVersionsResult")
    assert [
        (e.name, e.child_text("VersionId"), e.child_text("IsLatest")) for e in listed.children if e.find("Key")
    ] == [
        ("DeleteMarker", marker, "true"),
        ("Version", first, "false"),
        ("Version", "null", "false"),
    ]
    assert (await s3("DELETE", f"/bkt/k?versionId={marker}")).headers["x-amz-delete-marker"] == "true"
    assert (await s3("GET", "/bkt/k")).body == b"1"


async def test_delete_objects_reports_each_key(s3: S3Client) -> None:
    for key in "ac":
        await s3("PUT", f"/bkt/{key}", SMALL)
    objects = b"".join(b"<Object><Key>%b</Key></Object>" % key for key in (b"a", b"b"))
    wrong = b"<Object><Key>c</Key><VersionId>x</VersionId></Object>"
    result = (await s3("POST", "/bkt?delete", b"<Delete>%b%b</Delete>" % (objects, wrong))).xml("DeleteResult")
    assert [(each.name, each.child_text("Key"), each.child_text("Code")) for each in result.children] == [
        ("Deleted", "a", None),
        ("Deleted", "b", None),
        ("Error", "c", "InvalidArgument"),
    ]
    quiet = await s3("POST", "/bkt?delete", b"<Delete><Quiet>true</Quiet>%b</Delete>" % objects)
    assert quiet.xml("DeleteResult").children == []
    assert (await s3("POST", "/bkt?delete", b"<Delete/>")).code == "MalformedXML"


async def test_copy_object(s3: S3Client) -> None:
    for name, body in (("small", SMALL), ("large", LARGE)):
        await s3("PUT", f"/bkt/{name}", body, x_amz_meta_colour="blue", content_type="text/plain")
        copied = (await s3("PUT", "/bkt/copy", x_amz_copy_source=f"/bkt/{name}")).xml("CopyObjectResult")
        assert copied.child_text("ETag") == etag(body)
        got = await s3("GET", "/bkt/copy")
        assert (got.body, got.headers["x-amz-meta-colour"], got.headers["content-type"]) == (body, "blue", "text/plain")
    replaced = {"x_amz_metadata_directive": "REPLACE", "x_amz_meta_colour": "red"}
    assert (await s3("PUT", "/bkt/small", b"", x_amz_copy_source="bkt/small", **replaced)).status == 200
    assert (await s3("GET", "/bkt/small")).headers["x-amz-meta-colour"] == "red"
    assert (await s3("PUT", "/bkt/small", x_amz_copy_source="bkt/small")).code == "InvalidRequest"
    assert (await s3("PUT", "/bkt/copy", x_amz_copy_source="bkt/none")).code == "NoSuchKey"
    unless = {"x_amz_copy_source": "bkt/small", "x_amz_copy_source_if_none_match": etag(SMALL)}
    assert (await s3("PUT", "/bkt/copy", b"", **unless)).status == 412


async def test_a_plus_sign_is_a_space_wherever_a_key_is_encoded(s3: S3Client, nobody: S3Client) -> None:
    await s3("PUT", "/bkt/a%2Bb", b"plus")
    await s3("PUT", "/bkt/a%20b", b"space", x_amz_acl="public-read")
    assert (await nobody("GET", "/bkt/a+b")).body == b"space"
    for source, body in (("bkt/a+b", b"space"), ("bkt/a%2Bb", b"plus")):
        assert (await s3("PUT", "/bkt/copy", x_amz_copy_source=source)).status == 200
        assert (await s3("GET", "/bkt/copy")).body == body


async def test_path_is_interpreted_as_signed(s3: S3Client) -> None:
    await s3("PUT", "/bkt/a%2Bb", b"plus")
    assert (await s3("GET", "/bkt/a+b", signed_target="/bkt/a%2Bb")).body == b"plus"
    assert (await s3("GET", "/bkt/a+b")).code == "NoSuchKey"


async def test_keys_are_listed_in_pages(s3: S3Client) -> None:
    keys = ["a", "b/1", "b/2", "c<&>", "d e"]
    for key in keys:
        await s3("PUT", f"/bkt/{key.replace(' ', '%20')}", SMALL)
    listed = (await s3("GET", "/bkt")).xml("ListBucketResult")
    assert [entry.child_text("Key") for entry in listed.find_all("Contents")] == keys
    found = []
    token = ""
    while True:
        page = (await s3("GET", f"/bkt?list-type=2&delimiter=/&max-keys=1&encoding-type=url{token}")).xml(
            "ListBucketResult"
        )
        found += [each.child_text("Key") or each.child_text("Prefix") for each in page.children if each.children]
        if page.child_text("IsTruncated") == "false":
            break
        token = f"&continuation-token={page.child_text('NextContinuationToken')}"
    assert found == ["a", "b/", "c%3C%26%3E", "d%20e"]
    page = (await s3("GET", "/bkt?delimiter=/&max-keys=2")).xml("ListBucketResult")
    assert (page.child_text("NextMarker"), page.child_text("IsTruncated")) == ("b/", "true")
    page = (await s3("GET", "/bkt?prefix=%01&encoding-type=url")).xml("ListBucketResult")
    assert page.child_text("Prefix") == "%01", "which XML has no way to write"
    page = (await s3("GET", "/bkt?prefix=a%2Bb%25/&encoding-type=url")).xml("ListBucketResult")
    assert page.child_text("Prefix") == "a%2Bb%25/", "clients decode it and ask for the next page with that"
    assert (await s3("GET", "/bkt?max-keys=0")).xml("ListBucketResult").child_text("IsTruncated") == "false"
    assert (await s3("GET", "/bkt?max-keys=x")).code == "InvalidArgument"


async def test_anonymous_requests_are_denied(s3: S3Client, handler: S3Handler) -> None:
    await s3("PUT", "/bkt/k", SMALL)
    stranger = S3Client(handler, None)
    for method, target in (("GET", "/"), ("GET", "/bkt"), ("GET", "/bkt/k"), ("PUT", "/bkt/k"), ("DELETE", "/bkt/k")):
        assert (await stranger(method, target)).code == "AccessDenied"
    denied = (await stranger("POST", "/bkt?delete", b"<Delete><Object><Key>k</Key></Object></Delete>")).xml(
        "DeleteResult"
    )
    assert [each.child_text("Code") for each in denied.children] == ["AccessDenied"]
    assert (await s3("GET", "/bkt/k")).body == SMALL


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_unsupported_operation_leaves_object_unchanged(s3: S3Client, method: str) -> None:
    await s3("PUT", "/bkt/k", SMALL)
    assert (await s3(method, "/bkt/k?annotation&annotationName=colour", b"blue")).code == "NotImplemented"
    assert (await s3(method, "/bkt/k", b"blue", x_amz_write_offset_bytes="5")).code == "NotImplemented"
    assert (await s3("GET", "/bkt/k")).body == SMALL
    assert (await s3("GET", "/bkt/k?annotation")).code == "NotImplemented"
    assert (await s3(method, "/bkt/k", b"", x_amz_api_version="2006-03-01")).status < 300, "of AWS's SDK for C++"


async def test_an_empty_content_type_is_replaced_as_in_minio(s3: S3Client) -> None:
    await s3("PUT", "/bkt/k", b"data", content_type="")
    assert (await s3("HEAD", "/bkt/k")).headers["content-type"] == "application/octet-stream"


async def test_signature_version_2_covers_the_path_as_it_was_sent(handler: S3Handler, s3: S3Client) -> None:
    date = formatdate(usegmt=True)
    signature = signature_v2.sign(s3._key.secret, f"GET\n\n\n{date}\n/bkt/12:00=(a)")
    headers = {"date": date, "authorization": f"AWS {s3._key.id}:{signature}"}
    assert (await S3Client(handler, None)("GET", "/bkt/12:00=(a)", **headers)).code == "NoSuchKey"
    assert (await S3Client(handler, None)("GET", "/bkt/12:01=(a)", **headers)).code == "SignatureDoesNotMatch"


async def test_a_bucket_before_an_unknown_domain_is_rejected_in_dev_mode(handler: S3Handler, s3: S3Client) -> None:
    await s3("PUT", "/www.site")
    assert (await s3("PUT", "/bkt/other", host="www.site.minio")).status == 200
    handler._store = handler._store._replace(web_guard=WebGuard([], ["*"]))
    for host in ("www.site.minio.test:9000", "www.site.minio"):
        assert (await s3("PUT", "/bkt/k", b"wrong", host=host)).code == "InvalidRequest"
    assert (await s3("GET", "/bkt/k")).code == "NoSuchKey"
    for host in ("minio.test:9000", "127.0.0.1:9000", "www.site"):
        assert (await s3("PUT", "/bkt/k", b"right", host=host)).status == 200
    handler._store = handler._store._replace(domains=("www.site.minio",))
    assert (await s3("PUT", "/bkt/k", b"right", host="www.site.minio")).status == 200
