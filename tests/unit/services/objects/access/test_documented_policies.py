"""Tests policies based on the examples in S3's documentation, with requests that each should allow or deny.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/example-bucket-policies.html
"""

import json
from typing import Any

import pytest

from services.objects.access.policy import PolicyVerdict, parse_policy
from services.objects.access.request import AccessRequest
from services.objects.records import Bucket, User, Version

ALLOWED = PolicyVerdict.ALLOWED
DENIED = PolicyVerdict.DENIED
SILENT = PolicyVerdict.SILENT
JANE = User(id="111122223333", name="jane")
CARLOS = User(id="444455556666", name="carlos")
BUCKET = Bucket(name="amzn-bucket", number=1, owner="owner", created_ms=0)
ALL = ["arn:aws:s3:::amzn-bucket", "arn:aws:s3:::amzn-bucket/*"]
OBJECTS = "arn:aws:s3:::amzn-bucket/*"


def deny(condition: dict[str, Any], action: str = "s3:*", resource: Any = ALL) -> dict[str, Any]:
    return {"Effect": "Deny", "Principal": "*", "Action": action, "Resource": resource, "Condition": condition}


def allow(principal: Any, action: Any, resource: Any, condition: dict[str, Any] | None = None) -> dict[str, Any]:
    return {"Effect": "Allow", "Principal": principal, "Action": action, "Resource": resource} | (
        {"Condition": condition} if condition else {}
    )


EXAMPLES: dict[str, tuple[list[dict[str, Any]], list[tuple[dict[str, Any], PolicyVerdict]]]] = {
    "only https": (
        [deny({"Bool": {"aws:SecureTransport": "false"}})],
        [({"is_secure": False}, DENIED), ({"is_secure": True}, SILENT)],
    ),
    "uploads must be encrypted by the service": (
        [deny({"StringNotEquals": {"s3:x-amz-server-side-encryption": "aws:kms"}}, "s3:PutObject", OBJECTS)],
        [
            ({"action": "s3:PutObject"}, DENIED),
            ({"action": "s3:PutObject", "headers": {"x-amz-server-side-encryption": "AES256"}}, DENIED),
            ({"action": "s3:PutObject", "headers": {"x-amz-server-side-encryption": "aws:kms"}}, SILENT),
        ],
    ),
    "uploads of others must give all to the owner": (
        [
            allow(
                {"AWS": ["arn:aws:iam::111122223333:root", "arn:aws:iam::444455556666:root"]},
                ["s3:PutObject", "s3:PutObjectAcl"],
                OBJECTS,
                {"StringEquals": {"s3:x-amz-acl": ["bucket-owner-full-control"]}},
            )
        ],
        [
            ({"action": "s3:PutObject"}, SILENT),
            ({"action": "s3:PutObject", "headers": {"x-amz-acl": "bucket-owner-full-control"}}, ALLOWED),
            ({"action": "s3:PutObject", "headers": {"x-amz-acl": "bucket-owner-full-control"}, "user": None}, SILENT),
        ],
    ),
    "only from known networks": (
        [deny({"NotIpAddress": {"aws:SourceIp": ["192.0.2.0/24", "2001:DB8:1234:5678::/64"]}})],
        [
            ({"source_address": "192.0.2.7"}, SILENT),
            ({"source_address": "2001:db8:1234:5678::1"}, SILENT),
            ({"source_address": "203.0.113.7"}, DENIED),
        ],
    ),
    "only from pages of a site": (
        [
            allow(
                "*", ["s3:GetObject", "s3:GetObjectVersion"], OBJECTS, {"StringLike": {"aws:Referer": "http://a.com/*"}}
            )
        ],
        [({"headers": {"referer": "http://a.com/x"}}, ALLOWED), ({"headers": {"referer": "http://b.com/"}}, SILENT)],
    ),
    "a folder for each user": (
        [
            allow({"AWS": "*"}, ["s3:PutObject", "s3:GetObject"], "arn:aws:s3:::amzn-bucket/home/${aws:username}/*"),
            allow(
                {"AWS": "*"},
                "s3:ListBucket",
                "arn:aws:s3:::amzn-bucket",
                {"StringLike": {"s3:prefix": ["", "home/", "home/${aws:username}/*"]}},
            ),
        ],
        [
            ({"key": "home/jane/a"}, ALLOWED),
            ({"key": "home/jane/a", "user": CARLOS}, SILENT),
            ({"action": "s3:ListBucket", "key": None, "query": {"prefix": "home/jane/x"}}, ALLOWED),
            ({"action": "s3:ListBucket", "key": None, "query": {"prefix": "home/carlos/"}}, SILENT),
        ],
    ),
    "only objects with a tag": (
        [allow("*", "s3:GetObject", OBJECTS, {"StringEquals": {"s3:ExistingObjectTag/environment": "production"}})],
        [
            ({"version": Version(modified_ms=0, owner="o", etag="e", tags={"environment": "production"})}, ALLOWED),
            ({"version": Version(modified_ms=0, owner="o", etag="e")}, SILENT),
        ],
    ),
    "a second factor": (
        [deny({"Null": {"aws:MultiFactorAuthAge": True}}, resource="arn:aws:s3:::amzn-bucket/taxes/*")],
        [({"key": "taxes/2024"}, DENIED), ({"key": "other"}, SILENT)],
    ),
    "no more than a few keys at once": (
        [
            allow(
                {"AWS": "111122223333"},
                "s3:ListBucket",
                "arn:aws:s3:::amzn-bucket",
                {"NumericLessThanEquals": {"s3:max-keys": "10"}},
            )
        ],
        [
            ({"action": "s3:ListBucket", "key": None, "query": {"max-keys": "10"}}, ALLOWED),
            ({"action": "s3:ListBucket", "key": None, "query": {"max-keys": "11"}}, SILENT),
        ],
    ),
}


@pytest.mark.parametrize("name", EXAMPLES)
def test_documented_policies_give_expected_verdicts(name: str) -> None:
    statements, requests = EXAMPLES[name]
    document = json.dumps({"Version": "2012-10-17", "Id": name, "Statement": statements}).encode()
    policy = parse_policy(document, BUCKET.name)
    for parts, verdict in requests:
        asked: dict[str, Any] = {"user": JANE, "action": "s3:GetObject", "bucket": BUCKET, "key": "a"} | parts
        assert policy.evaluate(AccessRequest(**asked)) is verdict, parts
