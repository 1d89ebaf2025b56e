"""The data that pytest's session fixtures have written, which resets restore. See `session_fixtures.py`.

The request log shows which services a fixture has written to. Only their data is saved, and only if no test has used
them since the last reset, so a test's data never becomes part of the starting state.
"""

import shutil
import signal
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.deployment.catalog import SERVICES, import_service_module, services_with_module
from cluster.pipeline.log_entry import RECORD_S_MAX
from orrery.requests.cluster_log import cluster_logs
from orrery.requests.node_log import Lease, NodeLog
from orrery.supervision import layout, processes
from orrery.supervision.owned_files import SESSION_DATA
from plugin.admin_client import Unreachable
from plugin.local.environment import client_variables_with_secrets
from plugin.local.liveness import is_alive, is_process_suspended
from plugin.local.mirror import forget_copies, mirror
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

_LEASE = Lease("session fixtures", RECORD_S_MAX)
_PAUSE_POLL_S = 0.001


class SessionData:
    """The saved data of one pytest session. Its methods raise OperatorError or OSError."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._root = directory.root / "config" / SESSION_DATA
        self._logs: list[NodeLog] = []
        """The logs that have recorded every request since the cluster had its starting state."""
        self._pids: dict[str, int | None] = {}
        """The process of each node when its recording began."""
        self._used: set[str] = set(SERVICES)
        """The services that may have more than their starting state."""
        self._is_in_fixture = False
        self._problem = ""
        """The warning that each reset prints because a fixture's data could not be saved, or an empty string."""

    def record_from_start(self) -> None:
        """Records the requests from now on. The caller knows that the cluster has its starting state."""
        state = self._directory.require_state()
        self._logs = []
        self._pids = {name: node.pid for name, node in state.nodes.items()}
        self._used = set()
        for log in cluster_logs(self._directory, state):
            try:
                log.skip(_LEASE)
                self._logs.append(log)
            except Unreachable:
                self._used.add(state.nodes[log.name].service)

    def begin_fixture(self, *, is_unused: bool) -> None:
        """Records the requests of a fixture. Unless the cluster `is_unused`, the earlier ones are those of tests."""
        used: set[str] = set()
        if not is_unused:
            requested, _ = self._read_logs()
            used = self._used | requested
        self.record_from_start()
        self._used |= used
        self._is_in_fixture = True

    def end_fixture(self, *, saves_all: bool) -> bool:
        """Saves the services that the fixture has written to, or with `saves_all` every service if it has written.

        Returns False if a reset will delete what it has written.
        """
        self._is_in_fixture = False
        _, written = self._read_logs()
        if not written:
            return True
        state = self._directory.require_state()
        services = set(state.services if saves_all else with_stored_dependencies(written))
        if used := services & self._used:
            names = ", ".join(sorted(used))
            cause = f"it ran after tests or fixtures that may have used {names}; make that fixture autouse"
        elif not self._save(state, services):
            cause = "it cannot be copied, for example because of an unlogged table or a tablespace"
        else:
            return True
        self._used |= written
        self._problem = f"each reset deletes what a session fixture wrote to {', '.join(sorted(written))}: {cause}"
        return False

    def begin_reset(self, state: ClusterState) -> set[str]:
        """Returns the services that have saved data."""
        self._logs = []
        self._used = set(SERVICES)
        if self._problem:
            print_error(f"warning: {self._problem}")  # pytest shows it with each test that fails.
        return {node.service for name, node in state.nodes.items() if (self._root / name).exists()}

    def restore(self, state: ClusterState, services: Collection[str]) -> None:
        """Gives the stopped nodes of these services their saved data."""
        for name, node in state.nodes.items():
            if node.service in services:
                if not SERVICES[node.service].external:  # Orrery's truncations keep a file's time.
                    forget_copies(self._directory.data_path(name))
                mirror(self._root / name, self._directory.data_path(name))

    def end_reset(self) -> None:
        """Continues to record for a session fixture that has reset the cluster."""
        if self._is_in_fixture:
            self.record_from_start()

    def discard(self) -> None:
        """Deletes the saved data. A cluster of `orrery run` or `orrery explore` outlives a session."""
        self._problem = ""
        self._is_in_fixture = False
        if self._root.exists():
            forget_copies(self._directory.root / "data")
            shutil.rmtree(self._root)

    def _read_logs(self) -> tuple[set[str], set[str]]:
        """Returns the services that have had requests since the last call, and those that these may have changed."""
        state = self._directory.require_state()
        requested: set[str] = set()
        written: set[str] = set()
        for log in self._logs:
            service = state.nodes[log.name].service
            try:
                entries = log.read()
            except Unreachable:
                entries = None
            if entries is None or state.nodes[log.name].pid != self._pids[log.name]:
                # The node is unreachable or has restarted, so its requests are unknown.
                self._used.add(service)
                written.add(service)
            elif entries:
                requested.add(service)
                has_writes = any(entry.access == "write" for entry in entries)
                external = SERVICES[service].external
                if has_writes or log.overwritten or (external and external.reads_can_write):
                    written.add(service)
        return requested, written

    def _save(self, state: ClusterState, services: Collection[str]) -> bool:
        """Replaces the saved data of all of these services, or of none."""
        staging = self._root / "new"
        nodes = [name for name, node in state.nodes.items() if node.service in services]
        try:
            if not self._copy(state, nodes, staging):
                return False
            for name in nodes:
                shutil.rmtree(self._root / name, ignore_errors=True)
                (staging / name).mkdir(mode=0o700, exist_ok=True)
                (staging / name).rename(self._root / name)
            return True
        finally:
            shutil.rmtree(staging, ignore_errors=True)
            for name in nodes:
                forget_copies(self._directory.data_path(name))

    def _copy(self, state: ClusterState, nodes: Collection[str], target: Path) -> bool:
        """Copies the data of nodes without closing their clients' connections. Returns whether it has succeeded."""
        remaining = set(nodes)
        for service in services_with_module("operations.template"):
            copies = {name: target / name for name in nodes if state.nodes[name].service == service}
            if not copies:
                continue
            variables = client_variables_with_secrets(self._directory, state)
            import_service_module(service, "operations.template").save_template(self._directory, variables, copies)
            if not any(path.exists() for path in copies.values()):
                return False
            remaining -= copies.keys()
        with _paused(state, remaining):  # The copy is then what a crash would leave.
            for name in remaining:
                mirror(self._directory.data_path(name), target / name)
        return True


def with_stored_dependencies(services: Collection[str]) -> list[str]:
    """Returns the services, and those in which they store data. An external server needs only its own files."""
    return layout.services_with_dependencies(sorted(services), "small")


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
