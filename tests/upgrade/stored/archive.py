"""The archive of a release: a stopped cluster in `cluster/`, and from 0.3 on its backup in `backup/`."""

import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.conformance.backup.commands import orrery

FOLDER = Path(__file__).parent
PORT_BASE = 11_000
"""A cluster keeps its ports. These are below those of `tests/unit/free_ports.py`."""
PLACEHOLDER = "/ARCHIVE"
"""Replaces the archive's directory in FILES_WITH_PATHS."""
FILES_WITH_PATHS = ("cluster/state.json", "cluster/config/*.toml", "cluster/config/orrery-directory")
FIRST_WITH_BACKUPS = "0.3"


def pack(release: str, folder: Path) -> None:
    _replace_path(folder, str(folder), PLACEHOLDER)
    with tarfile.open(FOLDER / f"{release}.tar.xz", "w:xz") as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=_without_owner)


def unpack(release: str, folder: Path) -> None:
    with tarfile.open(FOLDER / f"{release}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member  # Python 3.11.2 has no `filter` parameter.
        archive.extractall(folder)
    _replace_path(folder, PLACEHOLDER, str(folder))


@contextmanager
def running(folder: Path, program: Path, *options: object) -> Iterator[None]:
    """Runs the cluster in `folder` with the `orrery` executable `program`."""
    try:
        orrery("up", "--detach", "--data-dir", folder, *options, program=program)
        yield
    finally:
        orrery("down", "--data-dir", folder, program=program)


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def _replace_path(folder: Path, old: str, new: str) -> None:
    for pattern in FILES_WITH_PATHS:
        for path in folder.glob(pattern):
            path.write_text(path.read_text().replace(old, new))
