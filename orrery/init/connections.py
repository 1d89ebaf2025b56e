"""Connects the containers that remain to the replaced ones: an application gets their addresses and its logins."""

import os
import re
from pathlib import Path

from cluster.deployment.catalog import service_name
from orrery.init.draft import LOGIN_SETTINGS, REGION_VARIABLES, Plan
from orrery.init.images import DATABASES, SUPPORTS, database_of
from orrery.init.local_addresses import convert_local_addresses, served_ports
from orrery.init.mounted_files import find_host_names
from orrery.init.private_values import SECRET_NAME
from orrery.init.routes import DOCKER_HOST, find_used, with_mounted_variables
from orrery.project.file import CREATE_KEYS, KEYS
from orrery.project.templates import is_variable_name
from plugin.client_variables import without_redirections
from plugin.images.applications import (
    LOCAL_HOST,
    ForeignPortError,
    conventional_port_variable,
    find_port_variables,
    has_address,
    is_port_of,
    may_have_address,
    rewrite_addresses,
)
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import HOST_REFERENCE, Replacement, Task, port_reference, reference
from plugin.images.support import REGIONAL_APIS

Servers = list[tuple[Container, Replacement]]
_LOCAL_ADDRESS = re.compile(r"\blocalhost\b|127\.0\.0\.1")


def is_accepted_in_env(name: str) -> bool:
    """Returns whether `[env]` can have a variable."""
    return is_variable_name(name) and name not in (*KEYS, *CREATE_KEYS)


def connect_clients(plan: Plan, project: ComposeProject) -> None:
    """Records which replaced servers each remaining container uses, and configures the applications for the host."""
    places: list[str] = []
    applications = []
    kept = [project.containers[name] for name in plan.kept]
    for container in sorted(kept, key=lambda each: not project.is_active(each)):
        if project.is_workflow:
            client = container
        elif container.is_application:
            client = with_mounted_variables(container)
        else:
            client = project.without_shared_variables(container)
        servers = [
            (project.containers[name].seen_from(client), part) for name, part in plan.replaced.items() if part.services
        ]
        # A build context's `.env` can have routes through the host that the container does not use.
        subject = container if container.is_application else client
        used = find_used(subject, [project.containers[server.name] for server, _ in servers])
        if used or (project.is_workflow and client.is_application):
            plan.clients[client.name] = used
        if client.is_application:
            _convert_application(plan, project, client, servers)
            for name, found in find_host_names(client, [server for server, _ in servers]).items():
                places.append(f"{', '.join(found)} ({_describe_local_address(plan, project, name)})")
            applications.append(client)
    _add_copies(plan, applications)
    if places:
        listed = ", ".join(dict.fromkeys(places))
        advice = "except under `orrery run` on Linux, use the local addresses there"
        plan.total.notes.append(Task(f"These lines name replaced containers: {listed}; {advice}"))
    _load_env_files(plan, project, [client for client in applications if client.name in plan.clients])
    if not project.is_workflow:
        _report_other_variables(plan, project, [client for client in applications if plan.runs_on_host(client)])


def _add_copies(plan: Plan, applications: list[Container]) -> None:
    """Records as clients the applications that have a client's image, which may contain the servers' addresses."""
    servers = {each.image: plan.clients[each.name] for each in applications if each.name in plan.clients}
    for application in applications:
        if application.image and application.image in servers:
            plan.clients.setdefault(application.name, servers[application.image])


def _describe_local_address(plan: Plan, project: ComposeProject, name: str) -> str:
    """Returns a phrase with the ports of a container, or of its replacement, on the host."""
    container = project.containers[name]
    part = plan.replaced.get(name)
    if part is None:
        if plan.runs_on_host(container) or container.uses_host_network:
            return f"{name} is {LOCAL_HOST} when it runs on the host"
        pairs = [f"{host_port}:{port}" for host_port, port in container.ports]
        pairs += [f"{host_port}:{port}/udp" for host_port, port in container.udp_ports]
        published = ", ".join(dict.fromkeys(pairs)) or "no fixed port"
        return f"{name} publishes {published}"
    pairs = []
    for port_name, port in part.container_ports.items():
        if not part.ports[port_name] and port in plan.published_ports(project):
            return f"`orrery env` prints the address of {name}"
        host_port = next(iter(part.ports[port_name]), port)
        pairs.append(f"{name}:{port} is {LOCAL_HOST}:{host_port}")
    return ", ".join(pairs)


def _load_env_files(plan: Plan, project: ComposeProject, applications: list[Container]) -> None:
    """Lists the applications' environment files. A later file takes precedence, so the first application's is last."""
    for client in applications:
        valid = [file for file in client.env_files if file not in project.invalid_env_files]
        files = [os.path.relpath(file) for file in valid]
        added = [file for file in dict.fromkeys(map(Path, files)) if file not in plan.total.env_files]
        plan.total.env_files[:0] = added
    missing = list(dict.fromkeys(name for client in applications for name in client.missing if "." in name))
    if missing:
        plan.total.notes.append(Task(f"Create {', '.join(missing)}, and repeat `orrery init`"))


def _find_references_to_kept(plan: Plan, project: ComposeProject, clients: list[Container]) -> dict[str, list[str]]:
    """Returns the variables and file lines in which `clients` name each container that is not replaced."""
    kept = [project.containers[name] for name in plan.kept]
    places: dict[str, list[str]] = {}
    for client in clients:
        in_files = find_host_names(client, kept)
        for name in find_used(client, kept):
            other = project.containers[name].seen_from(client)
            found = [key for key, value in client.environment.items() if has_address(key, value, other)]
            found += in_files.get(name, [])
            if found or not plan.runs_on_host(other):
                places.setdefault(name, []).extend(found)
    return places


def _report_other_variables(plan: Plan, project: ComposeProject, on_host: list[Container]) -> None:
    """Reports the variables that an application lacks on the host, and its connections to other containers."""
    places = _find_references_to_kept(plan, project, on_host)
    phrases = []
    for name, found in places.items():
        address = _describe_local_address(plan, project, name)
        phrases.append(f"{address} ({', '.join(dict.fromkeys(found))})" if found else address)
    if phrases:
        problem = "On the host, other containers' names do not resolve"
        advice = f"Use `orrery init --override`, or publish each port that you need and use {LOCAL_HOST}"
        plan.total.notes.append(Task(f"{problem}. {advice}: {'; '.join(phrases)}"))
    addresses = {name for found in places.values() for name in found}
    declared = {name: value for client in on_host for name, value in client.declared.items() if value}
    services = [service_name(service) for service in plan.total.services]
    others = [name for name in without_redirections(declared, services) if name not in plan.total.environment]
    others = [name for name in others if name not in addresses]
    if others:
        plan.total.notes.append(
            Task(f"Add to [env] those variables that you need on the host: {', '.join(sorted(others))}")
        )


def _convert_application(plan: Plan, project: ComposeProject, client: Container, servers: Servers) -> None:
    published = plan.published_ports(project)
    services = [service_name(service) for service in plan.total.services]
    converted = _convert_host_addresses(plan, project, client)
    for server, part in servers:
        if database := database_of(part):
            converted |= database.convert_variables(client, server, part)
    logins = [plan.total.settings.get(setting) for setting in LOGIN_SETTINGS]
    serves_aws = not REGIONAL_APIS.isdisjoint(plan.total.services)
    notes = []
    for name, value in client.environment.items():
        is_withheld = not without_redirections({name: value}, services)
        is_login = SECRET_NAME.search(name) and value in logins and not (is_withheld and name.startswith("AWS_"))
        is_region = name in REGION_VARIABLES and value and serves_aws
        is_local = (client.uses_host_network or client.network_of) and _LOCAL_ADDRESS.search(value)
        if name in converted:
            notes.append(_copy_variable(plan, client, name, _refer_to_password(plan, name, converted[name])))
        elif DOCKER_HOST.search(value):
            notes.append(_copy_variable(plan, client, name, DOCKER_HOST.sub(LOCAL_HOST, value)))
        elif is_login or is_region or (is_withheld and is_local):
            notes.append(_copy_variable(plan, client, name, value))
        else:
            if not client.uses_host_network:  # Otherwise it cannot resolve the containers' names.
                notes.append(_convert_address(plan, client, name, servers, published))
            if is_withheld and _belongs_to_copied_host(plan, client, name):
                notes.append(_copy_variable(plan, client, name, value))
    plan.total.notes += [Task(note) for note in dict.fromkeys(notes) if note and note not in plan.total.notes]


def _refer_to_password(plan: Plan, name: str, value: str) -> str:
    """Returns a reference to the cluster's variable in place of a database's password, and otherwise `value`."""
    for database in DATABASES:
        if value == plan.total.settings.get(database.password_setting) and SECRET_NAME.search(name):
            return reference(database.password_variable)
    return value


def _convert_host_addresses(plan: Plan, project: ComposeProject, client: Container) -> dict[str, str]:
    """Converts the variables with which a container reaches a replaced server through a port of this machine."""
    variables = {}
    for name, value in client.environment.items():
        is_own_address = _LOCAL_ADDRESS.search(value) and not (client.uses_host_network or client.network_of)
        if not is_own_address:
            variables[name] = DOCKER_HOST.sub(LOCAL_HOST, value)
    return convert_local_addresses(variables, served_ports(plan, project))


def _belongs_to_copied_host(plan: Plan, client: Container, name: str) -> bool:
    for support in SUPPORTS:
        for host_variable, pattern in support.login_variables.items():
            if re.fullmatch(pattern, name) and client.environment[name]:
                host = client.environment.get(host_variable, "")
                return client.uses_host_network or (host in plan.replaced and not name.endswith("PORT"))
    return False


def _convert_address(plan: Plan, client: Container, name: str, servers: Servers, published: set[int]) -> str:
    """Copies a variable to `[env]` if it has the address of a replaced server. Returns a note or an empty string."""
    value = client.environment[name]
    for server, part in servers:
        is_host = value in server.host_names and has_address(name, value, server)
        if is_host and (ports := _find_own_ports(client, name, part)):
            notes = [
                _copy_variable(plan, client, each, text) for each, text in ({name: HOST_REFERENCE} | ports).items()
            ]
            return next(filter(None, notes), "")
    try:
        local = rewrite_addresses(name, value, servers, published)
        note = "" if local == value else _copy_variable(plan, client, name, local)
    except ForeignPortError as error:
        note = f"{name} is not copied, because {error}; set it in [env] from a variable of `orrery env`"
    if name in plan.total.environment:
        for server, part in servers:
            if value in server.host_names:  # The value is a bare host, without a variable for its port.
                note = _add_port_variable(plan, client, name, part) or note
    elif not note:
        for server, _ in servers:
            if may_have_address(name, value, server):
                return f"{name} is not copied; if it is an address of {server.name}, set it in [env]"
    return note


def _copy_variable(plan: Plan, client: Container, name: str, local: str) -> str:
    """Adds an application's variable to `[env]`, with its local value. Returns a note or an empty string."""
    if local in (plan.total.environment.get(name), reference(name)):
        return ""
    if name in plan.total.environment:
        return f"{client.name} has another value of {name} than the project file; check which one tests need"
    if not is_accepted_in_env(name):
        return f"{name} is not copied, because [env] does not accept its name"
    plan.total.environment[name] = local
    plan.origins[name] = client
    return ""


def _find_own_ports(client: Container, host: str, part: Replacement) -> dict[str, str]:
    """Returns the variables that have the port of the variable `host`, each with the reference that replaces it."""
    references = {str(number): port_reference(name) for name, number in part.container_ports.items()}
    names = [name for name in find_port_variables(client, part) if is_port_of(host, name)]
    return {name: references[client.environment[name]] for name in names}


def _add_port_variable(plan: Plan, client: Container, host: str, part: Replacement) -> str:
    """Adds the usual port variable of a copied host that has none. Returns a note or an empty string.

    Most applications read it, and otherwise use the default port, which may belong to another cluster.
    """
    if candidates := find_port_variables(client, part):
        return f"{host} is copied without a port; if that is in {' or '.join(candidates)}, set it in [env]"
    name = conventional_port_variable(host)
    first_port, *other_ports = part.container_ports
    is_unambiguous = not other_ports or any(re.fullmatch(each.first_port_hosts, host) for each in SUPPORTS)
    if name and is_unambiguous and name not in client.environment and name not in plan.total.environment:
        return _copy_variable(plan, client, name, port_reference(first_port))
    return ""
