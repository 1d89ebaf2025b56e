"""Access control lists (ACLs) of buckets and object versions.

Clients specify an ACL by canned name, grant headers or an XML document. It is stored as a list of grants.
"""

import re
from collections.abc import Mapping, Sequence
from enum import IntFlag

import msgspec

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import User
from services.objects.xml_documents import Content, Element, parse, render
from structures.memoize import memoize

GRANTS_MAX = 100
ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
"""The ACL grantee group of all clients, including anonymous ones."""
AUTHENTICATED_USERS = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
LOG_DELIVERY = "http://acs.amazonaws.com/groups/s3/LogDelivery"
PUBLIC_GROUPS = frozenset({ALL_USERS, AUTHENTICATED_USERS})
_GROUPS = PUBLIC_GROUPS | {LOG_DELIVERY}


class Permission(IntFlag):
    """ACL permissions. On a bucket, READ allows listing, and WRITE allows creating and deleting objects."""

    READ = 1
    WRITE = 2
    READ_ACP = 4
    WRITE_ACP = 8
    FULL_CONTROL = 15


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """One permission, or all of them, for a user or a group."""

    grantee: str
    """A user ID or a group URI."""
    permission: int


class AccessControlList:
    """A list of grants, indexed by grantee."""

    __slots__ = ("_permissions", "grants")

    def __init__(self, grants: tuple[Grant, ...]) -> None:
        self.grants = grants
        self._permissions: dict[str, int] = {}
        for grant in grants:
            self._permissions[grant.grantee] = self._permissions.get(grant.grantee, 0) | grant.permission

    @property
    def is_public(self) -> bool:
        """Whether the ACL grants anything to AllUsers or AuthenticatedUsers."""
        return not PUBLIC_GROUPS.isdisjoint(self._permissions)

    def allows(self, user: User | None, permission: int, *, ignores_public: bool = False) -> bool:
        """Returns whether `user` (None for anonymous) has the permission."""
        granted = 0
        if user is not None:
            granted = self._permissions.get(user.id, 0)
        if not ignores_public:
            granted |= self._permissions.get(ALL_USERS, 0)
            if user is not None:
                granted |= self._permissions.get(AUTHENTICATED_USERS, 0)
        return (granted & permission) == permission


def encode(grants: Sequence[Grant]) -> bytes:
    """Encodes grants for storage. Raises S3Error (MalformedACLError) if there are too many."""
    if len(grants) > GRANTS_MAX:
        raise S3Error(ErrorCode.MALFORMED_ACL_ERROR)
    return msgspec.msgpack.encode(grants)


@memoize(4096)
def decode(encoded: bytes, owner: str) -> AccessControlList:
    """Decodes a stored ACL. Empty bytes mean a private ACL: full control for the owner only."""
    if not encoded:
        return AccessControlList((Grant(owner, Permission.FULL_CONTROL),))
    return AccessControlList(msgspec.msgpack.decode(encoded, type=tuple[Grant, ...]))


_PUBLIC_READ = Grant(ALL_USERS, Permission.READ)
_CANNED: dict[str, tuple[Grant, ...]] = {
    "private": (),
    "public-read": (_PUBLIC_READ,),
    "public-read-write": (_PUBLIC_READ, Grant(ALL_USERS, Permission.WRITE)),
    "authenticated-read": (Grant(AUTHENTICATED_USERS, Permission.READ),),
    "aws-exec-read": (),  # for EC2 machine images, which do not exist here
    "log-delivery-write": (Grant(LOG_DELIVERY, Permission.WRITE), Grant(LOG_DELIVERY, Permission.READ_ACP)),
}
_FOR_BUCKET_OWNER = {"bucket-owner-read": Permission.READ, "bucket-owner-full-control": Permission.FULL_CONTROL}


def canned_acl(name: str, owner: str, bucket_owner: str) -> bytes:
    """Returns the encoded form of a canned ACL. Raises S3Error (InvalidArgument) for an unknown name."""
    grants: tuple[Grant, ...] = ()
    if name in _FOR_BUCKET_OWNER:
        if owner != bucket_owner:
            grants = (Grant(bucket_owner, _FOR_BUCKET_OWNER[name]),)
    elif name in _CANNED:
        grants = _CANNED[name]
    else:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, ArgumentName="x-amz-acl", ArgumentValue=name)
    if not grants:
        return b""  # A private ACL.
    return encode((*grants, Grant(owner, Permission.FULL_CONTROL)))


_GRANT_HEADERS = {
    "x-amz-grant-read": Permission.READ,
    "x-amz-grant-write": Permission.WRITE,
    "x-amz-grant-read-acp": Permission.READ_ACP,
    "x-amz-grant-write-acp": Permission.WRITE_ACP,
    "x-amz-grant-full-control": Permission.FULL_CONTROL,
}
_GRANTEE = re.compile(r'\s*+(id|uri|emailAddress)\s*+=\s*+(?:"([^"]*+)"\s*+|([^",]*+))(?:,|$)', re.IGNORECASE)


def has_grant_headers(headers: Mapping[str, str]) -> bool:
    """Returns whether the request has any `x-amz-grant-*` header."""
    return any(map(headers.__contains__, _GRANT_HEADERS))


def acl_from_headers(headers: Mapping[str, str], owner: str, bucket_owner: str, users: Sequence[User]) -> bytes | None:
    """Returns the encoded ACL from a request's headers (lower-case names), or None if they specify none.

    Raises S3Error: InvalidRequest for a canned ACL combined with grants; grantee errors as in `from_document`.
    """
    name = headers.get("x-amz-acl")
    if not has_grant_headers(headers):
        return None if name is None else canned_acl(name, owner, bucket_owner)
    if name is not None:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Specifying both Canned ACLs and Header Grants is not allowed")
    resolver = _GranteeResolver(users)
    grants: list[Grant] = []
    for header, permission in _GRANT_HEADERS.items():
        value = headers.get(header, "")
        position = 0
        while position < len(value):
            match = _GRANTEE.match(value, position)
            if match is None:
                raise S3Error(ErrorCode.INVALID_ARGUMENT, ArgumentName=header, ArgumentValue=value)
            position = match.end()
            kind, quoted, unquoted = match.groups(default="")
            grantee = resolver.resolve(kind.lower(), quoted or unquoted.rstrip())
            grants.append(Grant(grantee, permission))
    return encode(grants)


def from_document(document: bytes, owner: str, users: Sequence[User]) -> bytes:
    """Returns the encoded ACL of an AccessControlPolicy. The document cannot change the resource's owner.

    Raises S3Error: MalformedACLError; InvalidArgument for a grantee that does not exist;
    UnresolvableGrantByEmailAddress; AccessDenied for another owner.
    """
    policy = parse(document, "AccessControlPolicy")
    owner_element = policy.find("Owner")
    grants = policy.find("AccessControlList")
    if owner_element is None or grants is None:
        raise S3Error(ErrorCode.MALFORMED_ACL_ERROR)
    if owner_element.child_text("ID") != owner:
        raise S3Error(ErrorCode.ACCESS_DENIED)
    resolver = _GranteeResolver(users)
    return encode([_read_grant(grant, resolver) for grant in grants.find_all("Grant")])


def _read_grant(grant: Element, resolver: "_GranteeResolver") -> Grant:
    grantee = grant.find("Grantee")
    permission = Permission.__members__.get(grant.child_text("Permission") or "")
    if grantee is not None and permission is not None:
        for element, kind in (("ID", "id"), ("URI", "uri"), ("EmailAddress", "emailaddress")):
            value = grantee.child_text(element)
            if value is not None:
                return Grant(resolver.resolve(kind, value), permission)
    raise S3Error(ErrorCode.MALFORMED_ACL_ERROR)


class _GranteeResolver:
    """Resolves grantees by ID, group URI or email address."""

    def __init__(self, users: Sequence[User]) -> None:
        self._ids = {user.id for user in users}
        self._emails = {user.email.lower(): user.id for user in users if user.email}

    def resolve(self, kind: str, value: str) -> str:
        if kind == "emailaddress":
            if value.lower() not in self._emails:
                raise S3Error(ErrorCode.UNRESOLVABLE_GRANT_BY_EMAIL_ADDRESS)
            return self._emails[value.lower()]
        if kind == "uri":
            if value not in _GROUPS:
                raise S3Error(ErrorCode.INVALID_ARGUMENT, "Invalid group uri")
        elif value not in self._ids:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "Invalid id")
        return value


def to_document(acl: AccessControlList, owner: str, users: Sequence[User]) -> bytes:
    """Renders the AccessControlPolicy response of GetBucketAcl and GetObjectAcl."""
    names = {user.id: user.name for user in users}

    def user_elements(user_id: str) -> list[tuple[str, Content]]:
        return [("ID", user_id), ("DisplayName", names.get(user_id, ""))]

    def grant_element(grant: Grant) -> tuple[str, Content]:
        is_group = grant.grantee in _GROUPS
        kind = "Group" if is_group else "CanonicalUser"
        grantee = f'Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}"'
        inner: Content = [("URI", grant.grantee)] if is_group else user_elements(grant.grantee)
        return "Grant", [(grantee, inner), ("Permission", Permission(grant.permission).name or "")]

    # Groups first: S3 promises no order, and clients have come to expect this one.
    ordered = sorted(acl.grants, key=lambda grant: grant.grantee not in _GROUPS)
    return render(
        "AccessControlPolicy", [("Owner", user_elements(owner)), ("AccessControlList", [*map(grant_element, ordered)])]
    )
