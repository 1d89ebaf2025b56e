"""Finds a project's files as `docker compose` does, and reads them with that program where it is installed."""

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from orrery.init.compose import read_compose, read_resolved
from orrery.init.dockerfile import resolve_build
from orrery.init.ownership import mark_application_images
from orrery.project.env_file import read_dotenv
from plugin.errors import OperatorError
from plugin.images.container import ComposeProject

COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_FILES = (
    "compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml",
)  # fmt: skip
"""Compose reads the first of each list that exists."""
TIMEOUT_S = 20
_PROGRAMS = (("docker", "compose"), ("docker-compose",))


def load_project_files(names: Sequence[str], environment: Mapping[str, str]) -> ComposeProject:
    """Returns the project for the values of `--from`, with its Dockerfiles resolved. Raises OperatorError."""
    project = _load(find_files(names, environment), environment)
    if not project.containers:
        raise OperatorError(f"{project.paths[0]} defines no services", code=2)
    project.problems = list(dict.fromkeys(project.problems))
    project.containers = {name: resolve_build(container) for name, container in project.containers.items()}
    mark_application_images(project)
    return project


def find_files(names: Sequence[str], environment: Mapping[str, str]) -> list[Path]:
    """Returns the files to read for the values of `--from`. Raises OperatorError.

    A directory, or its default file alone, stands for the files that `docker compose up` reads there.
    """
    paths = [Path(name) for name in names]
    if len(paths) > 1:
        return paths
    is_directory = os.path.isdir(paths[0])  # noqa: PTH112 - it never raises
    directory = paths[0] if is_directory else paths[0].parent
    variables = read_dotenv(directory, environment) | dict(environment)
    if listed := variables.get("COMPOSE_FILE"):
        separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
        files = [directory / name for name in listed.split(separator)]
        return files if is_directory or files[:1] == paths else paths
    default = _first_file(directory, COMPOSE_FILES)
    if is_directory and not default:
        raise OperatorError(f"{directory} has none of {', '.join(COMPOSE_FILES)}; name the file", code=2)
    if is_directory or default == paths:
        return default + _first_file(directory, OVERRIDE_FILES)
    return paths


def _first_file(directory: Path, names: Sequence[str]) -> list[Path]:
    return [directory / name for name in names if os.path.isfile(directory / name)][:1]  # noqa: PTH113 - it never raises


def _load(paths: Sequence[Path], environment: Mapping[str, str]) -> ComposeProject:
    """Reads a project, and prefers the containers that `docker compose config` prints. Raises OperatorError.

    Orrery's own reader always runs, because compose prints neither an error's line nor the origin of a value.
    """
    project = read_compose(paths, environment)
    result = None if project.is_workflow else _run_config(paths, environment)
    if result is None:
        return project
    if result.returncode:
        _, _, error = result.stderr.strip().rpartition("\n")
        missing = [os.path.basename(name) for each in project.containers.values() for name in each.missing]  # noqa: PTH119
        is_explained = project.problems or any(name in error for name in missing)
        if not is_explained:
            project.problems.append(f"the error that `docker compose config` reports: {error}")
        return project
    try:
        resolved = read_resolved(result.stdout, project).containers
    except OperatorError:  # The output repeats every anchor and environment file, so it can exceed the size limits.
        return project
    for name in resolved.keys() & project.containers.keys():
        own = project.containers[name]
        container = resolved[name]
        container.variables = own.variables
        container.missing = own.missing
        container.env_files = own.env_files
        container.declared = {key: value for key, value in container.environment.items() if key in own.declared}
        container.mounts_project = own.mounts_project
        # Compose sorts the variables, and the project file should not depend on whether it is installed.
        known = {key: container.environment[key] for key in own.environment if key in container.environment}
        container.environment = known | container.environment
    project.containers |= resolved
    return project


def _run_config(paths: Sequence[Path], environment: Mapping[str, str]) -> subprocess.CompletedProcess[str] | None:
    """Returns the result of `config`, which needs no engine, or None unless Compose 2 or later is installed."""
    files = [f"--file={path}" for path in paths]
    for name, *subcommand in _PROGRAMS:
        program = shutil.which(name, path=environment.get("PATH", ""))
        if program is None:
            continue
        try:
            version = _run([program, *subcommand, "version", "--short"], environment)
            if version.returncode == 0 and not version.stdout.startswith("1."):
                result = _run([program, *subcommand, *files, "--profile=*", "config"], environment)
                if result.returncode:  # Profiles can exclude each other, so only the active ones must be valid.
                    result = _run([program, *subcommand, *files, "config"], environment)
                return result
        except (OSError, subprocess.TimeoutExpired):
            continue
    return None


def _run(command: Sequence[str], environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        timeout=TIMEOUT_S,
        check=False,
    )
