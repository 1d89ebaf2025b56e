"""The compose project to which `orrery init --override` has added Orrery."""

import shlex
from collections.abc import Sequence

OVERRIDE_FILE = "compose.orrery.yml"
SERVICE = "orrery"
"""The name of the compose service that runs the cluster."""
EXTENSION = "x-orrery"
"""The override's top-level key whose `files` are the compose files to which it applies."""


def file_options(files: Sequence[str]) -> list[str]:
    """Returns the options of `docker compose` that select the files."""
    return [word for file in files for word in ("-f", file)]


def up_command(files: Sequence[str]) -> str:
    """Returns the command line that starts the project of the compose files `files`, with the override."""
    return shlex.join(["docker", "compose", *file_options([*files, OVERRIDE_FILE]), "up"])
