"""The state to which a reset returns a temporary cluster: its checkpoint, its members, and the files that it reads."""

import glob
import json
import shutil
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from orrery.snapshots.checkpoints import checkpoint_path, save_checkpoint
from orrery.snapshots.files import failure_path
from orrery.snapshots.store import START, name_start_checkpoint
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState, NodeState


def save_starting_state(directory: ClusterDirectory, state: ClusterState) -> None:
    """Makes the running cluster's data the checkpoint START. If it cannot be copied, only its restore fails.

    Raises OSError.
    """
    failure = failure_path(directory, START)
    failure.unlink(missing_ok=True)
    try:
        save_checkpoint(directory, state, START, state.services)
    except (OperatorError, OSError) as error:
        shutil.rmtree(failure.parent, ignore_errors=True)
        failure.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        failure.write_text(str(error))
    saved = _saved_secrets(directory)
    shutil.rmtree(saved, ignore_errors=True)
    saved.mkdir(mode=0o700)
    for name in _secret_files(state.services):
        with suppress(FileNotFoundError):
            shutil.copy(directory.secrets / name, saved / name)
    members = {name: node.service for name, node in state.nodes.items()}
    _saved_members(directory).write_text(json.dumps(members))
    name_start_checkpoint(directory)


def with_starting_members(directory: ClusterDirectory, state: ClusterState) -> ClusterState:
    """Returns the state with the members that the checkpoint's Raft groups have. Services that are newer stay."""
    members = json.loads(_saved_members(directory).read_text())
    nodes = {name: state.nodes.get(name) or NodeState(service) for name, service in members.items()}
    nodes |= {name: node for name, node in state.nodes.items() if node.service not in members.values()}
    return replace(state, nodes=nodes)


def restore_secret_files(directory: ClusterDirectory, services: Collection[str]) -> None:
    """Undoes the changes of secrets that are not in a data directory, such as the gateway's API keys."""
    for name in _secret_files(services):
        (directory.secrets / name).unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            shutil.copy(_saved_secrets(directory) / name, directory.secrets / name)


def needs_new_processes(directory: ClusterDirectory, initial: ClusterState, current: ClusterState) -> bool:
    """Returns whether a test has changed more than data: nodes, their links, their settings or their files."""
    if current.profile != "small" or current.cuts or not next(iter(current.nodes.values())).is_active:
        return True
    if current.nodes.keys() != initial.nodes.keys() or current.settings != initial.settings:
        return True
    if any(directory.space_limit_path(name).exists() for name in current.nodes):
        return True
    started_wall_s = min(node.started_wall_s for node in current.nodes.values())
    read_wall_s = max(started_wall_s, _saved_secrets(directory).stat().st_mtime)
    paths = [directory.secrets / name for name in _secret_files(current.services)]
    for pattern in _named_files(current):
        paths += map(Path, [pattern, *glob.glob(pattern)])  # noqa: PTH207 - the pattern is absolute
    return any(path.is_file() and path.stat().st_ctime >= read_wall_s for path in paths)


def _saved_secrets(directory: ClusterDirectory) -> Path:
    return checkpoint_path(directory, START) / "secrets"


def _saved_members(directory: ClusterDirectory) -> Path:
    return checkpoint_path(directory, START) / "members.json"


def _secret_files(services: Collection[str]) -> list[str]:
    return [name for service in services for name in SERVICES[service].secret_files]


def _named_files(state: ClusterState) -> list[str]:
    """Returns the absolute paths and patterns among the settings."""
    items: list[object] = []
    for settings in state.settings.values():
        for value in settings.values():
            items += value if isinstance(value, list | tuple) else [value]
    return [item for item in items if isinstance(item, str) and item.startswith("/")]
