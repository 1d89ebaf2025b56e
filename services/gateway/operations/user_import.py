"""The gateway's part of `orrery users import`: each API key becomes a user."""

import re
from functools import partial

from cluster.users.changes import Change, ChangeRejected
from cluster.users.records import Token
from cluster.users.store import UserStore
from cluster.users.tokens import ROOT
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.user_import import ImportResult
from services.gateway.auth.api_keys import ApiKey, parse_keys
from services.gateway.operations.keys import FILE

_ESCAPED_IN_ROLE = re.compile(r"[^A-Za-z0-9_.-]")


async def import_users(store: UserStore, directory: ClusterDirectory, state: ClusterState) -> list[ImportResult]:
    """Imports each API key in the cluster's key file as the user `key-NAME`. Raises OperatorError."""
    file = directory.secrets / FILE
    try:
        keys = parse_keys(file.read_bytes()) if file.exists() else {}
    except (OSError, ValueError) as error:
        raise OperatorError(f"{file}: {error}") from error
    results = []
    for name, key in keys.items():
        user = f"key-{name}"
        try:
            _, version = await store.commit(partial(import_api_key, user, key), actor=ROOT, scope="gateway")
            await store.confirm(version, [node for node, each in state.nodes.items() if each.service == "gateway"])
        except ChangeRejected as error:
            results.append(ImportResult(user, str(error)))
        else:
            results.append(ImportResult(user, "imported"))
    return results


def import_api_key(name: str, key: ApiKey, change: Change) -> None:
    """Adds a user whose token is the API key, with a role `scope.NAME` for each scope. Raises ChangeRejected."""
    token = Token("imported", bytes.fromhex(key.sha256), int(key.expires.timestamp()) if key.expires else 0)
    if name in change.users and token in change.users[name].tokens:
        return
    # The prefix keeps a scope such as `root` from selecting a role that has grants.
    roles = tuple("scope." + _ESCAPED_IN_ROLE.sub(lambda found: f"={ord(found[0]):02X}", each) for each in key.scopes)
    for role in roles:
        if role not in change.roles:
            change.add_role(role)
    change.add_user(name)
    change.update_user(name, roles=roles, tokens=(token,))
