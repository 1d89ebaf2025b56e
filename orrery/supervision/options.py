"""Applies the options of `orrery up` to the state of a cluster: its services, its settings and its fixed options."""

from collections.abc import Collection, Mapping, Sequence

from cluster.deployment.catalog import SERVICES, require_installed
from orrery.configuration.shared_settings import AWS, DEV
from orrery.supervision import layout
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from runtime.loopback import is_loopback
from runtime.toml_writer import Value


def reject_changed_options(
    directory: ClusterDirectory,
    stored: ClusterState,
    host: str | None,
    port_base: int | None,
    profile: str | None,
    *,
    secure: bool,
) -> None:
    """Raises OperatorError for an option that differs from the one with which the cluster was created."""
    requested_host = None if is_loopback(stored.host) else host
    options = {
        "--host": (requested_host, stored.host),
        "--port-base": (port_base, stored.port_base),
        "--profile": (profile, stored.profile),
    }
    advice = "use another --data-dir, or `orrery reset` to wipe it"
    for option, (requested, current) in options.items():
        if requested is not None and requested != current:
            raise OperatorError(f"the cluster in {directory.root} was created with {option} {current}; {advice}")
    if secure and not stored.certificates:
        raise OperatorError(f"the cluster in {directory.root} was created without --secure; {advice}")


def choose_nodes(
    state: ClusterState, added_services: Sequence[str], existing: Mapping[str, NodeState]
) -> dict[str, NodeState]:
    """Returns the nodes of the cluster's services, the added ones and their dependencies. Raises OperatorError.

    A service that has `existing` nodes keeps them. Any other gets the nodes of the profile.
    """
    services = [*state.services, *added_services]
    if state.users_keys_file:
        services.insert(0, "kv")  # It stores the users.
    nodes = {}
    for service in layout.services_with_dependencies(services, state.profile):
        try:
            require_installed(SERVICES[service], is_alone=state.profile == "small")
        except ValueError as error:
            raise OperatorError(str(error)) from error
        existing_names = [name for name, node in existing.items() if node.service == service]
        for name in existing_names or layout.node_names(service, state.profile):
            nodes[name] = existing.get(name) or NodeState(service)
    return nodes


def merge_settings(
    directory: ClusterDirectory,
    state: ClusterState,
    settings: Mapping[str, Mapping[str, Value]],
    existing: Mapping[str, NodeState],
) -> None:
    """Validates settings and adds them to the state. Raises OperatorError."""
    for service, values in settings.items():
        if service in (AWS, DEV):
            continue
        # Imported lazily: it loads a service's configuration class, and few commands change settings.
        from orrery.configuration.settings import (
            reject_derived_setting,
            reject_immutable_changes,
            validate_node_config,
        )

        nodes = [node for node in cluster_nodes(state) if node.service.name == service]
        if not nodes and not values:
            continue
        if not nodes:
            raise OperatorError(f"--set: {service} is not a service of this cluster", code=2)
        for node in nodes:
            reject_derived_setting(values, layout.derived_settings(directory, state, node))
            has_data = any(directory.data_path(node.name).glob("*"))
            stored = existing.get(node.name)
            if stored is not None and (has_data or is_alive(stored.pid, stored.start)):
                reject_immutable_changes(node.service, state.settings.get(service, {}), values)
        state.settings[service] = {**state.settings.get(service, {}), **values}
        for node in nodes:
            validate_node_config(node.service, layout.render_config(directory, state, node))


def validate_changed_files(state: ClusterState, changed: Collection[str]) -> None:
    """Validates the files in the settings of each service that a change restarts. Raises OperatorError."""
    restarts_all = state.profile == "small" or DEV in changed
    for service, values in state.settings.items():
        if restarts_all or service in changed:
            from orrery.configuration.settings import validate_files  # Imported lazily, as in `merge_settings`.

            validate_files(service, values)
