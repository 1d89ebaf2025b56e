"""Decides whether `orrery up` in a subdirectory uses the cluster of a parent directory, or creates its own."""

from collections.abc import Mapping
from typing import Any

from cluster.deployment.catalog import SERVICES
from orrery.cli.up import up
from orrery.configuration.settings import reject_immutable_changes
from orrery.project.options import combine_options, parse_ports_option
from orrery.supervision.layout import PORT_BASE
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error


def up_in_subdirectory(parent: ClusterDirectory, **options: Any) -> int:
    """Runs `orrery up` on the parent's cluster, or on a new one in this directory if an option contradicts it."""
    state = parent.require_state()
    is_running = bool(Supervisor(parent).running_nodes(state))
    option = _find_contradiction(state, options, is_running=is_running)
    if option is None:
        print_error(f"using the cluster in {parent.root}; `--data-dir {DATA_DIR}` creates one in this directory")
        return up(parent, **options)
    print_error(f"creating a cluster in this directory, because {option} does not match the one in {parent.root}")
    holds_default_ports = is_running and state.port_base == PORT_BASE
    if options["port_base"] is None and holds_default_ports:
        options["port_base"] = "auto"
    return up(ClusterDirectory(DATA_DIR), **options)


def _find_contradiction(state: ClusterState, options: Mapping[str, Any], *, is_running: bool) -> str | None:
    """Returns the first option that cannot be applied to the cluster, or None. Raises OperatorError."""
    ports = parse_ports_option(options["ports"])
    changes_ports = ports not in (None, "auto" if state.ports is None else state.ports)
    changes_dev = options["dev"] not in (None, state.dev)
    adds_users = options["users"] and not state.users_keys_file
    authenticates = bool(state.certificates or state.users_keys_file)
    contradicts = {
        # `auto` asks for ports that no other cluster has.
        "--port-base": options["port_base"] not in (None, state.port_base),
        "--profile": options["profile"] not in (None, state.profile),
        "--host": options["host"] not in (None, state.host),
        "--secure": options["secure"] and not state.certificates,
        "--users": adds_users and (is_running or (state.dev and not changes_dev)),
        "--dev": changes_dev and (is_running or authenticates),
        "--ports": changes_ports and is_running,
        "--set": _changes_fixed_setting(state, options["settings"]),
    }
    return next((option for option, is_contradiction in contradicts.items() if is_contradiction), None)


def _changes_fixed_setting(state: ClusterState, settings: list[str]) -> bool:
    changes = combine_options(None, None, None, None, None, settings, authenticates=False).settings
    try:
        for service in changes.keys() & state.services:
            reject_immutable_changes(SERVICES[service], state.settings.get(service, {}), changes[service])
    except OperatorError:
        return True
    return False
