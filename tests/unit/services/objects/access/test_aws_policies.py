"""Policies that are written for AWS are accepted, and are evaluated as for a request without AWS's other features."""

from typing import Any

import pytest

from services.objects.access.denials import parse_new_policy
from services.objects.access.policy import PolicyVerdict
from services.objects.access.request import AccessRequest
from tests.unit.services.objects.access.test_policy import ANN, BUCKET, document, statement

ALL = ["arn:aws:s3:::docs", "arn:aws:s3:::docs/*"]
SESSION = {"credentials_expire_s": 1_900_000_000}
SSE = "x-amz-server-side-encryption"
KMS_KEY = "arn:aws:kms:us-east-1:111122223333:key/1"


def deny(**changes: Any) -> dict[str, Any]:
    return statement(**{"Effect": "Deny", "Action": "s3:*", "Resource": ALL} | changes)


def verdict(*statements: dict[str, Any], **request: Any) -> PolicyVerdict:
    request = {"user": ANN, "action": "s3:PutObject", "bucket": BUCKET, "key": "k"} | request
    return parse_new_policy(document(*statements), "docs").evaluate(AccessRequest(**request))


@pytest.mark.parametrize(
    "changes",
    [
        {"Principal": {"AWS": "111122223333"}},
        {"Principal": {"AWS": "arn:aws:iam::111122223333:root"}},
        {"Principal": {"AWS": "arn:aws:iam::111122223333:role/service-role/build"}},
        {"Principal": {"AWS": "arn:aws:sts::111122223333:federated-user/bob"}},
        {"Principal": {"Service": "logging.s3.amazonaws.com"}},
        {"Principal": {"Federated": "cognito-identity.amazonaws.com"}},
        {"Action": ["s3:UpdateObjectEncryption", "s3:PutBucketAbac", "s3:*MetadataTable*"]},
    ],
)
def test_denial_of_other_principals_or_actions_does_not_apply(changes: dict[str, Any]) -> None:
    assert verdict(deny(**changes)) is PolicyVerdict.SILENT


@pytest.mark.parametrize(
    ("operator", "key", "value", "request_parts", "is_denied"),
    [
        ("StringEquals", "aws:SourceVpce", "vpce-1", {}, False),
        ("StringNotEquals", "aws:SourceVpce", "vpce-1", {}, True),
        ("StringEquals", "aws:PrincipalTag/team", "a", {}, False),
        ("StringEquals", "aws:ResourceTag/team", "a", {}, False),
        ("ArnLike", "lambda:SourceFunctionArn", "arn:aws:lambda:*:*:*", {}, False),
        ("Null", "s3:DataAccessPointArn", "false", {}, False),
        ("StringNotEquals", "aws:RequestedRegion", "us-east-1", {}, False),
        ("StringNotEquals", "aws:RequestedRegion", "us-east-1", {"region": "eu-west-1"}, True),
        ("Bool", "aws:MultiFactorAuthPresent", "false", {}, False),
        ("Bool", "aws:MultiFactorAuthPresent", "false", SESSION, True),
        ("BoolIfExists", "aws:MultiFactorAuthPresent", "false", {}, True),
        ("NumericGreaterThan", "aws:MultiFactorAuthAge", "3600", SESSION, False),
        ("DateLessThan", "aws:TokenIssueTime", "1899999000", SESSION, True),
        ("DateLessThan", "aws:TokenIssueTime", "1899000000", SESSION, False),
        ("DateLessThan", "aws:TokenIssueTime", "1899999000", {}, False),
        ("StringEquals", "aws:PrincipalAccount", "anonymous", {"user": None}, True),
    ],
)
def test_global_condition_keys(
    operator: str, key: str, value: str, request_parts: dict[str, Any], is_denied: bool
) -> None:
    assert (verdict(deny(Condition={operator: {key: value}}), **request_parts) is PolicyVerdict.DENIED) == is_denied


def test_allowance_for_the_anonymous_account_is_public() -> None:
    allowance = statement(Condition={"StringEquals": {"aws:PrincipalAccount": "anonymous"}})
    assert parse_new_policy(document(allowance), "docs").is_public


@pytest.mark.parametrize(("age_ms", "expected"), [(600_000, PolicyVerdict.SILENT), (600_001, PolicyVerdict.DENIED)])
def test_signature_age_is_in_milliseconds(age_ms: int, expected: PolicyVerdict) -> None:
    query = {"X-Amz-Signature": "0", "X-Amz-Date": "19700102T000000Z"}
    denial = deny(Condition={"NumericGreaterThan": {"s3:signatureAge": 600_000}})
    assert verdict(denial, query=query, now_ms=86_400_000 + age_ms) is expected


def test_options_of_the_terraform_bucket_module_and_the_cdk_combine() -> None:
    """Covers the kinds of statements that terraform-aws-s3-bucket and the CDK's `Bucket` generate."""
    uploads = {"Action": "s3:PutObject", "Resource": ALL[1]}
    source = {"ForAnyValue:ArnLike": {"aws:SourceArn": ALL[0]}, "StringEquals": {"aws:ResourceOrgID": "o-1"}}
    cleanup = ["s3:DeleteObject*", "s3:GetBucket*", "s3:List*", "s3:PutBucketPolicy"]
    statements = (
        statement(Sid="", Principal={"AWS": "arn:aws:iam::127311923021:root"}, **uploads),
        statement(Principal={"Service": "logging.s3.amazonaws.com"}, Condition=source, **uploads),
        statement(Principal={"AWS": "arn:aws:iam::111122223333:role/cleanup"}, Action=cleanup, Resource=ALL),
        deny(Principal={"AWS": "*"}, Condition={"Bool": {"aws:SecureTransport": "false"}}),
        deny(Principal={"AWS": "*"}, Condition={"NumericLessThan": {"s3:TlsVersion": 1.2}}),
        deny(Condition={"StringNotEquals": {f"s3:{SSE}": "aws:kms"}}, **uploads),
        deny(Condition={"StringNotEquals": {f"s3:{SSE}-aws-kms-key-id": KMS_KEY}}, **uploads),
        deny(Condition={"Null": {f"s3:{SSE}": "true"}}, **uploads),
        deny(Condition={"Null": {f"s3:{SSE}-customer-algorithm": "false"}}, **uploads),
    )
    encrypted = {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": KMS_KEY}
    assert verdict(*statements, headers=encrypted, is_secure=True) is PolicyVerdict.SILENT
    assert verdict(*statements, action="s3:GetObject", is_secure=True) is PolicyVerdict.SILENT
    assert verdict(*statements, headers=encrypted) is PolicyVerdict.DENIED
    for headers in {}, {SSE: "aws:kms"}, encrypted | {f"{SSE}-customer-algorithm": "AES256"}:
        assert verdict(*statements, headers=headers, is_secure=True) is PolicyVerdict.DENIED
