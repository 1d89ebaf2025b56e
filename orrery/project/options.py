"""Combines a cluster's options from the command line with those of the project file."""

from collections.abc import Sequence
from contextlib import chdir
from dataclasses import dataclass, field

from cluster.deployment.catalog import SERVICES, default_services, implied_settings, service_name
from cluster.deployment.variables import PASSWORD_SETTINGS
from net.http.address import is_wildcard_address
from orrery.addresses.standard_ports import PortChoice, parse_ports
from orrery.configuration.settings import Settings, parse_settings
from orrery.project.environment import require_defined_variables, warn_once
from orrery.project.file import Project, setting_with_service_name, validate_resources
from orrery.project.init_scripts import find_init_entries
from orrery.supervision import layout
from plugin.errors import OperatorError
from runtime.loopback import is_loopback
from runtime.terminal import print_error

_CREDENTIALS = (".root_secret_key", *PASSWORD_SETTINGS)
"""The settings that `orrery init` copies from a compose file, and that authenticate a client as root."""


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """The options that a project file can set. None keeps an existing cluster's value, or selects the default."""

    services: list[str] | None
    profile: str | None
    dev: bool | None
    ports: PortChoice | None
    settings: Settings
    from_file: list[str] = field(default_factory=list)
    """`dev` and `ports`, if the project file gave them and the command line did not."""
    command_line_settings: set[tuple[str, str]] = field(default_factory=set)
    """The service and the dotted path of each setting that the command line gave."""
    removed_settings: dict[str, list[str]] = field(default_factory=dict)
    """The dotted paths of the settings that return to their defaults, by service."""


def require_safe_host(host: str, *, insecure: bool, secure: bool) -> None:
    """Raises OperatorError for a --host that clients cannot use, or that would expose the cluster by accident."""
    if not is_loopback(host) and not insecure and not secure:
        raise OperatorError(
            f"--host {host} is reachable from other machines, and clients are not authenticated. "
            "Add --secure, or --insecure to accept that.",
            code=2,
        )
    if is_wildcard_address(host):
        raise OperatorError(f"--host {host} is not an address that clients can connect to; name one interface", code=2)


def combine_options(
    project: Project | None,
    services: str | None,
    profile: str | None,
    dev: bool | None,
    ports: PortChoice | None,
    settings: Sequence[str],
    *,
    authenticates: bool,
) -> ClusterOptions:
    """Returns the given options, with the project's in place of those that are None. Raises OperatorError.

    `authenticates` is true with --users or --secure, which override the project's `dev`.
    """
    names = layout.parse_services(services)
    wanted = None if names is None else [service_name(name) for name in names]
    changes = [*implied_settings(names or ()), *map(setting_with_service_name, settings)]
    if project is None:
        return ClusterOptions(wanted, profile, dev, ports, parse_settings(changes))
    wanted = wanted or project.services
    known_services = [name for name in wanted or default_services() if name in SERVICES]
    check_project(project, known_services)
    omitted = SERVICES.keys() - layout.services_with_dependencies(known_services)
    applicable = [text for text in project.settings if text.partition(".")[0] not in omitted]
    with chdir(project.path.parent):  # The file's relative paths must not depend on the working directory.
        merged = parse_settings(applicable)
    if authenticates and project.dev:
        _warn_about_credentials(project, merged)
    command_line_settings = set()
    for service, values in parse_settings(changes).items():
        merged[service] = merged.get(service, {}) | values
        command_line_settings |= {(service, path) for path in values}
    from_file = []
    if dev is None and project.dev is not None:
        dev = project.dev and not authenticates
        from_file.append("dev")
    if ports is None and project.ports is not None:
        ports = project.ports
        from_file.append("ports")
    elif ports and isinstance(ports, dict) and isinstance(project.ports, dict):
        ports = project.ports | ports
    return ClusterOptions(wanted, profile or project.profile, dev, ports, merged, from_file, command_line_settings)


def _warn_about_credentials(project: Project, settings: Settings) -> None:
    for values in settings.values():
        for name in values:
            if name.endswith(_CREDENTIALS):
                print_error(f"warning: {name} in {project.path} keeps full access; replace it unless it is a secret")


def check_project(project: Project, selected_services: Sequence[str] = ()) -> None:
    """Raises OperatorError for the errors that parsing does not find: they depend on services, files or variables."""
    validate_resources(project)
    find_init_entries(project)
    require_defined_variables(project, selected_services)
    for warning in project.warnings:
        warn_once(warning)


def parse_ports_option(value: str | dict[str, object] | None) -> PortChoice | None:
    """Parses the value of --ports, if it is given. Raises OperatorError."""
    try:
        return None if value is None else parse_ports(value)
    except ValueError as error:
        raise OperatorError(f"--ports: {error}", code=2) from error
