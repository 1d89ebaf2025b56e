"""The arguments of `orrery users`."""

from argparse import ArgumentParser
from typing import Any

from plugin.arguments import Actions, add_addresses_option, add_data_dir, add_subcommand_parser


def add_arguments(command: ArgumentParser) -> None:
    """Declares the subcommands."""
    actions = command.add_subparsers(dest="action", metavar="ACTION", required=True)

    def add(parent: Actions, name: str, text: str, *positional: str) -> ArgumentParser:
        action = add_subcommand_parser(parent, name, text)
        add_data_dir(action)
        add_addresses_option(action, "--kv-peers", "ORRERY_USERS__KV_PEERS", "kv's peer ports")
        for each in positional:
            action.add_argument(each, metavar=each.upper())
        return action

    def group(name: str, text: str) -> Actions:
        return actions.add_parser(name, help=text).add_subparsers(dest="verb", metavar="ACTION", required=True)

    new = add(actions, "add", "add a user, and print its password and access key", "name")
    new.add_argument("--role", action="append", default=[], help="such as reader, writer or root; repeatable")
    for each in new, add(actions, "passwd", "replace a user's password, which ends its sessions", "name"):
        each.add_argument("--password-stdin", action="store_true", help="read the password instead of generating it")
    add(actions, "list", "list the users")
    add(actions, "remove", "remove a user", "name")

    add(actions, "import", "import the object store's users and the gateway's API keys")
    add(actions, "prometheus-token", "write a token for Prometheus's service discovery to a file", "file")

    roles = group("roles", "manage roles")
    add(roles, "list", "list the roles")
    add(roles, "add", "add a role", "role")
    add(roles, "remove", "remove a role, also from its users", "role")
    add(roles, "assign", "give a role to a user", "role", "name")
    add(roles, "revoke", "take a role from a user", "role", "name")

    grants = group("grants", "manage the grants of roles")
    add(grants, "list", "list a role's grants", "role")
    for verb, text in ("add", "add a grant to a role"), ("remove", "remove a grant from a role"):
        grant = add(grants, verb, text, "role", "service")
        grant.add_argument("actions", metavar="ACTION,...", help="read, write, admin, a protocol's own action, or *")
        resource = grant.add_mutually_exclusive_group()
        resource.add_argument("--name", dest="resource", help="only the resource with this name")
        resource.add_argument("--prefix", help="only resources whose names start with this text")
        resource.add_argument("--range", nargs=2, metavar=("START", "END"), help="only names from START to before END")
        grant.add_argument("--kind", default="", help="only resources of this type, such as topic or queue")
        grant.add_argument("--deny", action="store_true", help="deny the actions, whatever other grants allow")

    for name, text in ("tokens", "bearer token"), ("keys", "AWS access key"), ("certificates", "certificate name"):
        credentials = group(name, f"manage {text}s")
        add(credentials, "list", f"list a user's {text}s", "name")
        new = add(credentials, "add", f"add one {text} to a user", "name")
        add(credentials, "remove", f"revoke one {text}", "name", "id")
        if name == "tokens":
            new.add_argument("--ttl", metavar="S", type=int, help="seconds until the token expires (default: never)")
        elif name == "certificates":
            new.add_argument("id", metavar="COMMON_NAME")
            issue = add(credentials, "issue", "create a client certificate and key for a user", "name")
            issue.add_argument("--out", metavar="DIR", help="the directory of the files (default: in the cluster's)")

    require = add(actions, "require", "make a service require authentication", "service")
    require.add_argument("--off", action="store_true", help="admit all clients instead")
    audit = add(actions, "audit", "print recent failed logins, denied requests and changes")
    audit.add_argument("--lines", metavar="N", type=int, default=100, help="entries to print (default: %(default)s)")


def run(**options: Any) -> int:
    """Runs a subcommand. Raises OperatorError."""
    from orrery.users.session import run_action  # Imported lazily, so that `--help` and completion stay fast.

    return run_action(options)
