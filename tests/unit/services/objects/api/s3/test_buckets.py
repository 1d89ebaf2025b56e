import json

import pytest

from services.objects.api.s3.buckets import check_bucket_name
from services.objects.errors import S3Error
from tests.unit.services.objects.api.s3.client import S3Client


async def test_create_list_and_delete_bucket(s3: S3Client) -> None:
    assert (await s3("HEAD", "/bkt")).headers["x-amz-bucket-region"] == "us-east-1"
    assert (await s3("PUT", "/bkt")).status == 200
    assert (await s3("PUT", "/bkt", x_amz_acl="public-read")).code == "BucketAlreadyExists"
    buckets = (await s3("GET", "/")).xml("ListAllMyBucketsResult").find("Buckets")
    assert buckets is not None
    assert [bucket.child_text("Name") for bucket in buckets.children] == ["bkt"]
    assert (await s3("GET", "/bkt?location")).xml("LocationConstraint").text == ""
    assert (await s3("DELETE", "/bkt")).status == 204
    missing = await s3("GET", "/bkt")
    assert (missing.status, missing.code) == (404, "NoSuchBucket")


async def test_create_bucket_with_tags(s3: S3Client) -> None:
    tags = b"<Tag><Key>team</Key><Value>a</Value></Tag>"
    body = b"<CreateBucketConfiguration><Tags>%b</Tags></CreateBucketConfiguration>"
    for _ in range(2):
        assert (await s3("PUT", "/tagged", body % tags)).status == 200
    assert tags in (await s3("GET", "/tagged?tagging")).body
    assert (await s3("PUT", "/bkt", body % tags)).code == "BucketAlreadyExists"
    elsewhere = b"<CreateBucketConfiguration><Location><Name>a</Name></Location></CreateBucketConfiguration>"
    assert (await s3("PUT", "/other", elsewhere)).code == "NotImplemented"


async def test_objects_block_bucket_deletion_but_uploads_do_not(s3: S3Client) -> None:
    await s3("POST", "/bkt/a?uploads")
    await s3("PUT", "/bkt/b", b"x")
    assert (await s3("DELETE", "/bkt")).code == "BucketNotEmpty"
    assert b"<Upload>" in (await s3("GET", "/bkt?uploads")).body
    await s3("DELETE", "/bkt/b")
    assert (await s3("DELETE", "/bkt")).status == 204


async def test_list_buckets_paginates(s3: S3Client) -> None:
    await s3("PUT", "/photos")
    page = (await s3("GET", "/?max-buckets=1")).xml("ListAllMyBucketsResult")
    token = page.child_text("ContinuationToken")
    rest = (await s3("GET", f"/?max-buckets=1&continuation-token={token}")).xml("ListAllMyBucketsResult")
    assert rest.child_text("ContinuationToken") is None
    assert b"photos" not in (await s3("GET", "/?max-buckets=1")).body


async def test_versioning_can_be_enabled_and_suspended(s3: S3Client) -> None:
    assert (await s3("GET", "/bkt?versioning")).xml("VersioningConfiguration").children == []
    body = b"<VersioningConfiguration><Status>%b</Status></VersioningConfiguration>"
    for status in (b"Enabled", b"Suspended"):
        assert (await s3("PUT", "/bkt?versioning", body % status)).status == 200
        told = (await s3("GET", "/bkt?versioning")).xml("VersioningConfiguration")
        assert told.child_text("Status") == status.decode()
    assert (await s3("PUT", "/bkt?versioning", body % b"Never")).code == "MalformedXML"


@pytest.mark.parametrize("name", ["abc", "a.b-c", "1a2", "a" * 63])
def test_valid_bucket_names_are_accepted(name: str) -> None:
    check_bucket_name(name)


@pytest.mark.parametrize(
    "name", ["ab", "a" * 64, "Abc", "a_b", "-ab", "ab.", "a..b", "10.0.0.1", "xn--abc", "abc-s3alias", "äöü"]
)
def test_invalid_bucket_names_are_rejected(name: str) -> None:
    with pytest.raises(S3Error):
        check_bucket_name(name)


async def test_a_listing_with_a_parameter_has_the_region_of_each_bucket(s3: S3Client) -> None:
    for query, region in (("", None), ("?max-buckets=5", "us-east-1"), ("?prefix=b", "us-east-1")):
        (bucket,) = (await s3("GET", f"/{query}")).xml("ListAllMyBucketsResult").find("Buckets").find_all("Bucket")
        assert bucket.child_text("BucketRegion") == region


def located_in(region: str) -> bytes:
    constraint = f"<LocationConstraint>{region}</LocationConstraint>"
    return f"<CreateBucketConfiguration>{constraint}</CreateBucketConfiguration>".encode()


@pytest.mark.parametrize(
    ("signed", "body", "region"),
    [
        ("us-east-1", located_in("eu-west-2"), "eu-west-2"),
        ("us-west-2", located_in("EU"), "eu-west-1"),
        ("ap-south-1", b"", "ap-south-1"),
        ("us-east-1", b"", "configured"),
        ("us-east-1", located_in(""), "configured"),
        ("auto", located_in("auto"), "auto"),
        ("garage", b"", "garage"),
        ("us-east-1", located_in("default:fast-placement"), "configured"),
        ("us-east-1", located_in("a&#13;&#10;b"), "configured"),
    ],
)
async def test_a_bucket_reports_the_region_of_its_creation(handler, s3, nobody, signed, body, region) -> None:
    handler._store = handler._store._replace(region="configured")
    assert (await S3Client(handler, region=signed)("PUT", "/new", body)).status == 200
    assert (await s3("GET", "/new?location")).xml("LocationConstraint").text == region
    for reply in (await s3("HEAD", "/new"), await s3("GET", "/new?list-type=2"), await nobody("HEAD", "/new")):
        assert reply.headers["x-amz-bucket-region"] == region
    listed = (await s3("GET", f"/?bucket-region={region}&max-buckets=1&continuation-token=bkt")).body
    assert f"<BucketRegion>{region}</BucketRegion>".encode() in listed
    assert b"<Bucket>" not in (await s3("GET", "/?bucket-region=other")).body
    assert (await s3("GET", "/bkt?location")).xml("LocationConstraint").text == "configured"


async def test_a_region_filter_lists_no_buckets_of_others(s3: S3Client, ann: S3Client) -> None:
    assert b"<Bucket>" not in (await ann("GET", "/?bucket-region=us-east-1")).body


async def test_the_region_of_a_bucket_does_not_evade_a_denial(s3: S3Client, nobody: S3Client) -> None:
    await s3("PUT", "/new", located_in("eu-west-1"))
    allowed = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::new"}
    for region, status in (("us-east-1", 403), ("eu-west-1", 200)):
        denied = allowed | {"Effect": "Deny", "Condition": {"StringEquals": {"aws:RequestedRegion": region}}}
        await s3("PUT", "/new?policy", json.dumps({"Statement": [allowed, denied]}).encode())
        assert (await nobody("GET", "/new")).status == status


async def test_a_bucket_in_the_account_regional_namespace_has_its_suffix(s3: S3Client) -> None:
    namespace = {"x_amz_bucket_namespace": "account-regional"}
    assert (await s3("PUT", "/a-000000000000-us-east-1-an", **namespace)).status == 200
    assert (await s3("PUT", "/a-000000000000-eu-west-1-an", **namespace)).code == "InvalidBucketName"
    assert (await s3("PUT", "/abc", x_amz_bucket_namespace="other")).code == "InvalidArgument"
