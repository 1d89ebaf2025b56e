"""The credentials of commands that run next to a node of a cluster that `orrery up` did not start."""

import os

from cluster.spec import TOKEN_VARIABLE
from cluster.users.tokens import read_root_token

KEYS_FILE = "ORRERY_MEMBERSHIP__KEYS_FILE"
"""The environment variable that names the cluster's key file in containers."""
USERS_KV_PEERS = "ORRERY_USERS__KV_PEERS"
"""The environment variable that lists kv's peer ports. It is empty or unset in a cluster without users."""


def token_from_environment() -> str:
    """Returns ORRERY_TOKEN, or else the operator's token if the environment names the key of a cluster with users."""
    if token := os.environ.get(TOKEN_VARIABLE, ""):
        return token
    return read_root_token(os.environ.get(KEYS_FILE, "")) if os.environ.get(USERS_KV_PEERS) else ""
