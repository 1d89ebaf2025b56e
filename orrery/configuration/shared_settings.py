"""`--set aws.*` and `--set dev.*`: settings that apply to several services of a local cluster.

The cluster's state stores them under `aws` and `dev`, like the settings of a service. The root secret key is the
exception: it replaces the generated key in the cluster's secrets.
"""

import re
import secrets
from collections.abc import Mapping, Sequence
from typing import cast

from cluster.spec import AWS_ROOT_ACCESS_KEY, AWS_ROOT_SECRET, AWS_ROOT_SERVICE, AWS_SHARED_REGIONS, ServiceSpec
from plugin.errors import OperatorError
from plugin.local.environment import ROOT_ACCESS_KEY_SETTINGS, root_access_key, root_access_keys
from plugin.local.state import ClusterDirectory, ClusterState, write_atomically
from runtime.toml_writer import Value

AWS = "aws"
DEV = "dev"
ACCESS_KEY = "aws.root_access_key"
SECRET_KEY = "aws.root_secret_key"  # noqa: S105
REVOKED_KEYS = f"{AWS_ROOT_SERVICE}.revoked_access_keys"
"""Stored under `aws` with ACCESS_KEY, because a failed start restores the previous settings of the object store."""
ROOT_KEY_SETTINGS = dict.fromkeys(ROOT_ACCESS_KEY_SETTINGS, ACCESS_KEY) | {
    SECRET_KEY: SECRET_KEY,
    AWS_ROOT_SECRET: SECRET_KEY,
}
"""The shared setting that each of a service's own settings stands for."""
SECRET_SUFFIXES = (".password", "_secret_key", "membership.keys")
"""Name suffixes of settings whose values must not be printed."""
_is_access_key = re.compile(r"[A-Za-z0-9_.@+-]{1,128}").fullmatch
_is_secret_key = re.compile(r"(?!#)[ -~]{1,256}").fullmatch


def validate_root_key(path: str, value: str) -> None:
    """Raises ValueError for a value that clients cannot sign with, or that the secret's file cannot hold."""
    if path == ACCESS_KEY and not _is_access_key(value):
        raise ValueError("an access key ID consists of 1 to 128 letters, digits and _.@+-")
    if path == SECRET_KEY and not _is_secret_key(value):
        raise ValueError("a secret key consists of 1 to 256 printable ASCII characters, and cannot start with #")


def default_aws_settings(paths: Sequence[str]) -> dict[str, Value]:
    """Returns the changes that give the `aws` settings among `paths` the values of a new cluster."""
    defaults: dict[str, Value] = {
        ACCESS_KEY: AWS_ROOT_ACCESS_KEY,
        SECRET_KEY: secrets.token_hex(32),
        AWS_SHARED_REGIONS: False,
    }
    return {path: value for path, value in defaults.items() if path in paths}


def shared_settings(state: ClusterState, spec: ServiceSpec) -> dict[str, Value]:
    """Returns the shared settings that apply to the nodes of a service, by dotted path."""
    settings: dict[str, Value] = {}
    if state.dev:
        settings |= state.settings.get(DEV, {})
    aws_settings = state.settings.get(AWS, {})
    access_key = aws_settings.get(ACCESS_KEY)
    if access_key and AWS_ROOT_SECRET in spec.secrets:
        section = spec.secret_file_setting(AWS_ROOT_SECRET).partition(".")[0]
        settings[f"{section}.root_access_key"] = access_key
    has_aws_section = spec.name != AWS_ROOT_SERVICE and AWS_ROOT_SECRET in spec.secrets
    if has_aws_section and AWS_SHARED_REGIONS in aws_settings:
        settings[AWS_SHARED_REGIONS] = aws_settings[AWS_SHARED_REGIONS]
    revoked = aws_settings.get(REVOKED_KEYS)
    if revoked and spec.name == AWS_ROOT_SERVICE:
        settings[REVOKED_KEYS] = revoked
    return settings


def merge_shared_settings(
    directory: ClusterDirectory, state: ClusterState, changes: Mapping[str, Mapping[str, Value]], *, is_running: bool
) -> None:
    """Adds the shared settings in `changes` to the state, and stores a root secret key. Raises OperatorError."""
    if DEV in changes:
        state.settings[DEV] = {**state.settings.get(DEV, {}), **changes[DEV]}
    aws_changes = changes.get(AWS, {})
    if AWS_SHARED_REGIONS in aws_changes:
        state.settings.setdefault(AWS, {})[AWS_SHARED_REGIONS] = aws_changes[AWS_SHARED_REGIONS]
    secret_file = directory.secrets / AWS_ROOT_SECRET
    current_secret = ""
    if aws_changes and secret_file.exists():
        current_secret = secret_file.read_text(encoding="utf-8").strip()
    new_id = str(aws_changes.get(ACCESS_KEY, ""))
    new_secret = str(aws_changes.get(SECRET_KEY, current_secret))
    other_ids = root_access_keys(state) - {new_id} if new_id else set()
    changes_id = bool(other_ids)
    changes_secret = new_secret != current_secret
    if is_running and current_secret and (changes_id or changes_secret):
        # During a rolling restart, the nodes would disagree about the keys.
        raise OperatorError("--set: the root keys cannot change while the cluster runs; run `orrery down` first")
    if changes_id and any(directory.root.glob(f"data/{AWS_ROOT_SERVICE}-*/*")):  # It has stored the previous keys.
        _revoke_previous_keys(state, new_id)
    if new_id:
        _remove_access_keys(state)
        state.settings.setdefault(AWS, {})[ACCESS_KEY] = new_id
    if changes_secret:
        directory.secrets.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(secret_file, f"{new_secret}\n")


def _revoke_previous_keys(state: ClusterState, new_id: str) -> None:
    """Adds the current and the default root access key to the revoked ones, and removes `new_id` from them."""
    revoked = {root_access_key(state, AWS_ROOT_SERVICE), AWS_ROOT_ACCESS_KEY}
    for settings in state.settings.values():
        revoked.update(cast("list[str]", settings.pop(REVOKED_KEYS, [])))
    state.settings.setdefault(AWS, {})[REVOKED_KEYS] = sorted(revoked - {new_id})


def _remove_access_keys(state: ClusterState) -> None:
    for settings in state.settings.values():
        for path in ROOT_ACCESS_KEY_SETTINGS:
            settings.pop(path, None)
