"""Reads the parts of a compose file that describe what each container serves."""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from orrery.project.env_file import interpolate, parse_env_file, parse_raw_env_file
from plugin.errors import OperatorError
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.yaml_nodes import FILE_BYTES_MAX, LineError, Node, read_document

FILES_MAX = 64
EXTENDS_MAX = 16
"""The maximum length of a chain of `extends`."""
PORT_MAX = 65_535
RANGE_PORTS_MAX = 100
"""The number of ports that are read from the start of a range."""

_CREATES = re.compile(r"\b(?:mb|create)\b")
"""Matches a health check that also creates a resource."""
_PORT_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


@dataclass(slots=True)
class Container:
    """A service of a compose file, after interpolation and merging."""

    name: str
    image: str = ""
    is_built: bool = False
    mounts_project: bool = False
    """Whether it mounts the compose file's directory or the parent, as a container that runs the source does."""
    uses_host_network: bool = False
    network_of: str = ""
    """The container whose network it shares, or empty."""
    ports: list[tuple[int, int]] = field(default_factory=list)
    """The published TCP ports, as (host port, container port)."""
    environment: dict[str, str] = field(default_factory=dict)
    declared: dict[str, str] = field(default_factory=dict)
    """The variables of `environment:`, which take precedence over those of any `env_file`."""
    entrypoint: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    mounts: dict[str, Path] = field(default_factory=dict)
    """The sources of the bind mounts, by their path in the container."""
    secrets: dict[str, Path] = field(default_factory=dict)
    """The files of its secrets, by their path in the container."""
    host_names: list[str] = field(default_factory=list)
    """The names by which other containers reach it."""
    container_name: str = ""
    networks: list[str] = field(default_factory=list)
    """The networks that it names. Without any, it is on the default network."""
    links: dict[str, str] = field(default_factory=dict)
    """The containers that it reaches under an alias, by that alias."""
    depends_on: list[str] = field(default_factory=list)
    profiles: list[str] = field(default_factory=list)
    unread: list[str] = field(default_factory=list)
    """Its keys that can configure or seed a server, but are not interpreted."""
    missing: list[str] = field(default_factory=list)
    """The variables that are not set, and the environment files that do not exist."""

    @property
    def is_application(self) -> bool:
        """Whether it runs the project's own code."""
        return self.is_built or self.mounts_project

    def seen_from(self, client: "Container") -> "Container":
        """Returns this container with the host names by which a client reaches it, including the client's links."""
        names = [name for name in self.host_names if name not in client.links]
        aliases = [alias for alias, name in client.links.items() if name == self.name]
        return replace(self, host_names=names + aliases)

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


def read_compose(paths: Sequence[Path], environment: Mapping[str, str]) -> ComposeProject:
    """Reads files as `docker compose -f A -f B` does, with the `.env` next to the first. Raises OperatorError."""
    directory = paths[0].parent
    project = ComposeProject(_with_defaults(environment, directory, ()))
    for path in paths:
        _ComposeFile(project, path, directory, project.variables).merge_services()
    return project


def _with_defaults(variables: Mapping[str, str], directory: Path, env_files: Sequence[Path]) -> dict[str, str]:
    """Returns the variables with defaults from the files, or else from the directory's `.env`. Raises OperatorError."""
    defaults: dict[str, str] = {}
    for file in env_files or filter(os.path.isfile, [directory / ".env"]):
        if file != Path(os.devnull):  # It only turns off `.env`.
            defaults |= parse_env_file(read_file(file), {**defaults, **variables})
    return {**defaults, **variables}


def read_file(path: Path) -> str:
    """Returns the text of a file. Raises OperatorError."""
    try:
        return decode_text(read_bytes_blocking(str(path), FILE_BYTES_MAX), str(path))
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error


def _looks_like_service(node: Node) -> bool:
    return isinstance(node.value, dict) and ("image" in node.value or "build" in node.value)


class _ComposeFile:
    """One file of a project. Its methods raise OperatorError with the file's name and the line."""

    def __init__(self, project: ComposeProject, path: Path, directory: Path, variables: Mapping[str, str]) -> None:
        self._project = project
        self._variables = variables
        self._path = path
        self._directory = directory
        self._unset: list[str] = []
        """The list that collects unset variables and missing files. `_merge` points it at a container's `missing`."""
        project.texts.append(read_file(path))
        try:
            root = read_document(project.texts[-1])
        except LineError as error:
            raise self._error(Node(error.line, None), str(error)) from error
        self._sections = self._mapping(root, "a compose file")
        if "services" in self._sections:
            self._services = self._mapping(self._sections["services"], "`services`")
        elif self._sections and all(_looks_like_service(node) for node in self._sections.values()):
            self._services = self._sections  # Version 1 of the format.
        elif "include" in self._sections:
            self._services = {}
        else:
            raise self._error(root, "this is not a compose file: it has no `services`")

    def merge_services(self) -> None:
        for entry in self._list(self._sections.get("include"), "`include`"):
            self._include(entry.value if isinstance(entry.value, dict) else {"path": entry})
        for name, node in self._services.items():
            container = self._project.containers.setdefault(name, Container(name, host_names=[name]))
            self._merge(container, node, depth=0)

    def _include(self, fields: Mapping[str, Node]) -> None:
        """Merges another project, which has its own directory and default variables."""
        names = self._list(fields.get("path"), "`path`")
        if not names:
            return
        directory = self._locate(names[0]).parent
        if "project_directory" in fields:
            directory = self._path.parent / self._text(fields["project_directory"], "`project_directory`")
        listed = self._list(fields.get("env_file"), "`env_file`")
        env_files = [Path(os.devnull) if node.value == os.devnull else self._locate(node) for node in listed]
        variables = _with_defaults(self._variables, directory, env_files)
        for name in names:
            _ComposeFile(self._project, self._locate(name), directory, variables).merge_services()

    def _open(self, name: Node) -> "_ComposeFile":
        path = self._locate(name)
        return _ComposeFile(self._project, path, path.parent, self._variables)

    def _locate(self, name: Node) -> Path:
        if len(self._project.texts) >= FILES_MAX:
            raise self._error(name, f"more than {FILES_MAX} files are included; a file may include itself")
        path = self._path.parent / self._text(name, "a path")
        if not os.path.isfile(path):  # noqa: PTH113 - it never raises
            raise self._error(name, f"the file {path} does not exist")
        return path

    def _merge(self, container: Container, node: Node, depth: int) -> None:
        """Applies a service's definition to `container`. `depth` is the number of `extends` that led to it."""
        fields = self._mapping(node, f"the service {container.name}")
        if "extends" in fields:
            self._extend(container, fields["extends"], depth)
        self._unset = container.missing
        container.is_built |= "build" in fields
        if "image" in fields:
            container.image = self._text(fields["image"], "`image`")
        if "network_mode" in fields:
            mode, _, container.network_of = self._text(fields["network_mode"], "`network_mode`").partition(":")
            container.uses_host_network = mode == "host"
        if "entrypoint" in fields:
            container.entrypoint = self._words(fields["entrypoint"])
        if "command" in fields:
            container.command = self._words(fields["command"])
        published = [pair for port in self._list(fields.get("ports"), "`ports`") for pair in self._ports(port)]
        container.ports = list(dict.fromkeys([*container.ports, *published]))
        container.declared |= self._environment(fields.get("environment"))
        for env_file in self._list(fields.get("env_file"), "`env_file`"):
            container.environment |= self._env_file(env_file, container.environment | container.declared)
        container.environment |= container.declared
        for volume in self._list(fields.get("volumes"), "`volumes`"):
            mount = self._bind_mount(volume)
            container.mounts |= mount
            for source in mount.values():
                if os.path.relpath(source, self._directory) in (os.curdir, os.pardir):
                    container.mounts_project = True
        for secret in self._list(fields.get("secrets"), "`secrets`"):
            container.secrets |= self._secret(secret)
        self._merge_host_names(container, fields)
        self._merge_dependencies(container, fields)
        container.unread += [key for key in ("configs", "secrets", "post_start") if key in fields]
        if self._health_check_creates_resource(fields):
            container.unread.append("healthcheck")
        container.profiles += self._names(fields.get("profiles"), "`profiles`")

    def _merge_host_names(self, container: Container, fields: Mapping[str, Node]) -> None:
        for key in ("container_name", "hostname"):
            container.host_names += self._names(fields.get(key), f"`{key}`")
        if "container_name" in fields:
            container.container_name = self._text(fields["container_name"], "`container_name`")
        container.networks += self._names(fields.get("networks"), "`networks`")
        networks = fields["networks"].value if "networks" in fields else None
        if isinstance(networks, dict):
            for network in networks.values():
                aliases = self._mapping(network, "a network").get("aliases")
                container.host_names += self._names(aliases, "`aliases`")

    def _merge_dependencies(self, container: Container, fields: Mapping[str, Node]) -> None:
        container.depends_on += [
            entry.partition(":")[0] for entry in self._names(fields.get("depends_on"), "`depends_on`")
        ]
        for link in self._names(fields.get("links"), "`links`"):
            name, _, alias = link.partition(":")
            container.depends_on.append(name)
            if alias:
                container.links[alias] = name

    def _health_check_creates_resource(self, fields: Mapping[str, Node]) -> bool:
        check = fields["healthcheck"].value if "healthcheck" in fields else None
        if not isinstance(check, dict):
            return False
        words = self._list(check.get("test"), "`test`")
        return any(isinstance(word.value, str) and _CREATES.search(word.value) for word in words)

    def _extend(self, container: Container, node: Node, depth: int) -> None:
        if depth >= EXTENDS_MAX:
            raise self._error(node, f"`extends` is nested more than {EXTENDS_MAX} levels; a service may extend itself")
        fields = node.value if isinstance(node.value, dict) else {"service": node}
        file = self._open(fields["file"]) if "file" in fields else self
        name = self._text(fields.get("service", Node(node.line, None)), "`service`")
        if name not in file._services:
            raise self._error(node, f"{file._path} has no service {name!r}")
        file._merge(container, file._services[name], depth + 1)

    def _ports(self, node: Node) -> list[tuple[int, int]]:
        """Returns the TCP ports that an entry of `ports` publishes, as (host port, container port)."""
        unset_before = len(self._unset)
        if isinstance(node.value, dict):
            host_text = self._field(node, "published")
            container_text = self._field(node, "target")
            protocol = self._field(node, "protocol")
        else:  # The short syntax is `[[IP:]HOST:]CONTAINER[/PROTOCOL]`.
            numbers, _, protocol = self._text(node, "a port").strip().partition("/")
            ip_and_host, _, container_text = numbers.rpartition(":")
            _, _, host_text = ip_and_host.rpartition(":")
        has_unset_variable = len(self._unset) > unset_before
        if has_unset_variable and not container_text:
            return []
        container_ports = self._port_range(node, container_text)
        if not host_text or protocol.lower() not in ("", "tcp"):
            return []
        pairs = zip(self._port_range(node, host_text), container_ports, strict=False)
        return [(host_port, container_port) for host_port, container_port in pairs if host_port != 0]

    def _port_range(self, node: Node, text: str) -> range:
        if match := _PORT_RANGE.fullmatch(text):
            first = int(match[1])
            last = int(match[2] or first)
            if first <= last <= PORT_MAX:
                return range(first, last + 1)[:RANGE_PORTS_MAX]
        raise self._error(node, f'{text[:64]!r} is not a port or a range of ports; write "HOST:CONTAINER"')

    def _environment(self, node: Node | None) -> dict[str, str]:
        values: dict[str, str | None] = {}
        if node is not None and isinstance(node.value, dict):
            for name, value in node.value.items():
                values[name] = None if value.value is None else self._text(value, f"the variable {name}")
        else:
            for entry in self._list(node, "`environment`"):
                name, equals, text = self._text(entry, "an entry of `environment`").partition("=")
                values[name] = text if equals else None
        environment = {}
        for name, given in values.items():
            if given is not None:
                environment[name] = given
            elif name in self._variables:  # A name without a value inherits the project's variable.
                environment[name] = self._variables[name]
        return environment

    def _env_file(self, node: Node, earlier: Mapping[str, str]) -> dict[str, str]:
        name = self._field(node, "path") if isinstance(node.value, dict) else self._text(node, "`env_file`")
        if os.path.isfile(self._directory / name):  # noqa: PTH113 - it never raises
            text = read_file(self._directory / name)
            is_raw = self._field(node, "format") == "raw"
            return parse_raw_env_file(text) if is_raw else parse_env_file(text, {**earlier, **self._variables})
        if self._field(node, "required") != "false":
            self._unset.append(name)
        return {}

    def _bind_mount(self, node: Node) -> dict[str, Path]:
        if isinstance(node.value, dict):
            source = self._field(node, "source")
            target = self._field(node, "target")
            is_bind = self._field(node, "type") == "bind"
        else:
            source, _, target_and_mode = self._text(node, "a volume").partition(":")
            target, _, _ = target_and_mode.partition(":")
            is_bind = source.startswith((".", "/", "~"))
        if not is_bind or not target:
            return {}
        return {target.rstrip("/"): self._directory / os.path.expanduser(source)}  # noqa: PTH111 - it never raises

    def _secret(self, node: Node) -> dict[str, Path]:
        name = self._field(node, "source") if isinstance(node.value, dict) else self._text(node, "a secret")
        defined = self._mapping(self._sections.get("secrets", Node(node.line, None)), "`secrets`")
        file = self._field(defined[name], "file") if name in defined else ""
        target = PurePosixPath("/run/secrets", self._field(node, "target") or name)
        return {str(target): self._directory / file} if file else {}

    def _words(self, node: Node) -> list[str]:
        if not isinstance(node.value, str):
            return [self._text(item, "an argument") for item in self._list(node, "a command")]
        try:
            return shlex.split(self._text(node, "a command"))
        except ValueError as error:
            raise self._error(node, f"invalid command: {str(error).lower()}") from error

    def _names(self, node: Node | None, what: str) -> list[str]:
        if node is not None and isinstance(node.value, dict):
            return list(node.value)
        return [self._text(item, f"an entry of {what}") for item in self._list(node, what)]

    def _field(self, node: Node, key: str) -> str:
        if not isinstance(node.value, dict) or key not in node.value:
            return ""
        return self._text(node.value[key], f"`{key}`")

    def _text(self, node: Node, what: str) -> str:
        if isinstance(node.value, list | dict):
            raise self._error(node, f"{what} must be a string")
        try:
            text = interpolate(node.value or "", self._variables, self._unset)
        except ValueError as error:
            raise self._error(node, str(error)) from error
        if "\0" in text:
            raise self._error(node, f"{what} contains a NUL character")
        return text

    def _list(self, node: Node | None, what: str) -> list[Node]:
        if node is None or node.value is None:
            return []
        if isinstance(node.value, dict):
            raise self._error(node, f"{what} must be a list")
        return node.value if isinstance(node.value, list) else [node]

    def _mapping(self, node: Node, what: str) -> dict[str, Node]:
        if isinstance(node.value, str | list):
            raise self._error(node, f"{what} must be a mapping")
        return node.value or {}

    def _error(self, node: Node, message: str) -> OperatorError:
        return OperatorError(f"{self._path}, line {node.line}: {message}", code=2)
