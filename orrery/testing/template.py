"""The seeded data of a test cluster, for the services that take long to initialize.

Such a service has `operations/template.py`, with `save_template(directory, variables, copies)`. `copies` has a path for
each of its nodes. A reset gives a node what the function has put there, and does not create its resources again.
"""

import shutil
from collections.abc import Collection
from pathlib import Path

from cluster.deployment.catalog import import_service_module, services_with_module
from orrery.supervision.owned_files import TEMPLATE
from plugin.local.environment import client_variables_with_secrets
from plugin.local.mirror import mirror
from plugin.local.state import ClusterDirectory, ClusterState


def save_templates(directory: ClusterDirectory, state: ClusterState) -> None:
    """Saves the data of a running cluster whose resources exist, in place of any earlier copy. Raises OperatorError."""
    shutil.rmtree(_path(directory), ignore_errors=True)  # `mirror` would take its files for current ones.
    for service in services_with_module("operations.template"):
        nodes = [name for name, node in state.nodes.items() if node.service == service]
        if nodes:
            copies = {name: _path(directory) / name for name in nodes}
            variables = client_variables_with_secrets(directory, state)
            import_service_module(service, "operations.template").save_template(directory, variables, copies)


def restore_templates(directory: ClusterDirectory, state: ClusterState, excluded: Collection[str]) -> set[str]:
    """Deletes all data of a stopped cluster, except for that of the templates and of the `excluded` nodes.

    Returns the services that have a template.
    """
    _path(directory).mkdir(mode=0o700, exist_ok=True)
    mirror(_path(directory), directory.root / "data", excluded)
    return {node.service for name, node in state.nodes.items() if (_path(directory) / name).exists()}


def _path(directory: ClusterDirectory) -> Path:
    return directory.root / "config" / TEMPLATE
