"""Derives the compose project of an exploration from the development project, with which it must share no data.

The input is the output of `docker compose config`, in which all files are merged, all paths are absolute, and dollar
signs are escaped.
"""

import os
import re
from collections.abc import Mapping, Sequence
from copy import deepcopy
from pathlib import Path, PurePosixPath
from typing import Any, TypeAlias

from orrery.container.application import IDLE_COMMAND, INSIDE_VARIABLE, READY_FILE, SHARED_DIR
from orrery.container.stack import SERVICE, SLOW_REPETITION, escape, unescape
from plugin.errors import OperatorError

Definition: TypeAlias = dict[str, Any]

_SHARED_VOLUME = "orrery-explore"
_COPIER = "orrery-copy"
_PLUGIN_VOLUME = "orrery-plugins"
_PLUGIN_DIR = "/opt/orrery/app/orrery/explore"
"""The image's directory with the plugins of the test runners. Docker copies it into the new volume."""
_FALLBACK_WORKING_DIR = "/project"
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
    services = project["services"]
    copies = _name_copies(services[application])
    for service_name, service in services.items():
        _reject_shared_resources(service_name, service)
        for key in _EXCLUSIVE_KEYS:
            service.pop(key, None)
        other_names = _other_names(development, service_name)
        for network, options in service.get("networks", {}).items():
            aliases = options.get("aliases", []) if options else []
            service["networks"][network] = {"aliases": [*aliases, *other_names]}
        if "build" in service:  # The development project has already built this image.
            service.setdefault("image", f"{development['name']}-{service_name}")
        mounts = service.get("volumes", ())
        if any(_is_writable_bind(mount) and mount["source"] in copies for mount in mounts):
            service.setdefault("depends_on", {})[_COPIER] = {"condition": "service_completed_successfully"}
        service["volumes"] = [_protect_mount(mount, copies) for mount in mounts]
    if copies:
        project["volumes"] |= {volume: {} for volume in copies.values()}
        services[_COPIER] = _copier(services[SERVICE]["image"], copies)
    return project


def _other_names(development: Definition, name: str) -> list[str]:
    """Returns the host names that a service has through `container_name` and through the `links` of the others."""
    names = []
    if container_name := development["services"][name].get("container_name"):
        names.append(container_name)
    for client in development["services"].values():
        for link in client.get("links", ()):
            target, _, alias = link.partition(":")
            if target == name and alias:
                names.append(alias)
    return names


def _reject_shared_resources(name: str, service: Definition) -> None:
    mode = service.get("network_mode", "")
    uses_other_volumes = any(source.startswith("container:") for source in service.get("volumes_from", ()))
    if mode == "host" or mode.startswith("container:") or uses_other_volumes:
        problem = f"{name} uses the network or the volumes of the host or of another project's container"
        raise OperatorError(f"{problem}, so an exploration could change development data", code=2)


def _is_writable_bind(mount: Definition) -> bool:
    return mount["type"] == "bind" and not mount.get("read_only")


def _is_data(mount: Definition) -> bool:
    """Returns whether a bind mount has data. A directory that contains the working directory has the source code."""
    target = mount["target"].rstrip("/") + "/"
    has_source_code = Path.cwd().is_relative_to(os.path.realpath(unescape(mount["source"])))
    return _DATA_PATH.match(target) is not None and not has_source_code


def _name_copies(application: Definition) -> dict[str, str]:
    """Returns the volume for the copy of each of the host's directories to which the tests may write."""
    copies: dict[str, str] = {}
    for mount in filter(_is_writable_bind, application.get("volumes", ())):
        source = unescape(mount["source"])
        is_directory = os.path.isdir(source) or not os.path.lexists(source)  # noqa: PTH112 - it never raises
        if is_directory and not _is_data(mount):
            copies.setdefault(mount["source"], f"{_COPIER}-{len(copies) + 1}")
    return copies


def _copier(image: str, copies: Mapping[str, str]) -> Definition:
    """Returns the service that copies the host's directories into their volumes, with their owners, and exits."""
    mounts: list[Definition] = []
    for source, volume in copies.items():
        original = {"type": "bind", "source": source, "target": f"/source/{volume}", "read_only": True}
        mounts.append(original | {"bind": {"create_host_path": True}})
        mounts.append({"type": "volume", "source": volume, "target": f"/copy/{volume}"})
    return {
        "image": image,
        "user": "root",
        "entrypoint": ["cp", "--archive", "/source/.", "/copy"],
        "network_mode": "none",
        "healthcheck": {"disable": True},
        "volumes": mounts,
    }


def _protect_mount(mount: Definition, copies: Mapping[str, str]) -> Definition:
    """Replaces a writable bind mount with its copy, with an empty volume if it has data, or with a read-only one."""
    if not _is_writable_bind(mount):
        return mount
    if mount["source"] in copies:
        volume = copies[mount["source"]]
        return {"type": "volume", "source": volume, "target": mount["target"], "volume": {"nocopy": True}}
    if _is_data(mount) and not Path(unescape(mount["source"])).is_file():
        return {"type": "volume", "target": mount["target"]}
    return mount | {"read_only": True}


def add_explorer(project: Definition, application: str, arguments: Sequence[str], working_dir: str) -> None:
    """Makes Orrery's container run `orrery` with `arguments`, and the application's container wait for its commands.

    The host's working directory is mounted at `working_dir`, which is that of the application, so that the paths in
    tracebacks lead to the source files.
    """
    if PurePosixPath(_PLUGIN_DIR).is_relative_to(working_dir or "/"):  # The mount would hide Orrery.
        working_dir = _FALLBACK_WORKING_DIR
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
