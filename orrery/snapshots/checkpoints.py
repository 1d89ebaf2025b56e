"""Saves and restores checkpoints: copies of the nodes' files, with savepoints of the same name.

Snapshots, the fixtures' reset and `orrery explore` all use them. The functions raise OperatorError or OSError.
Decision: docs/decisions/0241-snapshots.md.
"""

import shutil
import signal
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress

import msgspec

from cluster.clock.offset_file import FILE as OFFSET_FILE
from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.users.tokens import read_root_token
from orrery.cli.up import REGISTERED_S_MAX, wait_until_registered
from orrery.snapshots import files
from orrery.snapshots.files import checkpoint_path
from orrery.snapshots.messages import NOT_RESTORED, RELEASE_PATH, RESTORE_PATH, SET_PATH, SavepointRequest
from orrery.supervision import processes
from orrery.supervision.supervisor import ProgressCallback, Supervisor
from plugin.admin_client import Unreachable, admin_request
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.liveness import is_alive, is_process_suspended
from plugin.local.mirror import mirror
from plugin.local.nodes import resolve_node
from plugin.local.state import ClusterDirectory, ClusterState

__all__ = [
    "checkpoint_path",
    "delete_checkpoint",
    "restore_checkpoint",
    "restore_services",
    "save_checkpoint",
    "set_savepoints",
]

RESPONSE_S_MAX = 3600.0
"""The time for a node to copy a checkpoint's files, however large they are."""
_PAUSE_POLL_S = 0.0005


def set_savepoints(directory: ClusterDirectory, state: ClusterState, checkpoint_id: str) -> None:
    """Sets a savepoint in each service, if the cluster runs in one process."""
    _call_live_cluster(directory, state, SET_PATH, SavepointRequest(dict.fromkeys(state.services, checkpoint_id)))


def save_checkpoint(
    directory: ClusterDirectory, state: ClusterState, checkpoint_id: str, services: Collection[str]
) -> None:
    """Adds services of a running cluster to a checkpoint, or replaces them in it. Their connections stay open."""
    path = checkpoint_path(directory, checkpoint_id)
    files.require_space_to_save(directory, state, path)
    _call_live_cluster(directory, state, SET_PATH, SavepointRequest(dict.fromkeys(services, checkpoint_id)))
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    remaining = {name for name, node in state.nodes.items() if node.service in services}
    for service in services_with_module("operations.template"):
        if service in services:
            copies = {name: path / name for name, node in state.nodes.items() if node.service == service}
            variables = client_variables_with_secrets(directory, state)
            import_service_module(service, "operations.template").save_template(directory, variables, copies)
            for name, copy in copies.items():
                copy.mkdir(mode=0o700, exist_ok=True)  # That of a replica stays empty.
                (copy / OFFSET_FILE).unlink(missing_ok=True)
                with suppress(FileNotFoundError):
                    shutil.copy(directory.data_path(name) / OFFSET_FILE, copy / OFFSET_FILE)
            remaining -= copies.keys()
    with _paused(state, remaining):  # The copy is then what a crash would leave.
        for name in remaining:
            mirror(directory.data_path(name), path / name)


def delete_checkpoint(directory: ClusterDirectory, state: ClusterState, checkpoint_id: str) -> None:
    """Deletes a checkpoint's files and savepoints, as far as they exist."""
    shutil.rmtree(checkpoint_path(directory, checkpoint_id), ignore_errors=True)
    _call_live_cluster(directory, state, RELEASE_PATH, SavepointRequest(dict.fromkeys(state.services, checkpoint_id)))


def restore_checkpoint(
    directory: ClusterDirectory, checkpoint_id: str, keep: Collection[str] = (), fallback: str = ""
) -> None:
    """Restores all services but those in `keep`, and waits until the cluster is ready.

    If the restore fails or is killed, they get the checkpoint `fallback` instead.
    """
    with directory.locked_state() as state:
        services = [service for service in state.services if service not in keep]
        sources = dict.fromkeys(services, checkpoint_id)
        request = SavepointRequest(sources, dict.fromkeys(services, fallback) if fallback else None)
        restore_services(Supervisor(directory), state, request, lambda *_: None)


def restore_services(
    supervisor: Supervisor, state: ClusterState, request: SavepointRequest, report: ProgressCallback
) -> list[str]:
    """Restores each service from its checkpoint, and returns those that were restarted. It needs the cluster's lock."""
    directory = supervisor.directory
    if not state.cuts:
        with suppress(_NeedsRestart):
            response = _call_live_cluster(directory, state, RESTORE_PATH, request)
            if response is not None:
                return msgspec.json.decode(response, type=list[str])
    checkpoint_ids = set(request.sources.values())
    files.require_free_space(directory, sum(files.measure_bytes(directory, each) for each in checkpoint_ids))
    try:
        _restart_with_files(supervisor, state, request.sources, request.fallback or request.sources, report)
    except (OperatorError, OSError) as error:
        if request.fallback is None:
            raise
        _restart_with_files(supervisor, state, request.fallback, request.fallback, report)
        raise OperatorError(f"{error}\nThe cluster has its earlier data again.") from error
    return state.services


def _restart_with_files(
    supervisor: Supervisor,
    state: ClusterState,
    sources: Mapping[str, str],
    fallback: Mapping[str, str],
    report: ProgressCallback,
) -> None:
    directory = supervisor.directory
    if directory.requests_file.exists():
        from orrery.requests.saved_log import flush_requests

        flush_requests(directory)
    if not supervisor.kill_all(state):
        raise OperatorError("a server of the cluster was killed, but has not exited yet; try again")
    files.write_marker(directory, fallback)
    files.restore_files(directory, state, sources)
    files.remove_marker(directory)
    supervisor.start_all(state, report)
    # The gateway routes only to registered nodes. In one process, it starts after they have registered.
    if state.profile != "small":
        wait_until_registered(directory, state, REGISTERED_S_MAX)


class _NeedsRestart(OperatorError):
    """The cluster's process has died during a request, or cannot finish a restore."""


def _call_live_cluster(
    directory: ClusterDirectory, state: ClusterState, path: str, request: SavepointRequest
) -> bytes | None:
    """Returns the response's body, or None unless the cluster is running in one process."""
    name, process = next(iter(state.nodes.items()))
    if state.profile != "small" or not process.is_active:
        return None
    node = resolve_node(state, name)
    try:
        response = admin_request(
            node.host,
            node.ports["admin"],
            path,
            RESPONSE_S_MAX,
            tls=node.client_certificate,
            token=read_root_token(str(directory.membership_keys)),
            method="POST",
            body=msgspec.json.encode(request),
        )
    except Unreachable as error:
        raise _NeedsRestart(f"{name} does not respond: {error}; see `orrery status`") from error
    if response.status == 404:
        raise OperatorError("an earlier release has started the cluster; run `orrery down` and `orrery up`")
    if response.status != 200:
        error_type = _NeedsRestart if response.status == NOT_RESTORED else OperatorError
        raise error_type(response.body.decode(errors="replace").strip())
    return response.body


@contextmanager
def _paused(state: ClusterState, names: Collection[str]) -> Iterator[None]:
    running = {(node.pid, node.start) for name, node in state.nodes.items() if name in names}
    try:
        for pid, start in running:
            processes.send_signal(pid, start, signal.SIGSTOP)
        for pid, start in running:
            while pid and is_alive(pid, start) and not is_process_suspended(pid):
                time.sleep(_PAUSE_POLL_S)
        yield
    finally:
        for pid, start in running:
            processes.send_signal(pid, start, signal.SIGCONT)
