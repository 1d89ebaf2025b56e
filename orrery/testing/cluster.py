"""The test's handle on a temporary cluster.

A controller process (`controller.py`) owns the cluster, and this module sends it requests. The test process therefore
imports only the standard library, and never forks while its own threads or event loops are running.

This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from orrery.testing.command import ClusterError, find_command, run_data_dir
from orrery.testing.connections import discard_database_connections
from orrery.testing.fault import Fault
from orrery.testing.private_network import PortConflictError, enter_private_network

if TYPE_CHECKING:
    from typing_extensions import Self

__all__ = ["Cluster", "ClusterError", "Fault"]


class Cluster:
    """A temporary cluster on loopback ports.

        with Cluster(services=["cache"], profile="standard") as cluster:
            client = redis.Redis.from_url(cluster.env["REDIS_URL"])
            cluster.kill(cluster.leader("cache"))

    Its processes and files are removed when the block ends, or when this process dies. Methods raise ClusterError.
    """

    def __init__(
        self,
        services: str | Sequence[str] | None = None,
        *,
        profile: Literal["small", "standard"] | None = None,
        settings: Mapping[str, object] | None = None,
        secure: bool = False,
        port_base: int | Literal["auto"] | None = None,
        parent_dir: str | Path | None = None,
        timeout_s: float = 60.0,
        dev: bool | None = None,
        ports: str | Mapping[str, int | Sequence[int] | bool] | None = None,
        project_dir: str | Path | None = None,
        command: str | Path | None = None,
        attach: bool = False,
    ) -> None:
        """Creates a test cluster with `orrery up`'s options and a data directory in `parent_dir` or $TMPDIR.

        An option that is None comes from the orrery.toml in `project_dir` or its parents, if `project_dir` is given.
        `command` is the name or path of the `orrery` command. With `attach`, a process under `orrery run` uses that
        cluster as it is, and leaves it running.
        """
        self._options = {
            "services": services if services is None or isinstance(services, str) else ",".join(services),
            "profile": profile,
            "settings": [f"{key}={_setting_text(value)}" for key, value in (settings or {}).items()],
            "secure": secure,
            "port_base": None if port_base in (0, "auto") else port_base,
            "parent_dir": None if parent_dir is None else str(Path(parent_dir).absolute()),
            "timeout_s": timeout_s,
            "dev": dev,
            "ports": dict(ports) if isinstance(ports, Mapping) else ports,
            "project_dir": None if project_dir is None else str(Path(project_dir).absolute()),
        }
        self._command_name = command
        self._timeout_s = timeout_s
        self._attached_dir = run_data_dir() if attach else None
        """The data directory of the enclosing `orrery run`, if this instance uses that cluster."""
        self._command: list[str] = []
        self._unset: list[str] = []
        """The patterns of the inherited variables that would send a client elsewhere."""
        self._databases: dict[str, dict[str, Any]] = {}
        """The `drivers` and Django's `vendor` of each service that runs a database server."""
        self._controller: subprocess.Popen[bytes] | None = None
        """The process that receives the requests. None while the cluster is stopped or its attachment is deferred."""
        self._prepared_controller: subprocess.Popen[bytes] | None = None
        """A controller that is importing the services, and has no cluster yet."""
        self._is_reserved = False
        """Whether the prepared controller has created the cluster, and has yet to start it."""
        self._deferred_environment: dict[str, str] | None = None
        """The environment of the controller that the first request starts, after `_attach_lazily`."""
        self._read_log: Callable[[], None] = lambda: None
        """Under `orrery explore`, the plugin's `read_log`. A node loses its request log when it exits."""
        self._owner_pid = 0
        """The process that may close the cluster, or 0 before the start."""
        self._lock = threading.Lock()
        self._request_id = 0
        self.env: dict[str, str] = {}
        """The variables that `orrery env` prints, such as REDIS_URL and AWS_ENDPOINT_URL, and the project's."""
        self.endpoints: dict[str, dict[str, str]] = {}
        """The addresses of each node by protocol: `endpoints["kv-1"]["etcd"]`."""
        self.data_dir = ""
        """The cluster's directory, for `orrery --data-dir`."""

    def __enter__(self) -> Self:
        """Starts the cluster and waits until every node is ready."""
        if self._controller is not None or self._deferred_environment is not None:
            raise ClusterError("the cluster is already running")
        self._controller, self._prepared_controller = self._prepared_controller, None
        try:
            if self._controller is not None:
                try:
                    self._request("inherit", environment=dict(os.environ), directory=_working_directory() or "/")
                except ClusterError:  # A test has killed it.
                    self.close()
                    self._is_reserved = False
            if self._controller is None:
                self._start_controller(None)
            if self._attached_dir:
                self.data_dir = self._attached_dir
                description = self._request("attach", data_dir=self.data_dir, timeout_s=self._timeout_s)
            else:
                if not self._is_reserved:
                    self.data_dir = self._request("create", **self._options)
                self._is_reserved = False
                description = self._request("up")
        except BaseException:
            self.close()
            raise
        self._set_description(description)
        return self

    def _reserve(self) -> str:
        """Sets `env` for a cluster that `__enter__` can start later. Returns a notice for the user, or an empty string.

        If another server has a fixed port, the calling thread moves into a private network.
        """
        network = None
        self._start_controller(None)
        try:
            self.data_dir = self._request("create", claims_ports=True, **self._options)
        except PortConflictError as conflict:
            self.close()
            threads = list(Path("/proc/self/task").glob("*"))  # A debugger hides its threads from `threading`.
            try:
                network = enter_private_network(conflict)
            except OSError as error:
                if len(threads) > 1 and os.geteuid() != 0:
                    raise ClusterError(
                        f"{conflict.reason}, and pytest cannot enter a private network, because a debugger or a "
                        "plugin has started a thread; start it with `orrery run -- COMMAND`"
                    ) from error
                raise ClusterError(str(error)) from error
            self._start_controller(None)
            self.data_dir = self._request("create", **self._options)
        self._set_description(self._request("reserve"))
        self._is_reserved = True
        self._prepare()
        return "" if network is None else network.notice

    def _prepare(self) -> None:
        """Starts the controller, which imports the services of the project while the caller continues."""
        if self._controller is None:
            self._start_controller(None)
        self._send("preload", {"project_dir": self._options["project_dir"]})
        self._controller, self._prepared_controller = None, self._controller

    def _adopt_controller(self, other: Cluster) -> None:
        """Takes the controller that another instance has prepared, if it has the same command."""
        is_usable = other._command_name == self._command_name and other._owner_pid == os.getpid()
        is_usable = is_usable and not other._is_reserved
        if other._prepared_controller is not None and is_usable and not self._attached_dir:
            self._prepared_controller, other._prepared_controller = other._prepared_controller, None
            self._command = other._command
            self._owner_pid = other._owner_pid
            self._request_id = other._request_id

    def _attach_lazily(self, data_dir: str, description: Mapping[str, Any]) -> Self:
        """Replaces `__enter__` for a cluster that its own controller has described. It starts no process."""
        self._owner_pid = os.getpid()
        self.data_dir = data_dir
        self._deferred_environment = dict(os.environ)
        self._set_description(description)
        return self

    def _start_controller(self, environment: Mapping[str, str] | None) -> None:
        self._command = find_command(self._command_name, self._timeout_s)
        self._owner_pid = os.getpid()
        # A session of its own lets the controller outlive a signal to the test's process group, and clean up.
        self._controller = subprocess.Popen(
            [*self._command, "_controller"],
            cwd=None if _working_directory() else "/",
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )

    def _set_description(self, description: Mapping[str, Any]) -> None:
        self.env = description["env"]
        self.endpoints = description["endpoints"]
        self._unset = description["unset"]
        self._databases = description["databases"]
        if self._attached_dir:
            self.env["ORRERY_DATA_DIR"] = self.data_dir

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kills all processes of the cluster and deletes its directory, unless it belongs to `orrery run`."""
        if os.getpid() != self._owner_pid:  # pytest-forked also tears down the session's fixtures in its children.
            return
        self._deferred_environment = None
        if self._prepared_controller is not None and not self._is_reserved:
            self._prepared_controller.kill()
        controller = self._controller or self._prepared_controller
        self._controller = None
        self._prepared_controller = None
        if controller is None:
            return
        controller.terminate()
        with suppress(BrokenPipeError):
            controller.communicate()
        if self.data_dir and not self._attached_dir and Path(self.data_dir).exists():
            # The controller was killed before it could clean up.
            subprocess.run([*self._command, "down", "--data-dir", self.data_dir], capture_output=True, check=False)
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def client_environment(self) -> dict[str, str]:
        """Returns os.environ with `env` added, and without the variables that would send a client elsewhere."""
        environment = {}
        for name, value in os.environ.items():
            is_unset = any(fnmatchcase(name, pattern) for pattern in self._unset)
            if not is_unset:
                environment[name] = value
        return {**environment, **self.env, "ORRERY_DATA_DIR": self.data_dir}

    def kill(self, *nodes: str) -> None:
        """Kills nodes with SIGKILL. With the small profile, all nodes share one process."""
        self._read_log()
        self._request("kill", nodes=nodes)

    def start(self, *nodes: str) -> None:
        """Starts killed nodes with their data, and waits until they are ready."""
        self._request("start", nodes=nodes)
        self._read_log()

    def pause(self, *nodes: str) -> None:
        """Freezes nodes with SIGSTOP. Their connections stay open, and they do not respond."""
        self._read_log()
        self._request("pause", nodes=nodes)

    def resume(self, *nodes: str) -> None:
        self._request("resume", nodes=nodes)

    def partition(self, *sides: str | Sequence[str], one_way: bool = False) -> None:
        """Cuts the links between groups of nodes; a single group is cut off from all other nodes.

        Clients still reach every node. With `one_way`, only the messages that the first group sends are dropped.
        """
        groups = [side.split(",") if isinstance(side, str) else list(side) for side in sides]
        self._request("partition", sides=groups, one_way=one_way)

    def fault(self, rule: str, *, probability: float = 1.0, seed: int | None = None) -> Fault:
        """Returns a context manager that makes the requests that match a rule fail. See docs/faults.md.

        With a `seed`, the same matching requests get the fault in each run.
        """
        return Fault(self._request, rule, probability, seed)

    def advance_clock(self, duration: str | float | timedelta) -> dict[str, list[str]]:
        """Moves the cluster's time forward, and returns when what was due has expired. See docs/clock.md.

        `duration` is a text such as "15m" or "7d", a number of seconds, or a timedelta. It needs the small profile.
        The result names the deliveries that are `pending`, and the schedules whose runs were `capped`.
        """
        if isinstance(duration, timedelta):
            duration = duration.total_seconds()
        return dict(self._request("advance_clock", duration=duration))

    def heal(self) -> None:
        """Ends partitions and fault rules, resumes paused nodes, starts killed ones, and waits until all are ready."""
        self._request("heal")
        self._read_log()

    def reset(self, *, keep: str | Sequence[str] = ()) -> None:
        """Ends all faults, and restores the data that the cluster had after the project's `[create]`.

        The services in `keep`, and those that they depend on, keep their data. Under the pytest plugin, the data of
        session fixtures is restored. Addresses and credentials stay the same. See docs/testing.md for connections.
        """
        self._read_log()
        restarted = self._request("reset", keep=keep if isinstance(keep, str) else ",".join(keep))
        self._read_log()
        self._discard_connections(restarted)

    def _discard_connections(self, restarted: Sequence[str]) -> None:
        for service, database in self._databases.items():
            if service in restarted:
                discard_database_connections(database["drivers"], database["vendor"])

    def _django_vendors(self) -> list[str]:
        return [database["vendor"] for database in self._databases.values()]

    def leader(self, service: str) -> str:
        """Returns the node that leads a replicated service, and waits for an election if necessary.

        A leader that is cut off from the majority does not count.
        """
        return str(self._request("leader", service=service))

    def status(self) -> list[dict[str, Any]]:
        """Returns the rows of `orrery status --json`."""
        return list(self._request("status"))

    def wait_for_mail(
        self, to: str | None = None, subject: str | None = None, *, query: str = "", timeout: float = 10.0
    ) -> dict[str, Any]:
        """Returns the oldest matching unread message in Mailpit's format, and marks it as read. See docs/mail.md.

        `to` is the address of any recipient, `subject` a part of the subject, and `query` a search in Mailpit's syntax.
        """
        __tracebackhide__ = True
        from orrery.testing.mail import wait_for_mail

        return wait_for_mail(self.env, to, subject, query, timeout)

    def _request(self, operation: str, **arguments: object) -> Any:
        __tracebackhide__ = True
        with self._lock:
            if self._deferred_environment is not None:
                if self._controller is None:
                    self._start_controller(self._deferred_environment)
                self._exchange("attach", {"data_dir": self.data_dir, "timeout_s": self._timeout_s})
                self._deferred_environment = None
            return self._exchange(operation, arguments)

    def _send(self, operation: str, arguments: Mapping[str, object]) -> subprocess.Popen[bytes]:
        __tracebackhide__ = True
        controller = self._controller
        if controller is None or controller.stdin is None:
            raise ClusterError("the cluster is not running; use it in a `with` block")
        self._request_id += 1
        with suppress(BrokenPipeError):
            controller.stdin.write(json.dumps([self._request_id, operation, arguments]).encode() + b"\n")
            controller.stdin.flush()
        return controller

    def _exchange(self, operation: str, arguments: Mapping[str, object]) -> Any:
        __tracebackhide__ = True
        controller = self._send(operation, arguments)
        for line in controller.stdout or ():
            request_id, error, result = json.loads(line)
            if request_id != self._request_id:
                continue  # The response to `preload`, or to a request that a test's timeout interrupted.
            if error and result and arguments.get("claims_ports"):
                raise PortConflictError(error, **result)
            if error:
                raise ClusterError(error)
            return result
        raise ClusterError(f"the cluster's controller process exited with code {controller.wait()}")


def _working_directory() -> str:
    """Returns the working directory, or an empty string if a test has deleted it."""
    try:
        return str(Path.cwd())
    except FileNotFoundError:
        return ""


def _setting_text(value: object) -> str:
    if isinstance(value, (list, tuple)):
        items = [str(item) for item in value]
        needs_quotes = any("," in item or item.endswith(" ") for item in items)
        return json.dumps(items, ensure_ascii=False) if needs_quotes else ",".join(items)
    return str(value).lower() if isinstance(value, bool) else str(value)
