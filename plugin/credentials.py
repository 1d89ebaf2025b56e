"""The credentials that commands take from the environment, as they do next to a node in a container."""

import os

from cluster.spec import TOKEN_VARIABLE
from cluster.users.tokens import CLUSTER_PREFIX, read_root_token
from runtime.terminal import print_error

KEYS_FILE = "ORRERY_MEMBERSHIP__KEYS_FILE"
"""The environment variable that names the cluster's key file in containers."""
USERS_KV_PEERS = "ORRERY_USERS__KV_PEERS"
"""The environment variable that lists kv's peer ports. It is empty or unset in a cluster without users."""


def user_token() -> str:
    """Returns ORRERY_TOKEN, unless it is an operator's token, which `orrery env` of any cluster may have exported."""
    token = os.environ.get(TOKEN_VARIABLE, "")
    return "" if token.startswith(CLUSTER_PREFIX) else token


def local_cluster_token(keys_file: str) -> str:
    """Returns a command's token for a local cluster: a user's, or else the operator's. It is empty without users."""
    return (user_token() or read_root_token(keys_file)) if keys_file else ""


def warn_if_user_token_is_ignored() -> None:
    """Prints a warning if a user's token is set. Commands call it before they use the operator's credentials."""
    if user_token():
        print_error(f"warning: this command ignores {TOKEN_VARIABLE}, and has the operator's permissions")


def token_from_environment() -> str:
    """Returns ORRERY_TOKEN, or else the operator's token if the environment names the key of a cluster with users."""
    if token := os.environ.get(TOKEN_VARIABLE, ""):
        return token
    return read_root_token(os.environ.get(KEYS_FILE, "")) if os.environ.get(USERS_KV_PEERS) else ""
