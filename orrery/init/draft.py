"""The contents of a project file that is being derived from a compose file."""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster.service.dev_config import ORIGIN_PATTERN
from plugin.resources import KINDS
from runtime.toml_writer import Value


class NotReplaceable(Exception):
    """Orrery cannot replace a container. The message gives the reason."""


@dataclass(slots=True)
class Replacement:
    """The part of the project file that replaces one container."""

    services: list[str] = field(default_factory=list)
    ports: dict[str, list[int]] = field(default_factory=dict)
    """The published ports, by the names that `--ports` uses."""
    container_ports: dict[str, int] = field(default_factory=dict)
    """The ports on which other containers reach it, by the same names."""
    hosts: dict[str, dict[str, int]] = field(default_factory=dict)
    """The `container_ports` of each host name. Only the whole project has them."""
    cluster: str = ""
    """A value that is equal for the containers of one replicated cluster, and otherwise empty."""
    domains: list[str] = field(default_factory=list)
    """The domains whose subdomains name buckets at the container."""
    profile: str = "small"
    buckets: dict[str, dict[str, Value]] = field(default_factory=dict)
    """The options of each bucket to create. Likewise for the other kinds of resources."""
    queues: dict[str, dict[str, Value]] = field(default_factory=dict)
    topics: dict[str, dict[str, Value | dict[str, str]]] = field(default_factory=dict)
    sns_topics: dict[str, dict[str, Any]] = field(default_factory=dict)
    roles: dict[str, dict[str, Value]] = field(default_factory=dict)
    databases: dict[str, dict[str, Value]] = field(default_factory=dict)
    client_password: str = ""
    """The password to give its clients if the container needs none, so that they may have none or a wrong one."""
    converted: list[str] = field(default_factory=list)
    """The container's variables and keys that are not omissions, although the result does not have their values."""
    init: list[Path] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    unset: list[str] = field(default_factory=list)
    settings: dict[str, Value] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    """The differences from the container that the user should know."""

    @property
    def resources(self) -> dict[str, dict[str, Any]]:
        """The options of each resource, by its key in `[create]` and its name."""
        return {kind: getattr(self, kind) for kind in KINDS}

    @property
    def passwords(self) -> list[str]:
        """The passwords of the servers."""
        values = [self.settings.get("cache.password"), self.settings.get("postgres.password")]
        return [str(each) for each in (*values, *(role.get("password") for role in self.roles.values())) if each]


def reference(variable: str) -> str:
    """Returns the text for a variable of the cluster in a value of `environment`, where a dollar sign is literal."""
    return f"\0{{{variable}}}"


def is_reference(value: str) -> bool:
    """Returns whether a value of `environment` consists of one `reference`."""
    return re.fullmatch(r"\0\{\w++\}", value) is not None


def to_template(value: str) -> str:
    """Returns a value of `environment` in the syntax of `[env]`."""
    return value.replace("$", "$$").replace("\0", "$")


def listed_origins(text: str) -> list[str]:
    """Returns the origins in a server's CORS setting, except `*`, which would open the cluster to every page."""
    origins = (each.rstrip("/") for each in text.lower().replace(",", " ").split())
    return [each for each in origins if re.fullmatch(ORIGIN_PATTERN, each)]
