"""Finds the installed PostgreSQL. Commands import this module too."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from functools import cache
from glob import glob
from pathlib import Path
from typing import NamedTuple

from cluster.external.directory import DATA, INITIAL_DATA, read_server_file

MAJOR_MIN = 14
USUAL_DIRECTORIES = (
    "/usr/lib/postgresql/*/bin",
    "/usr/pgsql-*/bin",
    "/usr/local/pgsql/bin",
    "/usr/libexec/postgresql*",
    "/opt/homebrew/opt/postgresql*/bin",
    "/usr/local/opt/postgresql*/bin",
    "/home/linuxbrew/.linuxbrew/opt/postgresql*/bin",
    "/Applications/Postgres.app/Contents/Versions/*/bin",
    "/usr/bin",
)
_INSTALL_COMMANDS = {
    "apt-get": "sudo apt-get install postgresql",
    "dnf": "sudo dnf install postgresql-server postgresql-contrib",
    "apk": "sudo apk add postgresql postgresql-contrib",
    "pacman": "sudo pacman -S postgresql",
    "brew": "brew install postgresql@18",
}


class Installation(NamedTuple):
    """A directory with the server's programs."""

    bin_dir: Path
    major: int
    version: str

    def program(self, name: str) -> str:
        return str(self.bin_dir / name)


def find_installation(bin_dir: str = "", data_dir: Path | None = None, major: int | None = None) -> Installation:
    """Returns the installation in `bin_dir`, or else the first on PATH, or else the newest in the usual directories.

    If the node's `data_dir` has data, only its major version qualifies; otherwise only `major` does.
    Raises ValueError with the remedy.
    """
    if data_dir is not None:
        major = data_major(data_dir) or major
    other_versions = []
    directories = [bin_dir] if bin_dir else _search_directories()
    for directory in directories:
        installation = _inspect(directory)
        if installation is None or installation.major < MAJOR_MIN:
            continue
        if major in (None, installation.major):
            return installation
        other_versions.append(installation)
    if other_versions:
        other = other_versions[0]
        raise ValueError(
            f"the data in {data_dir} was written by PostgreSQL {major}, but {other.bin_dir} has version "
            f"{other.major}. Set postgres.bin_dir to an installation of version {major}. To upgrade, start with "
            "that version, save the output of `pg_dumpall`, run `orrery down`, move the directories data/postgres-* "
            "elsewhere, start with the new version, and load the dump with `psql`. See docs/upgrading.md"
        )
    if bin_dir:
        raise ValueError(f"postgres.bin_dir: {bin_dir} has no `postgres` and `initdb` of version {MAJOR_MIN} or later")
    commands = (command for manager, command in _INSTALL_COMMANDS.items() if shutil.which(manager))
    command = next(commands, "conda install -c conda-forge postgresql")
    version = major or f"{MAJOR_MIN} or later"
    raise ValueError(
        f"postgres needs PostgreSQL {version}, which is not installed; run `{command}`, or set postgres.bin_dir"
    )


def _search_directories() -> list[str]:
    """Returns the directories of PATH, then those of conda and Python, then the usual ones, newest version first."""
    on_path = filter(os.path.isabs, os.get_exec_path())
    conda = [f"{prefix}/bin" for prefix in (os.environ.get("CONDA_PREFIX"), sys.prefix, sys.base_prefix) if prefix]
    usual = [path for pattern in USUAL_DIRECTORIES for path in glob(pattern)]
    usual.sort(key=_numbers_in, reverse=True)
    return [*on_path, *conda, *usual]


def data_major(data_dir: Path) -> int | None:
    """Returns the major version of a node's data, or None if it has none."""
    for name in (DATA, INITIAL_DATA):
        with suppress(ValueError):
            return int(read_server_file(data_dir / name / "PG_VERSION"))
    return None


def _numbers_in(path: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", path)]


@cache
def _inspect(directory: str) -> Installation | None:
    """Returns the installation in a directory. A directory with only clients or their wrappers has no `postgres`."""
    server = Path(os.path.realpath(Path(directory, "postgres")))
    with suppress(OSError, subprocess.SubprocessError):
        if server.with_name("initdb").exists():
            output = subprocess.run([server, "--version"], capture_output=True, cwd="/", timeout=30, check=True).stdout
            if match := re.search(r"\(PostgreSQL\) ((\d+)\S{0,20})", output.decode(errors="replace")):
                version, major = match.groups()
                return Installation(server.parent, int(major), version)
    return None
