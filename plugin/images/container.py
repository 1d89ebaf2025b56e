"""A compose project and its containers, after interpolation and merging."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from plugin.errors import OperatorError
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.yaml_nodes import FILE_BYTES_MAX


class Variable(NamedTuple):
    """A value that can differ between developers, because it comes from the shell or from an environment file."""

    name: str
    value: str
    default: str = ""
    file: Path | None = None
    """The `env_file` that sets it. None for an interpolated variable."""


@dataclass(slots=True)
class Build:
    """The `build` section of a service."""

    context: Path
    dockerfile: str = "Dockerfile"
    target: str = ""
    arguments: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class Container:
    """A service of a compose file, after interpolation and merging."""

    name: str
    image: str = ""
    build: Build | None = None
    base_image: str = ""
    """The image on which its Dockerfile builds, if that is a server's or a proxy's."""
    mounts_project: bool = False
    """Whether it mounts the compose file's directory or an ancestor, as a container that runs the source does."""
    has_application_image: bool = False
    """Whether its image is a release of the project's own code."""
    uses_host_network: bool = False
    network_of: str = ""
    """The container whose network it shares, or empty."""
    ports: list[tuple[int, int]] = field(default_factory=list)
    """The published TCP ports, as (host port, container port)."""
    udp_ports: list[tuple[int, int]] = field(default_factory=list)
    """The published UDP ports, in the same form."""
    has_random_ports: bool = False
    """Whether compose chooses the number of a published port."""
    environment: dict[str, str] = field(default_factory=dict)
    declared: dict[str, str] = field(default_factory=dict)
    """The variables of `environment:`, which take precedence over those of any `env_file`."""
    env_files: list[Path] = field(default_factory=list)
    """Its environment files that exist and have the usual syntax."""
    variables: list[Variable] = field(default_factory=list)
    """The variables that its definition interpolates, and those of its environment files."""
    entrypoint: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    mounts: dict[str, Path] = field(default_factory=dict)
    """The sources of the bind mounts and configs, by their path in the container."""
    opaque_mounts: dict[str, str] = field(default_factory=dict)
    """The named volumes and the configs without a file, as in `volume NAME`, by their path in the container."""
    anonymous_volumes: list[str] = field(default_factory=list)
    """The paths in the container at which its definition has a volume without a name."""
    labels: dict[str, str] = field(default_factory=dict)
    secrets: dict[str, Path] = field(default_factory=dict)
    """The files of its secrets, by their path in the container."""
    secret_values: dict[str, str] = field(default_factory=dict)
    """The values of its secrets that come from variables, by their path in the container."""
    host_names: list[str] = field(default_factory=list)
    """The names by which other containers reach it."""
    container_name: str = ""
    networks: list[str] = field(default_factory=list)
    """The networks that it names. Without any, it is on the default network."""
    links: dict[str, str] = field(default_factory=dict)
    """The containers that it reaches under an alias, by that alias."""
    depends_on: list[str] = field(default_factory=list)
    profiles: list[str] = field(default_factory=list)
    restart: str = ""
    """Its restart policy, or empty."""
    unread: list[str] = field(default_factory=list)
    """Its keys that can configure or seed a server, but are not interpreted."""
    missing: list[str] = field(default_factory=list)
    """The variables that are not set, and the environment files that do not exist."""

    @property
    def image_name(self) -> str:
        """The last component of the image's name, without its tag or digest."""
        without_digest, _, _ = self.image.partition("@")
        _, _, name_and_tag = without_digest.rpartition("/")
        name, _, _ = name_and_tag.partition(":")
        return name.lower()

    @property
    def is_built(self) -> bool:
        """Whether compose builds its image."""
        return self.build is not None

    @property
    def is_application(self) -> bool:
        """Whether it runs the project's own code."""
        if self.base_image:
            return False
        return self.is_built or self.mounts_project or self.has_application_image

    def seen_from(self, client: "Container") -> "Container":
        """Returns this container with the host names by which a client reaches it, including the client's links."""
        names = [name for name in self.host_names if name not in client.links]
        aliases = [alias for alias, name in client.links.items() if name == self.name]
        return replace(self, host_names=names + aliases)

    def with_defaults(self, variables: Mapping[str, str]) -> "Container":
        """Returns this container with further variables, over which its own take precedence."""
        added = {name: value for name, value in variables.items() if name not in self.environment}
        origins = [Variable(name, value) for name, value in added.items()]
        return replace(self, environment=self.environment | added, variables=self.variables + origins)

    def find_file(self, target: str) -> Path | None:
        """Returns the source of a path in the container, or None unless it is a secret or in a bind mount."""
        sources = self.mounts | self.secrets
        for mount, source in sorted(sources.items(), reverse=True):  # A nested mount precedes its parent.
            if target and PurePosixPath(target).is_relative_to(mount):
                return source / PurePosixPath(target).relative_to(mount)
        return None

    def published(self, port: int) -> list[int]:
        """Returns the host's ports that lead to a port of the container."""
        if self.uses_host_network:
            return [port]
        return [host_port for host_port, container_port in self.ports if container_port == port]


@dataclass(slots=True)
class ComposeProject:
    """The merged contents of one or more compose files."""

    variables: Mapping[str, str]
    containers: dict[str, Container] = field(default_factory=dict)
    texts: list[str] = field(default_factory=list)
    """The text of each compose file that was read."""
    paths: list[Path] = field(default_factory=list)
    """The files, as given to `docker compose -f`."""
    problems: list[str] = field(default_factory=list)
    """The mistakes for which compose rejects the project, although the rest of it can be read."""
    invalid_env_files: set[Path] = field(default_factory=set)
    """The environment files that have an invalid line, for which a project file would reject them."""
    internal_networks: set[str] = field(default_factory=set)
    """The networks from which Docker publishes no ports."""
    is_workflow: bool = False
    """Whether the containers are the services and jobs of a GitHub Actions workflow."""
    outer_variables: dict[str, set[str]] = field(default_factory=dict)
    """The variables whose default is another variable, by that variable's name: A for B in `${A:-${B}}`."""
    probes: dict[str, "ComposeProject"] = field(default_factory=dict)
    """A cache of the project as it is read with one variable changed, by that variable's name."""

    def is_active(self, container: Container) -> bool:
        """Returns whether `docker compose up` starts a container, given the active profiles."""
        active = self.variables.get("COMPOSE_PROFILES", "").split(",")
        return not container.profiles or "*" in active or any(profile in active for profile in container.profiles)

    def is_network_shared(self, container: Container) -> bool:
        """Returns whether another container shares the network namespace and the published ports of `container`."""
        return any(other.network_of == container.name for other in self.containers.values())

    def without_shared_variables(self, container: Container) -> Container:
        """Returns a container without the variables of the files that others also load, which it may not read."""
        others = [other for other in self.containers.values() if other.name != container.name]
        files = {file for other in others for file in other.env_files}
        shared = {each.name for each in container.variables if each.file in files} - container.declared.keys()
        own = {name: value for name, value in container.environment.items() if name not in shared}
        return replace(container, environment=own)

    def is_public(self, value: str) -> bool:
        """Returns whether a value is written in a compose file, which is normally committed, unlike `.env`."""
        single_quoted = value.replace("'", "''")
        double_quoted = value.replace("\\", "\\\\").replace('"', '\\"')
        forms = [value, single_quoted, double_quoted]
        forms += [form.replace("$", "$$") for form in forms]  # Compose's escape for interpolation.
        return any(form in text for form in forms for text in self.texts)


def read_file(path: Path) -> str:
    """Returns the text of a file. Raises OperatorError."""
    try:
        return decode_text(read_bytes_blocking(str(path), FILE_BYTES_MAX), str(path))
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
