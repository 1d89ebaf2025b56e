"""The subcommands of `orrery users` as functions of the store's content."""

import os
import sys
import time
from argparse import Namespace
from typing import Any

from cluster.deployment.catalog import SERVICES
from cluster.users.access import find_certificate_problem
from cluster.users.changes import Change
from cluster.users.directory import Directory
from cluster.users.passwords import CREDENTIAL_BYTES_MAX, make_verifiers
from cluster.users.records import ALL, Grant, Role
from orrery.users.grant_validation import find_problem, validate_grant
from plugin.errors import OperatorError
from runtime import Randomness
from runtime.terminal import print_error

Row = dict[str, Any]
CREDENTIAL_FIELDS = {"tokens": "tokens", "keys": "access_keys", "certificates": "certificates"}


def prepare_password(options: Namespace, random: Randomness) -> None:
    """Reads or generates the password once, before the transaction, which may be retried."""
    if options.password_stdin:
        password = sys.stdin.buffer.readline(CREDENTIAL_BYTES_MAX).rstrip(b"\r\n")
    else:
        password = random.bytes(16).hex().encode()
    if not 0 < len(password) <= 1024:
        raise OperatorError("a password must have 1 to 1024 bytes", code=2)
    options.shown_password = {} if options.password_stdin else {"password": password.decode()}
    options.verifiers = make_verifiers(password, random)


def edit(options: Namespace, change: Change) -> Row:
    """Makes the change of a subcommand, and returns the fields to print. Raises ChangeRejected, OperatorError."""
    match options.action:
        case "add":
            change.add_user(options.name)
            change.update_user(options.name, verifiers=options.verifiers, roles=tuple(dict.fromkeys(options.role)))
            key = change.add_access_key(options.name)
            return {
                "name": options.name,
                **options.shown_password,
                "access_key_id": key.id,
                "secret_access_key": key.secret,
            }
        case "passwd":
            change.update_user(options.name, verifiers=options.verifiers)
            return {"name": options.name, **options.shown_password}
        case "remove":
            change.remove_user(options.name)
        case "require":
            change.require(options.service, is_required=not options.off)
        case "roles":
            _edit_roles(options, change)
        case "grants":
            _edit_grants(options, change)
        case _:
            return _edit_credentials(options, change)
    return {}


def _edit_grants(options: Namespace, change: Change) -> None:
    grant = _parse_grant(options)
    grants = change.role(options.role).grants
    others = tuple(other for other in grants if other != grant)
    if options.verb == "add":
        validate_grant(grant)
        change.update_role(options.role, grants=(*others, grant))
    elif grant in grants:
        change.update_role(options.role, grants=others)
    else:
        raise OperatorError(f"the role has no such grant; see `orrery users grants list {options.role}`")


def _edit_roles(options: Namespace, change: Change) -> None:
    if options.verb == "add":
        change.add_role(options.role)
    elif options.verb == "remove":
        change.remove_role(options.role)
    else:
        roles = change.user(options.name).roles
        if options.verb == "revoke" and options.role not in roles:
            raise OperatorError(f"{options.name} does not have the role {options.role!r}")
        others = tuple(role for role in roles if role != options.role)
        change.update_user(options.name, roles=(*others, options.role) if options.verb == "assign" else others)


def _edit_credentials(options: Namespace, change: Change) -> Row:
    name = options.name
    field = CREDENTIAL_FIELDS[options.action]
    credentials = getattr(change.user(name), field)
    if options.verb == "remove":
        remaining = tuple(credential for credential in credentials if _credential_id(credential) != options.id)
        if remaining == credentials:
            raise OperatorError(f"{name} has no such credential; see `orrery users {options.action} list {name}`")
        change.update_user(name, **{field: remaining})
    elif field == "tokens":
        if options.ttl is not None and not 0 < options.ttl < 2**32:
            raise OperatorError("--ttl must be a positive number of seconds", code=2)
        expires_s = int(time.time()) + options.ttl if options.ttl else 0
        token_id, token = change.add_token(name, expires_s)
        return {"name": name, "id": token_id, "token": token}
    elif field == "access_keys":
        key = change.add_access_key(name)
        return {"name": name, "access_key_id": key.id, "secret_access_key": key.secret}
    else:
        change.update_user(name, certificates=tuple(dict.fromkeys([*credentials, options.id])))
    return {}


def _credential_id(credential: object) -> object:
    """Returns the ID of a token or an access key. A certificate is stored as its name, which is also its ID."""
    return getattr(credential, "id", credential)


def _parse_grant(options: Namespace) -> Grant:
    if options.service not in (*SERVICES, "console", ALL):
        raise OperatorError(f"there is no service {options.service!r}; there are: {', '.join(SERVICES)}, *", code=2)
    start, end = map(os.fsencode, options.range or ("", ""))
    actions = tuple(sorted(set(options.actions.split(","))))
    grant = Grant(options.service, actions, start, end, options.deny, options.kind)
    if options.resource is not None:
        return grant.for_name(os.fsencode(options.resource))
    return grant if options.prefix is None else grant.for_prefix(os.fsencode(options.prefix))


def list_rows(options: Namespace, directory: Directory) -> list[Row]:
    """Returns the rows of a `list` subcommand. They contain no secrets. Raises OperatorError."""
    if options.action in ("list", "certificates"):
        for name, owner in directory.certificates.items():
            if problem := find_certificate_problem(name):
                print_error(f"warning: the certificate {name} of the user {owner.name} is ignored, because {problem}")
    if options.action == "list":
        return [
            {"name": user.name, "roles": list(user.roles), "scope": user.scope or ALL}
            for user in directory.users.values()
        ]
    if options.action == "roles":
        for role in directory.roles.values():
            _warn_of_invalid_grants(role)
        return [
            {"name": role.name, "grants": len(role.grants), "scope": role.scope or ALL}
            for role in directory.roles.values()
        ]
    if options.action == "grants":
        if options.role not in directory.roles:
            raise OperatorError(f"there is no role {options.role!r}")
        _warn_of_invalid_grants(directory.roles[options.role])
        return [_grant_row(grant) for grant in directory.roles[options.role].grants]
    if options.name not in directory.users:
        raise OperatorError(f"there is no user {options.name!r}")
    user = directory.users[options.name]
    if options.action == "tokens":
        return [{"id": token.id, "expires_s": token.expires_s or None} for token in user.tokens]
    credentials = getattr(user, CREDENTIAL_FIELDS[options.action])
    return [{"id": _credential_id(credential)} for credential in credentials]


def _warn_of_invalid_grants(role: Role) -> None:
    if not role.scope:
        for grant in role.grants:
            if problem := find_problem(grant):
                resources = f"{grant.service} {grant.describe_resources()!r}"
                print_error(f"warning: the role {role.name} has an invalid grant on {resources}: {problem}")


def _grant_row(grant: Grant) -> Row:
    effect = "deny" if grant.deny else "allow"
    return {
        "effect": effect,
        "service": grant.service,
        "actions": list(grant.actions),
        "kind": grant.kind or ALL,
        "resources": grant.describe_resources(),
    }
