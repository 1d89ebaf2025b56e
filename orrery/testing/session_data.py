"""The data that pytest's session fixtures have written, which resets restore. See `session_fixtures.py`.

The request log shows which services a fixture has written to. Only their data is saved, and only if no test has used
them since the last reset, so a test's data never becomes part of the starting state.
"""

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

_CHECKPOINT = "session"
_LEASE = Lease("session fixtures", RECORD_S_MAX)


class SessionData:
    """The saved data of one pytest session. Its methods raise OperatorError or OSError."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._root = checkpoint_path(directory, _CHECKPOINT)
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

    def end_fixture(self) -> bool:
        """Saves the services that the fixture has written to. Returns False if a reset will delete that data."""
        self._is_in_fixture = False
        _, written = self._read_logs()
        if not written:
            return True
        state = self._directory.require_state()
        services = set(with_stored_dependencies(written))
        used = services & self._used
        if not used:
            save_checkpoint(self._directory, state, _CHECKPOINT, services)
            return True
        self._used |= written
        self._problem = (
            f"each reset deletes what a session fixture wrote to {', '.join(sorted(written))}: it ran after tests or"
            f" fixtures that may have used {', '.join(sorted(used))}; make that fixture autouse"
        )
        return False

    def begin_reset(self, state: ClusterState) -> dict[str, str]:
        """Returns the checkpoint of each service that has saved data."""
        self._logs = []
        self._used = set(SERVICES)
        if self._problem:
            print_error(f"warning: {self._problem}")  # pytest shows it with each test that fails.
        return {node.service: _CHECKPOINT for name, node in state.nodes.items() if (self._root / name).exists()}

    def end_reset(self) -> None:
        """Continues to record for a session fixture that has reset the cluster."""
        if self._is_in_fixture:
            self.record_from_start()

    def discard(self) -> None:
        """Deletes the saved data. A cluster of `orrery run` or `orrery explore` outlives a session."""
        self._problem = ""
        self._is_in_fixture = False
        if self._root.exists():
            delete_checkpoint(self._directory, self._directory.require_state(), _CHECKPOINT)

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


def with_stored_dependencies(services: Collection[str]) -> list[str]:
    """Returns the services, and those in which they store data. An external server needs only its own files."""
    return layout.services_with_dependencies(sorted(services), "small")
