"""The input to authorization: principal, action, resource and condition keys."""

from collections.abc import Callable, Mapping
from urllib.parse import unquote_plus

import msgspec

from cluster.aws.sts import ACCOUNT_ID
from services.objects.access.identity import RoleSession, principal_arns, user_ids
from services.objects.access.root import ROOT
from services.objects.records import Bucket, User, Version
from services.objects.rules.tagging import parse_tagging_header
from services.objects.times import format_iso_time


class AccessRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One action, by one user, on a bucket or on an object in it."""

    user: User | None
    """The user who makes the request, or None for an anonymous request."""
    session: RoleSession | None = None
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
    source_address: str = ""
    is_secure: bool = False
    now_ms: int = 0
    is_head_bucket: bool = False

    @property
    def resource(self) -> str:
        """The ARN of the requested bucket or object, without the prefix `arn:aws:s3:::`."""
        return self.bucket.name if self.key is None else f"{self.bucket.name}/{self.key}"

    @property
    def _tags(self) -> dict[str, str]:
        return parse_tagging_header(self.headers.get("x-amz-tagging", ""))

    def condition_values(self, name: str) -> list[str] | None:
        """Returns the values of a condition key, or None if it is absent. Names are case-insensitive, except for tag
        names.
        """
        prefix, slash, rest = name.partition("/")
        prefix = prefix.lower()
        if slash:
            tags: Mapping[str, str] = {}
            if prefix == "s3:requestobjecttag":
                tags = self._tags
            elif prefix == "s3:existingobjecttag" and self.version is not None:
                tags = self.version.tags
            value = tags.get(rest)
        elif prefix == "s3:requestobjecttagkeys":
            return list(self._tags) or None
        elif prefix.startswith("s3:x-amz-"):
            value = self.headers.get(prefix[3:])
            if prefix == "s3:x-amz-copy-source" and value is not None:
                value = unquote_plus(value).removeprefix("/")
        elif prefix in _IN_QUERY:
            value = self.query.get(_IN_QUERY[prefix])
        elif prefix in _IN_HEADERS:
            value = self.headers.get(_IN_HEADERS[prefix])
        elif prefix in IDENTITY_KEYS:
            return self._identity_values(prefix)
        else:
            value = _DERIVED[prefix](self) if prefix in _DERIVED else None
        return None if value is None else [value]

    def _identity_values(self, name: str) -> list[str] | None:
        if name.endswith(":resourceaccount"):
            owner = self.bucket.owner
            return [ACCOUNT_ID, owner] if owner == ROOT.id else [owner, ACCOUNT_ID]
        if self.user is None:
            return None
        if name == "aws:principalaccount":
            return [ACCOUNT_ID, self.user.id]
        return (principal_arns if name == "aws:principalarn" else user_ids)(self.user, self.session)


def is_supported_condition_key(name: str) -> bool:
    """Returns whether some request can have a value for a condition key."""
    prefix, slash, _ = name.lower().partition("/")
    if slash:
        return prefix in ("s3:requestobjecttag", "s3:existingobjecttag")
    known = (*_IN_QUERY, *_IN_HEADERS, *IDENTITY_KEYS, *_DERIVED, "s3:requestobjecttagkeys")
    return prefix in known or prefix.startswith("s3:x-amz-")


def _principal_type(request: AccessRequest) -> str:
    if request.user is None:
        return "Anonymous"
    return "User" if request.session is None else "AssumedRole"


def _authentication_type(request: AccessRequest) -> str | None:
    if request.user is None:
        return None
    return "REST-QUERY-STRING" if "X-Amz-Signature" in request.query else "REST-HEADER"


def _signature_version(request: AccessRequest) -> str | None:
    if request.user is None:
        return None
    is_v2 = request.headers.get("authorization", "").startswith("AWS ") or "awsaccesskeyid" in request.headers
    return "AWS" if is_v2 or "AWSAccessKeyId" in request.query else "AWS4-HMAC-SHA256"


IDENTITY_KEYS = frozenset(
    {"aws:principalaccount", "aws:principalarn", "aws:resourceaccount", "aws:userid", "s3:resourceaccount"}
)
"""Condition keys whose values are equivalent spellings of one value. See `identity.py`."""
_DERIVED: dict[str, Callable[[AccessRequest], str | None]] = {
    "aws:currenttime": lambda request: format_iso_time(request.now_ms),
    "aws:epochtime": lambda request: str(request.now_ms // 1000),
    "aws:principalisawsservice": lambda request: None if request.user is None else "false",
    "aws:principaltype": _principal_type,
    "aws:securetransport": lambda request: str(request.is_secure).lower(),
    "aws:sourceip": lambda request: request.source_address or None,
    "aws:username": lambda request: None if request.user is None else request.user.name,
    "aws:viaawsservice": lambda _: "false",
    "s3:authtype": _authentication_type,
    "s3:signatureversion": _signature_version,
    # The lowest version that the port accepts.
    "s3:tlsversion": lambda request: "1.2" if request.is_secure else None,
}
_IN_QUERY = {"s3:prefix": "prefix", "s3:delimiter": "delimiter", "s3:max-keys": "max-keys", "s3:versionid": "versionId"}
_IN_HEADERS = {
    "aws:referer": "referer",
    "aws:useragent": "user-agent",
    "s3:if-match": "if-match",
    "s3:if-none-match": "if-none-match",
    "s3:object-lock-mode": "x-amz-object-lock-mode",
    "s3:object-lock-retain-until-date": "x-amz-object-lock-retain-until-date",
    "s3:object-lock-legal-hold": "x-amz-object-lock-legal-hold",
}
