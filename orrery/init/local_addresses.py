"""Replaces the addresses of this machine in `[env]` with references, so that they follow the cluster."""

import re
from collections.abc import Mapping

from cluster.deployment.variables import IMPLIED_PORTS, SCHEME_PATTERN
from orrery.init.draft import Plan
from plugin.images.applications import is_port_of
from plugin.images.container import ComposeProject
from plugin.images.replacement import HOST_REFERENCE, port_reference

_HOST = r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0|\[::1\])"
_WITH_PORT = re.compile(rf"(?<![\w.-]){_HOST}:([0-9]{{1,5}})(?![\w.@-])")
_WITHOUT_PORT = re.compile(rf"\b({SCHEME_PATTERN})([\w+]{{0,32}}+://(?:[^/@]{{0,256}}+@)?){_HOST}(?![^/?])")


def served_ports(plan: Plan, project: ComposeProject) -> dict[str, str]:
    """Returns the name of each port of this machine on which a replaced server is reached, by its number."""
    published = plan.published_ports(project)
    names: dict[str, str] = {}
    for part in plan.replaced.values():
        for name, container_port in part.container_ports.items():
            for number in part.ports[name] or {container_port} - published:
                names.setdefault(str(number), name)
    return names


def convert_local_addresses(variables: Mapping[str, str], ports: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that have a local address with one of the `served_ports`, with references instead."""
    converted = {}
    for name, value in variables.items():
        if re.fullmatch(_HOST, value):
            for other, number in variables.items():
                if number in ports and is_port_of(name, other):
                    converted[name] = HOST_REFERENCE
                    converted[other] = port_reference(ports[number])
        elif (with_references := _convert_value(value, ports)) != value:
            converted[name] = with_references
    return converted


def _convert_value(value: str, ports: Mapping[str, str]) -> str:
    def address(number: str) -> str:
        return f"{HOST_REFERENCE}:{port_reference(ports[number])}"

    def convert_url(url: re.Match[str]) -> str:
        number = str(IMPLIED_PORTS[url[1]])
        return url[1] + url[2] + address(number) if number in ports else url[0]

    value = _WITHOUT_PORT.sub(convert_url, value)
    return _WITH_PORT.sub(lambda match: address(match[1]) if match[1] in ports else match[0], value)
