"""The command `orrery env`."""

import json
import os
import re
import shlex

from cluster.deployment.variables import CONSOLE_VARIABLE
from orrery.project.binding import project_of_cluster
from orrery.project.environment import MARKER, Environment
from orrery.project.other_servers import is_running
from orrery.project.templates import is_variable_name
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory
from runtime.terminal import print_error

_LOCAL_ADDRESS = re.compile(r"(?:localhost|127\.0\.0\.1):[0-9]{1,5}")


def env(directory: ClusterDirectory, *, as_json: bool = False, explain: bool = False) -> int:
    """Prints the cluster's and the project's variables as commands for `eval "$(orrery env)"`, or as JSON."""
    state = directory.require_state()
    cluster = client_variables_with_secrets(directory, state)
    if state.ports is not None and not is_running(state):
        print_error(f"warning: the cluster in {directory.root} is stopped, and another one may be using its ports")
    environment = Environment(directory, state, project_of_cluster(directory), cluster, is_for_shell=True)
    if explain:
        _print_explanation(environment)
        return 0
    if environment.withheld:
        names = ", ".join(environment.withheld)
        print_error(f"not exporting {names}: tests would use the development data; see `orrery env --explain`")
    if as_json:
        print(json.dumps(environment.values, indent=2))
        return 0
    for name in filter(is_variable_name, environment.removed):
        if name in os.environ:
            print(f"unset {name}")
    for name, value in environment.values.items():
        # A path can contain spaces. `#` starts a comment only at the beginning of a word.
        is_console = name == CONSOLE_VARIABLE and value == cluster.get(name)
        shell_value = value if is_console else shlex.quote(value)
        if is_variable_name(name):
            print(f"export {name}={shell_value}")
    return 0


def _print_explanation(environment: Environment) -> None:
    """Prints each variable's source. Any value can be a secret, so only its local addresses are shown."""
    changes = {name: variable for name, variable in environment.changes.items() if name != MARKER}
    width = max(map(len, changes))
    for name, variable in sorted(changes.items()):
        line = f"{name:<{width}}  from {variable.source}"
        if variable.reason:
            action = "unset" if variable.value is None else "replaced"
            line += f"; {action}, because {variable.reason}"
        if addresses := _LOCAL_ADDRESS.findall(variable.value or ""):
            line += f" ({', '.join(addresses)})"
        print(line)
