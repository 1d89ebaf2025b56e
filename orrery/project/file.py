"""Parses and validates a project file. Every error names the line and the cause."""

import json
import os
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import lru_cache
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from cluster.deployment.catalog import (
    ALIASES,
    SERVICES,
    default_services,
    implied_settings,
    import_service_module,
    service_name,
)
from orrery.addresses.standard_ports import PortChoice, parse_port_table, parse_ports
from orrery.configuration.settings import parse_settings
from orrery.project.env_file import DOTENV, read_dotenv, read_env_file
from orrery.project.expansion import Expander
from orrery.project.templates import find_references, is_variable_name
from orrery.supervision import layout
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_BYTES_MAX, PROJECT_FILE
from plugin.resources import KINDS, Database, Queue, QueueSubscription, Resource, SnsTopic, service_of
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml
from runtime.toml_lines import KeyPath, key_lines

T = TypeVar("T")

KEYS = ("services", "profile", "dev", "ports", "env_file", "unset", "create", "hosts", "env", "settings")
CREATE_KEYS = (*KINDS, "commands", "init")
_MISPLACED_IN_ENV = {*KEYS, *CREATE_KEYS} - {"env_file", "unset", "hosts", "roles", "databases", "sns_topics"}
"""The keys that are errors in `[env]`. The exceptions are valid variable names in earlier releases."""
_TYPE_NAMES: dict[type, str] = {str: "a string", bool: "true or false", list: "an array", dict: "a table"}
_SHOWN_CHARACTERS_MAX = 60
HOSTS_MAX = 250
"""The most names in `[hosts]`. The last byte of an address distinguishes them."""
_HOST_NAME_CHARACTERS_MAX = 253
_HOST_LABEL = re.compile(r"\w[\w-]{0,62}", re.ASCII)


_key_lines = lru_cache(1)(key_lines)


@dataclass(slots=True)
class Project:
    """The contents of a project file. An option is None if the file does not set it."""

    path: Path
    text: str = field(compare=False, repr=False)
    services: list[str] | None = None
    """Orrery's names of the services, without their dependencies."""
    profile: str | None = None
    dev: bool | None = None
    ports: PortChoice | None = None
    unset: list[str] = field(default_factory=list)
    """The variables that the application gets neither from the cluster nor from the shell."""
    resources: dict[KeyPath, Resource] = field(default_factory=dict)
    """The resources of `[create]`, by their position in the file."""
    commands: list[str] = field(default_factory=list)
    init: list[str] = field(default_factory=list)
    """LocalStack's init folders and scripts, relative to the file's directory."""
    hosts: dict[str, dict[str, list[int]]] = field(default_factory=dict)
    """The ports of each host name, by the names that `--ports` uses. The host names are in lower case."""
    env: dict[str, str] = field(default_factory=dict)
    """The variables of `[env]`, not yet expanded."""
    settings: list[str] = field(default_factory=list)
    """The entries of `[settings]`, in the form of `--set`."""
    loaded: dict[str, str] = field(default_factory=dict, repr=False)
    """The variables of the files in `env_file`, which the application gets."""
    variables: dict[str, str] = field(default_factory=dict, repr=False)
    """The further variables that `[env]` can read: those of these files and `.env`, and those that other keys use."""
    warnings: list[str] = field(default_factory=list)
    """The messages about missing variables and files."""

    @property
    def has_scripts(self) -> bool:
        """Whether `[create]` runs the project's own code."""
        databases = (resource for resource in self.resources.values() if isinstance(resource, Database))
        return bool(self.init or self.commands or any(database.init for database in databases))

    def describe(self, key: KeyPath, problem: str) -> str:
        """Returns a message about a value, prefixed with the file and the value's line."""
        if not self.text:  # A container's project may have no file.
            return problem
        lines = _key_lines(self.text)
        while key and key not in lines:
            key = key[:-1]
        return f"{self.path}, line {lines.get(key, 1)}: {problem}"

    def error(self, key: KeyPath, problem: str) -> OperatorError:
        """Returns the error for an invalid value."""
        return OperatorError(self.describe(key, problem), code=2)


def load_project(path: Path) -> Project:
    """Reads a project file. Raises OperatorError."""
    try:
        text = decode_text(read_bytes_blocking(str(path), PROJECT_BYTES_MAX), str(path))
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror or error}", code=2) from error
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    return parse_project(text, path.absolute(), os.environ)


def parse_project(text: str, path: Path = Path(PROJECT_FILE), environment: Mapping[str, str] | None = None) -> Project:
    """Parses the text of the project file at `path`. Raises OperatorError.

    Without the caller's `environment` or the key `env_file`, it expands no variable and accesses no file.
    """
    try:
        document = parse_toml(text.removesuffix("\n") + "\n")  # An error in an unterminated line has no position.
    except ValueError as error:
        end = f"(after line {len(text.splitlines())}); a closing bracket or quote is missing"
        raise OperatorError(f"{path}: {str(error).replace('(at end of document)', end)}", code=2) from error
    project = Project(path, text)
    _reject_unknown_keys(project, (), document, KEYS)
    env_files = _strings(project, ("env_file",), document.get("env_file", []))
    if environment is not None and "env_file" in document:
        _load_env_files(project, env_files, environment)
        document = _expand_variables(project, document, environment)
    if "services" in document:
        project.services = _parse_services(project, document["services"])
        project.settings += implied_settings(document["services"])
    if "profile" in document:
        project.profile = _require(project, ("profile",), document["profile"], str)
        if project.profile not in layout.PROFILES:
            raise project.error(("profile",), unknown_name("profile", project.profile, layout.PROFILES))
    if "dev" in document:
        project.dev = _require(project, ("dev",), document["dev"], bool)
    if "ports" in document:
        project.ports = _parse_ports(project, document["ports"])
    project.unset = _parse_unset(project, document.get("unset", []))
    _parse_create(project, _require(project, ("create",), document.get("create", {}), dict))
    _parse_hosts(project, _require(project, ("hosts",), document.get("hosts", {}), dict))
    _parse_env(project, _require(project, ("env",), document.get("env", {}), dict))
    _parse_settings(project, _require(project, ("settings",), document.get("settings", {}), dict))
    return project


def _load_env_files(project: Project, names: list[str], environment: Mapping[str, str]) -> None:
    directory = project.path.parent
    project.variables = read_dotenv(directory, environment, [])
    scope = project.variables | dict(environment)
    for index, name in enumerate(names):
        key_path = ("env_file", index)
        if not os.path.isfile(directory / name):  # noqa: PTH113 - it never raises
            project.warnings.append(project.describe(key_path, f"the file {name} does not exist, and is skipped"))
            continue
        problems: list[str] = []
        try:
            project.loaded |= read_env_file(directory / name, project.loaded | scope, problems, project.warnings)
        except (OSError, ValueError) as error:
            raise project.error(key_path, str(error)) from error
        if problems:
            raise OperatorError(problems[0], code=2)
    project.variables |= project.loaded


def _expand_variables(project: Project, document: dict[str, Any], environment: Mapping[str, str]) -> dict[str, Any]:
    expander = Expander(project.variables | dict(environment), project.error)
    expanded = {key: expander.expand(value, (key,)) for key, value in document.items()}
    project.variables |= expander.used
    for key_path, name in expander.unset.items():
        problem = f"{name} is not set, so this value is not expanded; set it in your shell or in {DOTENV}"
        project.warnings.append(project.describe(key_path, problem))
    return expanded


def unknown_name(kind: str, name: str, known: Collection[str]) -> str:
    """Returns the message for an unknown name, with the nearest known name or else all of them."""
    nearest = get_close_matches(name[:_SHOWN_CHARACTERS_MAX].lower(), known, n=1)
    advice = f"did you mean {nearest[0]!r}?" if nearest else f"there are: {', '.join(known)}"
    return f"there is no {kind} {name[:_SHOWN_CHARACTERS_MAX]!r}; {advice}"


def _reject_unknown_keys(
    project: Project, key_path: KeyPath, table: Mapping[str, object], known: Collection[str]
) -> None:
    for key in table:
        if key not in known:
            problem = unknown_name("key", key, known)
            if key_path and key in KEYS:
                problem = f"{key} must come before the first [table]"
            elif not key_path and key in CREATE_KEYS:
                problem = f"{key} belongs in the table [create]"
            raise project.error((*key_path, key), problem)


def _require(project: Project, key_path: KeyPath, value: object, kind: type[T]) -> T:
    if not isinstance(value, kind):
        name = next(key for key in reversed(key_path) if isinstance(key, str))
        subject = f"each element of {name}" if isinstance(key_path[-1], int) else name
        shown = json.dumps(value, default=str, ensure_ascii=False)[:_SHOWN_CHARACTERS_MAX]
        raise project.error(key_path, f"{subject} must be {_TYPE_NAMES[kind]}, not {shown}")
    return value


def _strings(project: Project, key_path: KeyPath, value: object) -> list[str]:
    items = _require(project, key_path, value, list)
    texts = [_require(project, (*key_path, index), item, str) for index, item in enumerate(items)]
    for index, text in enumerate(texts):
        if not text.strip() or "\0" in text:
            raise project.error(
                (*key_path, index), f"an element of {key_path[-1]} is empty or contains a null character"
            )
    return texts


def _parse_services(project: Project, value: object) -> list[str]:
    names = _strings(project, ("services",), value)
    if not names:
        raise project.error(("services",), "services is empty; without this key, the default services start")
    known = [*SERVICES, *ALIASES, "all"]
    for index, name in enumerate(names):
        if name not in known:
            raise project.error(("services", index), unknown_name("service", name, known))
    expanded = layout.parse_services(",".join(names)) or ()
    return list(dict.fromkeys(map(service_name, expanded)))


def _parse_ports(project: Project, value: object) -> PortChoice:
    if not isinstance(value, str | dict):
        raise project.error(("ports",), 'ports must be "standard", "auto", or a table such as { redis = 6380 }')
    key_path: KeyPath = ("ports",)
    try:
        if isinstance(value, dict):
            for name, numbers in value.items():  # Each entry is checked alone, so that an error has its line.
                key_path = ("ports", name)
                parse_ports({name: numbers})
        key_path = ("ports",)
        return parse_ports(value)
    except ValueError as error:
        raise project.error(key_path, f"ports: {error}") from error


def is_host_name(name: str) -> bool:
    """Returns whether `[hosts]` accepts a name. It rejects IP addresses, and `localhost` with its subdomains."""
    labels = name.lower().split(".")
    if len(name) > _HOST_NAME_CHARACTERS_MAX or not name.isascii() or not all(map(_HOST_LABEL.fullmatch, labels)):
        return False
    return labels[-1] != "localhost" and not labels[-1].isdecimal()


def _parse_hosts(project: Project, table: Mapping[str, object]) -> None:
    if len(table) > HOSTS_MAX:
        raise project.error(("hosts",), f"[hosts] has more than {HOSTS_MAX} names")
    for name, value in table.items():
        key_path = ("hosts", name)
        shown = name[:_SHOWN_CHARACTERS_MAX]
        if name in KEYS and not isinstance(value, dict):
            raise project.error(key_path, f"{name} must come before the first [table]")
        if not is_host_name(name):
            raise project.error(key_path, f"{shown!r} is not a container's host name, such as db or cache.internal")
        if name.lower() in project.hosts:
            raise project.error(key_path, f"{shown!r} appears twice in [hosts]")
        is_table_of_ports = isinstance(value, dict) and not any(isinstance(each, dict) for each in value.values())
        if not is_table_of_ports or not value:
            problem = f"{shown} must be a table such as {{ etcd = 2379 }}; a name with dots needs quotes"
            raise project.error(key_path, problem)
        try:
            ports = parse_port_table(_require(project, key_path, value, dict))
        except ValueError as error:
            raise project.error(key_path, f"{shown}: {error}") from error
        for service, spec in SERVICES.items():
            if any(port.name in ports for port in spec.standard_ports):
                _require_service(project, key_path, service, f"the host {shown}")
        project.hosts[name.lower()] = ports


def _parse_unset(project: Project, value: object) -> list[str]:
    names = _strings(project, ("unset",), value)
    for index, name in enumerate(names):
        _require_variable_name(project, ("unset", index), name)
    return names


def _require_variable_name(project: Project, key_path: KeyPath, name: str) -> None:
    if not is_variable_name(name):
        raise project.error(key_path, f"{name!r} is not a variable name; use letters, digits and underscores")


def _require_service(project: Project, key_path: KeyPath, service: str, subject: str) -> None:
    if service not in layout.services_with_dependencies(project.services or default_services()):
        raise project.error(key_path, f"{subject} needs the service {service}; add it to `services`")


def _parse_create(project: Project, table: Mapping[str, object]) -> None:
    _reject_unknown_keys(project, ("create",), table, CREATE_KEYS)
    for key, kind in KINDS.items():
        names = set()
        values = _require(project, ("create", key), table.get(key, []), list)
        for index, value in enumerate(values):
            key_path = ("create", key, index)
            _require_service(project, key_path, service_of(kind), f"create.{key}")
            resource = _parse_resource(project, key_path, value, kind)
            project.resources[key_path] = resource
            if resource.name in names:
                raise project.error(key_path, f"{resource.name!r} appears twice in {key}")
            names.add(resource.name)
    project.commands = _strings(project, ("create", "commands"), table.get("commands", []))
    project.init = _strings(project, ("create", "init"), table.get("init", []))


def _parse_resource(project: Project, key_path: KeyPath, value: object, kind: type[Resource]) -> Resource:
    options = value if isinstance(value, dict) else {"name": _require(project, key_path, value, str)}
    _reject_unknown_keys(project, key_path, options, kind.__struct_fields__)
    subscriptions = options.get("subscriptions")
    if isinstance(subscriptions, list):
        for index, subscription in enumerate(subscriptions):
            if isinstance(subscription, dict):
                subscription_path = (*key_path, "subscriptions", index)
                _reject_unknown_keys(project, subscription_path, subscription, QueueSubscription.__struct_fields__)
    try:
        resource = msgspec.convert(options, kind)
    except msgspec.ValidationError as error:
        problem, _, key = str(error).partition(" - at `$.")
        key = key.removesuffix("`")
        article = "an" if kind is SnsTopic else "a"
        subject = f"{key} of {article} {kind.noun()}" if key else kind.noun()
        raise project.error((*key_path, key), f"{subject}: {problem}") from error
    if isinstance(resource, SnsTopic):
        _check_subscribed_queues(project, key_path, resource)
    if isinstance(resource, Database):
        paths = [str(project.path.parent / path) for path in _strings(project, (*key_path, "init"), resource.init)]
        return msgspec.structs.replace(resource, init=paths)
    return resource


def _check_subscribed_queues(project: Project, key_path: KeyPath, topic: SnsTopic) -> None:
    """Requires the queues to be in the file, because SNS accepts a subscription to a queue that does not exist."""
    queues = {resource.name for resource in project.resources.values() if isinstance(resource, Queue)}
    subscribed = set()
    for index, subscription in enumerate(topic.queue_subscriptions):
        name = subscription.queue[:_SHOWN_CHARACTERS_MAX]
        key = (*key_path, "subscriptions", index)
        if subscription.queue not in queues:
            nearest = get_close_matches(name, queues, n=1)
            advice = f"; did you mean {nearest[0]!r}?" if nearest else ""
            raise project.error(key, f"the subscribed queue {name!r} is not in queues{advice}")
        if subscription.queue in subscribed:
            raise project.error(key, f"{name!r} appears twice in subscriptions")
        subscribed.add(subscription.queue)


def validate_resources(project: Project) -> None:
    """Raises OperatorError for a resource that its service would reject. This imports the services' code."""
    for key_path, resource in project.resources.items():
        try:
            import_service_module(resource.service, "operations.resources").validate(resource)
        except ValueError as error:
            raise project.error(key_path, f"{resource.noun()} {resource.name!r}: {error}") from error


def _parse_env(project: Project, table: Mapping[str, object]) -> None:
    for name, value in table.items():
        key_path = ("env", name)
        if name in _MISPLACED_IN_ENV or (name in KEYS and isinstance(value, list)):
            place = "before the first [table]" if name in KEYS else "in the table [create]"
            raise project.error(key_path, f"{name} belongs {place}, not in [env]")
        _require_variable_name(project, key_path, name)
        text = json.dumps(value) if isinstance(value, int | float) else _require(project, key_path, value, str)
        try:
            find_references(text)
        except ValueError as error:
            raise project.error(key_path, f"{name}: {error}") from error
        project.env[name] = text


def _parse_settings(project: Project, table: Mapping[str, Any]) -> None:
    for key_path, value in _flatten(table, ("settings",)):
        name = _setting_name(key_path)
        if name in KEYS:
            raise project.error(key_path, f"{name} must come before the first [table]")
        text = setting_with_service_name(f"{name}={setting_text(value)}")
        try:
            parse_settings([text])
        except OperatorError as error:
            setting, _, _ = text.partition("=")  # The error of a secret setting omits the value.
            problem = str(error).removeprefix(f"--set {text}: ").removeprefix(f"--set {setting}: ")
            raise project.error(key_path, f"{name}: {_with_nearest_key(name, problem)}") from error
        service, _, _ = text.partition(".")
        if service in SERVICES:
            _require_service(project, key_path, service, name)
        project.settings.append(text)


def setting_with_service_name(text: str) -> str:
    """Replaces the alias in a value of `--set`, such as `redis.log.level=debug`, with the service's name."""
    service, dot, rest = text.partition(".")
    return service_name(service.strip()) + dot + rest


def _with_nearest_key(name: str, problem: str) -> str:
    """Returns a suggestion for a misspelled part of `name` if `problem` lists the known keys, or else `problem`."""
    _, _, listed = problem.partition("known here: ")
    known = [key.rpartition(".")[2] for key in listed.split(", ")]
    _, *parts = name.split(".")
    for part in reversed(parts):
        nearest = get_close_matches(part, known, n=1)
        if nearest and nearest[0] != part:
            return f"unknown key; did you mean {nearest[0]!r}?"
    return problem


def _setting_name(key_path: KeyPath) -> str:
    """Returns the dotted name of an entry of `[settings]`, without the name of that table."""
    return ".".join(map(str, key_path[1:]))


def _flatten(table: Mapping[str, Any], key_path: KeyPath) -> Iterator[tuple[KeyPath, object]]:
    """Yields the settings of nested tables. The table of a quoted dotted key is a value, unless it is a section."""
    for key, value in table.items():
        if isinstance(value, dict) and not _is_setting((*key_path, key), value):
            yield from _flatten(value, (*key_path, key))
        else:
            yield (*key_path, key), value


def _is_setting(key_path: KeyPath, value: Mapping[str, object]) -> bool:
    text = setting_with_service_name(f"{_setting_name(key_path)}={setting_text(value)}")
    try:
        parse_settings([text])
    except OperatorError:
        return False
    return True


def setting_text(value: object) -> str:
    """Returns a setting's value in the form of `--set`."""
    if isinstance(value, dict):
        return ",".join(f"{key}={setting_text(item)}" for key, item in value.items())
    if isinstance(value, list):
        items = [setting_text(item) for item in value]
        needs_quotes = any("," in item or item.endswith(" ") for item in items)
        return json.dumps(items, ensure_ascii=False) if needs_quotes else ",".join(items)
    return str(value).lower() if isinstance(value, bool) else str(value)
