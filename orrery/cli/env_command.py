"""The command `orrery env`."""

import json
import os
import shlex

from cluster.deployment.catalog import SERVICES, all_services
from orrery.configuration.aws_overrides import AWS_OVERRIDES
from orrery.project.binding import project_of_cluster
from orrery.project.environment import application_variables, omitted_variables
from orrery.project.overridden_tests import warn_about_overridden_tests
from orrery.testing.command import RUN_MARKER
from plugin.local.environment import CONSOLE_VARIABLE, client_variables_with_secrets
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory
from runtime.terminal import print_error

LIBPQ_OVERRIDES = ("PGHOSTADDR", "PGSERVICE", "PGSSLMODE", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY")


def env(directory: ClusterDirectory, *, as_json: bool = False) -> int:
    """Prints the cluster's and the project's variables as exports for `eval "$(orrery env)"`, or as JSON."""
    state = directory.require_state()
    found = client_variables_with_secrets(directory, state)
    if state.ports is not None and not any(is_alive(node.pid, node.start) for node in state.nodes.values()):
        print_error(f"warning: the cluster in {directory.root} is stopped, and another one may be using its ports")
    if "AWS_ENDPOINT_URL" in found:
        for name in AWS_OVERRIDES:
            if os.environ.get(name, "").lower() not in ("", "false", found["AWS_ENDPOINT_URL"]):
                print_error(f"{name} is set, so S3 clients will not use this cluster; run `unset {name}`")
    if "PGHOST" in found:
        for name in LIBPQ_OVERRIDES:
            if os.environ.get(name, "") not in ("", "allow", "prefer", "disable") and name not in found:
                print_error(f"{name} is set, so PostgreSQL clients may not use this cluster; run `unset {name}`")
    project = project_of_cluster(directory)
    console_url = found.get(CONSOLE_VARIABLE)
    found = application_variables(directory, state, project, found)
    if not (directory.root / RUN_MARKER).exists():
        warn_about_overridden_tests(project, found)
    unset = []
    if project is not None and not as_json:
        unset = [name for name in project.unset if name in os.environ and name not in found]
    printable = {variable.name for name in all_services() for variable in SERVICES[name].environment}
    missing = {*printable, "AWS_ENDPOINT_URL", *omitted_variables(project, found)} - {*found, *unset}
    if stale := " ".join(sorted(name for name in missing if ":" in os.environ.get(name, ""))):
        print_error(f"warning: these variables keep the addresses of other servers: {stale}")
    if as_json:
        print(json.dumps(found, indent=2))
        return 0
    for name in unset:
        print(f"unset {name}")
    for name, value in found.items():
        # A path can contain spaces. `#` starts a comment only at the beginning of a word.
        is_console = name == CONSOLE_VARIABLE and value == console_url
        print(f"export {name}={value if is_console else shlex.quote(value)}")
    return 0
