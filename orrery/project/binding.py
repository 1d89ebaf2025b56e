"""Decides which project file applies to a cluster, and records what the file has given and seeded."""

from collections.abc import Collection
from pathlib import Path
from typing import Any, Self

import msgspec

from orrery.project.file import Project, load_project
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR, PROJECT_FILE, is_project_file, locate
from plugin.local.state import ClusterDirectory, write_atomically
from plugin.resources import KINDS, Resource
from runtime.terminal import print_error

RECORD_FILE = "orrery-project.json"


class Applied(msgspec.Struct):
    """The parts of a cluster's configuration that came from its project file."""

    options: list[str] = []
    """`dev` and `ports`, if the file gave them."""
    settings: list[tuple[str, str]] = []
    """The service and the dotted path of each setting."""
    create: dict[str, list[dict[str, Any]]] = {}
    """The resources, by their key in `[create]`."""
    has_auto_ports: bool = False
    """Whether the last `--ports` was `auto`, which keeps a second checkout off the file's ports."""

    def resources(self) -> list[Resource]:
        """Returns the resources in the order of their creation."""
        return [msgspec.convert(each, kind) for key, kind in KINDS.items() for each in self.create.get(key, ())]

    def with_resources(self, resources: Collection[Resource]) -> Self:
        """Returns a copy that has these resources."""
        create = {}
        for key, kind in KINDS.items():
            create[key] = [msgspec.to_builtins(each) for each in resources if isinstance(each, kind)]
        return msgspec.structs.replace(self, create=create)


class ProjectRecord(msgspec.Struct):
    """The contents of RECORD_FILE in a cluster's `config` directory. Without the file, the defaults apply."""

    file: str = ""
    """The project file with which the cluster was created."""
    seeded: list[str] | None = None
    """The seed steps that have succeeded. None if no step is left to run."""
    applied: Applied | None = None
    """None if the cluster has no file, or only releases before 0.7 have applied it."""


def load_record(directory: ClusterDirectory) -> ProjectRecord:
    """Returns the cluster's record. Raises OperatorError."""
    path = directory.root / "config" / RECORD_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=ProjectRecord)
    except (FileNotFoundError, NotADirectoryError):
        return ProjectRecord()
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise OperatorError(f"{path} cannot be parsed: {error}; remove the file") from error


def save_record(directory: ClusterDirectory, record: ProjectRecord) -> None:
    """Replaces the cluster's record."""
    path = directory.root / "config" / RECORD_FILE
    if record == ProjectRecord():
        path.unlink(missing_ok=True)
    else:
        write_atomically(path, msgspec.json.encode(record))


def record_new_cluster(directory: ClusterDirectory, project: Project | None, *, is_seeded: bool = False) -> None:
    """Records the project of a new cluster. Unless its data `is_seeded`, all its seed steps are left to run."""
    has_steps = not is_seeded and project is not None and bool(project.init or project.commands)
    applied = load_record(directory).applied  # The state keeps its settings after a failed first start.
    if applied is None and project is not None:
        applied = Applied()
    save_record(directory, ProjectRecord(str(project.path) if project else "", [] if has_steps else None, applied))
    if has_steps or (project is not None and project.resources):
        directory.init_marker.touch()
    else:
        directory.init_marker.unlink(missing_ok=True)


def is_edited_after_record(directory: ClusterDirectory, project: Project) -> bool:
    """Returns whether the cluster was created with a project file, and the file may have changed since."""
    try:
        return project.path.stat().st_mtime > (directory.root / "config" / RECORD_FILE).stat().st_mtime
    except FileNotFoundError:
        return False


def project_of_cluster(directory: ClusterDirectory) -> Project | None:
    """Returns the project next to a cluster, or else the one with which it was created. Raises OperatorError."""
    beside = directory.root.parent / PROJECT_FILE
    if directory.root.name == DATA_DIR and is_project_file(beside):
        return load_project(beside)
    recorded = load_record(directory).file
    return load_project(Path(recorded)) if recorded and is_project_file(Path(recorded)) else None


def find_project(start: Path | None = None) -> Project | None:
    """Returns the project of a directory, by default of the working directory. Raises OperatorError."""
    file = _find_file(start)
    return None if file is None else load_project(file)


def _find_file(start: Path | None = None) -> Path | None:
    location = locate(start)
    for file in location.foreign_files:
        print_error(f"warning: ignoring {file}, because another user owns it")
    return location.project_file


def project_for_start(directory: ClusterDirectory, *, is_new: bool) -> Project | None:
    """Returns the project that `orrery up` applies. The working directory's applies only to a new cluster, so that
    --data-dir never reconfigures an unrelated one. Raises OperatorError.
    """
    if project := project_of_cluster(directory):
        return project
    if is_new:
        return find_project()
    if file := _find_file():
        print_error(f"warning: ignoring {file}, because {directory.root} was created without it")
    return None
