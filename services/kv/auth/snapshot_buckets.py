"""Converts between the user store and the auth buckets of an etcd snapshot file.

    auth        authEnabled, one byte; authRevision, 8 bytes big-endian
    authUsers   authpb.User by name, with a bcrypt hash of the password
    authRoles   authpb.Role by name

Only the users and roles of etcd's Auth API are written. The others have no bcrypt hash, and may have denials.
"""

import hashlib
import re
from collections.abc import Container

from google.protobuf.message import DecodeError

from cluster.pb.etcd.authpb import auth_pb2
from cluster.users.directory import Directory
from cluster.users.passwords import BCRYPT
from cluster.users.records import Record, Requirement, Role, User, Verifier
from cluster.users.tokens import INTERNAL
from services.kv.auth.roles import (
    NO_PASSWORD,
    ROOT,
    SERVICE,
    assigned_role_name,
    etcd_role_name,
    etcd_roles_of,
    stored_role_name,
    to_grant,
    to_permissions,
)
from storage.bolt import BadBoltFile, BoltFile

_BCRYPT_HASH = re.compile(rb"\$2[aby]\$(?:0[4-9]|1[0-6])\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}").fullmatch
"""Matches a bcrypt hash with a cost of at most 16, whose verification takes a few seconds."""
_USER_ID_LENGTH = 24


def write_auth_buckets(directory: Directory, *, is_required: bool) -> dict[bytes, list[tuple[bytes, bytes]]]:
    """Returns the sorted records of the auth buckets. Authentication is enabled only if etcd has an administrator."""
    roles: dict[str, auth_pb2.Role] = {}
    for stored_name, role in directory.roles.items():
        if role.scope != SERVICE or any(grant.deny for grant in role.grants):
            continue
        name = etcd_role_name(stored_name)
        roles[name] = auth_pb2.Role(name=name.encode(), keyPermission=to_permissions(role))
    users: dict[str, auth_pb2.User] = {}
    for name, user in directory.users.items():
        if user.scope == SERVICE:
            users[name] = _to_etcd_user(name, user, directory, roles)
    is_enabled = is_required and ROOT in users and ROOT in users[ROOT].roles
    auth_revision = directory.version + 1
    return {
        b"auth": [(b"authEnabled", bytes([is_enabled])), (b"authRevision", auth_revision.to_bytes(8, "big"))],
        b"authUsers": sorted((user.name, user.SerializeToString()) for user in users.values()),
        b"authRoles": sorted((role.name, role.SerializeToString()) for role in roles.values()),
    }


def _to_etcd_user(name: str, user: User, directory: Directory, exported_roles: Container[str]) -> auth_pb2.User:
    # A bcrypt verifier stores the entire hash in `salt`.
    password_hash = user.verifiers[BCRYPT].salt if BCRYPT in user.verifiers else b""
    # etcd cannot express a denial, so a user with one gets no roles instead of more access.
    has_denial = any(grant.deny for grant in directory.grants(user, SERVICE))
    roles = []
    if not has_denial:
        roles = [role for role in etcd_roles_of(user) if role in exported_roles or role == ROOT]
    options = auth_pb2.UserAddOptions(no_password=NO_PASSWORD in user.attributes)
    return auth_pb2.User(name=name.encode(), password=password_hash, roles=roles, options=options)


def read_auth_buckets(database: BoltFile) -> list[Record]:
    """Returns the user store's records for a snapshot; none if it does not use authentication. Raises BadBoltFile."""
    try:
        roles = [_read_role(auth_pb2.Role.FromString(value)) for _, value in database.records(b"authRoles")]
        names = {ROOT, *(role.name for role in roles)}
        users = [_read_user(auth_pb2.User.FromString(value), names) for _, value in database.records(b"authUsers")]
    except (DecodeError, ValueError) as error:
        raise BadBoltFile(f"a user or role cannot be read: {error}") from error
    is_enabled = dict(database.records(b"auth")).get(b"authEnabled") == b"\x01"
    if not (roles or users or is_enabled):
        return []
    return [*roles, *users, Requirement(SERVICE, is_enabled), Requirement("lock", is_enabled)]


def _read_role(role: auth_pb2.Role) -> Role:
    if not role.name:
        raise ValueError("a role has no name")
    name = stored_role_name(role.name.decode())
    grants = []
    for permission in role.keyPermission:
        # Old versions of etcd stored permissions with empty ranges, which grant nothing.
        is_single_key_or_unbounded = permission.range_end in (b"", b"\0")
        if is_single_key_or_unbounded or permission.key < permission.range_end:
            grants.append(to_grant(permission))
    return Role(name, SERVICE, tuple(grants))


def _read_user(user: auth_pb2.User, roles: set[str]) -> User:
    name = user.name.decode()
    if name in ("", INTERNAL):
        raise ValueError(f"{name!r} is not a valid user name")
    if user.password and not _BCRYPT_HASH(user.password):
        raise ValueError(f"the password of {name!r} is not a bcrypt hash with a cost of at most 16")
    user_id = hashlib.sha256(user.name + user.password).hexdigest()[:_USER_ID_LENGTH]
    return User(
        name,
        user_id,
        SERVICE,
        roles=tuple(role for role in map(assigned_role_name, user.roles) if role in roles),
        verifiers={BCRYPT: Verifier(user.password, 0, b"", b"")} if user.password else {},
        attributes={NO_PASSWORD: ""} if user.options.no_password else {},
    )
