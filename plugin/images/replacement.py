"""The part of a project file that replaces a container."""

import re
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any

from cluster.deployment.catalog import SERVICES
from cluster.deployment.variables import HOST_VARIABLE, port_variable
from cluster.service.dev_config import ORIGIN_PATTERN
from plugin.images.container import Container
from plugin.resources import KINDS
from runtime.toml_writer import Value

AWS_KEY_SETTINGS = ("aws.root_access_key", "aws.root_secret_key")
LITERAL_NAME = re.compile(r"[\w.-]{1,255}", re.ASCII)
"""Matches the name of a resource, unless a shell computes it."""
_PASSWORD_SUFFIXES = (".password", "_secret_key")


class Task(str):
    """A note that requires an action. The report lists these first."""

    __slots__ = ()


class NotReplaceable(Exception):
    """Orrery cannot replace a container. The message gives the reason."""


@dataclass(slots=True)
class ProjectPart:
    """Entries of a project file, and the notes for its author."""

    services: list[str] = field(default_factory=list)
    ports: dict[str, list[int]] = field(default_factory=dict)
    """The published ports, by the names that `--ports` uses."""
    _: KW_ONLY
    resources: dict[str, dict[str, Any]] = field(default_factory=lambda: {kind: {} for kind in KINDS})
    """The options of each resource to create, by its key in `[create]` and its name."""
    init: list[Path] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    settings: dict[str, Value] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    """The differences from the containers that the user should know."""

    def add_bucket(self, name: str, **options: bool) -> bool:
        """Adds a bucket, and returns False instead if the name is not literal, as in a shell loop."""
        if not LITERAL_NAME.fullmatch(name):
            return False
        self.resources["buckets"].setdefault(name, {}).update(options)
        return True

    def note_region(self, region: str) -> None:
        """Reports that a bucket's region is not converted, unless it is the default."""
        note = f"its region {region} is not converted; set AWS_REGION in [env]"
        if region not in ("", "us-east-1") and note not in self.notes:
            self.notes.append(note)

    def refer_to_variable(self, variable: str, value: str) -> None:
        """Replaces `value` in `environment` with the cluster's variable that has it, unless that one is overridden."""
        if self.environment.get(variable, value) != value:
            return
        self.environment.pop(variable, None)
        self.environment |= {name: reference(variable) for name, each in self.environment.items() if each == value}


@dataclass(slots=True)
class Replacement(ProjectPart):
    """The part of the project file that replaces one container."""

    container_ports: dict[str, int] = field(default_factory=dict)
    """The ports on which other containers reach it, by the same names as `ports`."""
    listeners: list[int] = field(default_factory=list)
    """The further ports on which it serves other containers, and that are not published."""
    may_listen_on: Callable[[int], bool] = lambda _: False
    """Whether a client that names another port of the container means its first one in `container_ports`."""
    cluster: str = ""
    """A value that is equal for the containers of one replicated cluster, and otherwise empty."""
    needs_replicas: bool = False
    """Whether clients depend on the number of servers in that cluster."""
    domains: list[str] = field(default_factory=list)
    """The domains whose subdomains name buckets at the container."""
    client_password: str = ""
    """The password to give its clients if the container needs none, so that they may have none or a wrong one."""
    converted: list[str] = field(default_factory=list)
    """The container's variables, keys and paths that are not omissions, although the result lacks their values."""
    reports_command: bool = False
    """Whether `notes` already have the omitted parts of the container's command."""

    @property
    def host_ports(self) -> set[int]:
        """The published ports."""
        return {number for numbers in self.ports.values() for number in numbers}

    @property
    def password_settings(self) -> dict[str, Value]:
        """The settings that have a password."""
        return {name: value for name, value in self.settings.items() if name.endswith(_PASSWORD_SUFFIXES)}

    @property
    def passwords(self) -> list[str]:
        """The passwords of the server."""
        of_roles = [role.get("password") for role in self.resources["roles"].values()]
        return [str(each) for each in (*self.password_settings.values(), *of_roles) if each]


def serve_port(service: str, name: str, port: int, container: Container, note: str = "") -> Replacement:
    """Returns the replacement of a container that serves one `port`, which is the standard port `name` of `service`."""
    return Replacement([service], {name: container.published(port)}, {name: port}, notes=[note] if note else [])


def reference(variable: str) -> str:
    """Returns the text for a variable in a value of the draft, where a dollar sign is literal."""
    return f"\0{{{variable}}}"


HOST_REFERENCE = reference(HOST_VARIABLE)


def port_reference(name: str) -> str:
    """Returns the `reference` to the cluster's port that has a name of `--ports`."""
    variables = {port.name: port.client_variable for spec in SERVICES.values() for port in spec.standard_ports}
    return reference(variables.get(name) or port_variable(name))


def listed_origins(text: str) -> list[str]:
    """Returns the origins in a server's CORS setting, except `*`, which would open the cluster to every page."""
    origins = (each.rstrip("/") for each in text.lower().replace(",", " ").split())
    return [each for each in origins if re.fullmatch(ORIGIN_PATTERN, each)]
