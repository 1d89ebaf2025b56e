"""Keeps the connections of the containers that stay beside the override, or reports those that break."""

import re

from orrery.init.images import database_of, supports_of
from orrery.init.override_plan import OverridePlan
from orrery.init.routes import DOCKER_HOST, find_indirect_variables, find_used, with_mounted_variables
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import Replacement, Task
from plugin.images.support import DatabaseSupport


def check_clients(plan: OverridePlan, project: ComposeProject) -> None:
    """Adds the variables that the remaining containers need, and a task for each connection that breaks."""
    servers = [project.containers[name] for name, part in plan.replaced.items() if part.services]
    plan.waiting_clients = _find_clients_without_dependency(plan, project, servers)
    for name, container in project.containers.items():
        if name in plan.replaced:
            continue
        client = with_mounted_variables(container)
        used = find_used(container, servers)
        for server in servers:
            part = plan.replaced[server.name]
            may_connect = client.is_application or server.name in used
            database = database_of(part)
            if database and part.client_password and may_connect:
                _give_password(plan, client, server.seen_from(client), database)
            if project.is_active(client):
                _check_routes(plan, client, server.seen_from(client), part)
            volumes = [each for each in server.opaque_mounts.values() if each in client.opaque_mounts.values()]
            part.notes += [f"Orrery does not use its {volume}, which {name} also mounts" for volume in volumes]


def _find_clients_without_dependency(
    plan: OverridePlan, project: ComposeProject, servers: list[Container]
) -> list[str]:
    """Returns the containers that may use a replaced server, but do not wait for one.

    Such a container works with a server that listens at once, such as Redis. Orrery needs several seconds.
    """
    kept = [container for name, container in project.containers.items() if name not in plan.replaced]
    clients = [container for container in kept if find_used(container, servers)]
    if not clients:  # The addresses are in the application's own configuration.
        clients = [container for container in kept if container.is_application]
    return [client.name for client in clients if plan.replaced.keys().isdisjoint(client.depends_on)]


def _give_password(plan: OverridePlan, client: Container, server: Container, database: DatabaseSupport) -> None:
    """Gives a client the password of a database server that accepted any."""
    password = plan.superuser_password(plan.replaced[server.name], database)
    variables = plan.client_variables.setdefault(client.name, {})
    for name, value in database.find_wrong_passwords(client, server, password).items():
        variables.setdefault(name, value)
    if database.password_variable not in client.environment:
        variables.setdefault(database.password_variable, password)


def _check_routes(plan: OverridePlan, client: Container, server: Container, part: Replacement) -> None:
    """Adds a task for each address or API of a server that a client uses and the override does not serve."""
    first_port = next(iter(part.container_ports.values()))
    indirect = find_indirect_variables(client, server)
    if names := ", ".join(name for name in indirect if DOCKER_HOST.search(client.environment[name])):
        problem = "containers cannot reach its published port, which is on 127.0.0.1"
        part.notes.append(Task(f"{problem}; use {server.name}:{first_port} in {names}"))
    served = {str(port) for name in part.container_ports for port in plan.total.ports[name]}
    hosts = "|".join(map(re.escape, server.host_names))
    texts = client.environment | {"`command`": " ".join([*client.entrypoint, *client.command])}
    for name, text in texts.items():
        for port in re.findall(rf"(?<![\w.-])(?:{hosts}):([0-9]{{2,5}})(?![\w.@-])", text):
            if port not in served:
                part.notes.append(Task(f"its port {port} is not served; change {name} in the containers that use it"))
    for support in supports_of(part):
        task = support.describe_lost_api(client)
        if task and find_used(client, [server]):
            part.notes.append(Task(task))
