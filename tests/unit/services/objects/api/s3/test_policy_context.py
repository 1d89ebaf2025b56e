"""Each operation supplies the condition keys, and checks the additional actions, that AWS documents for it."""

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlencode

import pytest

from cluster.users.records import Grant
from net.s3 import signature
from runtime.real import SystemClock
from services.objects.access.identity import RoleSession
from services.objects.access.policy import PolicyVerdict, parse_policy
from services.objects.access.request import AccessRequest
from services.objects.access.shared_users import POLICY_PREFIX, SharedUsers
from services.objects.api.s3 import signature_v2
from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.operation import S3Request
from services.objects.api.s3.writing import POLICY_CHECKS_AT_ONCE
from services.objects.records import AccessKey, Bucket, User
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.objects.api.s3.client import ANN_KEY, Reply, S3Client
from tests.unit.services.objects.api.s3.test_access import policy
from tests.unit.services.objects.api.s3.test_post_object import post, signed

DENIED = 403
SSE = "x-amz-server-side-encryption"


@pytest.fixture(autouse=True)
async def version(ann: S3Client) -> str:
    """The version ID of the tagged object `a`, in ann's bucket with object lock."""
    assert (await ann("PUT", "/anns", x_amz_bucket_object_lock_enabled="true")).status == 200
    return (await ann("PUT", "/anns/a", b"hello", x_amz_tagging="class=secret")).headers["x-amz-version-id"]


async def deny(client: S3Client, action: str, operator: str = "", key: str = "", value: object = "") -> None:
    condition = {operator: {key: value}} if operator else {}
    document = policy(action, "anns/*", Effect="Deny", Condition=condition)
    assert (await client("PUT", "/anns?policy", document)).status == 204


async def batch_error(client: S3Client, elements: str = "", **headers: str) -> str | None:
    body = f"<Delete><Object><Key>a</Key>{elements}</Object></Delete>".encode()
    error = (await client("POST", "/anns?delete", body, **headers)).xml("DeleteResult").find("Error")
    return None if error is None else error.child_text("Code")


def in_days(days: float) -> str:
    return (datetime.now(UTC) + timedelta(days=days)).isoformat()


async def put_retention(client: S3Client, mode: str, days: float, **headers: str) -> Reply:
    body = f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{in_days(days)}</RetainUntilDate></Retention>"
    return await client("PUT", "/anns/a?retention", body.encode(), **headers)


async def begin_upload(client: S3Client, **headers: str) -> str:
    reply = await client("POST", "/anns/a?uploads", **headers)
    return f"/anns/a?uploadId={reply.xml('InitiateMultipartUploadResult').child_text('UploadId')}"


async def complete_upload(client: S3Client, upload: str, **headers: str) -> Reply:
    part = await client("PUT", f"{upload}&partNumber=1", b"x")
    assert part.status == 200
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"
    return await client("POST", upload, body.encode(), **headers)


def presigned_url(signature_version: int, age_s: int = 0) -> str:
    signed_s = int(SystemClock().wall_s()) - age_s
    if signature_version == 2:
        expires = str(signed_s + 3600)
        digest = signature_v2.sign(ANN_KEY.secret, signature_v2.string_to_sign("GET", "/anns/a", {}, {}, expires))
        return "/anns/a?" + urlencode({"AWSAccessKeyId": ANN_KEY.id, "Expires": expires, "Signature": digest})
    time = f"{datetime.fromtimestamp(signed_s, UTC):%Y%m%dT%H%M%SZ}"
    scope = signature.CredentialScope(time[:8], "us-east-1", "s3")
    query = {
        "X-Amz-Algorithm": signature.ALGORITHM,
        "X-Amz-Credential": f"{ANN_KEY.id}/{scope}",
        "X-Amz-Date": time,
        "X-Amz-Expires": "3600",
        "X-Amz-SignedHeaders": "host",
    }
    request = signature.canonical_request(
        "GET", "/anns/a", signature.canonical_query(query), {"host": "localhost"}, "host", signature.UNSIGNED_PAYLOAD
    )
    digest = signature.sign(
        signature.signing_key(ANN_KEY.secret, scope), signature.string_to_sign(request, time, scope)
    )
    return "/anns/a?" + urlencode(query | {"X-Amz-Signature": digest})


async def test_version_id_comes_from_a_batch_entry_or_a_copy_source(ann: S3Client, version: str) -> None:
    upload = await begin_upload(ann)
    await deny(ann, "s3:*", "StringEquals", "s3:VersionId", version)
    assert await batch_error(ann, f"<VersionId>{version}</VersionId>") == "AccessDenied"
    assert (await ann("GET", f"/anns/a?versionId={version}")).status == DENIED
    for target in "/anns/b", f"{upload}&partNumber=1":
        assert (await ann("PUT", target, x_amz_copy_source=f"anns/a?versionId={version}")).status == DENIED
        assert (await ann("PUT", target, x_amz_copy_source="anns/a")).status == 200
    assert await batch_error(ann) is None


async def test_entries_of_a_batch_are_authorized_in_groups(ann: S3Client, monkeypatch: pytest.MonkeyPatch) -> None:
    await deny(ann, "s3:DeleteObject")
    turn = 0
    checks = Counter[int]()
    monkeypatch.setattr(S3Request, "deny", lambda *_: checks.update([turn]))
    body = "".join(f"<Object><Key>{number}</Key></Object>" for number in range(200))
    request = asyncio.ensure_future(ann("POST", "/anns?delete", f"<Delete>{body}</Delete>".encode()))
    while not request.done():
        turn += 1
        await asyncio.sleep(0)
    assert (request.result().status, checks.total()) == (200, 200)
    assert max(checks.values()) <= 2 * POLICY_CHECKS_AT_ONCE


async def test_deleting_a_version_is_a_separate_action(ann: S3Client, version: str) -> None:
    await deny(ann, "s3:DeleteObjectVersion")
    assert await batch_error(ann, f"<VersionId>{version}</VersionId>") == "AccessDenied"
    assert (await ann("DELETE", f"/anns/a?versionId={version}")).status == DENIED
    assert await batch_error(ann) is None


async def test_if_match_of_a_batch_comes_from_each_entry(ann: S3Client) -> None:
    await deny(ann, "s3:DeleteObject", "Null", "s3:if-match", "true")
    assert await batch_error(ann, if_match="*") == "AccessDenied"
    assert await batch_error(ann, "<ETag>*</ETag>") is None


async def test_comparing_an_etag_reads_the_object(ann: S3Client) -> None:
    etag = (await ann("HEAD", "/anns/a")).headers["etag"]
    upload = await begin_upload(ann)
    await ann("PUT", "/anns/b", b"x")
    await deny(ann, "s3:GetObject", "StringEquals", "s3:ExistingObjectTag/class", "secret")
    assert (await ann("PUT", "/anns/a", b"x", if_match=etag)).status == DENIED
    assert (await ann("PUT", "/anns/a", x_amz_copy_source="anns/b", if_match=etag)).status == DENIED
    assert (await complete_upload(ann, upload, if_match=etag)).status == DENIED
    assert (await ann("DELETE", "/anns/a", if_match=etag)).status == DENIED
    assert await batch_error(ann, f"<ETag>{etag}</ETag>") == "AccessDenied"
    assert (await ann("DELETE", "/anns/a", if_match="*")).status == 204


@pytest.mark.parametrize("acl", [{"x_amz_acl": "bucket-owner-full-control"}, {"x_amz_grant_read": "id=b2"}])
async def test_denial_of_acls_applies_to_new_objects(ann: S3Client, nobody: S3Client, acl: dict[str, str]) -> None:
    await deny(ann, "s3:PutObjectAcl")
    assert (await ann("PUT", "/anns/b", **acl)).status == DENIED
    assert (await ann("PUT", "/anns/b", x_amz_copy_source="anns/a", **acl)).status == DENIED
    assert (await ann("POST", "/anns/b?uploads", **acl)).status == DENIED
    assert (await post(nobody, signed(version=4))).status == DENIED
    assert (await ann("PUT", "/anns/b")).status == 200


async def test_copy_is_authorized_with_the_tags_that_it_writes(ann: S3Client) -> None:
    copy = {"x_amz_copy_source": "anns/a"}
    await deny(ann, "s3:PutObjectTagging")
    assert (await ann("PUT", "/anns/b", **copy)).status == DENIED
    assert (await ann("PUT", "/anns/b", **copy, x_amz_tagging_directive="REPLACE")).status == 200
    await deny(ann, "s3:PutObject", "StringNotEquals", "s3:RequestObjectTag/class", "public")
    copy["x_amz_tagging"] = "class=public"
    assert (await ann("PUT", "/anns/b", **copy)).status == DENIED
    assert (await ann("PUT", "/anns/b", **copy, x_amz_tagging_directive="REPLACE")).status == 200


async def test_copy_reads_the_tags_of_its_source(ann: S3Client) -> None:
    copy = {"x_amz_copy_source": "anns/a"}
    for denial in (("s3:GetObjectTagging",), ("s3:PutObject", "StringEquals", "s3:RequestObjectTag/class", "secret")):
        await deny(ann, *denial)
        assert (await ann("PUT", "/anns/b", **copy)).status == DENIED
        assert (await ann("PUT", "/anns/b", **copy, x_amz_tagging_directive="REPLACE")).status == 200


@pytest.mark.parametrize("header", ["x_real_ip", "x_forwarded_for"])
async def test_headers_of_a_proxy_can_only_restrict_a_request(ann: S3Client, header: str) -> None:
    await deny(ann, "s3:GetObject", "IpAddress", "aws:SourceIp", "192.0.2.0/24")
    assert (await ann("GET", "/anns/a", **{header: "198.51.100.1"})).status == 200
    for address in ("192.0.2.1", "192.0.2.1:51234", "::ffff:192.0.2.1", "[::ffff:192.0.2.1]:51234"):
        assert (await ann("GET", "/anns/a", **{header: address})).status == DENIED
    await deny(ann, "s3:GetObject", "NotIpAddress", "aws:SourceIp", "192.0.2.0/24")
    assert (await ann("GET", "/anns/a", **{header: "192.0.2.1"})).status == DENIED
    await deny(ann, "s3:GetObject", "Bool", "aws:SecureTransport", "false")
    assert (await ann("GET", "/anns/a", x_forwarded_proto="https")).status == DENIED


async def test_conditions_see_values_as_the_operation_parses_them(ann: S3Client) -> None:
    await deny(ann, "s3:PutObject", "StringEquals", "s3:x-amz-metadata-directive", "REPLACE")
    assert (
        await ann("PUT", "/anns/b", x_amz_copy_source="anns/a", x_amz_metadata_directive="replace")
    ).status == DENIED
    await deny(ann, "s3:PutObject", "DateGreaterThan", "s3:object-lock-retain-until-date", "2900-01-01T00:00:00Z")
    lock = {"x_amz_object_lock_mode": "GOVERNANCE", "x_amz_object_lock_retain_until_date": "29990101"}
    assert (await ann("PUT", "/anns/b", **lock)).status == DENIED


async def test_unused_parameters_and_headers_do_not_satisfy_a_condition(ann: S3Client) -> None:
    await deny(ann, "s3:*", "StringNotEquals", "s3:prefix", "home/")
    assert (await ann("GET", "/anns/a?prefix=home/")).status == DENIED
    await deny(ann, "s3:*", "StringNotEquals", "s3:x-amz-acl", "private")
    for method in "GET", "DELETE":
        assert (await ann(method, "/anns/a", x_amz_acl="private")).status == DENIED


async def test_lock_keys_come_from_the_body(ann: S3Client) -> None:
    await deny(ann, "s3:PutObjectRetention", "StringEquals", "s3:object-lock-mode", "COMPLIANCE")
    assert (await put_retention(ann, "COMPLIANCE", 1, x_amz_object_lock_mode="GOVERNANCE")).status == DENIED
    assert (await put_retention(ann, "GOVERNANCE", 1)).status == 200
    await deny(ann, "s3:PutObjectRetention", "DateGreaterThan", "s3:object-lock-retain-until-date", in_days(3))
    assert (await put_retention(ann, "GOVERNANCE", 4)).status == DENIED
    assert (await put_retention(ann, "GOVERNANCE", 2)).status == 200
    await deny(ann, "s3:PutObjectLegalHold", "StringEquals", "s3:object-lock-legal-hold", "OFF")
    for status, expected in ("ON", 200), ("OFF", DENIED):
        body = f"<LegalHold><Status>{status}</Status></LegalHold>".encode()
        assert (await ann("PUT", "/anns/a?legal-hold", body, x_amz_object_lock_legal_hold="ON")).status == expected


async def test_remaining_retention_days(ann: S3Client) -> None:
    await deny(ann, "s3:PutObjectRetention", "NumericGreaterThan", "s3:object-lock-remaining-retention-days", 10)
    for days, expected in (10, 200), (10.5, DENIED):
        assert (await put_retention(ann, "GOVERNANCE", days)).status == expected
        lock = {"x_amz_object_lock_mode": "GOVERNANCE", "x_amz_object_lock_retain_until_date": in_days(days)}
        assert (await ann("PUT", "/anns/b", **lock)).status == expected


async def test_operations_that_authorize_themselves_reject_other_users(ann: S3Client, bob: S3Client) -> None:
    upload = await begin_upload(ann)
    for target in (
        "/anns/a?retention",
        "/anns/a?legal-hold",
        f"{upload}&partNumber=1",
        "/anns/a?uploadId=x&partNumber=1",
    ):
        assert (await bob("PUT", target, b"<x/>")).status == DENIED
    assert (await bob("PUT", f"{upload}&partNumber=1", x_amz_copy_source="anns/a")).status == DENIED
    assert (await bob("POST", upload, b"<x/>")).status == DENIED


@pytest.mark.parametrize(
    ("key", "value", "denied"),
    [
        ("s3:authType", "REST-HEADER", {"header"}),
        ("s3:authType", "REST-QUERY-STRING", {"url2", "url4"}),
        ("s3:authType", "POST", {"form2", "form4"}),
        ("s3:signatureversion", "AWS", {"url2", "form2"}),
        ("s3:signatureversion", "AWS4-HMAC-SHA256", {"header", "url4", "form4"}),
        ("s3:x-amz-content-sha256", "UNSIGNED-PAYLOAD", {"header"}),
    ],
)
async def test_signature_keys(ann: S3Client, nobody: S3Client, key: str, value: str, denied: set[str]) -> None:
    await deny(ann, "s3:*", "StringEquals", key, value)
    replies = {"header": await ann("GET", "/anns/a?AWSAccessKeyId=x")}
    for number in 2, 4:
        replies[f"url{number}"] = await nobody("GET", presigned_url(number))
        replies[f"form{number}"] = await post(nobody, signed(version=number))
    assert {name: reply.code for name, reply in replies.items() if reply.status >= 400} == dict.fromkeys(
        denied, "AccessDenied"
    )


async def test_signature_age(ann: S3Client, nobody: S3Client) -> None:
    await deny(ann, "s3:*", "NumericGreaterThan", "s3:signatureAge", 600_000)
    assert (await nobody("GET", presigned_url(4, age_s=601))).status == DENIED
    assert (await nobody("GET", presigned_url(4))).status == 200
    assert (await nobody("GET", presigned_url(2, age_s=601))).status == 200
    for age_s, expected in (601, DENIED), (0, 204):
        time = f"{datetime.now(UTC) - timedelta(seconds=age_s):%Y%m%dT%H%M%SZ}"
        assert (await post(nobody, signed(version=4, time=time))).status == expected


async def test_an_advance_of_the_clock_shortens_locks_but_does_not_age_signatures(
    handler: S3Handler, ann: S3Client, nobody: S3Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handler._store.clock_offset, "offset_s", 86_400.0)
    await deny(ann, "s3:GetObject", "NumericGreaterThan", "s3:signatureAge", 600_000)
    assert (await nobody("GET", presigned_url(4))).status == 200
    await deny(ann, "s3:PutObjectRetention", "NumericGreaterThan", "s3:object-lock-remaining-retention-days", 10)
    assert (await put_retention(ann, "GOVERNANCE", 11)).status == 200
    assert (await put_retention(ann, "GOVERNANCE", 11.5)).status == DENIED


@pytest.mark.parametrize(("key", "header"), [("aws:Referer", "referer"), ("aws:UserAgent", "user_agent")])
async def test_form_upload_keeps_the_client_headers(ann: S3Client, nobody: S3Client, key: str, header: str) -> None:
    await deny(ann, "s3:PutObject", "StringEquals", key, "bad")
    assert (await post(nobody, signed(version=4), b"hello", **{header: "bad"})).status == DENIED
    assert (await post(nobody, signed(version=4), b"hello", **{header: "good"})).status == 204


async def test_denial_of_reading_covers_attributes_and_missing_keys(ann: S3Client, version: str) -> None:
    for action, target in ("s3:GetObjectVersion", f"&versionId={version}"), ("s3:GetObject", ""):
        await deny(ann, action)
        assert (await ann("GET", f"/anns/a?attributes{target}", x_amz_object_attributes="ETag")).status == DENIED
    assert (await ann("GET", "/anns/missing")).status == DENIED


@pytest.mark.parametrize(
    ("action", "header"),
    [
        ("s3:GetObjectTagging", "x-amz-tagging-count"),
        ("s3:GetObjectRetention", "x-amz-object-lock-mode"),
        ("s3:GetObjectRetention", "x-amz-object-lock-retain-until-date"),
        ("s3:GetObjectLegalHold", "x-amz-object-lock-legal-hold"),
    ],
)
async def test_denial_omits_response_headers(ann: S3Client, action: str, header: str) -> None:
    await put_retention(ann, "GOVERNANCE", 1)
    await ann("PUT", "/anns/a?legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>")
    assert header in (await ann("HEAD", "/anns/a")).headers
    await deny(ann, action)
    reply = await ann("HEAD", "/anns/a")
    assert reply.status == 200
    assert header not in reply.headers


async def test_policy_can_require_conditional_writes(ann: S3Client) -> None:
    condition = {"Null": {"s3:if-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}}
    await ann("PUT", "/anns?policy", policy("s3:PutObject", "anns/*", Effect="Deny", Condition=condition))
    assert (await ann("PUT", "/anns/a")).status == DENIED
    upload = await begin_upload(ann)
    assert (await complete_upload(ann, upload)).status == DENIED
    assert (await complete_upload(ann, upload, if_match="*")).status == 200


async def test_parts_have_the_encryption_of_their_upload(ann: S3Client) -> None:
    plain = await begin_upload(ann)
    await deny(ann, "s3:PutObject", "StringNotEquals", f"s3:{SSE}", "AES256")
    assert (await ann("PUT", f"{plain}&partNumber=1", b"x")).status == DENIED
    upload = await begin_upload(ann, **{SSE: "AES256"})
    assert (await ann("PUT", f"{upload}&partNumber=2", x_amz_copy_source="anns/a")).status == 200
    assert (await complete_upload(ann, upload)).status == 200


def shared_user(handler: S3Handler, *grants: Grant, **denial: Any) -> Callable[..., Awaitable[Reply]]:
    """Returns a client for a user of the user store who has all grants, and the denial in its user policy."""
    users = LocalUsers("objects", SystemClock())
    users.set_user("eve", Grant("objects", ("read", "write", "admin")), *grants)
    if denial:
        document = json.dumps({"Statement": {"Effect": "Deny", "Resource": "*", **denial}})
        users.commit(lambda change: change.update_user("eve", attributes={f"{POLICY_PREFIX}p": document}))
    session = users.access.session_credentials(users.access.principal(users.directory.users["eve"]), 900)
    client = S3Client(
        S3Handler(new_pipeline(), handler._store._replace(shared_users=SharedUsers(users.access))),
        AccessKey(id=session.id, secret=session.secret, user="eve", created_ms=0),
    )

    async def send(method: str, target: str, body: bytes = b"", **headers: str) -> Reply:
        return await client(method, target, body, x_amz_security_token=session.token, **headers)

    return send


TAGS = "<Tags><Tag><Key>team</Key><Value>a</Value></Tag></Tags>"


@pytest.mark.parametrize(
    ("action", "condition", "elements", "headers"),
    [
        ("CreateBucket", {"s3:LocationConstraint": "EU"}, "<LocationConstraint>EU</LocationConstraint>", {}),
        ("CreateBucket", {"aws:RequestTag/team": "a"}, TAGS, {}),
        ("CreateBucket", {"aws:TagKeys": "team"}, TAGS, {}),
        ("TagResource", {}, TAGS, {}),
        ("PutBucketAcl", {}, "", {"x_amz_acl": "bucket-owner-read"}),
        ("PutBucketOwnershipControls", {}, "", {"x_amz_object_ownership": "ObjectWriter"}),
        ("PutBucketObjectLockConfiguration", {}, "", {"x_amz_bucket_object_lock_enabled": "true"}),
        ("PutBucketVersioning", {}, "", {"x_amz_bucket_object_lock_enabled": "true"}),
    ],
)
async def test_denials_apply_to_the_settings_of_a_new_bucket(
    handler: S3Handler, action: str, condition: dict[str, str], elements: str, headers: dict[str, str]
) -> None:
    eve = shared_user(handler, Action=f"s3:{action}", Condition={"StringEquals": condition})
    body = f"<CreateBucketConfiguration>{elements}</CreateBucketConfiguration>".encode()
    assert (await eve("PUT", "/eves", body, **headers)).code == "AccessDenied"
    assert (await eve("PUT", "/eves", x_amz_acl="private")).status == 200


@pytest.mark.parametrize(
    ("denial", "method", "target"),
    [
        ({"Action": "s3:ListAllMyBuckets"}, "GET", "/"),
        ({"Action": "s3:DeleteBucketWebsite"}, "DELETE", "/anns?website"),
        ({"Action": "s3:*", "Condition": {"Bool": {"aws:MultiFactorAuthPresent": "false"}}}, "GET", "/anns/a"),
    ],
)
async def test_denial_in_a_user_policy(handler: S3Handler, denial: dict[str, Any], method: str, target: str) -> None:
    assert (await shared_user(handler)(method, target)).status < 300
    assert (await shared_user(handler, **denial)(method, target)).code == "AccessDenied"


async def test_denial_of_the_admin_grant_allows_a_private_upload(handler: S3Handler) -> None:
    eve = shared_user(handler, Grant("objects", ("admin",), deny=True))
    assert (await eve("PUT", "/anns/b", x_amz_acl="private")).status == 200
    assert (await eve("PUT", "/anns/b", x_amz_acl="public-read")).status == DENIED


@pytest.mark.parametrize(("name", "verdict"), [("eve", PolicyVerdict.DENIED), ("bob", PolicyVerdict.SILENT)])
def test_denial_of_a_user_applies_to_its_role_sessions(name: str, verdict: PolicyVerdict) -> None:
    principal = {"AWS": "arn:aws:iam::000000000000:user/eve"}
    denial = parse_policy(policy("s3:GetObject", "anns/*", Effect="Deny", Principal=principal), "anns")
    request = AccessRequest(
        user=User(id="role/r", name="role/r"),
        session=RoleSession("r", name),
        action="s3:GetObject",
        bucket=Bucket(name="anns", number=1, owner="ann", created_ms=0),
        key="a",
    )
    assert denial.evaluate(request) is verdict
