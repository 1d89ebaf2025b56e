"""The data that resets restore beyond the starting state: that of session fixtures, and of the current Django class.

The request log shows which services a fixture has written to. Only their data is saved, and only if no test has used
them since the last reset, so a test's data never becomes part of the starting state.
"""

import time
from collections.abc import Collection

from cluster.deployment.catalog import SERVICES
from cluster.pipeline.log_entry import RECORD_S_MAX
from orrery.requests.cluster_log import cluster_logs
from orrery.requests.node_log import Lease, NodeLog
from orrery.snapshots.checkpoints import checkpoint_path, delete_checkpoint, save_checkpoint
from orrery.supervision import layout
from plugin.admin_client import Unreachable
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

_SESSION_CHECKPOINT = "session"
_CLASS_CHECKPOINT = "class"
"""Its files outlast a class, so that the next class copies only what differs."""
_LEASE = Lease("session fixtures", RECORD_S_MAX)


class SessionData:
    """The saved data of one pytest session. Its methods raise OperatorError or OSError."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._root = checkpoint_path(directory, _SESSION_CHECKPOINT)
        self._logs: list[NodeLog] = []
        """The logs that are recording. The list is empty without a pytest session."""
        self._pids: dict[str, int | None] = {}
        """The process of each log when its recording began."""
        self._since_wall_s = 0.0
        """The time before which the logs' entries are ignored."""
        self._used: set[str] = set()
        """The services that may have had more than their saved data at that time."""
        self.class_services: list[str] = []
        """The services that resets restore from the class's checkpoint."""
        self._problem = ""
        """The warning that each reset prints because a fixture's data could not be saved, or an empty string."""

    def record(self, used: Collection[str] = ()) -> None:
        """Records the requests from now on. Only the `used` services have more than their saved data."""
        state = self._directory.require_state()
        self._since_wall_s = time.time()
        self._used = set(used)
        if self._pids == {name: node.pid for name, node in state.nodes.items()}:
            return
        self._logs = []
        self._pids = {}
        for log in cluster_logs(self._directory, state):
            node = state.nodes[log.name]
            try:
                log.skip(_LEASE)
                self._logs.append(log)
                self._pids[log.name] = node.pid
            except Unreachable:
                self._used.add(node.service)

    def begin_fixture(self) -> None:
        """Attributes the requests so far to tests, and the following ones to a session fixture."""
        requested, _ = self._read_logs()
        self.record(self._used | requested)

    def end_fixture(self) -> None:
        """Saves the services that the fixture has written to, unless tests have used them."""
        _, written = self._read_logs()
        services = with_stored_dependencies(written)
        used = self._used.intersection(services)
        if not used:
            self._save(_SESSION_CHECKPOINT, services)
            return
        self._used |= written
        self._problem = (
            f"each reset deletes what a session fixture wrote to {', '.join(sorted(written))}: it ran after tests or"
            f" fixtures that may have used {', '.join(sorted(used))}; make that fixture autouse"
        )

    def save_class(self) -> None:
        """Saves the services that have been written to since the reset before a class's setup."""
        _, written = self._read_logs()
        services = with_stored_dependencies(written)
        self._used.update(services)
        self._save(_CLASS_CHECKPOINT, services)
        self.class_services = services

    def begin_reset(self, state: ClusterState) -> dict[str, str]:
        """Returns the checkpoint of each service that has saved data."""
        if self._problem:
            print_error(f"warning: {self._problem}")  # pytest shows it with each test that fails.
        saved = [node.service for name, node in state.nodes.items() if (self._root / name).exists()]
        return dict.fromkeys(saved, _SESSION_CHECKPOINT) | dict.fromkeys(self.class_services, _CLASS_CHECKPOINT)

    def end_reset(self) -> None:
        """Forgets the requests of earlier tests."""
        if self._logs:
            self.record(self.class_services)

    def discard(self) -> None:
        """Deletes the saved data. A cluster of `orrery run` or `orrery explore` outlives a session."""
        self._problem = ""
        self._logs = []
        self._pids = {}
        self.class_services = []
        if self._root.exists():
            delete_checkpoint(self._directory, self._directory.require_state(), _SESSION_CHECKPOINT)

    def _save(self, checkpoint_id: str, services: Collection[str]) -> None:
        if services:
            save_checkpoint(self._directory, self._directory.require_state(), checkpoint_id, services)

    def _read_logs(self) -> tuple[set[str], set[str]]:
        """Returns the services that have had requests since the last call, and those that these may have changed."""
        state = self._directory.require_state()
        requested: set[str] = set()
        written: set[str] = set()
        for log in self._logs:
            node = state.nodes.get(log.name)
            if node is None:  # A test has removed it.
                continue
            try:
                entries = log.read()
            except Unreachable:
                entries = None
            if entries is None or node.pid != self._pids[log.name]:
                # The node is unreachable or has restarted, so its requests are unknown.
                self._used.add(node.service)
                written.add(node.service)
            elif recent := [entry for entry in entries if entry.time >= self._since_wall_s]:
                requested.add(node.service)
                has_writes = any(entry.access == "write" for entry in recent)
                has_lost_entries = log.overwritten and len(recent) == len(entries)
                external = SERVICES[node.service].external
                if has_writes or has_lost_entries or (external and external.reads_can_write):
                    written.add(node.service)
        return requested, written


def with_stored_dependencies(services: Collection[str]) -> list[str]:
    """Returns the services, and those in which they store data. An external server needs only its own files."""
    return layout.services_with_dependencies(sorted(services), "small")
