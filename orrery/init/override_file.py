"""Formats compose.orrery.yml. Decision: docs/decisions/0220-compose-override.md."""

import os
import re
from collections.abc import Callable, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any
from urllib.parse import quote

import yaml

from orrery.container.configuration import CONSOLE_PORT_VARIABLE, KAFKA_VARIABLE, MOUNTED_PROJECT
from orrery.container.image import build_command, image_tag
from orrery.container.stack import EXTENSION, OVERRIDE_FILE, SERVICE, SLOW_REPETITION, Stack, escape
from orrery.init.draft import ProjectDraft
from orrery.init.images import database_of
from orrery.init.omissions import find_anonymous_volumes
from orrery.init.override_plan import OverridePlan, host_names
from orrery.init.private_values import VARIABLE_MARKER, password_marker
from plugin.images.container import ComposeProject, Container

CONSOLE_PORT = 8790
DATA_VOLUME = "orrery-data"
PUBLISHING_NETWORK = "orrery-published"
PROJECT_CONFIG = "orrery-project"
_DATA_DIR = "/var/lib/orrery"
_LOOPBACK = "127.0.0.1"
_START_PERIOD = "1h"
"""The time for the start, including init files such as a dump. After it, `up` fails if Orrery is not ready."""
_RESTART_POLICIES = ("always", "unless-stopped", "on-failure")
"""Each policy restarts a container in more cases than the next."""
_NEEDS_ESCAPE = re.compile(r'["\\]')
"""Compose inserts a variable's value without escapes, so such a password needs a literal string of TOML."""
_PLAIN_TEXT = re.compile(r"[A-Za-z/][\w./-]*")
"""Matches the texts that need no quotes. Unlike PyYAML, compose reads `1e3` and `0o7` as numbers."""


class _WholeService(dict[str, Any]):
    """A definition that replaces the service's earlier ones, so that it inherits no volume, port or command."""


class _Dumper(yaml.SafeDumper):
    def represent_text(self, text: str) -> yaml.Node:
        style = None
        if "\n" in text:
            style = "|"
        elif not _PLAIN_TEXT.fullmatch(text):
            style = '"'
        return self.represent_scalar("tag:yaml.org,2002:str", text, style=style)

    def represent_whole_service(self, definition: _WholeService) -> yaml.Node:
        return self.represent_mapping("!override", definition, flow_style=False)


_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_representer(_WholeService, _Dumper.represent_whole_service)


def format_override(
    plan: OverridePlan, project: ComposeProject, files: Sequence[str], format_project: Callable[[ProjectDraft], str]
) -> str:
    """Returns the text of the override for the compose files `files`. It embeds the project file."""
    services = {SERVICE: _orrery_service(plan, project, Path(files[0]).parent)}
    for name, container in project.containers.items():
        if name in plan.replaced:
            services[name] = _placeholder(plan, container)
        elif additions := _client_additions(plan, name):
            services[name] = additions
    document = {
        EXTENSION: {"files": [escape(file) for file in files]},
        "services": services,
        "configs": {PROJECT_CONFIG: {"content": _project_content(plan, format_project)}},
        "volumes": {DATA_VOLUME: {}},
    }
    networks = services[SERVICE]["networks"]
    if project.internal_networks.issuperset(networks):
        networks[PUBLISHING_NETWORK] = {}
        document["networks"] = {PUBLISHING_NETWORK: {}}
    commands = (build_command(plan.postgres_major), Stack([*files, OVERRIDE_FILE]).up_command)
    header = "# Replaces this project's data services with Orrery. It needs Compose 2.24.4 or later.\n"
    header += "".join(f"#   {line}\n" for command in commands for line in command.splitlines())
    return header + yaml.dump(document, Dumper=_Dumper, sort_keys=False, default_flow_style=None, width=120)


def _project_content(plan: OverridePlan, format_project: Callable[[ProjectDraft], str]) -> str:
    """Returns the project file with compose's variables in place of the passwords that come from them."""
    total = deepcopy(plan.total)
    markers = {name: password_marker(name) for name in plan.password_sources}
    for name, marker in markers.items():
        total.replace_password(plan.replaced[name], marker)
    _header, _, text = format_project(total).partition("\n")
    content = VARIABLE_MARKER.sub(r"${\1}", escape(text))
    for name, marker in markers.items():
        expression = plan.password_sources[name]
        if any(_NEEDS_ESCAPE.search(password) for password in plan.replaced[name].passwords):
            content = content.replace(f'"{marker}"', f"'''{expression}'''")
        content = content.replace(marker, expression)
    return content


def _with_references(plan: OverridePlan, value: str) -> str:
    """Returns a database's password or URL with compose's variable in place of a password that comes from it."""
    text = escape(value)
    for name, expression in plan.password_sources.items():
        part = plan.replaced[name]
        database = database_of(part)
        if database is None:
            continue
        password = plan.superuser_password(part, database)
        if value == password:
            return expression
        in_url = quote(password, safe="")
        text = text.replace(f":{in_url}@", f":{expression}@")
        text = text.replace(f"password={in_url}", f"password={expression}")
    return text


def _image(plan: OverridePlan) -> dict[str, Any]:
    return {"image": image_tag(plan.postgres_major), "pull_policy": "never"}


def _orrery_service(plan: OverridePlan, project: ComposeProject, directory: Path) -> dict[str, Any]:
    """Returns the service that has the servers' host names, networks and published ports."""
    console_port = f"${{{CONSOLE_PORT_VARIABLE}:-{CONSOLE_PORT}}}"
    environment = {CONSOLE_PORT_VARIABLE: console_port}
    ports = [f"{_LOOPBACK}:{console_port}:{console_port}"]
    aliases: dict[str, list[str]] = {}
    for name, part in plan.replaced.items():
        if not part.services:
            continue
        container = project.containers[name]
        for host, port in container.ports:
            if host in part.host_ports or project.is_network_shared(container):
                ports.append(f"{_LOOPBACK}:{host}:{port}")
        names = host_names(plan, project, name)
        if not container.container_name:  # Docker resolves the names in `links` through the container's name.
            names.append(f"${{COMPOSE_PROJECT_NAME}}-{name}-1")
        for network in container.networks or ["default"]:
            aliases.setdefault(network, []).extend(names)
        if kafka_ports := part.ports.get("kafka"):
            environment.setdefault(KAFKA_VARIABLE, f"{_LOOPBACK}:{kafka_ports[0]}")
    volumes: list[object] = [f"{DATA_VOLUME}:{_DATA_DIR}"]
    for target, source in plan.init_mounts.items():
        # Compose resolves the paths of all files from the directory of the first one.
        relative = f"./{os.path.relpath(source, directory)}"
        volumes.append({"type": "bind", "source": escape(relative), "target": escape(str(target)), "read_only": True})
    service = _image(plan)
    if policy := _restart_policy(plan, project):
        service["restart"] = policy
    return service | {
        "environment": environment,
        "healthcheck": {"start_period": _START_PERIOD},
        "configs": [{"source": PROJECT_CONFIG, "target": str(MOUNTED_PROJECT)}],
        "volumes": volumes,
        "ports": list(dict.fromkeys(ports)),
        "networks": {network: {"aliases": list(dict.fromkeys(names))} for network, names in aliases.items()},
    }


def _restart_policy(plan: OverridePlan, project: ComposeProject) -> str:
    """Returns the strongest restart policy of the replaced servers, or an empty string."""
    policies = [project.containers[name].restart for name, part in plan.replaced.items() if part.services]
    for kind in _RESTART_POLICIES:
        for policy in policies:
            if policy.startswith(kind):  # `on-failure` can have a limit.
                return policy
    return ""


def _placeholder(plan: OverridePlan, container: Container) -> _WholeService:
    """Returns a service that is healthy when Orrery is ready. For a setup job, it then exits with code 0."""
    part = plan.replaced[container.name]
    definition = _WholeService(_image(plan))
    if container.container_name:
        definition["container_name"] = container.container_name
    if container.profiles:
        definition["profiles"] = list(dict.fromkeys(container.profiles))
    definition["depends_on"] = {SERVICE: {"condition": "service_healthy", "restart": True}}
    definition["network_mode"] = f"service:{SERVICE}"
    definition["tmpfs"] = [_DATA_DIR]  # Otherwise, each container would leave an anonymous volume behind.
    definition["working_dir"] = "/"  # The image's user cannot enter that tmpfs, and psql would print a warning.
    if not part.services:
        definition["entrypoint"] = ["true"]
        definition["healthcheck"] = {"disable": True}
        return definition
    definition["entrypoint"] = ["sleep", "infinity"]
    # When compose recreates a container, it hands an anonymous volume on only if the new one has the same path.
    if volumes := find_anonymous_volumes(container):
        definition["volumes"] = [escape(path) for path in volumes]
    # The placeholder must exit with Orrery's container, which gets a new network namespace at each start.
    definition["pid"] = f"service:{SERVICE}"
    definition["healthcheck"] = {"test": ["CMD-SHELL", SLOW_REPETITION], "interval": "1s", "timeout": "2m"}
    if database := database_of(part):  # For a command such as `docker compose exec db psql`.
        (port,) = part.container_ports.values()
        environment = database.address_variables(_LOOPBACK, port)
        environment[database.password_variable] = _with_references(plan, plan.superuser_password(part, database))
        definition["environment"] = environment
    return definition


def _client_additions(plan: OverridePlan, name: str) -> dict[str, Any]:
    """Returns the keys that the override adds to a service that it does not replace."""
    additions: dict[str, Any] = {}
    if variables := plan.client_variables.get(name):
        additions["environment"] = {key: _with_references(plan, value) for key, value in variables.items()}
    if name in plan.waiting_clients:
        additions["depends_on"] = {SERVICE: {"condition": "service_healthy"}}
    return additions
