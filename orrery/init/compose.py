"""Reads the parts of a compose file that describe what each container serves.

The files are read in two passes. The first collects each service's definitions from all files, and applies `extends`,
`!reset` and `!override`. The second merges the definitions into containers, once all secrets and configs are known.
"""

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from orrery.init.workflow import is_workflow, translate_workflow
from orrery.project.env_file import interpolate, parse_raw_env_file, read_env_file
from plugin.errors import OperatorError
from plugin.images.container import Build, ComposeProject, Container, Variable, read_file
from runtime.yaml_nodes import LineError, Node, read_document

FILES_MAX = 64
EXTENDS_MAX = 16
"""The maximum length of a chain of `extends`."""
PORT_MAX = 65_535
RANGE_PORTS_MAX = 100
"""The number of ports that are read from the start of a range."""

_CREATES = re.compile(r"\b(?:mb|create)\b")
"""Matches a health check that also creates a resource."""
_PORT_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_REFERENCE = re.compile(r"\$\{?(\w++)(?::?-([^${}]*+)\})?")
_NESTED_DEFAULT = re.compile(r"\$\{(\w++):?-(?=\$\{?(\w++))")
"""Matches the names A and B in `${A:-${B}}`."""
_KEYS = (
    "build", "command", "container_name", "depends_on", "entrypoint", "env_file", "environment", "extends", "image",
    "ports", "profiles", "secrets", "volumes",
)  # fmt: skip
"""The keys of a service whose misspelling changes the result. No other valid key is similar to one of them."""
_SECTIONS = ("version", "name", "include", "volumes", "networks", "secrets", "configs", "models")
_PROJECT_PATHS = (".", "..", "../..")
"""The mounts that contain the source. A development container mounts the grandparent."""
_REMOVES_EARLIER = ("!reset", "!override")


class _Definition(NamedTuple):
    """The keys that one file gives a service, a secret or a config."""

    file: "_ComposeFile"
    fields: dict[str, Node]


@dataclass(slots=True)
class _Definitions:
    """The result of the first pass."""

    project: ComposeProject
    services: dict[str, list[_Definition]] = field(default_factory=dict)
    sources: dict[tuple[str, str], _Definition] = field(default_factory=dict)
    """The secrets and configs, by their section and name."""


def read_compose(paths: Sequence[Path], environment: Mapping[str, str]) -> ComposeProject:
    """Reads files as `docker compose -f A -f B` does, with the `.env` next to the first. Raises OperatorError."""
    directory = paths[0].parent
    project = ComposeProject(environment, paths=list(paths))
    variables = _with_defaults(project, environment, directory, ())
    project.variables = variables
    definitions = _Definitions(project)
    files = [_ComposeFile(definitions, path, read_file(path), directory, variables) for path in paths]
    if not variables.get("COMPOSE_PROJECT_NAME"):
        names = [Path(os.path.abspath(directory)).name, *filter(None, (file.project_name() for file in files))]  # noqa: PTH100
        variables["COMPOSE_PROJECT_NAME"] = re.sub("[^a-z0-9_-]", "", names[-1].lower()).lstrip("_-")
    for file in files:
        file.collect()
    return _merge_definitions(definitions)


def read_resolved(text: str, original: ComposeProject) -> ComposeProject:
    """Reads the output of `docker compose config` for a project. Raises OperatorError."""
    definitions = _Definitions(ComposeProject(original.variables))
    path = original.paths[0]
    _ComposeFile(definitions, path, text, path.parent, original.variables).collect()
    return _merge_definitions(definitions)


def _merge_definitions(definitions: _Definitions) -> ComposeProject:
    for name, layers in definitions.services.items():
        container = Container(name, host_names=[name])
        for file, fields in layers:
            file.merge(container, fields)
        for file, fields in layers:  # An environment file can refer to the variables of any `environment`.
            file.load_env_files(container, fields)
        container.environment |= container.declared
        definitions.project.containers[name] = container
    return definitions.project


def _with_defaults(
    project: ComposeProject, variables: Mapping[str, str], directory: Path, env_files: Sequence[Path]
) -> dict[str, str]:
    """Returns the variables with defaults from the files, or else from the directory's `.env`. Raises OperatorError."""
    defaults: dict[str, str] = {}
    for file in env_files or filter(os.path.isfile, [directory / ".env"]):
        if file != Path(os.devnull):  # It only turns off `.env`.
            defaults |= _read_variables(project, file, {**defaults, **variables})
    return {**defaults, **variables}


def _read_variables(project: ComposeProject, path: Path, variables: Mapping[str, str]) -> dict[str, str]:
    problems: list[str] = []
    try:
        assignments = read_env_file(path, variables, problems)
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    if problems:
        project.problems += problems
        project.invalid_env_files.add(path)
    return assignments


def _add_layer(layers: list[_Definition], layer: _Definition) -> None:
    """Appends a service's definition, and applies its `!reset` and `!override` tags to the earlier ones."""
    for key, node in layer.fields.items():
        if node.tag in _REMOVES_EARLIER:
            for earlier in layers:
                earlier.fields.pop(key, None)
    fields = {key: node for key, node in layer.fields.items() if node.tag != "!reset"}
    layers.append(_Definition(layer.file, fields))


def _reset_names(node: Node | None) -> list[str]:
    """Returns the keys of a mapping that have the tag `!reset`."""
    if node is None or not isinstance(node.value, dict):
        return []
    return [name for name, value in node.value.items() if value.tag == "!reset"]


def _looks_like_service(node: Node) -> bool:
    return isinstance(node.value, dict) and ("image" in node.value or "build" in node.value)


class _ComposeFile:
    """One file of a project. Its methods raise OperatorError with the file's name and the line."""

    def __init__(
        self, definitions: _Definitions, path: Path, text: str, directory: Path, variables: Mapping[str, str]
    ) -> None:
        self._definitions = definitions
        self._project = definitions.project
        self._variables = variables
        self._path = path
        self._directory = directory
        """The directory to which its relative paths refer. For an override file, it is that of the first file."""
        self._container = Container("")
        """The container that collects the interpolated and the missing variables."""
        self._project.texts.append(text)
        try:
            root = read_document(text)
            if is_workflow(root):
                root = translate_workflow(root, self._project)
                self._directory = Path()
        except LineError as error:
            raise self._error(Node(error.line, None), str(error)) from error
        self._sections = self._mapping(root, "a compose file")
        others = [node for key, node in self._sections.items() if key not in _SECTIONS and not key.startswith("x-")]
        if "services" in self._sections:
            self._services = self._mapping(self._sections["services"], "`services`")
        elif all(_looks_like_service(node) for node in self._sections.values()):
            self._services = self._sections  # Version 1 of the format.
        elif not others or "include" in self._sections:
            self._services = {}
        else:
            raise self._error(others[0], "this is not a compose file or a workflow: it has no `services` or `jobs`")

    def project_name(self) -> str:
        try:
            return self._field(Node(1, self._sections), "name")
        except OperatorError as error:  # See `_report_error`.
            self._project.problems.append(str(error))
            return ""

    @contextmanager
    def _report_error(self) -> Iterator[None]:
        """Turns an error into a task of the report."""
        try:
            yield
        except OperatorError as error:
            self._project.problems.append(str(error))

    def collect(self) -> None:
        """Adds the definitions of this file and of the files that it includes."""
        for entry in self._list(self._sections.get("include"), "`include`"):
            self._include(entry.value if isinstance(entry.value, dict) else {"path": entry})
        for section in ("secrets", "configs"):
            with self._report_error():
                self._collect_sources(section)
        with self._report_error():
            self._collect_networks()
        services = self._definitions.services
        for name, node in self._services.items():
            if node.tag in _REMOVES_EARLIER:
                services.pop(name, None)
            if node.tag != "!reset":
                self._add_service(services.setdefault(name, []), name, depth=0)

    def _collect_sources(self, section: str) -> None:
        sources = self._mapping(self._sections.get(section, Node(1, None)), f"`{section}`")
        for name, node in sources.items():
            self._definitions.sources[section, name] = _Definition(self, self._mapping(node, f"`{name}`"))

    def _collect_networks(self) -> None:
        networks = self._mapping(self._sections.get("networks", Node(1, None)), "`networks`")
        for name, node in networks.items():
            if self._field(node, "internal").lower() == "true":
                self._project.internal_networks.add(name)

    def _include(self, fields: Mapping[str, Node]) -> None:
        """Collects another project, which has its own directory and default variables."""
        names = self._list(fields.get("path"), "`path`")
        if not names:
            return
        directory = self._locate(names[0]).parent
        if "project_directory" in fields:
            directory = self._directory / self._text(fields["project_directory"], "`project_directory`")
        listed = self._list(fields.get("env_file"), "`env_file`")
        env_files = [Path(os.devnull) if node.value == os.devnull else self._locate(node) for node in listed]
        variables = _with_defaults(self._project, self._variables, directory, env_files)
        for name in names:
            path = self._locate(name)
            _ComposeFile(self._definitions, path, read_file(path), directory, variables).collect()

    def _open(self, name: Node) -> "_ComposeFile":
        path = self._locate(name)
        return _ComposeFile(self._definitions, path, read_file(path), path.parent, self._variables)

    def _locate(self, name: Node) -> Path:
        if len(self._project.texts) >= FILES_MAX:
            raise self._error(name, f"more than {FILES_MAX} files are included; a file may include itself")
        relative = self._text(name, "a path")
        for directory in (self._directory, self._path.parent):  # Release 0.5 searched the second.
            if os.path.isfile(directory / relative):  # noqa: PTH113 - it never raises
                return directory / relative
        raise self._error(name, f"the file {self._directory / relative} does not exist")

    def _add_service(self, layers: list[_Definition], name: str, depth: int) -> None:
        """Appends a service's definitions to `layers`. `depth` is the number of `extends` that led to it."""
        fields = self._mapping(self._services[name], f"the service {name}")
        for key, node in fields.items():
            similar = get_close_matches(key[:64], _KEYS, n=1, cutoff=0.8)
            if similar and key not in _KEYS and not key.startswith("x-"):
                self._project.problems.append(str(self._error(node, f"unknown key {key}; did you mean {similar[0]}?")))
        if "extends" in fields and fields["extends"].tag != "!reset":
            self._extend(layers, fields["extends"], depth)
        _add_layer(layers, _Definition(self, fields))

    def _extend(self, layers: list[_Definition], node: Node, depth: int) -> None:
        if depth >= EXTENDS_MAX:
            raise self._error(node, f"`extends` is nested more than {EXTENDS_MAX} levels; a service may extend itself")
        fields = node.value if isinstance(node.value, dict) else {"service": node}
        file = self._open(fields["file"]) if "file" in fields else self
        name = self._text(fields.get("service", Node(node.line, None)), "`service`")
        if name not in file._services:
            raise self._error(node, f"{file._path} has no service {name!r}")
        file._add_service(layers, name, depth + 1)

    def merge(self, container: Container, fields: Mapping[str, Node]) -> None:
        """Applies one of this file's definitions to `container`, except for its environment files."""
        self._container = container
        if "build" in fields:
            with self._report_error():
                self._merge_build(container, fields["build"])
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
        for name in _reset_names(fields.get("environment")):
            container.declared.pop(name, None)
        self._merge_files(container, fields)
        with self._report_error():
            self._merge_configs(container, fields)
        with self._report_error():
            container.labels |= self._labels(fields.get("labels"))
        if "restart" in fields:
            with self._report_error():
                container.restart = self._text(fields["restart"], "`restart`")
        self._merge_host_names(container, fields)
        self._merge_dependencies(container, fields)
        container.unread += [key for key in ("secrets", "post_start", "volumes_from") if key in fields]
        if self._health_check_creates_resource(fields):
            container.unread.append("healthcheck")
        container.profiles += self._names(fields.get("profiles"), "`profiles`")

    def _merge_build(self, container: Container, node: Node) -> None:
        build = container.build or Build(self._directory)
        container.build = build
        fields = node.value if isinstance(node.value, dict) else {"context": node}
        if "context" in fields:
            build.context = self._directory / self._text(fields["context"], "`context`")
        build.dockerfile = self._field(node, "dockerfile") or build.dockerfile
        build.target = self._field(node, "target") or build.target
        build.arguments |= self._environment(fields.get("args"))

    def _merge_files(self, container: Container, fields: Mapping[str, Node]) -> None:
        for volume in self._list(fields.get("volumes"), "`volumes`"):
            target, source = self._volume(volume)
            container.mounts.pop(target, None)
            container.opaque_mounts.pop(target, None)
            if source is None:
                if target and self._field(volume, "type") in ("", "volume"):
                    container.anonymous_volumes.append(target)
            elif isinstance(source, str):
                container.opaque_mounts[target] = f"volume {source}"
            else:
                container.mounts[target] = source
                container.mounts_project |= os.path.relpath(source, self._directory) in _PROJECT_PATHS
        for secret in self._list(fields.get("secrets"), "`secrets`"):
            target, source, value = self._source("secrets", secret, "/run/secrets")
            if source is not None:
                container.secrets[target] = source
            elif value is not None:
                container.secret_values[target] = value

    def _merge_configs(self, container: Container, fields: Mapping[str, Node]) -> None:
        for config in self._list(fields.get("configs"), "`configs`"):
            target, source, _ = self._source("configs", config, "/")
            if source is None:
                name = config.value if isinstance(config.value, str) else self._field(config, "source")
                container.opaque_mounts[target] = f"config {name}"
            else:
                container.mounts[target] = source

    def load_env_files(self, container: Container, fields: Mapping[str, Node]) -> None:
        """Adds the variables of a definition's environment files to `container`."""
        self._container = container
        for node in self._list(fields.get("env_file"), "`env_file`"):
            name = self._field(node, "path") if isinstance(node.value, dict) else self._text(node, "`env_file`")
            path = self._directory / name
            if not os.path.isfile(path):  # noqa: PTH113 - it never raises
                if self._field(node, "required") != "false":
                    container.missing.append(name)
            elif self._field(node, "format") == "raw":
                container.environment |= parse_raw_env_file(read_file(path))
            else:
                scope = {**container.environment, **container.declared, **self._variables}
                loaded = _read_variables(self._project, path, scope)
                container.environment |= loaded
                container.env_files.append(path)
                container.variables += [Variable(key, value, file=path) for key, value in loaded.items()]

    def _merge_host_names(self, container: Container, fields: Mapping[str, Node]) -> None:
        for key in ("container_name", "hostname"):
            container.host_names += self._names(fields.get(key), f"`{key}`")
        for name in self._names(fields.get("container_name"), "`container_name`"):
            container.container_name = name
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
        removed = _reset_names(fields.get("depends_on"))
        container.depends_on = [name for name in container.depends_on if name not in removed]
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

    def _ports(self, node: Node) -> list[tuple[int, int]]:
        """Returns the TCP ports that an entry of `ports` publishes, as (host, container). Records UDP ports."""
        unset_before = len(self._container.missing)
        if isinstance(node.value, dict):
            host_text = self._field(node, "published")
            container_text = self._field(node, "target")
            protocol = self._field(node, "protocol")
        else:  # The short syntax is `[[IP:]HOST:]CONTAINER[/PROTOCOL]`.
            numbers, _, protocol = self._text(node, "a port").strip().partition("/")
            ip_and_host, _, container_text = numbers.rpartition(":")
            _, _, host_text = ip_and_host.rpartition(":")
        has_unset_variable = len(self._container.missing) > unset_before
        if has_unset_variable and not container_text:
            return []
        container_ports = self._port_range(node, container_text)
        self._container.has_random_ports |= not host_text
        if not host_text or protocol.lower() not in ("", "tcp", "udp"):
            return []
        pairs = zip(self._port_range(node, host_text), container_ports, strict=False)
        published = [(host_port, container_port) for host_port, container_port in pairs if host_port != 0]
        if protocol.lower() == "udp":
            self._container.udp_ports += published
            return []
        return published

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
            elif (inherited := self._inherit(name)) is not None:
                environment[name] = inherited
        return environment

    def _labels(self, node: Node | None) -> dict[str, str]:
        """Returns the labels. An unset variable in one does not affect the replacement, so it is not recorded."""
        missing = list(self._container.missing)
        labels = self._environment(node)
        self._container.missing = missing
        return labels

    def _volume(self, node: Node) -> tuple[str, Path | str | None]:
        """Returns a volume's path in the container, and the source of a bind mount or the name of a volume."""
        if isinstance(node.value, dict):
            source = self._field(node, "source")
            target = self._field(node, "target")
            is_bind = self._field(node, "type") == "bind"
        else:
            source, _, target_and_mode = self._text(node, "a volume").partition(":")
            target, _, _ = target_and_mode.partition(":")
            is_bind = source.startswith((".", "/", "~"))
        if not source or not target:
            return (target or source).rstrip("/"), None
        if not is_bind:
            return target.rstrip("/"), source
        return target.rstrip("/"), self._directory / os.path.expanduser(source)  # noqa: PTH111 - it never raises

    def _source(self, section: str, node: Node, folder: str) -> tuple[str, Path | None, str | None]:
        """Returns the path of a secret or config in the container, its file, and the value of its variable."""
        name = self._field(node, "source") if isinstance(node.value, dict) else self._text(node, f"`{section}`")
        target = str(PurePosixPath(folder, self._field(node, "target") or name))
        file, fields = self._definitions.sources.get((section, name), (self, {}))
        definition = Node(node.line, fields)
        if path := file._field(definition, "file"):
            return target, file._directory / path, None
        return target, None, self._inherit(file._field(definition, "environment"))

    def _inherit(self, name: str) -> str | None:
        """Returns a variable of the project, or None if it is not set."""
        if name not in self._variables:
            return None
        self._container.variables.append(Variable(name, self._variables[name]))
        return self._variables[name]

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
            text = interpolate(node.value or "", self._variables, self._container.missing)
        except ValueError as error:
            raise self._error(node, str(error)) from error
        if "\0" in text:
            raise self._error(node, f"{what} contains a NUL character")
        template = (node.value or "").replace("$$", "")
        for name, default in _REFERENCE.findall(template):
            self._container.variables.append(Variable(name, self._variables.get(name) or default, default))
        for outer, inner in _NESTED_DEFAULT.findall(template):
            self._project.outer_variables.setdefault(inner, set()).add(outer)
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
