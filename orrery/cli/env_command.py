"""The command `orrery env`."""

import json
import os
import shlex
from collections.abc import Mapping

from cluster.deployment.catalog import SERVICES, all_services
from orrery.configuration.aws_overrides import AWS_OVERRIDES
from orrery.project.binding import project_of_cluster
from orrery.project.environment import application_variables, omitted_variables
from orrery.project.overridden_tests import warn_about_overridden_tests
from orrery.testing.command import RUN_MARKER
from plugin.local.environment import CONSOLE_VARIABLE, client_variables_with_secrets
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

LIBPQ_OVERRIDES = ("PGHOSTADDR", "PGSERVICE", "PGSSLMODE", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY")


def env(directory: ClusterDirectory, *, as_json: bool = False) -> int:
    """Prints the cluster's and the project's variables as exports for `eval "$(orrery env)"`, or as JSON."""
    state = directory.require_state()
    variables = client_variables_with_secrets(directory, state)
    is_stopped_on_standard_ports = state.ports is not None and not _has_live_process(state)
    if is_stopped_on_standard_ports:
        print_error(f"warning: the cluster in {directory.root} is stopped, and another one may be using its ports")
    _warn_about_client_overrides(variables)
    project = project_of_cluster(directory)
    console_url = variables.get(CONSOLE_VARIABLE)
    variables = application_variables(directory, state, project, variables)
    if not (directory.root / RUN_MARKER).exists():
        warn_about_overridden_tests(project, variables)
    unset = []
    if project is not None and not as_json:
        unset = [name for name in project.unset if name in os.environ and name not in variables]
    service_variables = {variable.name for name in all_services() for variable in SERVICES[name].environment}
    possible = {*service_variables, "AWS_ENDPOINT_URL", *omitted_variables(project, variables)}
    untouched = possible - {*variables, *unset}
    stale = sorted(name for name in untouched if ":" in os.environ.get(name, ""))  # An address contains a colon.
    if stale:
        print_error(f"warning: these variables keep the addresses of other servers: {' '.join(stale)}")
    if as_json:
        print(json.dumps(variables, indent=2))
        return 0
    for name in unset:
        print(f"unset {name}")
    for name, value in variables.items():
        # A path can contain spaces. `#` starts a comment only at the beginning of a word.
        is_console = name == CONSOLE_VARIABLE and value == console_url
        shell_value = value if is_console else shlex.quote(value)
        print(f"export {name}={shell_value}")
    return 0


def _has_live_process(state: ClusterState) -> bool:
    return any(is_alive(node.pid, node.start) for node in state.nodes.values())


def _warn_about_client_overrides(variables: Mapping[str, str]) -> None:
    """Warns about variables in the environment that take precedence over the cluster's `variables` in clients."""
    if "AWS_ENDPOINT_URL" in variables:
        harmless_values = ("", "false", variables["AWS_ENDPOINT_URL"])
        for name in AWS_OVERRIDES:
            if os.environ.get(name, "").lower() not in harmless_values:
                print_error(f"{name} is set, so S3 clients will not use this cluster; run `unset {name}`")
    if "PGHOST" in variables:
        for name in LIBPQ_OVERRIDES:
            is_harmless = os.environ.get(name, "") in ("", "allow", "prefer", "disable")
            if not is_harmless and name not in variables:
                print_error(f"{name} is set, so PostgreSQL clients may not use this cluster; run `unset {name}`")
