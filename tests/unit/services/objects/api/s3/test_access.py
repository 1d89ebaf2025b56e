"""Tests access control through the S3 API: ACLs, policies, ownership and Block Public Access."""

import json
from typing import Any

import pytest

from services.objects.api.s3.handler import S3Handler
from services.objects.metadata.objects import PutObject, SetObjectAcl, SetObjectTags
from services.objects.records import InlineData, Version
from tests.unit.services.objects.api.s3.client import ANN, BOB, S3Client
from tests.unit.services.objects.api.s3.test_object_settings import TAGS


def policy(action: str, resource: str, **more: object) -> bytes:
    statement = {"Effect": "Allow", "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{resource}"} | more
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


@pytest.fixture
async def bucket(ann: S3Client) -> str:
    """A bucket owned by ann that contains one object."""
    assert (await ann("PUT", "/anns")).status == 200
    assert (await ann("PUT", "/anns/a", b"hello")).status == 200
    return "/anns"


async def test_private_bucket_is_accessible_only_to_owner(
    ann: S3Client, bob: S3Client, nobody: S3Client, s3: S3Client, bucket: str
) -> None:
    for other in (bob, nobody):
        for method, target in (("GET", "/anns"), ("GET", "/anns/a"), ("PUT", "/anns/b"), ("DELETE", "/anns/a")):
            refused = await other(method, target)
            assert (refused.status, refused.code) == (403, "AccessDenied")
    assert (await bob("GET", "/anns/missing")).status == 403
    assert (await ann("GET", "/anns/missing")).status == 404
    assert (await s3("GET", "/anns/a")).body == b"hello"


async def test_acls_are_set_by_canned_name_header_or_document(
    ann: S3Client, bob: S3Client, nobody: S3Client, bucket: str
) -> None:
    assert (await ann("PUT", "/anns/a?acl", x_amz_acl="public-read")).status == 200
    assert (await nobody("GET", "/anns/a")).body == b"hello"
    told = await ann("GET", "/anns/a?acl")
    assert b"AllUsers" in told.body
    assert (await ann("PUT", "/anns/b", x_amz_grant_read=f"id={BOB.id}")).status == 200
    assert (await bob("GET", "/anns/b")).status == 200
    # A returned ACL document is accepted as input.
    assert (await ann("PUT", "/anns/b?acl", told.body)).status == 200
    assert (await nobody("GET", "/anns/b")).status == 200
    assert (await bob("GET", "/anns/b?acl")).code == "AccessDenied"


async def test_public_write_acl_allows_other_writers(
    ann: S3Client, bob: S3Client, nobody: S3Client, s3: S3Client, bucket: str
) -> None:
    assert (await ann("PUT", "/anns?acl", x_amz_acl="public-read-write")).status == 200
    assert (await bob("PUT", "/anns/b", b"bob's")).status == 200
    assert (await ann("GET", "/anns/b")).status == 403
    assert (await bob("PUT", "/anns/b", b"bob's", x_amz_acl="bucket-owner-read")).status == 200
    assert (await ann("GET", "/anns/b")).status == 200
    # Objects written anonymously or by root belong to the bucket owner.
    for other in (nobody, s3):
        assert (await other("PUT", "/anns/n", b"x")).status == 200
        assert (await ann("GET", "/anns/n")).body == b"x"


async def test_bucket_policy_allows_and_denies(ann: S3Client, bob: S3Client, nobody: S3Client, bucket: str) -> None:
    document = policy("s3:GetObject", "anns/*")
    assert (await ann("GET", "/anns?policy")).code == "NoSuchBucketPolicy"
    assert (await ann("PUT", "/anns?policy", document)).status == 204
    assert (await ann("GET", "/anns?policy")).body == document
    assert (await ann("GET", "/anns?policyStatus")).xml("PolicyStatus").child_text("IsPublic") == "true"
    assert (await nobody("GET", "/anns/a")).status == 200
    denial = policy("s3:PutObject", "anns/*", Effect="Deny", Condition={"Null": {"s3:x-amz-acl": "true"}})
    assert (await ann("PUT", "/anns?policy", denial)).status == 204
    assert (await ann("PUT", "/anns/b")).code == "AccessDenied"
    assert (await ann("PUT", "/anns/b", x_amz_acl="private")).status == 200
    assert (await ann("PUT", "/anns?policy", b"{}")).code == "MalformedPolicy"
    assert (await ann("DELETE", "/anns?policy")).status == 204
    assert (await bob("GET", "/anns/a")).status == 403


async def test_a_null_condition_may_be_in_uppercase(ann: S3Client, bucket: str) -> None:
    def denial(value: object) -> bytes:
        return policy("s3:PutObject", "anns/*", Effect="Deny", Condition={"Null": {"s3:x-amz-acl": value}})

    assert (await ann("PUT", "/anns?policy", denial("True"))).status == 204
    assert (await ann("GET", "/anns?policy")).body == denial("True")
    assert (await ann("PUT", "/anns/b")).code == "AccessDenied"
    assert (await ann("PUT", "/anns/b", x_amz_acl="private")).status == 200
    for value in ("true", True):
        assert (await ann("PUT", "/anns?policy", denial(value))).status == 204


async def test_denial_of_tagging_applies_to_uploads(ann: S3Client, bucket: str) -> None:
    assert (await ann("PUT", "/anns?policy", policy("s3:PutObjectTagging", "anns/*", Effect="Deny"))).status == 204
    assert (await ann("PUT", "/anns/b", x_amz_tagging="a=1")).code == "AccessDenied"
    assert (await ann("PUT", "/anns/b")).status == 200
    assert (await ann("PUT", "/anns?policy", policy("s3:PutObject", "anns", Effect="Deny"))).code == "MalformedPolicy"


async def test_policy_matches_the_tags_in_a_tagging_request(ann: S3Client, bucket: str) -> None:
    condition = {"StringEquals": {"s3:RequestObjectTag/class": "public"}}
    denial = policy("s3:PutObjectTagging", "anns/*", Effect="Deny", Condition=condition)
    assert (await ann("PUT", "/anns?policy", denial)).status == 204
    for value, status in (b"public", 403), (b"private", 200):
        tagging = b"<Tagging><TagSet><Tag><Key>class</Key><Value>%b</Value></Tag></TagSet></Tagging>" % value
        assert (await ann("PUT", "/anns/a?tagging", tagging)).status == status


async def test_policy_matches_existing_object_tags(ann: S3Client, bob: S3Client, bucket: str) -> None:
    condition = {"StringEquals": {"s3:ExistingObjectTag/security": "public"}}
    await ann("PUT", "/anns?policy", policy("s3:GetObject", "anns/*", Condition=condition))
    await ann("PUT", "/anns/open", b"x", x_amz_tagging="security=public")
    assert (await bob("GET", "/anns/open")).status == 200
    assert (await bob("GET", "/anns/a")).status == 403


async def test_public_access_can_be_blocked(ann: S3Client, nobody: S3Client, bucket: str) -> None:
    locks = "".join(f"<{name}>true</{name}>" for name in ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy"))
    document = f"<PublicAccessBlockConfiguration>{locks}</PublicAccessBlockConfiguration>".encode()
    await ann("PUT", "/anns/a?acl", x_amz_acl="public-read")
    assert (await ann("PUT", "/anns?publicAccessBlock", document)).status == 200
    assert (await nobody("GET", "/anns/a")).status == 403
    assert (await ann("PUT", "/anns/b", x_amz_acl="public-read")).code == "AccessDenied"
    assert (await ann("PUT", "/anns?acl", x_amz_acl="public-read")).code == "AccessDenied"
    assert (await ann("PUT", "/anns?policy", policy("s3:GetObject", "anns/*"))).code == "AccessDenied"
    assert (await ann("DELETE", "/anns?publicAccessBlock")).status == 204
    assert (await nobody("GET", "/anns/a")).status == 200


async def test_bucket_owner_enforced_disables_acls(ann: S3Client, bob: S3Client) -> None:
    assert (await ann("PUT", "/own", x_amz_object_ownership="BucketOwnerEnforced")).status == 200
    assert (await ann("PUT", "/own?policy", policy("s3:*", "own/*"))).status == 204
    assert (await bob("PUT", "/own/b", b"x")).status == 200
    owner = (await ann("GET", "/own/b?acl")).xml("AccessControlPolicy").find("Owner")
    assert owner is not None
    assert owner.child_text("ID") == ANN.id
    for target in ("/own/b", "/own?acl", "/own/b?acl"):
        assert (await ann("PUT", target, x_amz_acl="private")).code == "AccessControlListNotSupported"
    assert (await ann("PUT", "/own/b", x_amz_acl="bucket-owner-full-control")).status == 200


async def test_policy_conditions_see_time_transport_and_user(ann: S3Client, bob: S3Client, bucket: str) -> None:
    for condition, status in (
        ({"DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}, 200),
        ({"DateLessThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}, 403),
        ({"Bool": {"aws:SecureTransport": "false"}}, 200),
        ({"StringEquals": {"aws:username": "bob"}}, 200),
    ):
        await ann("PUT", "/anns?policy", policy("s3:GetObject", "anns/*", Condition=condition))
        assert (await bob("GET", "/anns/a")).status == status


async def test_concurrent_overwrite_fails_acl_and_tag_updates(
    ann: S3Client, bob: S3Client, handler: S3Handler, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While bob modifies his object in a publicly writable bucket, ann overwrites the key with her own object."""
    await ann("PUT", "/anns", x_amz_acl="public-read-write")
    metadata = handler._store.metadata
    change = metadata.propose

    async def overtaken(command: Any) -> Any:
        if isinstance(command, (SetObjectAcl, SetObjectTags)):
            await change(
                PutObject(
                    bucket="anns",
                    key="k",
                    version=Version(modified_ms=1, owner=ANN.id, etag="e", content=InlineData(b"")),
                )
            )
        return await change(command)

    for target, body, headers in (("/anns/k?acl", b"", {"x-amz-acl": "public-read"}), ("/anns/k?tagging", TAGS, {})):
        assert (await bob("PUT", "/anns/k", b"x")).status == 200
        monkeypatch.setattr(metadata, "propose", overtaken)
        assert (await bob("PUT", target, body, **headers)).code == "ConditionalRequestConflict"
        monkeypatch.undo()


async def test_expected_bucket_owner_is_enforced(ann: S3Client, s3: S3Client, bucket: str) -> None:
    for client in (ann, s3):
        assert (await client("GET", "/anns", x_amz_expected_bucket_owner=ANN.id)).status == 200
        assert (await client("GET", "/anns", x_amz_expected_bucket_owner=BOB.id)).code == "AccessDenied"
    await s3("PUT", "/roots")
    copy = {"x-amz-copy-source": "/anns/a", "x-amz-expected-bucket-owner": "root"}
    assert (await s3("PUT", "/roots/a", **copy, x_amz_source_expected_bucket_owner=ANN.id)).status == 200
    assert (await s3("PUT", "/roots/a", **copy, x_amz_source_expected_bucket_owner=BOB.id)).status == 403
