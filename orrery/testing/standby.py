"""The controller's side of the standby processes, which make a reset fast. See `standby_process.py`.

After a short test that used one service, the standby starts only that service and its dependencies. The others start at
their first connection. A reset starts new nodes instead if a test has killed or partitioned a node, or has changed a
key or a file that a setting names. There is no standby if a node contacts another server when it starts.
"""

import glob
import os
import select
import shutil
import signal
import socket
import tempfile
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from cluster.presence.presence import REGISTRY
from orrery.addresses.standard_ports import require_standard_ports_held
from orrery.supervision import layout
from orrery.supervision.owned_files import STANDBY
from orrery.supervision.supervisor import POLL_S, Supervisor
from orrery.testing.standby_process import (
    LOG,
    SERVING,
    SERVING_ALL,
    START_ALL,
    STARTED,
    TAKE_OVER,
    VISIBLE_EXIT_CODE,
    StandbyProcess,
)
from plugin.local.liveness import is_process_suspended
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState

SHORT_TEST_S = 1.0
"""If more seconds than this pass between two resets, the standby starts all services, not only the used ones."""


class _Standby:
    """One process, before and after its takeover."""

    def __init__(self, supervisor: Supervisor, state: ClusterState, first: Collection[str]) -> None:
        directory = supervisor.directory
        nodes = cluster_nodes(state)
        parent = directory.root / "config" / STANDBY
        parent.mkdir(exist_ok=True)
        folder = Path(tempfile.mkdtemp(prefix="", dir=parent))
        self.folder = folder
        self.first = first
        """The services that start in advance. The others start on demand."""
        self._received = b""
        self._channel, other = socket.socketpair()
        with other:
            self.process = supervisor.fork(
                lambda: StandbyProcess(directory, nodes, folder, first).main(), folder / LOG, other.fileno()
            )

    def send(self, *commands: str) -> None:
        with suppress(OSError):  # `wait_for` notices that the process has exited.
            self._channel.sendall("".join(f"{command}\n" for command in commands).encode())

    def wait_for(self, report: str, timeout_s: float, check: Callable[[], None]) -> bool:
        """Returns whether the report arrives before the process exits or is paused."""
        deadline_s = time.monotonic() + timeout_s
        while report not in self._reports():
            check()
            is_running = self._receive(POLL_S)
            if not is_running or time.monotonic() > deadline_s or is_process_suspended(self.process.pid):
                return False
        return True

    def used_services(self) -> set[str]:
        self._receive(0)
        return self._reports() - {SERVING, STARTED, SERVING_ALL}

    def close(self) -> None:
        """Kills the process, and deletes what only it uses."""
        if self.process.poll() is None:
            os.kill(self.process.pid, signal.SIGKILL)
            self.process.wait()
        self._channel.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _reports(self) -> set[str]:
        *complete_lines, _ = self._received.decode().split("\n")
        return set(complete_lines)

    def _receive(self, timeout_s: float) -> bool:
        """Returns False if the process has exited."""
        readable, _, _ = select.select([self._channel], [], [], timeout_s)
        if not readable:
            return True
        data = b""
        with suppress(OSError):
            data = self._channel.recv(65536)
        self._received += data
        return bool(data)


class Standbys:
    """Keeps a process ready for the next reset of a cluster with the small profile."""

    def __init__(
        self, supervisor: Supervisor, state: ClusterState, timeout_s: float, check: Callable[[], None]
    ) -> None:
        """`check` is called periodically during waits, and may raise an exception."""
        self._supervisor = supervisor
        self._state = state
        self._timeout_s = timeout_s
        self._check = check
        self._is_possible = state.profile == "small" and state.host == layout.HOST and not state.ports_are_public
        """Whether the cluster's configuration allows a standby. False after one has exited with VISIBLE_EXIT_CODE."""
        self._is_wanted = True
        """False if the last reset had to preserve data that a standby cannot have."""
        self._waiting: _Standby | None = None
        """The standby that is prepared for the next reset."""
        self._serving: _Standby | None = None
        """The standby that took over at the last reset, or None if the nodes had an ordinary start."""
        self._input_versions: object = None
        """The versions of the files that a standby reads, as of the end of the last reset. None during a reset."""
        self._needed: Collection[str] = state.services
        """The services for which a reset waits."""
        self._last_reset_s = 0.0

    def prepare(self) -> None:
        """Starts a standby if the cluster has been reset before. It does not wait."""
        has_been_reset = self._input_versions is not None
        if self._is_possible and self._is_wanted and has_been_reset and self._waiting is None:
            with suppress(OSError):  # The next reset works without it.
                self._waiting = _Standby(self._supervisor, self._state, self._needed)

    def begin_reset(self, with_data: Collection[str]) -> None:
        """Records what the test has used, and discards a standby that may have read a file that the test changed.

        `with_data` are the services that do not start empty. In a standby, only external servers can have data.
        """
        self._is_wanted = all(SERVICES[service].external for service in with_data)
        if not self._is_wanted:
            self.close()
        if self._serving is None or time.monotonic() - self._last_reset_s > SHORT_TEST_S:
            self._needed = self._state.services
        elif used := self._serving.used_services():
            self._needed = _services_to_start(self._state, used)
        if self._waiting is not None and self._input_versions != _stat_inputs(self._supervisor.directory, self._state):
            self.close()
        self._input_versions = None

    def take_over(self) -> bool:
        """Lets the standby serve in place of the killed nodes. Returns False if they need an ordinary start."""
        if self._serving is not None:
            self._serving.close()
        standby = self._waiting
        self._serving = standby
        self._waiting = None
        if standby is None:
            return False
        self._supervisor.record(self._state, list(self._state.nodes), standby.process)
        self._supervisor.save_processes(self._state)
        needed = set(self._needed)
        has_started_needed = needed <= set(standby.first)
        needs_all = needed == set(self._state.services) or not has_started_needed
        if needs_all:
            standby.send(TAKE_OVER, START_ALL)
            expected_report = SERVING_ALL
        else:
            standby.send(TAKE_OVER)
            expected_report = SERVING
        if standby.wait_for(expected_report, self._timeout_s, self._check):
            require_standard_ports_held(self._supervisor.directory, self._state)
            return True
        standby.close()
        self._supervisor.wait_for_servers(self._state, list(self._state.nodes))
        self._serving = None
        self._is_possible = standby.process.returncode != VISIBLE_EXIT_CODE
        return False

    def end_reset(self) -> None:
        """Records that the nodes have started. Later changes of their files, even by seed steps, are a test's."""
        self._input_versions = _stat_inputs(self._supervisor.directory, self._state)
        self._last_reset_s = time.monotonic()

    def start_all(self) -> None:
        """Waits until the services that start on demand are ready, because admin requests have short timeouts."""
        if self._serving is not None:
            self._serving.send(START_ALL)
            self._serving.wait_for(STARTED, self._timeout_s, self._check)

    def close(self) -> None:
        """Ends the standby that has not taken over."""
        if self._waiting is not None:
            self._waiting.close()
            self._waiting = None


def _services_to_start(state: ClusterState, used: Collection[str]) -> Collection[str]:
    """Returns the used service with its dependencies if these work without the others, and otherwise all services.

    Two services can find each other through gossip, which needs all. So do users, traces and health pages.
    """
    all_services = state.services
    setting_names = [name for settings in state.settings.values() for name in settings]
    has_shared_ports = state.ports is not None or bool(state.container_ports)
    has_other_ports = has_shared_ports or any("listen" in name for name in setting_names)
    if has_other_ports or state.dev or state.users_keys_file:
        return all_services
    if _named_files(state):  # A later start could read what the test has written to them.
        return all_services
    if any(SERVICES[service].external or SERVICES[service].observes_others for service in all_services):
        return all_services
    for service in set(used) & set(all_services):
        needed = layout.services_with_dependencies([service], state.profile)
        if set(used) <= set(needed) and REGISTRY not in needed:
            return needed
    return all_services


def _stat_inputs(directory: ClusterDirectory, state: ClusterState) -> list[object]:
    """Returns the versions of the files from which a standby could have taken a test's settings, keys or faults."""
    paths = [directory.state_file, directory.secrets, *sorted(directory.secrets.rglob("*"))]
    for name in state.nodes:
        paths += [directory.config_path(name), directory.partition_rules_path(name), directory.space_limit_path(name)]
    for pattern in _named_files(state):
        paths += map(Path, [pattern, *sorted(glob.glob(pattern))])  # noqa: PTH207 - the pattern is absolute
    return [_version(path) for path in paths]


def _named_files(state: ClusterState) -> list[str]:
    """Returns the absolute paths and patterns among the settings."""
    items: list[object] = []
    for settings in state.settings.values():
        for value in settings.values():
            items += value if isinstance(value, list | tuple) else [value]
    return [item for item in items if isinstance(item, str) and item.startswith("/")]


def _version(path: Path) -> object:
    try:
        status = path.stat()
    except (OSError, ValueError):
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns
