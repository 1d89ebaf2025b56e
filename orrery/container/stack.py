"""The compose project to which `orrery init --override` has added Orrery."""

import os
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from orrery.container.docker import docker_program, read_docker
from plugin.errors import OperatorError
from plugin.local.discovery import NamedDirectory
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory

OVERRIDE_FILE = "compose.orrery.yml"
SERVICE = "orrery"
"""The name of the compose service that runs the cluster."""
EXTENSION = "x-orrery"
"""The override's top-level key whose `files` are the compose files to which it applies."""
SLOW_REPETITION = "[ ! -e /dev/shm/checked ] || sleep 60; touch /dev/shm/checked"
"""A health check that passes at once the first time. The later checks wait, because each start costs CPU time."""


class Stack(NamedTuple):
    """The files of a project, ending with the override."""

    files: list[str]

    @property
    def compose(self) -> list[str]:
        """The arguments of `docker` that precede a command for this project."""
        return ["compose", *(word for file in self.files for word in ("-f", file))]

    @property
    def up_command(self) -> str:
        return shlex.join(["docker", *self.compose, "up"])


def escape(text: str) -> str:
    """Protects a text from compose's interpolation."""
    return text.replace("$", "$$")


def unescape(text: str) -> str:
    """Returns the value of a text from `escape`."""
    return text.replace("$$", "$")


def find_override() -> Path | None:
    """Returns the override in the working directory or a parent.

    The search ends at the root of the repository, and ignores the files of other users.
    """
    try:
        start = Path.cwd()
    except FileNotFoundError:  # The working directory has been deleted.
        return None
    for directory in (start, *start.parents):
        override = directory / OVERRIDE_FILE
        if os.path.isfile(override) and (directory == start or override.stat().st_uid == os.geteuid()):  # noqa: PTH113
            return override
        if os.path.lexists(directory / ".git"):
            break
    return None


def read_stack(override: Path) -> Stack:
    """Returns the project to which an override belongs. Raises OperatorError."""
    paths = [override.parent / name for name in _read_file_names(override)]
    return Stack([os.path.relpath(path) for path in (*paths, override)])


def _read_file_names(override: Path) -> list[str]:
    # Most commands find no override, and should not wait for the import of the YAML parser.
    from plugin.images.container import read_file
    from runtime.yaml_nodes import LineError, Node, read_document

    try:
        node = read_document(read_file(override))
    except LineError as error:
        raise OperatorError(f"{override}, line {error.line}: {error}", code=2) from error
    for key in (EXTENSION, "files"):
        fields = node.value if isinstance(node.value, dict) else {}
        node = fields.get(key, Node(node.line, None))
    entries = node.value if isinstance(node.value, list) else []
    names = [unescape(entry.value) for entry in entries if isinstance(entry.value, str)]
    if not names or len(names) != len(entries):
        raise OperatorError(f"{override}, line {node.line}: {EXTENSION}.files must list the compose files", code=2)
    return names


def reject_env_in_stack(data_dir: str) -> None:
    """Raises OperatorError if there is an override and no local cluster, whose addresses `orrery env` would print."""
    if _is_named(data_dir) or find_override() is None:
        return
    if ClusterDirectory(data_dir).load() is None:
        advice = "clients keep the addresses and credentials of your compose files"
        raise OperatorError(f"there is no local cluster; with {OVERRIDE_FILE}, {advice}")


def _is_named(data_dir: str) -> bool:
    return isinstance(data_dir, NamedDirectory) or bool(os.environ.get("ORRERY_DATA_DIR"))


def forward_to_stack(arguments: Sequence[str], data_dir: str) -> None:
    """Replaces this process with `orrery` in the project's container. Raises OperatorError.

    It returns instead if there is no override, if the user has named a cluster, or if a local cluster is running.
    """
    if _is_named(data_dir):
        return
    override = find_override()
    if override is None:
        return
    state = ClusterDirectory(data_dir).load()
    if state is not None and any(is_alive(node.pid, node.start) for node in state.nodes.values()):
        return
    stack = read_stack(override)
    container = read_docker(*stack.compose, "ps", "--quiet", SERVICE).strip()
    if not container:
        raise OperatorError(f"the compose project is not running; start it with `{stack.up_command}`")
    # Only a terminal passes Ctrl-C on to the command in the container.
    terminal = ["--interactive", "--tty"] if sys.stdin.isatty() and sys.stdout.isatty() else []
    os.execv(docker_program(), ["docker", "exec", *terminal, container, "orrery", *arguments])  # noqa: S606
