"""Starts and calls the controller (`orrery.testing.controller`) of `orrery run` and `orrery explore`."""

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import IO, Any

from orrery.cli.command_parser import CONTROLLER
from orrery.project.private_hosts import NO_NAMESPACE, cover_hosts_file, read_host_names
from orrery.testing.namespaces import MountNamespace
from orrery.testing.private_network import PortConflictError, enter_private_network
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.terminal import print_error


class ControllerProcess:
    """The owner's handle on a controller, which deletes its cluster even if the owner is killed."""

    def __init__(self, log: IO[bytes] | None = None, project_dir: str = ".") -> None:
        """Starts the process. Its messages and those of seed steps go to `log`, or to standard error.

        If the project has `[hosts]`, the calling thread enters a mount namespace. That thread must also start the
        cluster and its commands.
        """
        self.data_dir = ""
        self.notices: list[str] = []
        """The messages about the private network, and about names in `[hosts]`. They also go to `log`."""
        self._log = log
        self._project_dir = project_dir
        self._host_names = read_host_names(Path(project_dir))
        self._namespace: MountNamespace | None = None
        if self._host_names:
            with suppress(OSError):
                self._namespace = MountNamespace()
        self._process = self._start_process()

    def _start_process(self) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "orrery.main", CONTROLLER],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            start_new_session=True,
        )

    def start_cluster(
        self,
        *,
        port_base: int | str | None,
        timeout: float,
        console: bool = False,
        saves_requests: bool = False,
        **options: object,
    ) -> dict[str, str]:
        """Starts a cluster with the options of `add_cluster_arguments`, and returns the environment for commands.

        If another server has a fixed port, the calling thread moves into a private network.
        """
        options["port_base"] = None if port_base == "auto" else port_base
        options |= {"timeout_s": timeout, "project_dir": self._project_dir, "has_command": True}
        network = None
        try:
            self.data_dir = self.request("create", claims_ports=True, **options)
        except PortConflictError as conflict:
            self.close()
            try:
                network = enter_private_network(conflict)
            except OSError as error:
                raise OperatorError(str(error), code=2) from error
            if network is not None:
                self.notices.append(network.notice)
                if self._log is None:
                    print_error(network.notice)
            self._process = self._start_process()
            self.data_dir = self.request("create", **options)
        if self._host_names:
            self._add_host_names()
        if saves_requests:
            ClusterDirectory(self.data_dir).requests_file.touch(0o600)
        self.request("up")
        if console:
            url = self.request("start_console")
            if network is not None:
                url = network.publish(url)
            print(f"Console: {url}", file=sys.stderr, flush=True)
        return dict(self.request("prepare_command"))

    def _add_host_names(self) -> None:
        if self._namespace is None:
            problems = dict.fromkeys(self._host_names, NO_NAMESPACE)
        else:
            addresses, problems = self.request("assign_host_addresses")
            problems |= cover_hosts_file(self._namespace, addresses, Path(self.data_dir, "hosts"))
        if problems:
            self.notices += self.request("warn_about_hosts", problems=problems).splitlines()

    def notify(self, operation: str, **arguments: object) -> None:
        """Sends a request whose response is ignored."""
        self._send(0, operation, arguments)

    def request(self, operation: str, **arguments: object) -> Any:
        """Sends a request and returns its result. Raises OperatorError."""
        self._send(1, operation, arguments)
        for line in self._process.stdout or ():
            request_id, error, result = json.loads(line)
            if request_id and error and result and arguments.get("claims_ports"):
                raise PortConflictError(error, **result)
            if request_id and error:
                raise OperatorError(error, code=2 if operation == "create" else 1)
            if request_id:
                return result
        raise OperatorError(f"the cluster's controller process exited with code {self._process.wait()}")

    def _send(self, request_id: int, operation: str, arguments: Mapping[str, object]) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps([request_id, operation, arguments]).encode() + b"\n")
            self._process.stdin.flush()

    def interrupt(self) -> None:
        """Starts the deletion of the cluster, which fails the current request. Any thread may call it."""
        self._process.terminate()

    def close(self) -> None:
        """Waits until the cluster is deleted."""
        self._process.terminate()
        with suppress(BrokenPipeError):
            self._process.communicate()
        if self.data_dir and Path(self.data_dir).exists():  # The controller was killed.
            from orrery.cli.commands import down

            with redirect_stdout(sys.stderr):
                down(ClusterDirectory(self.data_dir))
            shutil.rmtree(self.data_dir, ignore_errors=True)
