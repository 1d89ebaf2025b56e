"""The input to authorization: principal, action, resource and condition keys."""

from collections.abc import Callable, Mapping
from typing import TypeAlias
from urllib.parse import unquote_plus

import msgspec

from cluster.aws.sigv4 import parse_amz_date
from cluster.aws.sts import ACCOUNT_ID, SESSION_DURATION_S_MAX
from services.objects.access.actions import LIST_ACTIONS
from services.objects.access.identity import RoleSession, principal_arns, user_ids
from services.objects.access.root import ROOT
from services.objects.records import Bucket, User, Version
from services.objects.rules.tagging import parse_tagging_header
from services.objects.times import format_iso_time, parse_iso_time

ConditionContext: TypeAlias = Mapping[str, list[str] | None]
"""The values of condition keys by their names in lower case, except for tag names. None marks a key as absent."""
ANONYMOUS_ACCOUNT = "anonymous"
"""The value of `aws:PrincipalAccount` in an unsigned request."""
PROXY_HEADERS = ("x-forwarded-for", "x-forwarded-proto", "x-real-ip")
_DAY_MS = 86_400_000


class AccessRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One action, by one user, on a bucket or on an object in it."""

    user: User | None
    """The user who makes the request, or None for an anonymous request."""
    session: RoleSession | None = None
    credentials_expire_s: int = 0
    """The expiry time of temporary credentials, or 0 for an access key."""
    action: str
    """The action as policies name it, such as `s3:GetObject`."""
    bucket: Bucket
    key: str | None = None
    """The object key, or None for an action on the bucket itself."""
    version: Version | None = None
    """The existing version that the action reads or changes, or the initial metadata of a multipart upload."""
    headers: Mapping[str, str] = {}
    """The headers by their names in lower case."""
    query: Mapping[str, str] = {}
    context: ConditionContext = {}
    """The condition keys that the operation supplies, for example from its body. They override all other sources."""
    region: str = "us-east-1"
    source_address: str = ""
    is_secure: bool = False
    now_ms: int = 0
    """The real time, which signatures use."""
    clock_offset_s: float = 0.0
    """The seconds by which `orrery clock` has advanced the time of object locks."""
    is_head_bucket: bool = False

    @property
    def resource(self) -> str:
        """The ARN of the requested bucket or object, without the prefix `arn:aws:s3:::`."""
        return self.bucket.name if self.key is None else f"{self.bucket.name}/{self.key}"

    def before_proxy(self) -> "AccessRequest | None":
        """Returns the request with the connection that a proxy's headers describe, or None without such headers."""
        headers = self.headers
        if headers.keys().isdisjoint(PROXY_HEADERS):
            return None
        address = headers.get("x-real-ip") or headers.get("x-forwarded-for", self.source_address)
        scheme = headers.get("x-forwarded-proto")
        is_secure = self.is_secure if scheme is None else scheme == "https"
        client = _without_port(address.rpartition(",")[2].strip())
        return msgspec.structs.replace(self, source_address=client, is_secure=is_secure)

    def header(self, name: str) -> str | None:
        """Returns a header that describes a write, or None if it is absent or the action does not use it.

        Otherwise a client could satisfy a condition with a header that has no effect.
        """
        if self.action.startswith(("s3:Get", "s3:List")):
            return None
        if self.action.startswith("s3:Delete") and name != "if-match":
            return None
        return self.headers.get(name)

    @property
    def _tags(self) -> dict[str, str]:
        return parse_tagging_header(self.header("x-amz-tagging") or "")

    def condition_values(self, name: str) -> list[str] | None:
        """Returns the values of a condition key, or None if it is absent. Names are case-insensitive, except for tag
        names.
        """
        prefix, slash, rest = name.partition("/")
        prefix = prefix.lower()
        key = f"{prefix}{slash}{rest}"
        if key in self.context:
            return self.context[key]
        if slash:
            tags: Mapping[str, str] = {}
            if prefix == "s3:requestobjecttag":
                tags = self._tags
            elif prefix == "s3:existingobjecttag" and self.version is not None:
                tags = self.version.tags
            value = tags.get(rest)
        elif prefix == "s3:requestobjecttagkeys":
            return list(self._tags) or None
        elif prefix in IDENTITY_KEYS:
            return self._identity_values(prefix)
        elif prefix in _DERIVED:
            value = _DERIVED[prefix](self)
        elif prefix in _LIST_KEYS:
            if self.action not in LIST_ACTIONS:
                return None
            value = self.query.get(prefix.removeprefix("s3:"))
        elif prefix.startswith("s3:x-amz-"):
            value = self.header(prefix.removeprefix("s3:"))
        else:
            return None
        return None if value is None else [value]

    def _identity_values(self, name: str) -> list[str] | None:
        if name.endswith(":resourceaccount"):
            owner = self.bucket.owner
            return [ACCOUNT_ID, owner] if owner == ROOT.id else [owner, ACCOUNT_ID]
        if self.user is None:
            return [ANONYMOUS_ACCOUNT] if name == "aws:principalaccount" else None
        if name == "aws:principalaccount":
            return [ACCOUNT_ID, self.user.id]
        if name == "aws:principalarn":
            return principal_arns(self.user, self.session)
        return user_ids(self.user, self.session)


def is_known_condition_key(name: str) -> bool:
    """Returns whether a name is a condition key of S3 or a global one, including the keys that no request here has."""
    prefix, slash, _ = name.lower().partition("/")
    if slash:
        return prefix in _TAG_KEYS
    known = (*_LIST_KEYS, *IDENTITY_KEYS, *_DERIVED, *_OPERATION_KEYS, *_ABSENT_KEYS)
    return prefix in known or prefix.startswith("s3:x-amz-")


def form_signature_context(fields: Mapping[str, str], now_ms: int) -> ConditionContext:
    """Returns the condition keys that describe the verified signature of a POST form."""
    version = _SIGNATURE_V2
    age_ms = "0"
    if "x-amz-signature" in fields:
        # A form without a time was signed no earlier than the day in its credential.
        day = fields["x-amz-credential"].split("/")[-4]
        version = _SIGNATURE_V4
        age_ms = _age_ms(fields.get("x-amz-date", f"{day}T000000Z"), now_ms)
    return {"s3:authtype": ["POST"], "s3:signatureversion": [version], "s3:signatureage": [age_ms]}


def _principal_type(request: AccessRequest) -> str:
    if request.user is None:
        return "Anonymous"
    return "User" if request.session is None else "AssumedRole"


def _authentication_type(request: AccessRequest) -> str | None:
    if request.user is None:
        return None
    return "REST-HEADER" if "authorization" in request.headers else "REST-QUERY-STRING"


def _signature_version(request: AccessRequest) -> str | None:
    if request.user is None:
        return None
    if "authorization" in request.headers:
        return _SIGNATURE_V2 if request.headers["authorization"].startswith("AWS ") else _SIGNATURE_V4
    return _SIGNATURE_V4 if "X-Amz-Signature" in request.query else _SIGNATURE_V2


def _signature_age_ms(request: AccessRequest) -> str | None:
    """Returns the age of a presigned URL. As in S3, a Version 2 signature has the age 0."""
    if _signature_version(request) == _SIGNATURE_V2:
        return "0"
    if _authentication_type(request) != "REST-QUERY-STRING":
        return None
    return _age_ms(request.query.get("X-Amz-Date", ""), request.now_ms)


def _age_ms(amz_date: str, now_ms: int) -> str:
    """Returns the time since `amz_date`. An invalid date counts as 1970, so that it exceeds every limit."""
    signed_s = parse_amz_date(amz_date) or 0
    return str(max(0, now_ms - signed_s * 1000))


def _token_issue_time(request: AccessRequest) -> str | None:
    """Returns the earliest time at which the session can have been issued. Its token records only the expiry time."""
    expires_s = request.credentials_expire_s
    if not expires_s:
        return None
    issued_s = max(0, expires_s - SESSION_DURATION_S_MAX)
    return format_iso_time(issued_s * 1000)


def _creates_object(request: AccessRequest) -> str | None:
    if request.action != "s3:PutObject":
        return None
    return "false" if "uploads" in request.query or "partNumber" in request.query else "true"


def _copy_source(request: AccessRequest) -> str | None:
    source = request.header("x-amz-copy-source")
    return None if source is None else unquote_plus(source).removeprefix("/")


def _retain_until_ms(request: AccessRequest) -> int | None:
    try:
        return parse_iso_time(request.header("x-amz-object-lock-retain-until-date") or "")
    except ValueError:
        return None


def _retain_until_date(request: AccessRequest) -> str | None:
    """Returns the date in one format. The date operators would read the ISO date `20400101` as Unix seconds."""
    until_ms = _retain_until_ms(request)
    return None if until_ms is None else format_iso_time(until_ms)


def _remaining_retention_days(request: AccessRequest) -> str | None:
    """Returns the requested retention period in days, rounded up so that it cannot exceed a policy's maximum."""
    until_ms = _retain_until_ms(request)
    if until_ms is None:
        return None
    data_now_ms = request.now_ms + int(request.clock_offset_s * 1000)
    remaining_ms = until_ms - data_now_ms
    return str((remaining_ms + _DAY_MS - 1) // _DAY_MS)


_SIGNATURE_V2 = "AWS"
_SIGNATURE_V4 = "AWS4-HMAC-SHA256"
IDENTITY_KEYS = frozenset(
    {"aws:principalaccount", "aws:principalarn", "aws:resourceaccount", "aws:userid", "s3:resourceaccount"}
)
"""Condition keys whose values are equivalent spellings of one value. See `identity.py`."""
_DERIVED: dict[str, Callable[[AccessRequest], str | None]] = {
    "aws:currenttime": lambda request: format_iso_time(request.now_ms),
    "aws:epochtime": lambda request: str(request.now_ms // 1000),
    "aws:multifactorauthpresent": lambda request: "false" if request.credentials_expire_s else None,
    "aws:principalisawsservice": lambda request: None if request.user is None else "false",
    "aws:principaltype": _principal_type,
    "aws:referer": lambda request: request.headers.get("referer"),
    "aws:requestedregion": lambda request: request.region,
    "aws:securetransport": lambda request: str(request.is_secure).lower(),
    "aws:sourceip": lambda request: request.source_address or None,
    "aws:tokenissuetime": _token_issue_time,
    "aws:useragent": lambda request: request.headers.get("user-agent"),
    "aws:username": lambda request: None if request.user is None else request.user.name,
    "aws:viaawsmcpservice": lambda _: "false",
    "aws:viaawsservice": lambda _: "false",
    "s3:authtype": _authentication_type,
    "s3:if-match": lambda request: request.header("if-match"),
    "s3:if-none-match": lambda request: request.header("if-none-match"),
    "s3:object-lock-legal-hold": lambda request: request.header("x-amz-object-lock-legal-hold"),
    "s3:object-lock-mode": lambda request: request.header("x-amz-object-lock-mode"),
    "s3:object-lock-remaining-retention-days": _remaining_retention_days,
    "s3:object-lock-retain-until-date": _retain_until_date,
    "s3:objectcreationoperation": _creates_object,
    "s3:signatureage": _signature_age_ms,
    "s3:signatureversion": _signature_version,
    # The lowest version that the port accepts.
    "s3:tlsversion": lambda request: "1.2" if request.is_secure else None,
    # As in S3, a presigned URL does not have this key.
    "s3:x-amz-content-sha256": lambda request: request.headers.get("x-amz-content-sha256"),
    "s3:x-amz-copy-source": _copy_source,
    "s3:x-amz-metadata-directive": lambda request: (request.header("x-amz-metadata-directive") or "").upper() or None,
}
_LIST_KEYS = ("s3:delimiter", "s3:max-keys", "s3:prefix")
_OPERATION_KEYS = ("aws:tagkeys", "s3:locationconstraint", "s3:requestobjecttagkeys", "s3:versionid")
_TAG_KEYS = (
    "aws:principaltag", "aws:requesttag", "aws:resourcetag", "s3:accesspointtag", "s3:buckettag",
    "s3:existingobjecttag", "s3:requestobjecttag",
)  # fmt: skip
"""The keys that are followed by a slash and a tag name."""
_ABSENT_NAMES = """
    aws:AssumedRoot aws:CalledVia aws:CalledViaAWSMCP aws:CalledViaFirst aws:CalledViaLast aws:ChatbotSourceArn
    aws:Ec2InstanceSourcePrivateIPv4 aws:Ec2InstanceSourceVpc aws:FederatedProvider aws:IsMcpServiceAction
    aws:MultiFactorAuthAge aws:PrincipalOrgID aws:PrincipalOrgPaths aws:PrincipalServiceName
    aws:PrincipalServiceNamesList aws:ResourceOrgID aws:ResourceOrgPaths aws:SignInSessionArn aws:SourceAccount
    aws:SourceArn aws:SourceIdentity aws:SourceOrgID aws:SourceOrgPaths aws:SourceOwner aws:SourceVpc aws:SourceVpcArn
    aws:SourceVpce aws:VpcSourceIp aws:VpceAccount aws:VpceOrgID aws:VpceOrgPaths codebuild:BuildArn
    codebuild:ProjectArn ec2:RoleDelivery ec2:SourceInstanceArn glue:CredentialIssuingService glue:RoleAssumedBy
    identitystore:UserId lambda:SourceFunctionArn s3:AccessGrantScope s3:AccessGrantsInstanceArn
    s3:AccessGrantsLocationScope s3:AccessPointNetworkOrigin s3:DataAccessPointAccount s3:DataAccessPointArn
    s3:ExistingJobOperation s3:ExistingJobPriority s3:InventoryAccessibleOptionalFields s3:JobSuspendedCause
    s3:RequestJobOperation s3:RequestJobPriority s3:annotation-prefix s3:deliverySourceArn s3:destinationRegion
    s3:isReplicationPauseRequest s3:logType s3:max-annotation-results s3:object-lock-event-hold
    s3:object-lock-event-hold-duration-days s3:resourceArnBeingAuthorized ssm:SourceInstanceArn
"""
_ABSENT_KEYS = frozenset(_ABSENT_NAMES.lower().split())
"""The keys of AWS features that a cluster does not have. AWS also omits them if a request does not use the feature."""


def _without_port(address: str) -> str:
    """Removes the port and the brackets that some proxies add to a client's address."""
    if address.startswith("["):
        return address[1:].partition("]")[0]
    return address.partition(":")[0] if address.count(":") == 1 else address
