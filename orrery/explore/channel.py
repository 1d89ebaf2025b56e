"""Orrery's end of the socket to the pytest plugin, and the environment that loads the plugin.

Messages are lines of JSON. The plugin sends these events, and waits for a response to those with a star:

    hello*         pytest has started, with these arguments. The response has the mode, `explore` or `replay`.
    collected*     the tests are known. The response names the tests to run, and whether to fork for them.
    test-start     a test's setup starts, in the process `pid`.
    describe*      in a fork, Orrery's fixtures need the cluster's variables and addresses.
    controller*    in a fork, they send an operation to the cluster's controller, such as a reset.
    read-log*      the test is about to end nodes, or has started some.
    time-limit     pytest-timeout has a limit for the test, or the test asserts one.
    body-start*    the fixtures are ready. Rules take effect. The response can ask for an experiment with one call.
    experiment*    a step of that experiment; see `orrery.explore.interruptions.experiment`.
    origin         under a rule that names a function, a socket's sender has changed.
    sender*        the function that the rule names is about to send for the first time. The rule takes effect.
    thread-error   an exception has ended a thread.
    body-end*      the test's function has returned or raised. Rules end.
    failure, skip  a phase of the test has failed, or was skipped.
    test-end       the teardown is over.
    exited*        the fork has exited. The response is the same as for `collected`.

A replay has only `hello`, `time-limit`, `body-start` and `body-end`, and sends `debugger` when pdb starts.
"""

import json
import os
import select
import shutil
import socket
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeAlias

from orrery.explore.pytest_plugin.connection import PACKAGE, SOCKET_VARIABLE

SOCKET_PATH_BYTES_MAX = 100

Message: TypeAlias = dict[str, Any]


class PluginConnection:
    """The connection from one pytest process and its forks."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._pending = bytearray()

    def receive(self, timeout_s: float | None) -> Message | None:
        """Returns the next message, or None after the timeout. Raises EOFError."""
        while (end := self._pending.find(b"\n")) < 0:
            readable, _, _ = select.select([self._socket], [], [], timeout_s)
            if not readable:
                return None
            try:
                part = self._socket.recv(1 << 16)
            except OSError:
                part = b""
            if not part:
                raise EOFError
            self._pending += part
        line = self._pending[:end]
        del self._pending[: end + 1]
        try:
            return dict(json.loads(line))
        except ValueError as error:  # A process has died in the middle of a message.
            raise EOFError from error

    def send(self, **fields: object) -> None:
        """Sends a response. If pytest has exited, the next `receive` reports it."""
        with suppress(OSError):
            self._socket.sendall(json.dumps(fields).encode() + b"\n")

    def close(self) -> None:
        self._socket.close()


class PluginListener:
    """The socket to which the plugin connects. Only its owner can enter the directory."""

    def __init__(self, data_dir: str) -> None:
        """Listens in a temporary cluster's directory, which the controller deletes even if this process is killed."""
        fits = len(os.fsencode(data_dir)) + len("/tmp12345678/socket") <= SOCKET_PATH_BYTES_MAX  # noqa: S108
        is_usable = fits and os.pathsep not in data_dir  # The directory becomes an entry of PYTHONPATH.
        self._directory = tempfile.mkdtemp(dir=data_dir if is_usable else "/tmp")  # noqa: S108
        self._path = f"{self._directory}/socket"
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.bind(self._path)
        self._socket.listen()
        self._import_dir = f"{self._path}.d"
        """The directory from which pytest imports the plugin. It contains only a link to the plugin's package."""
        Path(self._import_dir).mkdir()
        plugin_source = Path(__file__).resolve().with_name("pytest_plugin")
        Path(self._import_dir, PACKAGE).symlink_to(plugin_source)

    def variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Returns the variables that make pytest load the plugin."""
        plugins = (environment.get("PYTEST_PLUGINS"), f"{PACKAGE}.hooks")
        import_paths = (environment.get("PYTHONPATH"), self._import_dir)
        return {
            SOCKET_VARIABLE: self._path,
            "PYTEST_PLUGINS": ",".join(filter(None, plugins)),
            "PYTHONPATH": os.pathsep.join(filter(None, import_paths)),
        }

    def accept(self, timeout_s: float | None) -> PluginConnection | None:
        """Returns the next connection, or None after the timeout."""
        readable, _, _ = select.select([self._socket], [], [], timeout_s)
        if not readable:
            return None
        connection, _ = self._socket.accept()
        return PluginConnection(connection)

    def close(self) -> None:
        self._socket.close()
        shutil.rmtree(self._directory, ignore_errors=True)
