"""Gives each further job a loopback interface of its own, so that clusters with fixed ports can run in parallel.

On Linux, a thread can have its own network namespace, which its processes inherit. The first job reaches the host's
servers, and runs the tests that need other hosts or other local servers.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from orrery.explore.observation import Target
from orrery.explore.reruns import Runner, run_baseline
from orrery.explore.settings import Settings
from orrery.project.binding import find_project
from orrery.testing.namespaces import acquire_privilege, enter_network_namespace
from plugin.errors import OperatorError
from plugin.local.discovery import locate


class PrivateNetworks:
    """The network namespaces of one exploration. All jobs share it."""

    def __init__(self, settings: Settings) -> None:
        """Must be called while the process has only one thread."""
        self._settings = settings
        has_fixed_ports = _has_fixed_ports(settings.cluster_options)
        # Any job also needs the privilege if another server has one of the ports, or a development cluster is running.
        needs_privilege = has_fixed_ports or Path(locate().data_dir).exists()
        has_privilege = needs_privilege and acquire_privilege(enter_network_namespace)
        self.is_enabled = has_privilege and has_fixed_ports and settings.jobs > 1
        self._passes: dict[str, bool] = {}
        """Whether each test that has been tried passes in a private network."""

    def enter(self) -> None:
        """Moves the calling thread into a new network. Raises OperatorError."""
        try:
            enter_network_namespace()
        except OSError as error:
            raise OperatorError(f"cannot create a network namespace: {error.strerror}") from error

    def can_run(self, runner: Runner, target: Target, usual_s: float | None) -> bool:
        """Returns whether a test passes in a private network. The first call for a test runs it on `runner`."""
        if target.name not in self._passes:
            baseline = run_baseline(runner, self._settings, target, usual_s)
            self._passes[target.name] = baseline.run.status == "passed"
        return self._passes[target.name]


def _has_fixed_ports(options: Mapping[str, Any]) -> bool:
    if options.get("port_base") not in (None, "auto"):
        return True
    ports = options.get("ports")
    if ports is None:
        with suppress(OperatorError):  # The cluster's start reports an invalid file.
            project = find_project(Path())
            ports = None if project is None else project.ports
    return ports not in (None, "auto")
