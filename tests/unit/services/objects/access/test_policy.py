import json
import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.objects.access.policy import POLICY_BYTES_MAX, PolicyVerdict, parse_policy
from services.objects.access.request import AccessRequest
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, User, Version

OWNER = User(id="owner", name="olga")
ANN = User(id="a1", name="ann")
BUCKET = Bucket(name="docs", number=1, owner=OWNER.id, created_ms=0)


def statement(**changes: Any) -> dict[str, Any]:
    """Returns a statement that allows public reads of all objects, with overrides. None removes an element."""
    whole = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::docs/*"} | changes
    return {name: value for name, value in whole.items() if value is not None}


def document(*statements: dict[str, Any]) -> bytes:
    return json.dumps({"Version": "2012-10-17", "Statement": list(statements)}).encode()


def evaluate(*statements: dict[str, Any], **request: Any) -> PolicyVerdict:
    asked: dict[str, Any] = {"user": ANN, "action": "s3:GetObject", "bucket": BUCKET, "key": "a/b.txt"} | request
    return parse_policy(document(*statements), "docs").evaluate(AccessRequest(**asked))


def test_statement_allows_only_its_actions_and_resources() -> None:
    assert evaluate(statement()) is PolicyVerdict.ALLOWED
    assert evaluate(statement(), user=None) is PolicyVerdict.ALLOWED
    assert evaluate(statement(), action="s3:PutObject") is PolicyVerdict.SILENT
    assert evaluate(statement(), action="s3:ListBucket", key=None) is PolicyVerdict.SILENT
    assert evaluate(statement(Resource="arn:aws:s3:::docs")) is PolicyVerdict.SILENT


@pytest.mark.parametrize(
    ("operator", "key", "value"),
    [
        ("IpAddress", "aws:SourceIp", "${aws:username}"),
        ("IpAddress", "aws:SourceIp", "10.0.0.0/${aws:username}"),
        ("NumericLessThan", "s3:max-keys", "${aws:username}"),
        ("DateLessThan", "aws:CurrentTime", "${aws:username}"),
    ],
)
def test_variable_in_non_string_condition_matches_nothing(operator: str, key: str, value: str) -> None:
    asked = {"source_address": "10.0.0.1", "query": {"max-keys": "5"}}
    restricted = statement(Condition={operator: {key: value}})
    assert evaluate(restricted, **asked) is PolicyVerdict.SILENT
    assert parse_policy(document(restricted), "docs").is_public, "nobody knows what it stands for"


def test_a_network_may_have_a_mask() -> None:
    for mask, is_public in (("255.0.0.0", False), ("128.0.0.0", True)):
        restricted = statement(Condition={"IpAddress": {"aws:SourceIp": f"10.0.0.0/{mask}"}})
        assert parse_policy(document(restricted), "docs").is_public is is_public


def test_deny_overrides_allow() -> None:
    denial = statement(Effect="Deny", Resource="arn:aws:s3:::docs/a/*")
    assert evaluate(statement(), denial) is evaluate(denial, statement()) is PolicyVerdict.DENIED
    assert evaluate(statement(), denial, key="b") is PolicyVerdict.ALLOWED


@pytest.mark.parametrize(
    ("principal", "includes_ann"),
    [
        ({"AWS": "*"}, True),
        ({"AWS": "a1"}, True),
        ({"AWS": ["b2", "arn:aws:iam::a1:root"]}, True),
        ({"AWS": "arn:aws:iam:::user/ann"}, True),
        ({"AWS": "arn:aws:iam::a1:user/ann"}, True),
        ({"CanonicalUser": "a1"}, True),
        ({"AWS": "arn:aws:iam:::user/bob"}, False),
        ({"Service": "logging.s3.amazonaws.com"}, False),
    ],
)
def test_principals_are_users_by_id_or_name(principal: object, includes_ann: bool) -> None:
    assert (evaluate(statement(Principal=principal)) is PolicyVerdict.ALLOWED) == includes_ann
    excluding = statement(Effect="Deny", Principal=None, NotPrincipal=principal)
    assert (evaluate(excluding) is PolicyVerdict.SILENT) == includes_ann


def test_actions_and_resources_can_be_patterns_and_exclusions() -> None:
    assert evaluate(statement(Action="S3:get*")) is PolicyVerdict.ALLOWED
    assert evaluate(statement(Action="*", Resource="*")) is PolicyVerdict.ALLOWED
    assert evaluate(statement(Action=None, NotAction=["s3:GetObject"])) is PolicyVerdict.SILENT
    assert evaluate(statement(Action=None, NotAction="s3:Put*")) is PolicyVerdict.ALLOWED
    assert evaluate(statement(Resource=None, NotResource="arn:aws:s3:::docs/a/*")) is PolicyVerdict.SILENT
    home = statement(Resource="arn:aws:s3:::docs/${aws:username}/*")
    assert evaluate(home, key="ann/x") is PolicyVerdict.ALLOWED
    assert evaluate(home, key="bob/x") is evaluate(home, key="ann/x", user=None) is PolicyVerdict.SILENT


# Each case: the condition, the request's attributes, and whether the condition holds.
CONDITIONS: list[tuple[dict[str, Any], dict[str, Any], bool]] = [
    ({"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}}, {"source_address": "203.0.113.9"}, True),
    ({"IpAddress": {"aws:SourceIp": ["2001:DB8::/32", "203.0.113.0/24"]}}, {"source_address": "2001:db8::1"}, True),
    ({"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}}, {"source_address": "203.0.114.9"}, False),
    ({"NotIpAddress": {"aws:SourceIp": "203.0.113.0/24"}}, {"source_address": "203.0.114.9"}, True),
    ({"Bool": {"aws:SecureTransport": "false"}}, {"is_secure": False}, True),
    ({"Bool": {"aws:SecureTransport": False}}, {"is_secure": True}, False),
    ({"StringLike": {"aws:Referer": ["http://www.example.com/*"]}}, {"headers": {"referer": "http://x.org/"}}, False),
    ({"StringLike": {"aws:Referer": "http://www.example.com/*"}}, {}, False),
    ({"StringLikeIfExists": {"aws:Referer": "http://www.example.com/*"}}, {}, True),
    ({"StringNotLike": {"aws:Referer": "http://www.example.com/*"}}, {}, True),
    ({"StringEquals": {"s3:prefix": ["home", "tmp"]}}, {"query": {"prefix": "tmp"}}, True),
    ({"StringNotEquals": {"s3:prefix": ["home", "tmp"]}}, {"query": {"prefix": "tmp"}}, False),
    ({"StringEqualsIgnoreCase": {"s3:prefix": "Home"}}, {"query": {"prefix": "hOME"}}, True),
    ({"StringEquals": {"s3:prefix": "${aws:username}"}}, {"query": {"prefix": "ann"}}, True),
    ({"StringEquals": {"S3:X-Amz-Acl": "public-read"}}, {"headers": {"x-amz-acl": "public-read"}}, True),
    ({"Null": {"s3:x-amz-server-side-encryption": "true"}}, {}, True),
    ({"Null": {"s3:x-amz-server-side-encryption": True}}, {"headers": {"x-amz-server-side-encryption": "x"}}, False),
    ({"Null": {"s3:prefix": "True"}}, {}, True),
    ({"Null": {"s3:prefix": "True"}}, {"query": {"prefix": "a"}}, False),
    ({"Null": {"s3:prefix": ["FALSE"]}}, {}, False),
    ({"Null": {"s3:prefix": ["FALSE"]}}, {"query": {"prefix": "a"}}, True),
    ({"Null": {"s3:prefix": False}}, {"query": {"prefix": "a"}}, True),
    ({"Bool": {"aws:SecureTransport": "False"}}, {"is_secure": False}, True),
    ({"Bool": {"aws:SecureTransport": "TRUE"}}, {"is_secure": False}, False),
    ({"NumericLessThanEquals": {"s3:max-keys": 10}}, {"query": {"max-keys": "10"}}, True),
    ({"NumericLessThan": {"s3:max-keys": "10"}}, {"query": {"max-keys": "10"}}, False),
    ({"NumericEquals": {"s3:max-keys": "10"}}, {"query": {"max-keys": "ten"}}, False),
    ({"DateGreaterThan": {"aws:CurrentTime": "2020-04-01T00:00:00Z"}}, {"now_ms": 1_600_000_000_000}, True),
    ({"DateLessThan": {"aws:EpochTime": "1500000000"}}, {"now_ms": 1_600_000_000_000}, False),
    ({"StringEquals": {"s3:RequestObjectTag/Class": "x"}}, {"headers": {"x-amz-tagging": "Class=x"}}, True),
    ({"StringEquals": {"s3:RequestObjectTag/class": "x"}}, {"headers": {"x-amz-tagging": "Class=x"}}, False),
    (
        {"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["a", "b"]}},
        {"headers": {"x-amz-tagging": "a=1&b=2"}},
        True,
    ),
    (
        {"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["a", "b"]}},
        {"headers": {"x-amz-tagging": "a=1&c=2"}},
        False,
    ),
    ({"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["a", "b"]}}, {}, True),
    ({"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "a"}}, {"headers": {"x-amz-tagging": "a=1&c=2"}}, True),
    ({"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "a"}}, {}, False),
    ({"ArnLike": {"aws:Referer": "arn:aws:s3:::d*"}}, {"headers": {"referer": "arn:aws:s3:::docs"}}, True),
    ({"ArnNotLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/a*"}}, {}, False),
    ({"StringEquals": {"s3:ResourceAccount": "owner"}}, {}, True),
    ({"StringEquals": {"s3:prefix": "a", "s3:delimiter": "/"}}, {"query": {"prefix": "a"}}, False),
]


@pytest.mark.parametrize(("condition", "request_parts", "holds"), CONDITIONS)
def test_condition_operators_evaluate_request_keys(
    condition: dict[str, Any], request_parts: dict[str, Any], holds: bool
) -> None:
    action = "s3:ListBucket" if "query" in request_parts else "s3:PutObject"
    verdict = evaluate(statement(Action=action, Condition=condition), action=action, **request_parts)
    assert (verdict is PolicyVerdict.ALLOWED) == holds


def test_condition_matches_existing_object_tags() -> None:
    public = statement(Condition={"StringEquals": {"s3:ExistingObjectTag/security": "public"}})
    for tags, expected in (
        ({"security": "public"}, PolicyVerdict.ALLOWED),
        ({"Security": "public"}, PolicyVerdict.SILENT),
    ):
        assert evaluate(public, version=Version(modified_ms=0, owner=OWNER.id, etag="e", tags=tags)) is expected


@pytest.mark.parametrize(
    "broken",
    [
        b"",
        b"{}",
        b'{"Statement": []}',
        b"[" * 20_000,
        document(statement()) + b" " * POLICY_BYTES_MAX,
        document(statement(Effect="allow")),
        document(statement(Surprise="x")),
        document(statement(Principal=None)),
        document(statement(Principal="ann")),
        document(statement(Principal={"Everybody": "*"})),
        document(statement(Principal=None, NotPrincipal={"AWS": "a1"})),
        document(statement(NotAction="s3:*")),
        document(statement(Action="ec2:RunInstances")),
        document(statement(Action=[])),
        document(statement(Resource="docs/*")),
        document(statement(Resource="arn:aws:s3:::other/*")),
        document(statement(Condition={"StringIs": {"s3:prefix": "a"}})),
        document(statement(Condition={"StringNotEqualsNot": {"s3:prefix": "a"}})),
        document(statement(Condition={"Some:StringEquals": {"s3:prefix": "a"}})),
        document(statement(Condition={"NumericEquals": {"s3:max-keys": "ten"}})),
        document(statement(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.300"}})),
        document(statement(Condition={"ArnLike": {"aws:SourceArn": "arn:*:docs"}})),
        document(statement(Condition={"Bool": {"aws:SecureTransport": "maybe"}})),
        document(statement(Condition={"Null": {"s3:prefix": "maybe"}})),
    ],
)
def test_invalid_policy_is_malformed(broken: bytes) -> None:
    with pytest.raises(S3Error) as raised:
        parse_policy(broken, "docs")
    assert raised.value.code is ErrorCode.MALFORMED_POLICY


@pytest.mark.parametrize(
    ("changes", "is_public"),
    [
        ({}, True),
        ({"Principal": {"AWS": "*"}}, True),
        ({"Principal": {"AWS": "arn:aws:iam::a1:root"}}, False),
        ({"Effect": "Deny"}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/32"}}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.1"}}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "0.0.0.0/1"}}}, True),
        ({"Condition": {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/32"}}}, True),
        ({"Condition": {"StringEquals": {"s3:prefix": "a"}}}, True),
        ({"Condition": {"StringEquals": {"aws:SourceVpc": "vpc-91237329"}}}, False),
        ({"Condition": {"StringLike": {"aws:SourceVpc": "vpc-*"}}}, True),
    ],
)
def test_policy_is_public_if_it_allows_unknown_principals(changes: dict[str, Any], is_public: bool) -> None:
    assert parse_policy(document(statement(**changes)), "docs").is_public == is_public


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5) | st.sampled_from(["*", "Allow"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["AWS", "StringLike", "Bool", "IpAddress", "s3:prefix", "x"]), inner, max_size=3
        )
    ),
    max_leaves=8,
)
ELEMENTS = st.sampled_from(["Effect", "Principal", "Action", "Resource", "Condition", "NotResource", "Sid"])


@given(st.dictionaries(ELEMENTS, JSON, max_size=2))
def test_arbitrary_json_is_parsed_or_malformed(changes: dict[str, Any]) -> None:
    try:
        evaluate(statement(**changes))
    except S3Error as error:
        assert error.code is ErrorCode.MALFORMED_POLICY  # noqa: PT017


@given(st.binary(max_size=60))
def test_arbitrary_bytes_are_rejected(broken: bytes) -> None:
    with pytest.raises(S3Error):
        parse_policy(broken, "docs")


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        ({"Resource": "arn:aws:s3:::docs/" + "${aws:Referer}" * 100}, PolicyVerdict.SILENT),
        ({"Condition": {"StringLike": {"aws:Referer": "${aws:Referer}" * 100}}}, PolicyVerdict.SILENT),
        ({"Condition": {"StringNotLike": {"aws:Referer": "${aws:Referer}" * 100}}}, PolicyVerdict.ALLOWED),
        ({"Condition": {"StringLike": {"aws:Referer": "${aws:Referer}"}}}, PolicyVerdict.ALLOWED),
    ],
)
def test_variables_are_not_expanded_beyond_the_compared_text(changes: dict[str, Any], verdict: PolicyVerdict) -> None:
    tracemalloc.start()
    try:
        assert evaluate(statement(**changes), headers={"referer": "a" * 3000}) is verdict
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2 << 20
