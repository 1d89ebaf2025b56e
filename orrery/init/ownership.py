"""Distinguishes the project's own containers from third-party ones, and the servers that only the latter use."""

import re
from collections.abc import Mapping
from pathlib import Path

from orrery.init.images import find_image, is_known_server, replace_container
from orrery.init.routes import find_used
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import NotReplaceable

_APPLICATION_NAMES = ("api", "app", "backend", "server", "web", "webserver", "worker")
_TOOL = re.compile(
    "admin|pgweb|pgbouncer|exporter|backup|commander|insight|console|-ui$|kafdrop|akhq|kibana|dashboards|^mc$|cli$"
    "|flyway|liquibase|migrate|dbmate|nginx|haproxy|zookeeper"
)
"""Matches the images that operate on another container's data, and have none of their own."""


def mark_application_images(project: ComposeProject) -> None:
    """Marks the containers that run a release of the project, unless another one runs its source."""
    containers = project.containers.values()
    servers = [container for container in containers if is_known_server(container)]
    others = [container for container in containers if container not in servers]
    clients = [client for client in others if find_used(client, servers)]
    built_images = {container.image for container in containers if container.is_built}
    has_source = any(client.is_application for client in clients)
    names = f"{project.variables.get('COMPOSE_PROJECT_NAME', '')} {Path.cwd().name}".lower()
    words = set(re.findall("[a-z0-9]{4,}", names)) - {"compose", "docker"}
    for client in clients:
        has_project_name = not words.isdisjoint(re.split("[^a-z0-9]", client.image_name))
        is_release = not has_source and (client.name in _APPLICATION_NAMES or has_project_name)
        client.has_application_image = client.image in built_images or (is_release and not _is_tool(client))
    releases = {client.image for client in clients if client.has_application_image}
    for client in clients:
        client.has_application_image = client.image in releases


def find_private_servers(project: ComposeProject) -> dict[str, list[str]]:
    """Returns the servers that only third-party containers use, each with the names of those containers.

    A server is private only if the project evidently has another one for itself, which Orrery can replace.
    """
    servers = [container for container in project.containers.values() if is_known_server(container)]
    users: dict[str, list[Container]] = {server.name: [] for server in servers}
    for client in project.containers.values():
        if client.name in users or (_is_tool(client) and not client.is_application):
            continue
        for name in find_used(client, servers):
            users[name].append(client)
    private = {}
    for server in servers:
        if _is_private(server, servers, users):
            private[server.name] = [owner.name for owner in users[server.name]]
    has_own_server = any(server.name not in private and _is_replaceable(project, server) for server in servers)
    return private if has_own_server else {}


def _is_replaceable(project: ComposeProject, server: Container) -> bool:
    try:
        return project.is_active(server) and replace_container(server) is not None
    except NotReplaceable:
        return False


def _is_private(server: Container, servers: list[Container], users: Mapping[str, list[Container]]) -> bool:
    owners = users[server.name]
    if not owners or any(owner.is_application for owner in owners):
        return False
    is_published = bool(server.ports) or server.uses_host_network
    if any(user.is_application for clients in users.values() for user in clients):
        return not is_published or any(owner.name in server.name for owner in owners)
    # The application runs on the host, so its own server has a published port.
    for other in servers:
        is_for_host = other.ports and not any(user in owners for user in users[other.name])
        image = find_image(other)
        if is_for_host and image and not image.is_sink:
            return not is_published
    return False


def _is_tool(container: Container) -> bool:
    return _TOOL.search(container.image_name) is not None
