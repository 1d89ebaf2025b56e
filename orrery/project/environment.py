"""The variables of `[env]`, and the environment of the commands that Orrery runs against a cluster."""

import json
import os
import re
import zlib
from collections import ChainMap
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import cache
from pathlib import Path

import msgspec

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.topology import join_address
from cluster.spec import CERTIFICATE_VARIABLES, FAULT_VARIABLES, TOKEN_VARIABLE
from orrery.project.aws_cli import write_wrappers
from orrery.project.aws_files import aws_isolation
from orrery.project.file import Project
from orrery.project.inherited import without_redirections
from orrery.project.templates import expand, find_references, is_variable_name, refers_to
from orrery.supervision.layout import services_with_dependencies
from plugin.local.environment import CONSOLE_VARIABLE, client_variables_with_secrets
from plugin.local.nodes import cluster_nodes, node_with_stable_addresses, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

_PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy")
_LOCAL_HOST = r"(?:localhost|127\.0\.0\.1|\[::1\])"
_LOCAL_ADDRESS = re.compile(rf"(?<![\w.-]){_LOCAL_HOST}:([0-9]{{1,5}})\b")
_URLS_WITHOUT_PORT = {
    port: re.compile(rf"^{scheme}://(?:[^/@]*+@)?{_LOCAL_HOST}(?![^/?])")
    for scheme, port in (("redis", 6379), (r"(?:jdbc:)?postg[\w+]++", 5432))
}
"""The local URLs that imply each port."""
_CHANGES_VARIABLE = "_ORRERY_ENV_CHANGES"
"""The inherited value and the result's checksum of each entry that refers to itself, so that it is applied once."""


def require_defined_variables(project: Project, selected_services: Sequence[str] = ()) -> None:
    """Raises OperatorError if `[env]` needs a variable that neither a service nor the caller defines."""
    services = services_with_dependencies([*(project.services or default_services()), *selected_services])
    known = {variable.name for service in services for variable in SERVICES[service].environment}
    if "AWS_ACCESS_KEY_ID" in known:
        known.add("AWS_ENDPOINT_URL")
    known |= {
        TOKEN_VARIABLE,
        CONSOLE_VARIABLE,
        *CERTIFICATE_VARIABLES,
        *FAULT_VARIABLES,
        *_inherited_variables(project),
        *project.variables,
    }
    for name, template in project.env.items():
        for needed in find_references(template):
            if needed not in known:
                advice = _advise_on_missing_variable(project, name, needed)
                raise project.error(("env", name), f"{name} needs {needed}, which is not set; {advice}")
        known.add(name)


def _advise_on_missing_variable(project: Project, name: str, needed: str) -> str:
    if needed != name and needed in project.env:
        return f"move {needed} before it"
    for service, spec in SERVICES.items():
        if any(variable.name == needed for variable in spec.environment):
            return f"add {service} to `services`"
    return f"set it in your shell or in a file of `env_file`, or write ${{{needed}:-default}} for a default"


def application_variables(
    directory: ClusterDirectory, state: ClusterState, project: Project | None, cluster: Mapping[str, str]
) -> dict[str, str]:
    """Returns the variables of `env_file` and of the cluster without those in `unset`, and the expanded `[env]`."""
    if project is None:
        return dict(cluster)
    defaults = _loaded_variables(project, state.services) | dict(cluster)
    exported = {name: value for name, value in defaults.items() if name not in project.unset}
    return exported | project_variables(directory, state, project, cluster)


def _loaded_variables(project: Project, services: Collection[str]) -> dict[str, str]:
    """Returns the variables of `env_file`, except those that the caller sets or that could redirect a client."""
    harmless = without_redirections(project.loaded, [*services, *(project.services or ())])
    overridden = {*os.environ, *project.env}
    return {name: value for name, value in harmless.items() if is_variable_name(name) and name not in overridden}


def project_variables(
    directory: ClusterDirectory, state: ClusterState, project: Project | None, cluster: Mapping[str, str]
) -> dict[str, str]:
    """Returns the expanded `[env]`. An entry that needs a variable that is not set is omitted with a warning."""
    if project is None:
        return {}
    moved = _moved_ports(directory, state, project)
    expanded: dict[str, str] = {}
    inherited = _inherited_variables(project)
    originals = {name: inherited.get(name) for name, template in project.env.items() if refers_to(template, name)}
    variables = ChainMap(expanded, dict(cluster), inherited, project.variables)
    for name, template in project.env.items():
        explicit = _with_implied_port(template, moved)
        local = _LOCAL_ADDRESS.sub(lambda address: moved.get(int(address[1]), address[0]), explicit)
        try:
            expanded[name] = expand(local, variables)
            os.fsencode(expanded[name])  # The locale's encoding may lack a character.
        except KeyError as error:
            inherited.pop(name, None)
            problem = f"{name} is omitted, because {error.args[0]} is not set"
            warn_once(project.describe(("env", name), problem))
        except ValueError as error:
            raise project.error(("env", name), f"{name}: {error}") from error
    changes = {name: (value, _checksum(expanded[name])) for name, value in originals.items() if name in expanded}
    if changes:
        expanded[_CHANGES_VARIABLE] = json.dumps(changes)
    # Some SDKs read only one of the two.
    region = expanded.get("AWS_REGION") or expanded.get("AWS_DEFAULT_REGION")
    if not region:
        return expanded
    return {"AWS_REGION": region, "AWS_DEFAULT_REGION": region} | expanded


@cache
def warn_once(problem: str) -> None:
    """Prints a warning, unless this process has already printed it."""
    print_error(f"warning: {problem}")


def _inherited_variables(project: Project) -> dict[str, str]:
    """Returns the caller's variables that `[env]` can read.

    An entry's own inherited value may come from `orrery env` for another cluster, so the entry must ask for it.
    """
    replaced = {name for name, template in project.env.items() if not refers_to(template, name)}
    harmless = without_redirections(os.environ, project.services or ())
    variables = {name: value for name, value in harmless.items() if name not in replaced}
    with suppress(msgspec.DecodeError, UnicodeError):
        changes = msgspec.json.decode(os.environ.get(_CHANGES_VARIABLE, "{}"), type=dict[str, tuple[str | None, int]])
        for name, (original, checksum) in changes.items():
            if name not in project.env or name not in variables:
                continue
            is_earlier_result = _checksum(variables[name]) == checksum
            if is_earlier_result:  # Restores the value from before the entry was applied.
                del variables[name]
                if original is not None:
                    variables[name] = original
    return variables


def _checksum(value: str) -> int:
    return zlib.crc32(os.fsencode(value))


def omitted_variables(project: Project | None, variables: Mapping[str, str]) -> list[str]:
    """Returns the names in `[env]` and `unset` that `variables` lacks. Inherited values may name another cluster."""
    if project is None:
        return []
    return [name for name in (*project.env, *project.unset) if name not in variables]


def local_ports(template: str) -> list[int]:
    """Returns the ports of this machine that a value of `[env]` names."""
    return [int(port) for port in _LOCAL_ADDRESS.findall(_with_implied_port(template, _URLS_WITHOUT_PORT))]


def _with_implied_port(template: str, ports: Collection[int]) -> str:
    for port in _URLS_WITHOUT_PORT.keys() & ports:
        template = _URLS_WITHOUT_PORT[port].sub(rf"\g<0>:{port}", template)
    return template


def _moved_ports(directory: ClusterDirectory, state: ClusterState, project: Project) -> dict[int, str]:
    """Returns the cluster's address for each port of the project file that it does not serve, as with `--ports auto`.
    Another cluster of the project may be listening on that port.
    """
    if not isinstance(project.ports, dict) or project.ports == state.ports:
        return {}
    as_in_file = copy(state)
    as_in_file.ports = project.ports
    moved = {}
    for service in state.services:
        nodes = [node for node in cluster_nodes(state) if node.service.name == service]
        node = node_with_stable_addresses(directory, state, nodes)
        unserved = set(standard_ports(as_in_file, service)) - set(standard_ports(state, service))
        for port in unserved:
            port_name = node.service.port_of_endpoint(port.endpoint)
            moved[port.number] = str(join_address(state.host, node.ports[port_name]))
    return moved


def command_environment(
    directory: ClusterDirectory, state: ClusterState, project: Project | None, scratch: Path, *, has_profiles: bool
) -> dict[str, str]:
    """Returns the whole environment for a command that must reach only this cluster, with files in `scratch`.

    With `has_profiles`, the command has the harmless settings of the user's AWS profiles.
    """
    cluster_variables = client_variables_with_secrets(directory, state)
    cluster_variables |= aws_isolation(scratch, cluster_variables if has_profiles else {})
    project_services = project.services if project and project.services else []
    environment = without_redirections(os.environ, [*state.services, *project_services])
    if any(name.lower() in _PROXY_VARIABLES for name in environment):
        no_proxy = environment.get("no_proxy") or environment.get("NO_PROXY")
        if no_proxy != "*":
            names = project.hosts if project and state.container_ports else ()
            hosts = filter(None, (no_proxy, "localhost", "127.0.0.1", state.host, *names))
            no_proxy = ",".join(dict.fromkeys(hosts))
        environment["no_proxy"] = no_proxy
        environment["NO_PROXY"] = no_proxy
    added = application_variables(directory, state, project, cluster_variables)
    for name in omitted_variables(project, added):
        environment.pop(name, None)
    environment |= added | {"ORRERY_DATA_DIR": str(directory.root)}
    if "AWS_ENDPOINT_URL" in cluster_variables:
        environment["PATH"] = write_wrappers(
            scratch / "bin", cluster_variables["AWS_ENDPOINT_URL"], environment, overrides=False
        )
    return environment
