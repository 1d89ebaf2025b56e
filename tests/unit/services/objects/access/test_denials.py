"""Every denial in a policy or a grant takes effect or is rejected, and policies see the identity that STS reports."""

import pytest

from cluster.aws.sts import sts_result
from cluster.users.records import Grant
from runtime.real import SystemClock
from services.objects.access.authorization import authorize, is_allowed
from services.objects.access.denials import parse_new_policy
from services.objects.access.policy import PolicyVerdict
from services.objects.access.request import AccessRequest
from services.objects.access.shared_users import SharedUser, SharedUsers
from services.objects.errors import S3Error
from services.objects.records import Bucket
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.objects.access.test_policy import document, statement

READ = Grant("objects", ("read",))
DENY_READ = Grant("objects", ("read",), deny=True)


def sender(*grants: Grant, role: str = "") -> tuple[SharedUser, dict[str, str]]:
    """Returns the user `ann`, or her session in a role, and the result of GetCallerIdentity."""
    users = LocalUsers("objects", SystemClock())
    users.set_user("ann", *grants)
    users.commit(lambda change: change.update_user("ann", roles=(role,) if role else ()))
    principal = users.access.principal(users.directory.users["ann"])
    principal = users.access.assume_role(principal, role) or principal
    credentials = users.access.session_credentials(principal, 900)
    _, user = SharedUsers(users.access).find_access_key(credentials.id, credentials.token)
    return user, dict(sts_result({"Action": "GetCallerIdentity"}, "ann", users.access, principal))


def allows(user: SharedUser, *statements: dict, **request: object) -> bool:
    settings = {"policy": document(*statements)} if statements else {}
    bucket = Bucket(name="docs", number=1, owner="root", created_ms=0, settings=settings)
    request = {"action": "s3:GetObject", "key": "k"} | request
    return is_allowed(AccessRequest(user=user, session=user.session, bucket=bucket, **request))


@pytest.mark.parametrize("role", ["", "reader"])
def test_a_policy_sees_the_identity_that_sts_reports(role: str) -> None:
    user, identity = sender(READ, role=role)
    for key, field in ("aws:PrincipalArn", "Arn"), ("aws:PrincipalAccount", "Account"), ("aws:userid", "UserId"):
        assert not allows(user, statement(Effect="Deny", Condition={"StringEquals": {key: identity[field]}}))
        assert allows(user, statement(Effect="Deny", Condition={"StringNotEquals": {key: identity[field]}}))
    for principal in identity["Arn"], identity["Account"], "arn:aws:iam::000000000000:root":
        assert not allows(user, statement(Effect="Deny", Principal={"AWS": principal}))


def test_an_allowance_for_the_account_or_for_another_account_gives_a_user_nothing() -> None:
    user, identity = sender()
    assert allows(user, statement(Principal={"AWS": identity["Arn"]}))
    for principal in identity["Account"], "arn:aws:iam::111122223333:user/ann":
        assert not allows(user, statement(Principal={"AWS": principal}))


@pytest.mark.parametrize(
    "changes",
    [
        {"Action": "s3:GetObjects"},
        {"Action": "s3:ListBucket"},
        {"Resource": "arn:aws:s3:::docs"},
        {"Principal": {"AWS": "arn:aws:iam::111122223333:users/ann"}},
        {"Principal": {"AWS": "arn:aws:iam::000000000000:user/staff/ann"}},
        {"Principal": {"AWS": []}},
        {"Principal": {"AWS": "arn:aws:iam::000000000000:user/*"}},
        {"Principal": {"AWS": "arn:aws:iam::000000000000:group/staff"}},
        {"Principal": {"Service": "ann"}},
        {"Condition": {"StringEquals": {"aws:usrname": "ann"}}},
        {"Condition": {"NumericGreaterThan": {"s3:signatureAges": 600}}},
        {"Condition": {"StringEquals": {"aws:SourceVpce/id": "vpce-1"}}},
        {"Condition": {"StringEquals": {"aws:PrincipalTag": "a"}}},
    ],
)
def test_a_new_denial_that_cannot_match_is_rejected(changes: dict) -> None:
    with pytest.raises(S3Error, match=r"(?i)invalid|does not apply"):
        parse_new_policy(document(statement(Effect="Deny", **changes)), "docs")


@pytest.mark.parametrize(
    "changes",
    [
        {"Action": ["s3:*", "s3:RestoreObject"]},
        {"Condition": {"StringNotEquals": {"aws:SourceVpce": "vpce-1"}}},
        {"Condition": {"NumericLessThan": {"s3:TlsVersion": "1.2"}}},
    ],
)
def test_common_denials_are_accepted(changes: dict) -> None:
    assert parse_new_policy(document(statement(Effect="Deny", **changes)), "docs").statements


def test_a_stored_policy_with_an_invalid_denial_still_applies(caplog: pytest.LogCaptureFixture) -> None:
    namesake = statement(Effect="Deny", Principal={"AWS": "arn:aws:iam::123456789012:user/ann"})
    assert not allows(sender(READ)[0], statement(Effect="Deny", Action="s3:GetObjects"), namesake)
    assert "invalid denial" in caplog.text


@pytest.mark.parametrize("name", [b"docs", b"docs/", b"docs/*", b"do*"])
def test_a_stored_denial_of_a_bucket_name_covers_the_bucket(name: bytes) -> None:
    assert not allows(sender(READ, DENY_READ.for_name(name))[0])
    assert allows(sender(READ, DENY_READ.for_name(b"x" + name))[0])


def test_a_user_policy_may_name_other_services() -> None:
    keys = statement(Principal=None, Action="kms:Decrypt", Resource="arn:aws:kms:us-east-1:000000000000:key/*")
    mixed = statement(Principal=None, Action=["s3:List*", "s3-object-lambda:Get*"], Resource="*")
    policy = parse_new_policy(document(keys, mixed), None)
    bucket = Bucket(name="key", number=1, owner="", created_ms=0)
    assert policy.evaluate(AccessRequest(user=None, action="s3:ListBucket", bucket=bucket)) is PolicyVerdict.ALLOWED
    get = AccessRequest(user=None, action="s3:GetObject", bucket=bucket, key="k")
    assert policy.evaluate(get) is PolicyVerdict.SILENT


def test_a_grant_for_a_folder_allows_locating_its_bucket() -> None:
    user = sender(Grant("objects", ("write",)).for_prefix(b"docs/a/"))[0]
    stranger = sender(READ.for_prefix(b"x/"))[0]
    for request in {"action": "s3:GetBucketLocation"}, {"action": "s3:ListBucket", "is_head_bucket": True}:
        assert allows(user, key=None, **request)
        assert not allows(stranger, key=None, **request)
    assert not allows(user, key=None, action="s3:ListBucket")


@pytest.mark.parametrize(("grants", "suffix"), [((), ""), ((READ, DENY_READ), " (denied by a grant)")])
def test_a_denying_grant_is_distinguished_from_a_missing_one(grants: tuple[Grant, ...], suffix: str) -> None:
    user, _ = sender(*grants)
    bucket = Bucket(name="docs", number=1, owner="root", created_ms=0)
    with pytest.raises(S3Error) as raised:
        authorize(AccessRequest(user=user, session=user.session, bucket=bucket, action="s3:GetObject", key="k"))
    assert raised.value.denial == f"GetObject docs/k{suffix}"
