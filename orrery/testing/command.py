"""Finds the `orrery` command that runs a test cluster. This module is also part of the package in clients/pytest."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

COMMAND_VARIABLE = "ORRERY_COMMAND"
VERSION_MIN = (0, 7)
"""The first release whose controller accepts all requests of `Cluster`."""
RUN_MARKER = "temporary"
"""The file that marks a data directory of `orrery run`. Tests may reset such a cluster, and no other existing one."""

_ADVICE = (
    "Install it with `uv tool install PATH/TO/orrery` or `pipx install PATH/TO/orrery`, where the path is a checkout "
    f"or a git+ URL, or set {COMMAND_VARIABLE} to the command's path. The package `orrery` on PyPI is another project."
)
# In a checkout, Orrery's top-level packages must take precedence over the application's.
_MAIN = "import sys; sys.path.insert(0, sys.argv.pop(1)); from orrery.main import main; sys.exit(main())"


class ClusterError(Exception):
    """The cluster could not start or could not carry out a request. The message gives the cause."""


def run_data_dir() -> str | None:
    """Returns the directory of the cluster that `orrery run` has started for this process, if there is one."""
    data_dir = os.environ.get("ORRERY_DATA_DIR")
    return data_dir if data_dir and Path(data_dir, RUN_MARKER).exists() else None


def find_command(name: str | Path | None, timeout_s: float) -> list[str]:
    """Returns the arguments that run Orrery. Raises ClusterError if the command is missing or too old.

    The command is `name`, $ORRERY_COMMAND, the Orrery that contains this module, or `orrery` on PATH, in that order.
    """
    name = name or os.environ.get(COMMAND_VARIABLE)
    if not name and __name__.startswith("orrery."):
        return [sys.executable, "-P", "-c", _MAIN, str(Path(__file__).resolve().parents[2])]
    name = str(name or "orrery")
    found = shutil.which(Path(name).expanduser() if name.startswith("~") else name)
    if found is None:
        raise ClusterError(f"the command {name!r} was not found. {_ADVICE}")
    path = str(Path(found).absolute())
    try:
        done = subprocess.run(
            [path, "version"], stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ClusterError(f"cannot run {path}: {error}. {_ADVICE}") from error
    version = re.match(rb"orrery (\d{1,9})\.(\d{1,9})\.\S{1,40} \(Python ", done.stdout)
    if version is None:
        output = (done.stderr or done.stdout).decode(errors="replace").strip().rpartition("\n")[2][:200]
        raise ClusterError(f"`{path} version` did not print a version of Orrery, but {output!r}. {_ADVICE}")
    if (int(version[1]), int(version[2])) < VERSION_MIN:
        raise ClusterError(f"{path} is too old: Orrery {VERSION_MIN[0]}.{VERSION_MIN[1]} or later is needed. {_ADVICE}")
    return [path]
