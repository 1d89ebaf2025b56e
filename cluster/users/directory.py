"""An immutable snapshot of the user store, with its indexes. No I/O."""

import logging
from collections.abc import Iterator, Mapping

from cluster.users.records import ALL, BUILT_IN_ROLES, Grant, Record, Requirement, Role, User, decode_record

VERSION_KEY = b"version"
"""The key that every change writes. Its value is the number of changes so far, in decimal."""

_log = logging.getLogger(__name__)


def acl_role_name(service: str, user: str) -> str:
    """Returns the name of the role that holds a service's ACLs for a user, or for all users if `user` is `*`.

    The role applies without being assigned, so a service can grant its own resources to users that it cannot edit.
    """
    return f"{service}-acl" if user == ALL else f"{service}-acl.{user}"


class Directory:
    """All users and roles at one version."""

    def __init__(self, values: Mapping[bytes, bytes], previous: "Directory | None" = None) -> None:
        """Decodes stored `values`, by relative key. Records that are unchanged since `previous` are reused."""
        self.values = values
        self.version = int(values.get(VERSION_KEY, b"0"))
        self.records: dict[bytes, Record] = {}
        for key, value in values.items():
            if previous is not None and key in previous.records and previous.values[key] == value:
                self.records[key] = previous.records[key]
            elif key != VERSION_KEY:
                try:
                    self.records[key] = decode_record(value)
                except ValueError as error:
                    _log.error("ignoring a record of the user store", extra={"key": repr(key), "reason": str(error)})
        records = self.records.values()
        self.users = {each.name: each for each in records if isinstance(each, User)}
        self.roles = {each.name: each for each in records if isinstance(each, Role)} | BUILT_IN_ROLES
        self.requirements = {each.name: each.is_required for each in records if isinstance(each, Requirement)}
        users = self.users.values()
        self.tokens = {token.digest: (user, token) for user in users for token in user.tokens}
        self.access_keys = {key.id: (user, key) for user in users for key in user.access_keys}
        self.certificates = {name: user for user in users for name in user.certificates}

    def grants(self, user: User, service: str) -> Iterator[Grant]:
        """Yields the grants that a user has in a service, directly or through roles.

        It yields none if one of the roles is unreadable, because that role might contain a denial.
        """
        if all(name in self.roles for name in user.roles):
            holders: list[User | Role] = [user, *(self.roles[name] for name in user.roles)]
            acl_roles = (self.roles.get(acl_role_name(service, name)) for name in (user.name, ALL) if user.id)
            holders += [role for role in acl_roles if role is not None and role.scope == service]
            for holder in holders:
                if holder.scope in ("", service):
                    own = (grant for grant in holder.grants if grant.service in (ALL, service))
                    yield from own if holder.scope else map(_expand_wildcard, own)


def _expand_wildcard(grant: Grant) -> Grant:
    """Returns a denial of the name or prefix `TEXT*` as one of the prefix `TEXT`, which is how it is displayed.

    `orrery users` rejects such a denial, but a store can contain one. Records with a scope come from a protocol's own
    commands, in which names are literal.
    """
    is_pattern = grant.deny and grant.start.endswith(b"*") and (grant.is_for_name or grant.is_for_prefix)
    return grant.for_prefix(grant.start.rstrip(b"*")) if is_pattern else grant
