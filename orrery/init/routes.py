"""Finds the connections between containers: direct ones, and those through a published port or a proxy."""

import re
from collections.abc import Iterable

from orrery.init.mounted_files import find_host_names, read_mounted_variables
from plugin.images.applications import has_address, is_port_of, mentions
from plugin.images.container import Container

DOCKER_HOST = re.compile(r"(?<![\w.-])(?:(?:host|gateway)\.(?:docker|containers)\.internal|172\.17\.0\.1)(?![\w.-])")
"""Matches the names by which a container reaches the machine that it runs on."""
_PROXY_RULE = re.compile(r"Host(?:SNI)?[(:][`\"' ]*+([\w.-]++)")


def with_mounted_variables(client: Container) -> Container:
    """Returns a container with the variables of its mounted `.env` files."""
    return client.with_defaults(read_mounted_variables(client))


def find_used(client: Container, containers: Iterable[Container]) -> list[str]:
    """Returns the other containers that a client depends on, or names in a variable, its command or a mounted file."""
    others = [other.seen_from(client) for other in containers if other.name != client.name]
    in_files = find_host_names(client, others)
    configured = with_mounted_variables(client)
    command = " ".join([*client.entrypoint, *client.command])
    used = []
    for other in others:
        is_named = other.name in in_files or mentions(configured, other) or has_address("", command, other)
        if is_named or find_indirect_variables(client, other):
            used.append(other.name)
    return used


def proxy_hosts(server: Container) -> list[str]:
    """Returns the host names that Traefik, Caddy or nginx-proxy routes to a container."""
    hosts = server.declared.get("VIRTUAL_HOST", "").replace(",", " ").split()
    for name, value in server.labels.items():
        hosts += _PROXY_RULE.findall(value)
        if re.fullmatch("caddy(_[0-9]+)?", name):
            hosts += value.replace(",", " ").split()
    return list(dict.fromkeys(hosts))


def find_indirect_variables(client: Container, server: Container) -> list[str]:
    """Returns a client's variables that lead to a server through a proxy or through a port that it publishes."""
    proxied = Container(server.name, host_names=proxy_hosts(server))
    published = {str(host_port) for host_port, _ in server.ports}
    names = []
    for name, value in client.environment.items():
        ports = []
        if DOCKER_HOST.search(value):
            ports = re.findall(":([0-9]++)", value)
            ports += [port for other, port in client.environment.items() if other != name and is_port_of(name, other)]
        if has_address(name, value, proxied) or published.intersection(ports):
            names.append(name)
    return names
