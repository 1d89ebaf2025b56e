"""Parses and validates a project file. Every error names the line and the cause."""

import json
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
from orrery.addresses.standard_ports import PortChoice, parse_ports
from orrery.configuration.settings import parse_settings
from orrery.project.templates import find_references, is_variable_name
from orrery.supervision import layout
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_BYTES_MAX, PROJECT_FILE
from plugin.resources import KINDS, Database, Queue, QueueSubscription, Resource, SnsTopic
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml
from runtime.toml_lines import KeyPath, key_lines

T = TypeVar("T")

KEYS = ("services", "profile", "dev", "ports", "unset", "create", "env", "settings")
CREATE_KEYS = (*KINDS, "commands", "init")
_MISPLACED_IN_ENV = {*KEYS, *CREATE_KEYS} - {"unset", "roles", "databases", "sns_topics"}
"""Earlier releases accept variables with these names."""
_TYPE_NAMES: dict[type, str] = {str: "a string", bool: "true or false", list: "an array", dict: "a table"}
_SHOWN_CHARACTERS_MAX = 60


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
    env: dict[str, str] = field(default_factory=dict)
    """The variables of `[env]`, not yet expanded."""
    settings: list[str] = field(default_factory=list)
    """The entries of `[settings]`, in the form of `--set`."""

    @property
    def has_scripts(self) -> bool:
        """Whether `[create]` runs the project's own code."""
        databases = (each for each in self.resources.values() if isinstance(each, Database))
        return bool(self.init or self.commands or any(each.init for each in databases))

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
    """Reads a project file in UTF-8 or UTF-16. Raises OperatorError."""
    try:
        text = decode_text(read_bytes_blocking(str(path), PROJECT_BYTES_MAX), str(path))
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror or error}", code=2) from error
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    return parse_project(text, path.absolute())


def parse_project(text: str, path: Path = Path(PROJECT_FILE)) -> Project:
    """Parses the text of the project file at `path`, without accessing any file. Raises OperatorError."""
    try:
        document = parse_toml(text.removesuffix("\n") + "\n")  # An error in an unterminated line has no position.
    except ValueError as error:
        end = f"(after line {len(text.splitlines())}); a closing bracket or quote is missing"
        raise OperatorError(f"{path}: {str(error).replace('(at end of document)', end)}", code=2) from error
    project = Project(path, text)
    _reject_unknown_keys(project, (), document, KEYS)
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
    _parse_env(project, _require(project, ("env",), document.get("env", {}), dict))
    _parse_settings(project, _require(project, ("settings",), document.get("settings", {}), dict))
    return project


def unknown_name(kind: str, name: str, known: Collection[str]) -> str:
    """Returns the message for an unknown name, with the nearest known name or else all of them."""
    nearest = get_close_matches(name[:_SHOWN_CHARACTERS_MAX].lower(), known, n=1)
    advice = f"did you mean {nearest[0]!r}?" if nearest else f"there are: {', '.join(known)}"
    return f"there is no {kind} {name[:_SHOWN_CHARACTERS_MAX]!r}; {advice}"


def _reject_unknown_keys(project: Project, at: KeyPath, table: Mapping[str, object], known: Collection[str]) -> None:
    for key in table:
        if key not in known:
            problem = unknown_name("key", key, known)
            if at and key in KEYS:
                problem = f"{key} must come before the first [table]"
            elif not at and key in CREATE_KEYS:
                problem = f"{key} belongs in the table [create]"
            raise project.error((*at, key), problem)


def _require(project: Project, at: KeyPath, value: object, kind: type[T]) -> T:
    if not isinstance(value, kind):
        name = next(key for key in reversed(at) if isinstance(key, str))
        subject = f"each element of {name}" if isinstance(at[-1], int) else name
        shown = json.dumps(value, default=str, ensure_ascii=False)[:_SHOWN_CHARACTERS_MAX]
        raise project.error(at, f"{subject} must be {_TYPE_NAMES[kind]}, not {shown}")
    return value


def _strings(project: Project, at: KeyPath, value: object) -> list[str]:
    texts = [_require(project, (*at, i), each, str) for i, each in enumerate(_require(project, at, value, list))]
    for index, text in enumerate(texts):
        if not text.strip() or "\0" in text:
            raise project.error((*at, index), f"an element of {at[-1]} is empty or contains a null character")
    return texts


def _parse_services(project: Project, value: object) -> list[str]:
    names = _strings(project, ("services",), value)
    if not names:
        raise project.error(("services",), "services is empty; without this key, the default services start")
    known = [*SERVICES, *ALIASES, "all"]
    for index, name in enumerate(names):
        if name not in known:
            raise project.error(("services", index), unknown_name("service", name, known))
    return list(dict.fromkeys(map(service_name, layout.parse_services(",".join(names)) or ())))


def _parse_ports(project: Project, value: object) -> PortChoice:
    if not isinstance(value, str | dict):
        raise project.error(("ports",), 'ports must be "standard", "auto", or a table such as { redis = 6380 }')
    at: KeyPath = ("ports",)
    try:
        if isinstance(value, dict):
            for name, numbers in value.items():
                at = ("ports", name)
                parse_ports({name: numbers})
        at = ("ports",)
        return parse_ports(value)
    except ValueError as error:
        raise project.error(at, f"ports: {error}") from error


def _parse_unset(project: Project, value: object) -> list[str]:
    names = _strings(project, ("unset",), value)
    for index, name in enumerate(names):
        _require_variable_name(project, ("unset", index), name)
    return names


def _require_variable_name(project: Project, at: KeyPath, name: str) -> None:
    if not is_variable_name(name):
        raise project.error(at, f"{name!r} is not a variable name; use letters, digits and underscores")


def _require_service(project: Project, at: KeyPath, service: str, subject: str) -> None:
    if service not in layout.services_with_dependencies(project.services or default_services()):
        raise project.error(at, f"{subject} needs the service {service}; add it to `services`")


def _parse_create(project: Project, table: Mapping[str, object]) -> None:
    _reject_unknown_keys(project, ("create",), table, CREATE_KEYS)
    for key, kind in KINDS.items():
        names = set()
        for index, value in enumerate(_require(project, ("create", key), table.get(key, []), list)):
            at = ("create", key, index)
            _require_service(project, at, kind.service, f"create.{key}")
            resource = project.resources[at] = _parse_resource(project, at, value, kind)
            if resource.name in names:
                raise project.error(at, f"{resource.name!r} appears twice in {key}")
            names.add(resource.name)
    project.commands = _strings(project, ("create", "commands"), table.get("commands", []))
    project.init = _strings(project, ("create", "init"), table.get("init", []))


def _parse_resource(project: Project, at: KeyPath, value: object, kind: type[Resource]) -> Resource:
    options = value if isinstance(value, dict) else {"name": _require(project, at, value, str)}
    _reject_unknown_keys(project, at, options, kind.__struct_fields__)
    subscriptions = options.get("subscriptions")
    for index, each in enumerate(subscriptions if isinstance(subscriptions, list) else ()):
        if isinstance(each, dict):
            _reject_unknown_keys(project, (*at, "subscriptions", index), each, QueueSubscription.__struct_fields__)
    try:
        resource = msgspec.convert(options, kind)
    except msgspec.ValidationError as error:
        problem, _, key = str(error).partition(" - at `$.")
        key = key.removesuffix("`")
        subject = f"{key} of {'an' if kind is SnsTopic else 'a'} {kind.noun()}" if key else kind.noun()
        raise project.error((*at, key), f"{subject}: {problem}") from error
    if isinstance(resource, SnsTopic):
        _check_subscribed_queues(project, at, resource)
    if isinstance(resource, Database):
        paths = [str(project.path.parent / each) for each in _strings(project, (*at, "init"), resource.init)]
        return msgspec.structs.replace(resource, init=paths)
    return resource


def _check_subscribed_queues(project: Project, at: KeyPath, topic: SnsTopic) -> None:
    """Requires the queues to be in the file, because SNS accepts a subscription to a queue that does not exist."""
    queues = {each.name for each in project.resources.values() if isinstance(each, Queue)}
    subscribed = set()
    for index, each in enumerate(topic.queue_subscriptions):
        name = each.queue[:_SHOWN_CHARACTERS_MAX]
        key = (*at, "subscriptions", index)
        if each.queue not in queues:
            nearest = "".join(f"; did you mean {near!r}?" for near in get_close_matches(name, queues, n=1))
            raise project.error(key, f"the subscribed queue {name!r} is not in queues{nearest}")
        if each.queue in subscribed:
            raise project.error(key, f"{name!r} appears twice in subscriptions")
        subscribed.add(each.queue)


def validate_resources(project: Project) -> None:
    """Raises OperatorError for a resource that its service would reject. This imports the services' code."""
    for at, resource in project.resources.items():
        try:
            import_service_module(resource.service, "operations.resources").validate(resource)
        except ValueError as error:
            raise project.error(at, f"{resource.noun()} {resource.name!r}: {error}") from error


def _parse_env(project: Project, table: Mapping[str, object]) -> None:
    for name, value in table.items():
        at = ("env", name)
        if name in _MISPLACED_IN_ENV or (name in KEYS and isinstance(value, list)):
            place = "before the first [table]" if name in KEYS else "in the table [create]"
            raise project.error(at, f"{name} belongs {place}, not in [env]")
        _require_variable_name(project, at, name)
        text = json.dumps(value) if isinstance(value, int | float) else _require(project, at, value, str)
        try:
            find_references(text)
        except ValueError as error:
            raise project.error(at, f"{name}: {error}") from error
        project.env[name] = text


def _parse_settings(project: Project, table: Mapping[str, Any]) -> None:
    for at, value in _flatten(table, ("settings",)):
        name = ".".join(map(str, at[1:]))
        if name in KEYS:
            raise project.error(at, f"{name} must come before the first [table]")
        text = setting_with_service_name(f"{name}={_setting_text(value)}")
        try:
            parse_settings([text])
        except OperatorError as error:
            problem = str(error).removeprefix(f"--set {text}: ").removeprefix(f"--set {text.partition('=')[0]}: ")
            raise project.error(at, f"{name}: {_with_nearest_key(name, problem)}") from error
        if (service := text.partition(".")[0]) in SERVICES:
            _require_service(project, at, service, name)
        project.settings.append(text)


def setting_with_service_name(text: str) -> str:
    """Replaces the alias in a value of `--set`, such as `redis.log.level=debug`, with the service's name."""
    service, dot, rest = text.partition(".")
    return service_name(service.strip()) + dot + rest


def _with_nearest_key(name: str, problem: str) -> str:
    known = [key.rpartition(".")[2] for key in problem.partition("known here: ")[2].split(", ")]
    nearest = [key for part in name.split(".")[1:] for key in get_close_matches(part, known, n=1) if key != part]
    return f"unknown key; did you mean {nearest[-1]!r}?" if nearest else problem


def _flatten(table: Mapping[str, Any], at: KeyPath) -> Iterator[tuple[KeyPath, object]]:
    """Yields the settings of nested tables. The table of a quoted dotted key is a value, unless it is a section."""
    for key, value in table.items():
        if isinstance(value, dict) and not _is_setting((*at, key), value):
            yield from _flatten(value, (*at, key))
        else:
            yield (*at, key), value


def _is_setting(at: KeyPath, value: Mapping[str, object]) -> bool:
    try:
        parse_settings([setting_with_service_name(f"{'.'.join(map(str, at[1:]))}={_setting_text(value)}")])
    except OperatorError:
        return False
    return True


def _setting_text(value: object) -> str:
    if isinstance(value, dict):
        return ",".join(f"{key}={_setting_text(each)}" for key, each in value.items())
    if isinstance(value, list):
        items = [_setting_text(each) for each in value]
        needs_quotes = any("," in each or each.endswith(" ") for each in items)
        return json.dumps(items, ensure_ascii=False) if needs_quotes else ",".join(items)
    return str(value).lower() if isinstance(value, bool) else str(value)
