"""Converts between etcd's roles and permissions and the records of the user store. No I/O."""

from cluster.pb.etcd.authpb.auth_pb2 import Permission
from cluster.users.access import ANONYMOUS
from cluster.users.records import ALL, BUILT_IN_ROLES, Grant, Role, User
from services.kv.permissions import key_interval

SERVICE = "kv"
ROOT = "root"
NO_PASSWORD = "kv.no_password"  # noqa: S105 - the name of an attribute
"""The attribute of a user that was created with etcd's option `no_password`."""
_RENAMED = {name: f"{SERVICE}.{name}" for name in (*BUILT_IN_ROLES, ANONYMOUS)}
_ORIGINAL = {stored: name for name, stored in _RENAMED.items()}
_ACTIONS = {Permission.READ: ("read",), Permission.WRITE: ("write",), Permission.READWRITE: ("read", "write")}


def stored_role_name(name: str) -> str:
    """Returns the record name of an etcd role. Names that have a special meaning in the store get a prefix."""
    return _RENAMED.get(name, name)


def assigned_role_name(name: str) -> str:
    """Returns the name under which a user holds an etcd role. As in etcd, `root` works without a role record."""
    return ROOT if name == ROOT else stored_role_name(name)


def etcd_role_name(stored: str) -> str:
    """Returns the name under which etcd's clients see a stored role."""
    return _ORIGINAL.get(stored, stored)


def etcd_roles_of(user: User) -> list[str]:
    """Returns the sorted etcd names of a user's roles."""
    return sorted({etcd_role_name(role) for role in user.roles})


def to_grant(permission: Permission) -> Grant:
    """Converts an etcd permission. Raises ValueError if its type is unknown or its range is empty."""
    start, end = key_interval(permission.key, permission.range_end)
    if permission.permType not in _ACTIONS or b"" < end <= start:
        raise ValueError("the permission has an unknown type or an empty range")
    return Grant(SERVICE, _ACTIONS[permission.permType], start, end)


def to_permissions(role: Role) -> list[Permission]:
    """Returns the key permissions of a role. Denials and the action `admin` have no equivalent, and are omitted."""
    permissions = []
    for grant in role.grants:
        actions = tuple(action for action in ("read", "write") if {action, ALL} & {*grant.actions})
        if actions and not grant.deny and grant.service in (SERVICE, ALL):
            kind = next(kind for kind, each in _ACTIONS.items() if each == actions)
            range_end = b"" if grant.end == grant.start + b"\0" else grant.end or b"\0"
            permissions.append(Permission(permType=kind, key=grant.start, range_end=range_end))
    return permissions
