"""The cluster of `orrery explore --container`, which runs in Orrery's container of a temporary compose project."""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from orrery.container.application import READY_FILE, Application, find_application
from orrery.container.configuration import MOUNTED_PROJECT
from orrery.explore.job_cluster import JobCluster
from plugin.errors import OperatorError

POLL_S = 0.1
START_S_MAX = 600
"""Seconds for the other services, the migrations and the application's entry point."""


class ContainerCluster(JobCluster):
    """A cluster that other containers reach, and whose commands run in the application's container."""

    _application: Application

    def __init__(self, on_wait: Callable[[], None]) -> None:
        """`on_wait` is called periodically while the other services start, and may raise an exception."""
        super().__init__(str(MOUNTED_PROJECT.parent))
        self._on_wait = on_wait

    def start(self, options: Mapping[str, Any]) -> None:
        """Starts the cluster, and waits for the application's container, which starts after any migrations."""
        cluster_options = {name: value for name, value in options.items() if name != "container"}
        super().start(cluster_options | {"has_public_ports": True})
        READY_FILE.touch()
        self._application = self._wait_for_application(options["container"])
        self.request("save_starting_state", {})
        # The application keeps its own addresses, so it gets none of the cluster's variables.
        self.environment = self._application.environment | {"ORRERY_DATA_DIR": self.data_dir}

    def _wait_for_application(self, service: str) -> Application:
        deadline_s = time.monotonic() + START_S_MAX
        while time.monotonic() < deadline_s:
            if application := find_application():
                return application
            self._on_wait()
            time.sleep(POLL_S)
        problem = f"{service} has not run its command within {START_S_MAX} s"
        raise OperatorError(f'{problem}; its entry point must end with `exec "$@"`', code=2)

    def wrap(self, command: Sequence[str]) -> Sequence[str]:
        return self._application.wrap(command)
