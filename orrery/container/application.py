"""Runs commands in the application's container, from Orrery's container. Decision: 0220-compose-override.md.

The two containers share a PID namespace. A command is a child of this process that takes the root directory, the
working directory, the user and the environment of the application's idle process.
"""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

INSIDE_VARIABLE = "_ORRERY_EXPLORES_CONTAINER"
"""Set in the container that runs the exploration."""
SHARED_DIR = Path("/orrery-explore")
"""A volume of both containers. It has the cluster's directory."""
READY_FILE = SHARED_DIR / "ready"
"""Exists once the cluster has started, so that compose starts the services that depend on it."""
IDLE_COMMAND = ("sleep", "2147483646")
"""The command of the application's container. The unusual number identifies its process."""
_CAPABILITIES = "+sys_chroot,+dac_override"
"""A user other than root needs these to enter the container, and to use the files in the cluster's directory."""


@dataclass(frozen=True, slots=True)
class Application:
    """The idle process of the application's container, which its entry point has started."""

    environment: dict[str, str]
    _prefix: tuple[str, ...]

    def wrap(self, command: Sequence[str]) -> list[str]:
        """Returns a command line that runs `command` in the container, without a further process."""
        return [*self._prefix, *command]


def find_application() -> Application | None:
    """Returns the application, or None if its entry point has not started the idle command yet."""
    wanted = [word.encode() for word in IDLE_COMMAND]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
            program, *arguments = (process / "cmdline").read_bytes().removesuffix(b"\0").split(b"\0")
            if [os.path.basename(program), *arguments] == wanted:  # noqa: PTH119 - it is bytes
                return _inspect(process)
    return None


def _inspect(process: Path) -> Application:
    environment = {}
    for entry in (process / "environ").read_bytes().split(b"\0"):
        name, equals, value = os.fsdecode(entry).partition("=")
        if name and equals:
            environment[name] = value
    status = dict(re.findall(r"^(Uid|Gid|Groups):(.*)$", (process / "status").read_text(), re.MULTILINE))
    user = status["Uid"].split()[0]
    group = status["Gid"].split()[0]
    groups = ",".join(status["Groups"].split()) or group
    identity = ("/usr/bin/setpriv", f"--reuid={user}", f"--regid={group}", f"--groups={groups}")
    capabilities = (f"--inh-caps={_CAPABILITIES}", f"--ambient-caps={_CAPABILITIES}")
    # Without a namespace option, `nsenter` only changes the two directories, which needs no privileged container.
    location = ("/usr/bin/nsenter", f"--target={process.name}", "--root", "--wd", "--")
    return Application(environment, (*identity, *capabilities, *location))


def return_files_to_owner(paths: Sequence[Path]) -> None:
    """Gives root's new files in the host's directory, and their folders, to the owner of that directory."""
    owner = Path().stat()
    for path in paths:
        for entry in (path, *path.parents):
            with suppress(OSError):  # Docker Desktop maps the owners itself.
                if entry.lstat().st_uid == 0:
                    os.lchown(entry, owner.st_uid, owner.st_gid)
