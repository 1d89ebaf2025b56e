"""Builds the container's project from a mounted project file, LocalStack's init folders and the environment."""

import re
import tempfile
from collections.abc import Mapping
from pathlib import Path

from cluster.deployment.catalog import SERVICES, implied_settings, service_name
from orrery.project.file import Project, load_project
from orrery.supervision import layout
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_FILE
from plugin.local.nodes import PORT_MAX
from runtime.terminal import print_error

MOUNTED_PROJECT = Path("/etc/orrery", PROJECT_FILE)
INIT_FOLDERS = (Path("/docker-entrypoint-initaws.d"), Path("/etc/localstack/init/ready.d"))
KAFKA_VARIABLE = "ORRERY_KAFKA_ADDRESS"
CONSOLE_PORT_VARIABLE = "ORRERY_CONSOLE_PORT"
DEFAULT_SERVICES = ("cache", "broker", "objects", "documents", "scheduler", "notifications")
"""Redis, Kafka, all AWS APIs and the mail catcher."""
_ACCEPTED_SETTINGS = ("ORRERY_LOG__", "ORRERY_ADMIN__LISTEN")
"""The prefixes of permitted variables. The nodes read the first, and the image sets the second for `orrery serve`."""
_FOREIGN_PASSWORDS = (
    "MINIO_ROOT_PASSWORD",
    "MINIO_SECRET_KEY",
    "POSTGRES_PASSWORD",
    "REDIS_PASSWORD",
    "VALKEY_PASSWORD",
)
_LOCALSTACK_NAMES = {api: spec.name for spec in SERVICES.values() for api in (*spec.aws_apis, *spec.aws_api_aliases)}
"""The service of each AWS API in LocalStack's SERVICES."""


def container_project(environment: Mapping[str, str]) -> Project:
    """Returns the project that the container runs. Variables override the file. Raises OperatorError."""
    _check_ignored_variables(environment)
    without_file = Project(Path(tempfile.gettempdir(), PROJECT_FILE), "")
    project = load_project(MOUNTED_PROJECT) if MOUNTED_PROJECT.exists() else without_file
    project.services = _chosen_services(environment) or project.services or list(DEFAULT_SERVICES)
    service_names = environment.get("ORRERY_SERVICES", "").replace(",", " ").split()
    project.settings[:0] = implied_settings(service_names)  # The file's own settings follow, and override these.
    if not isinstance(project.ports, dict):
        project.ports = {}
    listed = {(project.path.parent / entry).resolve() for entry in project.init}
    for folder in INIT_FOLDERS:
        is_listed = folder in listed or folder.parent in listed
        if folder.is_dir() and not is_listed:
            project.init.append(str(folder))
    region = environment.get("AWS_DEFAULT_REGION") or environment.get("DEFAULT_REGION")
    if region:
        regions = dict.fromkeys(("AWS_REGION", "AWS_DEFAULT_REGION"), region.replace("$", "$$"))
        # The regions come first, because other entries can refer to them. They also override the file's values.
        project.env = regions | project.env | regions
    return project


def console_port(environment: Mapping[str, str]) -> int:
    """Returns the port of the console, or 0 if the container has no console. Raises OperatorError."""
    text = environment.get(CONSOLE_PORT_VARIABLE) or "0"
    if not re.fullmatch("[0-9]{1,5}", text) or int(text) > PORT_MAX:
        raise OperatorError(f"{CONSOLE_PORT_VARIABLE} must be a port number, not {text!r}", code=2)
    return int(text)


def _check_ignored_variables(environment: Mapping[str, str]) -> None:
    """Raises OperatorError for a setting of `orrery serve`, and warns about the passwords of other images."""
    for name in sorted(name for name, value in environment.items() if value):
        is_setting = name.startswith("ORRERY_") and "__" in name
        if is_setting and not name.startswith(_ACCEPTED_SETTINGS):
            raise OperatorError(f"{name} applies only to `orrery serve`; use {MOUNTED_PROJECT} instead", code=2)
        if name in _FOREIGN_PASSWORDS:
            print_error(f"warning: {name} is ignored; authentication is configured in {MOUNTED_PROJECT}")


def _chosen_services(environment: Mapping[str, str]) -> list[str]:
    """Returns the services in ORRERY_SERVICES or else in SERVICES, or an empty list if neither is set."""
    if text := environment.get("ORRERY_SERVICES"):
        names = [service_name(name) for name in layout.parse_services(text) or ()]
        if unknown := [name for name in names if name not in SERVICES]:
            raise OperatorError(
                f"ORRERY_SERVICES: there is no service {unknown[0]!r}; there are: {', '.join(SERVICES)}", 2
            )
        return names
    entries = environment.get("SERVICES", "").lower().replace(",", " ").split()
    apis = [entry.partition(":")[0] for entry in entries]  # Old versions of LocalStack accept NAME:PORT.
    services = {api: _LOCALSTACK_NAMES.get(api) or service_name(api) for api in apis}
    absent = [api for api, service in services.items() if service not in SERVICES]
    if absent and len(absent) == len(services):
        raise OperatorError(f"SERVICES: Orrery has none of {', '.join(absent)}", code=2)
    if absent:
        print_error(f"warning: SERVICES: Orrery does not have {', '.join(absent)}")
    return [service for service in services.values() if service in SERVICES]
