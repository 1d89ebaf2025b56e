"""The console's process. It is separate from the cluster's processes so that it survives their failures.

It is usually idle, waiting for a browser (`waiting.py`). See docs/decisions/0061-console.md.

    python -m orrery.console.process DIRECTORY DESCRIPTOR
"""

import asyncio
import logging
import math
import socket
import sys
from contextlib import suppress
from functools import partial

from cluster.users.tokens import read_root_token
from net.bearer import as_internal, with_token
from net.http import ClientLimits, HttpClient, HttpConnections
from net.security.tls import TlsFiles, TlsSection
from orrery.console.access_control import AccessControl
from orrery.console.calls import PageCalls
from orrery.console.clusters import LocalCluster
from orrery.console.idle import CERTIFICATE, exec_idle_listener
from orrery.console.login import LoginFile
from orrery.console.server import LIMITS, Console
from orrery.console.sessions import Sessions
from plugin.credentials import token_from_environment
from plugin.errors import OperatorError
from plugin.local.nodes import read_console_key, read_optional_key
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.logs import configure_logs
from runtime.process import StopSignal, run_process
from runtime.real import EventLoopNet, SystemClock
from runtime.tasks import TaskScope

STOP_S_MAX = 2.0
CLIENT_LIMITS = ClientLimits(connect_s_max=1.0, reply_s_max=4.0)
POLL_INTERVAL_S = 10.0
UNUSED_S_MAX = 300.0
"""Seconds without a connection after which the console replaces itself with a minimal listener process."""


_log = logging.getLogger(__name__)


async def _serve_then_idle(directory: ClusterDirectory, listening: socket.socket, stop: StopSignal) -> None:
    try:
        await _serve_until_unused(directory, listening, stop)
    except* (OSError, ValueError, OperatorError) as errors:
        # A key or a certificate is unusable. The next connection reads them again.
        _log.error("the console cannot serve requests", extra={"reason": str(errors.exceptions[0])})
        listening.setblocking(False)
        with suppress(OSError):  # `accept` raises when no connection is pending.
            while True:
                connection, _ = listening.accept()
                connection.close()
    if not stop.is_set:
        exec_idle_listener(directory, listening)


async def _serve_until_unused(directory: ClusterDirectory, listening: socket.socket, stop: StopSignal) -> None:
    files = _tls_files(directory.require_state())
    key = read_console_key(directory)
    edit_key = read_optional_key(directory.console_edit_key)
    if not edit_key:
        _log.warning("the edit key is missing, empty or unreadable", extra={"file": str(directory.console_edit_key)})
    login = LoginFile(str(directory.console_login), key.encode())
    sessions = Sessions(directory.console_sessions)
    access = AccessControl(key, is_open=files is None, login=login, edit_key=edit_key, sessions=sessions)
    async with TaskScope("console") as scope:
        users_task = None
        state = directory.require_state()
        if state.users_keys_file:
            from orrery.console.users import ConsoleUsers  # Imported lazily: most clusters have no users.

            access.users = ConsoleUsers.for_local_cluster(directory, state, sessions)
            users_task = scope.spawn(access.users.run(), name="users")
        await serve(LocalCluster(directory), access, files, listening, stop, unused_s_max=UNUSED_S_MAX)
        if users_task is not None:
            users_task.cancel()


async def serve(
    cluster: LocalCluster,
    access: AccessControl,
    files: TlsFiles | None,
    listening: socket.socket,
    stop: StopSignal,
    *,
    unused_s_max: float = math.inf,
    client_files: TlsFiles | None = None,
) -> None:
    """Serves browsers until stopped, or until there has been no connection for `unused_s_max`."""
    client_files = client_files or files
    # Without this ALPN setting, services would negotiate HTTP/2.
    tls = client_files.client_context("http/1.1") if client_files else None
    state = cluster.directory.load()
    token = read_root_token(state.users_keys_file) if state is not None else token_from_environment()
    http = HttpClient(with_token(as_internal(EventLoopNet()), token), CLIENT_LIMITS, tls=tls)
    calls = PageCalls(access, token, tls)
    console = Console(cluster, access, http, calls)
    connections = HttpConnections(console, SystemClock(), LIMITS)
    server = await asyncio.get_running_loop().create_server(
        connections.accept,
        sock=listening.dup(),
        ssl=None if files is None else files.server_context(certificates_required=False),
    )
    history_task = asyncio.create_task(console.observer.record_history())
    try:
        unused_s = 0.0
        while not stop.is_set and unused_s < unused_s_max:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL_S):
                    await stop.wait()
            unused_s = 0.0 if len(connections) else unused_s + POLL_INTERVAL_S
    finally:
        history_task.cancel()
        server.close()
        await connections.close(0.0)
        http.close()
        calls.operator_http.close()


def _tls_files(state: ClusterState) -> TlsFiles | None:
    """Returns the console's TLS files for browsers and services, or None if the cluster does not use TLS."""
    directory = state.certificates
    if not directory:
        return None
    return TlsFiles(
        TlsSection(f"{directory}/{CERTIFICATE}.crt", f"{directory}/{CERTIFICATE}.key", f"{directory}/ca.crt")
    )


def main(directory: str, descriptor: str) -> int:
    """Serves on an inherited listening socket until stopped or idle."""
    configure_logs("console", "console")
    listening = socket.socket(fileno=int(descriptor))
    return run_process(partial(_serve_then_idle, ClusterDirectory(directory), listening), STOP_S_MAX)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
