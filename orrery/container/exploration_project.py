"""Derives the compose project of an exploration from the development project, with which it must share no data.

The input is the output of `docker compose config`, in which all files are merged and all paths are absolute.
"""

import re
from collections.abc import Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any, TypeAlias

from orrery.container.application import IDLE_COMMAND, INSIDE_VARIABLE, READY_FILE, SHARED_DIR
from orrery.container.stack import SERVICE, SLOW_REPETITION, escape
from plugin.errors import OperatorError

Definition: TypeAlias = dict[str, Any]

_SHARED_VOLUME = "orrery-explore"
_PLUGIN_VOLUME = "orrery-plugins"
_PLUGIN_DIR = "/opt/orrery/app/orrery/explore"
"""The image's directory with the plugins of the test runners. Docker copies it into the new volume."""
_DATA_PATH = re.compile(r"/var/lib/|/var/opt/|/bitnami/|/data/|.*/data/$")
"""Matches the directories in which servers' images keep their data."""
_EXCLUSIVE_KEYS = ("ports", "container_name", "links", "external_links", "mac_address", "restart", "profiles", "labels")
"""The keys that would conflict with the development project or refer to it. A reverse proxy routes by labels."""


def isolate_project(development: Definition, name: str, application: str) -> Definition:
    """Returns a project named `name` that has its own containers, networks and volumes. Raises OperatorError."""
    project = deepcopy(development)
    project["name"] = name
    # Without `name` and `external`, compose creates them for this project, and `down` deletes no others.
    project["volumes"] = {volume: {} for volume in development.get("volumes", ())}
    project["networks"] = {network: {} for network in development.get("networks", ())}
    for service_name, service in project["services"].items():
        _reject_shared_resources(service_name, service)
        for key in _EXCLUSIVE_KEYS:
            service.pop(key, None)
        for network, options in service.get("networks", {}).items():
            service["networks"][network] = {"aliases": (options or {}).get("aliases", [])}
        is_built = "build" in service
        if is_built:  # The development project has already built this image.
            service.setdefault("image", f"{development['name']}-{service_name}")
        if service_name != application:
            service["volumes"] = [_protect_mount(mount, is_built=is_built) for mount in service.get("volumes", ())]
    return project


def _reject_shared_resources(name: str, service: Definition) -> None:
    mode = service.get("network_mode", "")
    uses_other_volumes = any(source.startswith("container:") for source in service.get("volumes_from", ()))
    if mode == "host" or mode.startswith("container:") or uses_other_volumes:
        problem = f"{name} uses the network or the volumes of the host or of another project's container"
        raise OperatorError(f"{problem}, so an exploration could change development data", code=2)


def _protect_mount(mount: Definition, *, is_built: bool) -> Definition:
    """Replaces a server's data directory on the host with an empty volume.

    Another bind mount becomes read-only, unless the container is built from the project, and so runs its own code.
    """
    if mount["type"] != "bind" or mount.get("read_only"):
        return mount
    if _DATA_PATH.match(f"{mount['target'].rstrip('/')}/") and not Path(mount["source"]).is_file():
        return {"type": "volume", "target": mount["target"]}
    return mount if is_built else mount | {"read_only": True}


def add_explorer(project: Definition, application: str, arguments: Sequence[str], working_dir: str) -> None:
    """Makes Orrery's container run `orrery` with `arguments`, and the application's container wait for its commands.

    The host's working directory is mounted at `working_dir`, which is that of the application.
    """
    project["volumes"] |= {_SHARED_VOLUME: {}, _PLUGIN_VOLUME: {}}
    shared_mounts = [
        {"type": "volume", "source": _SHARED_VOLUME, "target": str(SHARED_DIR)},
        {"type": "volume", "source": _PLUGIN_VOLUME, "target": _PLUGIN_DIR},
    ]
    tested = project["services"][application]
    tested["command"] = list(IDLE_COMMAND)
    tested["pid"] = f"service:{SERVICE}"
    tested["healthcheck"] = {"disable": True}
    tested["volumes"] = [*tested.get("volumes", ()), *shared_mounts]
    tested.setdefault("depends_on", {})[SERVICE] = {"condition": "service_healthy"}
    for key in ("init", "deploy", "scale"):
        tested.pop(key, None)

    explorer = project["services"][SERVICE]
    explorer["command"] = [escape(argument) for argument in arguments]
    explorer["user"] = "root"
    explorer["cap_add"] = ["SYS_PTRACE"]  # Reading another user's /proc/PID/environ needs it.
    explorer["init"] = True
    explorer["environment"] = {INSIDE_VARIABLE: "1", "TMPDIR": str(SHARED_DIR)}
    check = f"until [ -e {READY_FILE} ]; do sleep 0.2; done; {SLOW_REPETITION}"
    explorer["healthcheck"] = {"test": ["CMD-SHELL", check], "interval": "1s", "timeout": "1h"}
    explorer["working_dir"] = escape(working_dir)
    host_dir = {"type": "bind", "source": escape(str(Path.cwd())), "target": escape(working_dir)}
    explorer["volumes"] += [*shared_mounts, host_dir]
    # The tests use this container's network, in which they must find the same hosts.
    for network in tested.get("networks", ()):
        explorer["networks"].setdefault(network, {})
