"""The contents of a project file that is being derived from a compose file."""

from dataclasses import dataclass, field
from pathlib import Path

from cluster.deployment.variables import PASSWORD_SETTINGS
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import AWS_KEY_SETTINGS, ProjectPart, Replacement

LOGIN_SETTINGS = (*PASSWORD_SETTINGS, *AWS_KEY_SETTINGS)
"""The settings with the logins of the servers that have only one."""
REGION_VARIABLES = ("AWS_REGION", "AWS_DEFAULT_REGION")


@dataclass(slots=True)
class ProjectDraft(ProjectPart):
    """The contents of the whole project file."""

    profile: str = "small"
    hosts: dict[str, dict[str, int]] = field(default_factory=dict)
    """The container ports of each host name."""
    env_files: list[Path] = field(default_factory=list)
    reads_variables: bool = False
    """Whether a value refers to a variable of the shell or of an environment file."""
    unset: list[str] = field(default_factory=list)

    def replace_password(self, part: Replacement, text: str) -> None:
        """Writes `text` wherever this project has the password of `part`, one of its servers."""
        for name, password in part.password_settings.items():
            if self.settings.get(name) == password:
                self.settings[name] = text
        for name, role in part.resources["roles"].items():
            if "password" in role:
                self.resources["roles"][name] = role | {"password": text}


@dataclass(slots=True)
class Plan:
    """The outcome for each container, and the contents of the project file."""

    total: ProjectDraft = field(default_factory=ProjectDraft)
    replaced: dict[str, Replacement] = field(default_factory=dict)
    kept: dict[str, str] = field(default_factory=dict)
    """The containers that still need compose, each with the reason or an empty string."""
    clients: dict[str, list[str]] = field(default_factory=dict)
    """The replaced servers that each of those containers uses, if it uses any."""
    origins: dict[str, Container] = field(default_factory=dict)
    """The container from which each variable of `total.environment` was copied."""

    def runs_on_host(self, container: Container) -> bool:
        """Returns whether a container is an application that must leave compose to reach the cluster."""
        return container.is_application and container.name in self.clients

    def published_ports(self, project: ComposeProject) -> set[int]:
        """Returns the host's ports of the remaining containers and of the replacements."""
        kept = {host for name in self.kept for host, _ in project.containers[name].ports}
        return kept.union(*(part.host_ports for part in self.replaced.values()))


def has_reference(value: str) -> bool:
    """Returns whether a value contains a `reference`."""
    return "\0" in value


def to_template(value: str) -> str:
    """Returns a value of `environment` in the syntax of `[env]`."""
    return value.replace("$", "$$").replace("\0", "$")


def to_templates(value: object) -> object:
    """Returns a value of the draft with `to_template` applied to all of its strings."""
    if isinstance(value, dict):
        return {key: to_templates(item) for key, item in value.items()}
    if isinstance(value, list):
        return [to_templates(item) for item in value]
    return to_template(value) if isinstance(value, str) else value
