"""Checks the installed programs of the services that run an external server."""

from cluster.deployment.catalog import import_service_module
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState


def check_installation(directory: ClusterDirectory, state: ClusterState | None, service: str, node: str) -> str:
    """Describes the installation that a node would use. Raises OperatorError with the remedy if there is none."""
    module = import_service_module(service, "operations.installation")
    try:
        return str(
            module.check_installation(state.settings.get(service, {}) if state else {}, directory.data_path(node))
        )
    except ValueError as error:
        raise OperatorError(str(error)) from error
