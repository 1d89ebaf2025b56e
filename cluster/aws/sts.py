"""The AWS Security Token Service, which every AWS port serves because tools call it to check their credentials."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from cluster.aws.apis import STS
from cluster.aws.classifier import signed_api
from cluster.aws.protocols import AwsError
from cluster.aws.root_access import RootAccess, RootSession
from cluster.users.tokens import ROOT
from net.http import Request
from net.s3.signature import Credentials
from net.s3.xml_documents import Content

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

ACTIONS = frozenset({"GetCallerIdentity", "GetSessionToken", "AssumeRole"})
DURATION_S_MIN = 900
SESSION_DURATION_S_MAX = 129_600
ACCOUNT_ID = "000000000000"
"""The account in all ARNs. A cluster is one account."""
NAMESPACE = "https://sts.amazonaws.com/doc/2011-06-15/"
_is_name = re.compile(r"[\w+=,.@-]{1,64}", re.ASCII).fullmatch
"""Matches the name of a role or of a session."""


def is_sts_request(request: Request) -> bool:
    """Returns whether a request is signed or presigned for STS."""
    if authorization := request.headers.get("authorization"):
        return "/sts/aws4_request" in authorization
    return signed_api("", request.target) == STS


def caller_identity(user: str, user_id: str) -> Content:
    """Returns the result of GetCallerIdentity for a user."""
    resource = "root" if user == "root" else f"user/{user}"
    return [("Arn", f"arn:aws:iam::{ACCOUNT_ID}:{resource}"), ("UserId", user_id), ("Account", ACCOUNT_ID)]


def sts_result(
    parameters: Mapping[str, str], user: str, access: "AccessControl | None", principal: "Principal | None"
) -> Content:
    """Returns the result of an STS action. `principal` is None for a user outside the user store. Raises AwsError."""
    action = _action(parameters)
    if action == "GetCallerIdentity":
        if principal is None:
            return caller_identity(user, user)
        if not principal.role:
            return caller_identity(user, principal.user_id or user)
        return _role_identity(principal.role, user)
    if access is None or principal is None:
        raise AwsError("AccessDenied", "Session credentials require a user of `orrery users`, or root.", 403)
    _reject_session_policy(parameters)
    if action == "GetSessionToken":
        return _user_credentials(access, principal, _duration_s(parameters))
    role = role_name(parameters)
    if (assumed := access.assume_role(principal, role)) is None:
        raise AwsError("AccessDenied", f"User {user} is not authorized to assume this role.", 403)
    return [*_user_credentials(access, assumed, _duration_s(parameters)), _assumed_role_user(role, user)]


def root_sts_result(parameters: Mapping[str, str], root: RootAccess, session: RootSession | None) -> Content:
    """Returns the result of an STS action for root in a cluster without users, where root can assume any role.

    `session` is the session that signed the request. Raises AwsError.
    """
    action = _action(parameters)
    if action == "GetCallerIdentity":
        if session is None or not session.claims.role:
            return caller_identity(ROOT, ROOT)
        return _role_identity(session.claims.role, session.claims.name)
    expires_s = int(root.clock.wall_s()) + _duration_s(parameters)
    if not root.accepts_any_credentials:
        _reject_session_policy(parameters)
        if session is not None:  # A session must not be able to extend itself.
            expires_s = min(expires_s, session.claims.expires_s)
    if action == "GetSessionToken":
        return _credentials(root.issue_session(ROOT, "", expires_s), expires_s)
    role = role_name(parameters).rpartition("/")[2]
    name = parameters.get("RoleSessionName", "")
    if not _is_name(role):
        raise AwsError("ValidationError", f"RoleArn must be the ARN of a role: arn:aws:iam::{ACCOUNT_ID}:role/NAME.")
    if not _is_name(name):
        raise AwsError("ValidationError", "RoleSessionName must consist of up to 64 letters, digits and _+=,.@-.")
    credentials = root.issue_session(name, role, expires_s)
    return [*_credentials(credentials, expires_s), _assumed_role_user(role, name)]


def role_name(parameters: Mapping[str, str]) -> str:
    """Returns the name of the role to assume, or an empty string."""
    return parameters.get("RoleArn", "").partition(":role/")[2]


def assumed_role_arn(role: str, user: str) -> str:
    """Returns the ARN of a user's session in a role."""
    return f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/{role}/{user}"


def _action(parameters: Mapping[str, str]) -> str:
    if (action := parameters.get("Action", "")) not in ACTIONS:
        raise AwsError("InvalidAction", f"The action {action[:64]!r} is not supported.")
    return action


def _reject_session_policy(parameters: Mapping[str, str]) -> None:
    # Ignoring a session policy would give the session more permissions than the caller intends.
    if any(name.startswith("Policy") for name in parameters):
        raise AwsError("ValidationError", "Session policies are not supported.")


def _role_identity(role: str, name: str) -> Content:
    return [("Arn", assumed_role_arn(role, name)), ("UserId", f"{role}:{name}"), ("Account", ACCOUNT_ID)]


def _assumed_role_user(role: str, name: str) -> tuple[str, Content]:
    return "AssumedRoleUser", [("AssumedRoleId", f"{role}:{name}"), ("Arn", assumed_role_arn(role, name))]


def _duration_s(parameters: Mapping[str, str]) -> int:
    if parameters["Action"] == "AssumeRole":
        default_s = 3600
        duration_s_max = 12 * 3600
    else:
        default_s = 12 * 3600
        duration_s_max = SESSION_DURATION_S_MAX
    text = parameters.get("DurationSeconds", str(default_s))
    is_number = text.isascii() and text.isdigit() and len(text) < 10
    if not is_number or not DURATION_S_MIN <= int(text) <= duration_s_max:
        raise AwsError("ValidationError", f"DurationSeconds must be between {DURATION_S_MIN} and {duration_s_max}.")
    return int(text)


def _user_credentials(access: "AccessControl", principal: "Principal", duration_s: int) -> list[tuple[str, Content]]:
    expires_s = int(access.clock.wall_s()) + duration_s
    if principal.expires_s:  # A session must not outlast the credentials that requested it.
        expires_s = min(expires_s, principal.expires_s)
    return _credentials(access.session_credentials(principal, duration_s), expires_s)


def _credentials(session: Credentials, expires_s: int) -> list[tuple[str, Content]]:
    credentials = [
        ("AccessKeyId", session.id),
        ("SecretAccessKey", session.secret),
        ("SessionToken", session.token),
        ("Expiration", datetime.fromtimestamp(expires_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")),
    ]
    return [("Credentials", credentials), ("SessionTokenSize", len(session.token))]
