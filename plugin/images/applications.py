"""Finds the addresses of replaced containers in an application's variables, and writes references instead.

A container counts as the application if compose mounts the project's directory into it, or if compose builds it and it
is not a proxy. If no such container uses a server, a container also counts as the application if its image has the
project's name, or if it has a name such as `app` or `web`.
"""

import re
from collections.abc import Collection, Sequence
from functools import partial

from cluster.deployment.catalog import SERVICES
from plugin.images.container import Container
from plugin.images.replacement import HOST_REFERENCE, Replacement, port_reference

LOCAL_HOST = "localhost"
_HOST_WORD = re.compile(
    r"(?<![a-z])HOSTS?(?=_)|(?:HOST(?:NAME)?|SERVER|ADDR(?:ESS)?|ENDPOINT)(?:E?S)?(?=(?:_?[0-9]++)?$)", re.IGNORECASE
)
_KIND_SUFFIXES = ("TYPE", "DRIVER", "PROVIDER", "BACKEND", "ENGINE", "MODE", "CONNECTION", "HANDLER")
"""The ends of names whose value, such as `redis`, is a kind of server and not its host."""
_CREDENTIAL_SUFFIXES = ("_USER", "_USERNAME", "_PASS", "_PASSWORD", "_PWD", "_KEY", "_KEY_ID", "_SECRET", "_TOKEN")
_BEFORE_URL_HOST = re.compile(r"\b(\w{1,32}+)://(?:[^/]{0,512}@)?$")


class ForeignPortError(Exception):
    """A local address would belong to another container. The message names the port."""


def mentions(client: Container, server: Container) -> bool:
    """Returns whether a container depends on another, or has its address in a variable."""
    if server.name in (*client.depends_on, client.network_of):
        return True
    return any(has_address(name, value, server) for name, value in client.environment.items())


def has_address(variable: str, value: str, server: Container) -> bool:
    """Returns whether a variable has the address of a container."""
    if not any(host in value for host in server.host_names):  # Avoids compiling a pattern for most variables.
        return False
    return _address_pattern(variable, server).search(value) is not None


def may_have_address(variable: str, value: str, server: Container) -> bool:
    """Returns whether a word of a variable's value, other than a URL's scheme, is a name of the container."""
    if variable.upper().endswith(_KIND_SUFFIXES):
        return False
    _, _, after_scheme = value.partition("://")
    words = re.split(r"[^\w.-]", after_scheme or value)
    return any(host in words for host in server.host_names if host)


def find_port_variables(client: Container, part: Replacement) -> list[str]:
    """Returns the variables that may have a server's port, except the application's `PORT` and the exported ones."""
    ports = {str(port) for port in part.container_ports.values()}
    names = [name for name, value in client.environment.items() if value in ports]
    exported = [port.client_variable for spec in SERVICES.values() for port in spec.standard_ports]
    return [name for name in names if "PORT" in name.upper() and name.upper() not in ("PORT", *exported)]


def is_port_of(host_variable: str, port_variable: str) -> bool:
    """Returns whether two names differ only in the words for the host and the port, as DB_HOST and DB_PORT do."""
    host = host_variable.upper()
    port = port_variable.upper()
    return port in (_HOST_WORD.sub("PORT", host), _HOST_WORD.sub(r"\g<0>_PORT", host))


def conventional_port_variable(host_variable: str) -> str:
    """Returns DB_PORT for DB_HOST or DB_SERVER, or an empty string for a name that has no such counterpart."""
    match = re.fullmatch("(.+_|PG)(?:HOST|HOSTNAME|SERVER)", host_variable)
    return f"{match[1]}PORT" if match else ""


def rewrite_addresses(
    name: str, value: str, servers: Sequence[tuple[Container, Replacement]], published: Collection[int]
) -> str:
    """Returns a variable's value with references to the cluster instead of the addresses of the servers.

    A host to which the application adds the port implies the container's port, which is then added to the ports to
    serve. Raises ForeignPortError if that is in `published`, the ports of all containers, but is not the server's.
    """
    for server, part in servers:
        value = _address_pattern(name, server).sub(partial(_local_address, part, published), value)
    return value


def _address_pattern(variable: str, server: Container) -> re.Pattern[str]:
    """Matches `HOST:PORT`, the host of a URL, and a whole value if the variable's name says that it is a host."""
    alternatives = "|".join(re.escape(name) for name in server.host_names if name)
    host = f"(?:{alternatives or '(?!)'})"  # `(?!)` never matches.
    names_other_value = variable.upper().endswith(_KIND_SUFFIXES + _CREDENTIAL_SUFFIXES)
    forms = [
        rf"(?:^|(?<=//)|(?<=[@,; ='\"\[])){host}:([0-9]{{2,5}})(?![\w.@-])",
        rf"(?:(?<=//)(?<!s3://)(?<!s3[an]://)|(?<=@)){host}(?=$|[/?,;])",  # In an S3 URL, it is a bucket.
    ]
    if _HOST_WORD.search(variable) and not names_other_value:
        forms.append(f"^{host}$")
    return re.compile("|".join(forms))


def _local_address(part: Replacement, published: Collection[int], address: re.Match[str]) -> str:
    """Returns the local replacement for a match of `_address_pattern`. Raises ForeignPortError."""
    original = address[0]
    given_port = address[1]  # None if the address has no port.
    names = list(part.container_ports)
    port_name = next((name for name in names if str(part.container_ports[name]) == given_port), names[0])
    container_port = part.container_ports[port_name]
    host_ports = part.ports[port_name]
    if given_port not in (None, str(container_port)) and not part.may_listen_on(int(given_port)):
        return original  # A port that Orrery does not serve, such as that of MinIO's console.
    original_host, _, _ = original.partition(":")
    host = _local_host(part, original_host)
    url = _BEFORE_URL_HOST.search(address.string, 0, address.start())
    scheme_implies_port = url is not None and not url[1].startswith("http")
    if given_port or scheme_implies_port:
        return f"{host}:{port_reference(port_name)}"
    if container_port not in host_ports:
        if container_port in published:
            raise ForeignPortError(f"another container publishes port {container_port}")
        if host_ports:
            host_ports.append(container_port)
    return host


def _local_host(part: Replacement, host: str) -> str:
    """Returns the cluster's host, or `BUCKET.localhost` if the host is a subdomain of MINIO_DOMAIN."""
    if host not in part.domains:
        for domain in part.domains:
            if host.endswith(f".{domain}"):
                return f"{host.removesuffix(domain)}{LOCAL_HOST}"
    return HOST_REFERENCE
