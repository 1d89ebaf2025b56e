"""Validates and collects the edits of one transaction on the user store. No I/O."""

import hashlib
import re
from base64 import b32encode, b64encode
from typing import Any, Literal, TypeVar

from msgspec.structs import replace

from cluster.users.directory import Directory
from cluster.users.records import (
    BUILT_IN_ROLES,
    AccessKey,
    Record,
    Requirement,
    Role,
    Token,
    User,
    encode_record,
    record_key,
)
from cluster.users.tokens import INTERNAL, ROOT
from runtime import Randomness

USERS_MAX = 10_000
GRANTS_MAX = 1000
CREDENTIALS_MAX = 100
"""Maximum number of tokens, of access keys and of certificates per user."""
RECORDS_PER_CHANGE_MAX = 100
CHANGE_BYTES_MAX = 1024 * 1024
STORE_BYTES_MAX = 16 * 1024 * 1024
ROOT_CERTIFICATE = "client"
"""The common name of the operator's certificate."""
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@+=,-]{0,127}").fullmatch

HolderT = TypeVar("HolderT", User, Role)


class ChangeRejected(Exception):
    """A change is invalid and was not made. `reason` lets a protocol choose its own error."""

    def __init__(
        self, reason: Literal["invalid", "exists", "not found", "out of scope", "limit"], message: str
    ) -> None:
        super().__init__(message)
        self.reason = reason


class Change:
    """The edits of one transaction. With a `scope`, it creates and changes only records of that service."""

    def __init__(self, directory: Directory, random: Randomness, scope: str = "") -> None:
        self.directory = directory
        self.users = dict(directory.users)
        self.roles = dict(directory.roles)
        self.writes: dict[bytes, bytes | None] = {}
        """The new values by relative key. None deletes the key."""
        self.summary: list[str] = []
        """A description of each edit for the audit log. It contains no secrets."""
        self._random = random
        self._scope = scope

    def user(self, name: str) -> User:
        """Returns a user that this change may edit. Raises ChangeRejected, as all editing methods do."""
        return self._editable(self.users, "user", name)

    def role(self, name: str) -> Role:
        """Returns a role that this change may edit."""
        if name in BUILT_IN_ROLES:
            raise ChangeRejected("invalid", f"the role {name} is built in and cannot be changed")
        return self._editable(self.roles, "role", name)

    def add_user(self, name: str, *, user_id: str = "") -> User:
        """Adds a user without roles or credentials."""
        is_reserved = name == INTERNAL or (name == ROOT and not self._scope)
        self._check_new_name("user", name, is_taken=is_reserved or name in self.users)
        if len(self.users) >= USERS_MAX:
            raise ChangeRejected("limit", f"the store already has {USERS_MAX} users")
        user = User(name, user_id or self._random.bytes(12).hex(), self._scope)
        self.users[name] = user
        self._put(user, f"add user {name}")
        return user

    def update_user(self, name: str, **fields: Any) -> User:
        """Replaces fields of a user. Withdrawing a credential raises the generation, which ends its sessions."""
        assert not fields.keys() & {"name", "id", "scope", "generation"}, "these fields identify the user"
        old = self.user(name)
        new = replace(old, **fields)
        if unknown_roles := {*new.roles} - self.roles.keys():
            raise ChangeRejected("not found", f"there is no role {next(iter(unknown_roles))!r}")
        if max(len(new.tokens), len(new.access_keys), len(new.certificates)) > CREDENTIALS_MAX:
            raise ChangeRejected("limit", f"a user can have at most {CREDENTIALS_MAX} credentials of each type")
        for certificate in {*new.certificates} - {*old.certificates}:
            is_in_use = any(certificate in user.certificates for user in self.users.values())
            if certificate == ROOT_CERTIFICATE or is_in_use:
                raise ChangeRejected("exists", f"the certificate {certificate!r} belongs to another user")
        withdrawn_credentials = _credentials(old) - _credentials(new)
        if withdrawn_credentials:
            new = replace(new, generation=old.generation + 1)
        self._put(new, f"set {_describe(fields)} of user {name}")
        self.users[name] = new
        return new

    def remove_user(self, name: str) -> None:
        """Removes a user with all its credentials."""
        self.writes[record_key(self.user(name))] = None
        del self.users[name]
        self.summary.append(f"remove user {name}")

    def add_token(self, name: str, expires_s: int = 0) -> tuple[str, str]:
        """Adds a bearer token to a user, and returns its ID and its text."""
        text = f"ort_{self._random.bytes(32).hex()}"
        digest = hashlib.sha256(text.encode()).digest()
        token = Token(self._random.bytes(8).hex(), digest, expires_s)
        self.update_user(name, tokens=(*self.user(name).tokens, token))
        return token.id, text

    def add_access_key(self, name: str) -> AccessKey:
        """Adds an access key to a user, and returns it."""
        key_id = "AKIA" + b32encode(self._random.bytes(10)).decode()
        secret = b64encode(self._random.bytes(30)).decode()
        key = AccessKey(key_id, secret)
        self.update_user(name, access_keys=(*self.user(name).access_keys, key))
        return key

    def add_role(self, name: str) -> Role:
        """Adds a role without grants."""
        self._check_new_name("role", name, is_taken=name in self.roles)
        role = Role(name, self._scope, generation=int.from_bytes(self._random.bytes(6)))
        self.roles[name] = role
        self._put(role, f"add role {name}")
        return role

    def update_role(self, name: str, **fields: Any) -> Role:
        """Replaces the grants or attributes of a role."""
        assert fields.keys() <= {"grants", "attributes"}, "the other fields identify the role"
        old = self.role(name)
        role = replace(old, **fields)
        self._put(role, f"set {_describe(fields)} of role {name}{_describe_grant_changes(old, role)}")
        self.roles[name] = role
        return role

    def remove_role(self, name: str) -> None:
        """Removes a role, and revokes it from all its users."""
        self.writes[record_key(self.role(name))] = None
        del self.roles[name]
        self.summary.append(f"remove role {name}")
        holders = [user for user in self.users.values() if name in user.roles]
        for user in holders:
            self.update_user(user.name, roles=tuple(role for role in user.roles if role != name))

    def require(self, service: str, *, is_required: bool) -> None:
        """Sets whether a service requires authentication. The caller must check that its scope may do so."""
        verb = "require" if is_required else "do not require"
        self._put(Requirement(service, is_required), f"{verb} users in {service}")

    def check_limits(self) -> None:
        """Raises ChangeRejected if the transaction or the resulting store is too large."""
        values = self.directory.values
        written = sum(len(value or b"") for value in self.writes.values())
        if len(self.writes) > RECORDS_PER_CHANGE_MAX or written > CHANGE_BYTES_MAX:
            raise ChangeRejected("limit", f"one change can edit at most {RECORDS_PER_CHANGE_MAX} records and 1 MiB")
        growth = written - sum(len(values.get(key, b"")) for key in self.writes)
        if growth > 0 and sum(map(len, values.values())) + growth > STORE_BYTES_MAX:
            raise ChangeRejected("limit", f"the user store is limited to {STORE_BYTES_MAX >> 20} MiB")

    def _editable(self, holders: dict[str, HolderT], kind: str, name: str) -> HolderT:
        if name not in holders:
            raise ChangeRejected("not found", f"there is no {kind} {name!r}")
        if self._scope not in ("", holders[name].scope):
            raise ChangeRejected("out of scope", f"the {kind} {name} can be changed only with `orrery users`")
        return holders[name]

    def _check_new_name(self, kind: str, name: str, *, is_taken: bool) -> None:
        if not _NAME(name):
            raise ChangeRejected("invalid", f"a {kind} name consists of up to 128 letters, digits and _.@+=,-")
        if is_taken:
            raise ChangeRejected("exists", f"the {kind} {name} already exists")

    def _put(self, record: Record, summary: str) -> None:
        grants = () if isinstance(record, Requirement) else record.grants
        if len(grants) > GRANTS_MAX:
            raise ChangeRejected("limit", f"a user or role can have at most {GRANTS_MAX} grants")
        if any(grant.end and grant.end <= grant.start for grant in grants):
            raise ChangeRejected("invalid", "the range of a grant must end after its start")
        self.writes[record_key(record)] = encode_record(record)
        self.summary.append(summary)


def _credentials(user: User) -> set[object]:
    return {*user.verifiers.values(), *user.tokens, *user.access_keys, *user.certificates}


def _describe_grant_changes(old: Role, new: Role) -> str:
    before = {*old.grants}
    after = {*new.grants}
    changes = [("remove", grant) for grant in old.grants if grant not in after]
    changes += [("add", grant) for grant in new.grants if grant not in before]
    texts = []
    for verb, grant in changes:
        effect = "deny" if grant.deny else "allow"
        actions = ",".join(grant.actions)
        kind = grant.kind or "resource"
        texts.append(f"{verb} {effect} {grant.service} {actions} on {kind} {grant.describe_resources()!r}")
    return f" ({', '.join(texts)})" if texts else ""


def _describe(fields: dict[str, Any]) -> str:
    """Lists the names of updated fields for the audit log."""
    roles = ", ".join(fields.get("roles", ()))
    names = {"verifiers": "password", "roles": f"roles [{roles}]"}
    return ", ".join(names.get(name, name.replace("_", " ")) for name in fields)
