"""The AWS Security Token Service, which every AWS port serves because tools call it to check their credentials."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from cluster.aws.protocols import AwsError
from net.http import Request
from net.s3.xml_documents import Content

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

ACTIONS = frozenset({"GetCallerIdentity", "GetSessionToken", "AssumeRole"})
DURATION_S_MIN = 900
SESSION_DURATION_S_MAX = 129_600
ACCOUNT_ID = "000000000000"
"""The account in all ARNs. A cluster is one account."""
NAMESPACE = "https://sts.amazonaws.com/doc/2011-06-15/"


def is_sts_request(request: Request) -> bool:
    """Returns whether a request is signed for STS."""
    return "/sts/aws4_request" in request.headers.get("authorization", "")


def caller_identity(user: str, user_id: str) -> Content:
    """Returns the result of GetCallerIdentity for a user."""
    resource = "root" if user == "root" else f"user/{user}"
    return [("Arn", f"arn:aws:iam::{ACCOUNT_ID}:{resource}"), ("UserId", user_id), ("Account", ACCOUNT_ID)]


def sts_result(
    parameters: Mapping[str, str], user: str, access: "AccessControl | None", principal: "Principal | None"
) -> Content:
    """Returns the result of an STS action. `principal` is None for a user outside the user store. Raises AwsError."""
    action = parameters.get("Action", "")
    if action not in ACTIONS:
        raise AwsError("InvalidAction", f"The action {action[:64]!r} is not supported.")
    if action == "GetCallerIdentity":
        if principal is None or not principal.role:
            return caller_identity(user, (principal.user_id if principal is not None else "") or user)
        role = principal.role
        return [("Arn", assumed_role_arn(role, user)), ("UserId", f"{role}:{user}"), ("Account", ACCOUNT_ID)]
    if access is None or principal is None:
        raise AwsError("AccessDenied", "Session credentials require a user of `orrery users`, or root.", 403)
    # Ignoring a session policy would give the session more permissions than the caller intends.
    if any(name.startswith("Policy") for name in parameters):
        raise AwsError("ValidationError", "Session policies are not supported.")
    if action == "GetSessionToken":
        duration_s = _duration_s(parameters, 43_200, SESSION_DURATION_S_MAX)
        return [("Credentials", _credentials(access, principal, duration_s))]
    role = role_name(parameters)
    if (assumed := access.assume_role(principal, role)) is None:
        raise AwsError("AccessDenied", f"User {user} is not authorized to assume this role.", 403)
    return [
        ("Credentials", _credentials(access, assumed, _duration_s(parameters, 3600, 43_200))),
        ("AssumedRoleUser", [("AssumedRoleId", f"{role}:{user}"), ("Arn", assumed_role_arn(role, user))]),
    ]


def role_name(parameters: Mapping[str, str]) -> str:
    """Returns the name of the role to assume, or an empty string."""
    return parameters.get("RoleArn", "").partition(":role/")[2]


def assumed_role_arn(role: str, user: str) -> str:
    """Returns the ARN of a user's session in a role."""
    return f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/{role}/{user}"


def _duration_s(parameters: Mapping[str, str], default_s: int, duration_s_max: int) -> int:
    text = parameters.get("DurationSeconds", str(default_s))
    if not (text.isascii() and text.isdigit() and len(text) < 10 and DURATION_S_MIN <= int(text) <= duration_s_max):
        raise AwsError("ValidationError", f"DurationSeconds must be between {DURATION_S_MIN} and {duration_s_max}.")
    return int(text)


def _credentials(access: "AccessControl", principal: "Principal", duration_s: int) -> Content:
    expires_s = int(access.clock.wall_s()) + duration_s
    expires_s = min(expires_s, principal.expires_s or expires_s)
    session = access.session_credentials(principal, duration_s)
    return [
        ("AccessKeyId", session.id),
        ("SecretAccessKey", session.secret),
        ("SessionToken", session.token),
        ("Expiration", datetime.fromtimestamp(expires_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")),
    ]
