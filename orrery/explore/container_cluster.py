"""The cluster of `orrery explore --container`, which runs in Orrery's container of a temporary compose project."""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from orrery.container.application import READY_FILE, Application, find_application
from orrery.container.configuration import MOUNTED_PROJECT
from orrery.explore.job_cluster import JobCluster

POLL_S = 0.1


class ContainerCluster(JobCluster):
    """A cluster that other containers reach, and whose commands run in the application's container."""

    _application: Application

    def __init__(self, on_wait: Callable[[], None]) -> None:
        """`on_wait` is called periodically while the other services start, and may raise an exception."""
        super().__init__()
        self._on_wait = on_wait

    def start(self, options: Mapping[str, Any]) -> None:
        """Starts the cluster, and waits for the application's container, which starts after any migrations."""
        cluster_options = {name: value for name, value in options.items() if name != "container"}
        super().start(cluster_options | {"project_dir": str(MOUNTED_PROJECT.parent), "has_public_ports": True})
        READY_FILE.touch()
        application = find_application()
        while application is None:
            self._on_wait()
            time.sleep(POLL_S)
            application = find_application()
        self._application = application
        self.request("save_starting_state", {})
        # The application keeps its own addresses, so it gets none of the cluster's variables.
        self.environment = application.environment | {"ORRERY_DATA_DIR": self.data_dir}

    def wrap(self, command: Sequence[str]) -> Sequence[str]:
        return self._application.wrap(command)
