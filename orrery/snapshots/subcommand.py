"""Runs `orrery snapshot` for an HTTP request of the snapshot API or the console.

A restore can stop the node that has received the request. The node therefore starts this module as a detached process,
with the client's socket as its standard output, and that process sends the response:

    python -m orrery.snapshots.subcommand DIRECTORY ACTION NAME
"""

import socket
import subprocess
import sys
import time
from contextlib import suppress
from typing import Literal, TypeAlias, cast

from net.http import HttpError, Response, text_error_response
from net.http.writer import encode_head
from orrery.snapshots.store import UnknownSnapshot, require_snapshot_path, snapshot_path
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

Action: TypeAlias = Literal["save", "restore", "delete"]


def check_name(directory: ClusterDirectory, action: Action, name: str) -> None:
    """Raises HttpError if a name is invalid, or if the action needs a snapshot that does not exist."""
    try:
        if action == "save":
            snapshot_path(directory, name)
        else:
            require_snapshot_path(directory, name)
    except OperatorError as error:
        raise HttpError(404 if isinstance(error, UnknownSnapshot) else 400, str(error)) from error


def run_action(directory: ClusterDirectory, action: Action, name: str) -> Response:
    """Runs the command for a checked name, and blocks until it ends. Returns its JSON output or its error."""
    command = [sys.executable, "-m", "orrery.main", "snapshot", action, name]
    command += ["--json", "--data-dir", str(directory.root)]
    if action == "restore":
        command.append("--yes")
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode == 0:
        return Response(200, done.stdout, "application/json")
    message = done.stderr.decode(errors="replace").strip().removeprefix("orrery: ")
    message = message or f"`orrery snapshot {action}` exited with code {done.returncode}"
    is_usage_error = done.returncode == 2
    return text_error_response(HttpError(400 if is_usage_error else 500, message))


def start_responder(directory: ClusterDirectory, action: Action, name: str, client: int) -> "subprocess.Popen[bytes]":
    """Starts a process that calls `run_action`, and sends the response to the socket `client`. Raises OSError."""
    command = [sys.executable, "-m", "orrery.snapshots.subcommand", str(directory.root), action, name]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=client, start_new_session=True)


def main(root: str, action: str, name: str) -> None:
    """Runs an action, and sends the response to the socket that is the standard output."""
    response = run_action(ClusterDirectory(root), cast("Action", action), name)
    assert isinstance(response.body, bytes)
    head = encode_head(response, time.time(), length=len(response.body), chunked=False, close=True)
    with socket.socket(fileno=sys.stdout.fileno()) as client, suppress(OSError):  # The client may have disconnected.
        client.setblocking(True)
        client.sendall(head + response.body)


if __name__ == "__main__":
    main(*sys.argv[1:])
