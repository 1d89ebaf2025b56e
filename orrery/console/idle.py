"""Replaces the unused console with a small process that holds its socket until a browser connects."""

import os
import socket
import sys
from pathlib import Path

from plugin.local.state import ClusterDirectory

CERTIFICATE = "console"


def open_listening_socket(host: str, port: int) -> socket.socket:
    """Returns the console's listening socket. Raises OSError."""
    return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET, backlog=64)


def exec_idle_listener(directory: ClusterDirectory, listening: socket.socket) -> None:
    """Replaces this process with a minimal listener that restarts the console when a browser connects."""
    listening.set_inheritable(True)
    descriptor = str(listening.fileno())
    files = map(str, (directory.state_file, directory.console_targets_path, directory.console_history))
    console = [sys.executable, "-m", "orrery.console.process", str(directory.root), descriptor]
    waiting = str(Path(__file__).with_name("waiting.py"))
    os.execv(sys.executable, [sys.executable, "-I", "-S", waiting, descriptor, *files, *console])  # noqa: S606
