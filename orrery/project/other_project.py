"""Keeps a leftover ORRERY_DATA_DIR from sending a command to the cluster of another project."""

from pathlib import Path

from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR, locate
from plugin.local.state import ClusterDirectory


def reject_other_project(data_dir: str) -> None:
    """Raises OperatorError if the working directory has a project or a cluster, and `data_dir` belongs to another.

    A temporary cluster belongs to the command that runs in it. A directory without a project belongs to nobody.
    """
    named = ClusterDirectory(data_dir)
    state = named.load()
    if state is None or state.is_temporary:
        return
    location = locate()
    own = ClusterDirectory(location.data_dir)
    if location.project_file is None and not own.state_file.exists():
        return
    owner = _owner(named)
    if owner is not None and owner.resolve() != own.root.parent.resolve():
        raise OperatorError(
            f"ORRERY_DATA_DIR names the cluster of {owner}, not of {own.root.parent}; "
            "unset it, or choose a cluster with --data-dir",
            code=2,
        )


def _owner(directory: ClusterDirectory) -> Path | None:
    """Returns the directory whose cluster this is, or None."""
    if directory.root.name == DATA_DIR:
        return directory.root.parent
    from orrery.project.binding import load_record  # It imports the parser of project files.

    file = load_record(directory).file
    return Path(file).parent if file else None
