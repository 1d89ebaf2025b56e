"""Reads the containers of the generated deployments, and runs them as local processes.

Each container gets its own loopback address, which replaces its host name and 0.0.0.0, so that it keeps its ports. A
volume is a directory. Images, file ownership and network policies are not covered.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.conformance.clusters import ORRERY
from tools.compose import FILE
from tools.kubernetes import FOLDER, SECRETS

DATA_DIR = "/var/lib/orrery"
IMAGE_VARIABLES = {"ORRERY_DATA_DIR": DATA_DIR, "ORRERY_ADMIN__LISTEN": "0.0.0.0:2381"}
COMMAND_S_MAX = 180


class Container(NamedTuple):
    """The arguments of `orrery`, the environment, and the volume of each mounted path."""

    arguments: Sequence[str]
    variables: Mapping[str, str]
    mounts: Mapping[str, str]


def compose_containers(variables: Mapping[str, str], *profiles: str) -> dict[str, Container]:
    """Returns the services of docker-compose.yml that are active in `profiles`."""
    text = re.sub(r"\$\{(\w+):-([^}]*)\}", lambda match: variables.get(match[1]) or match[2], FILE.read_text())
    return {
        name: Container(
            service.get("command", ()),
            {key: value for key, value in service.get("environment", {}).items() if value is not None},
            {volume.split(":")[1]: volume.split(":")[0] for volume in service.get("volumes", ())},
        )
        for name, service in yaml.safe_load(text)["services"].items()
        if {*service.get("profiles", [""])} & {"", *profiles}
    }


def kubernetes_containers(folder: Path, variables: Mapping[str, str], *components: str) -> dict[str, Container]:
    """Returns the containers that kustomize renders. `variables` stand for the Secrets that they import."""
    base = shutil.copytree(FOLDER, folder / "base", ignore=shutil.ignore_patterns("keys"))
    subprocess.run([ORRERY, "make-key", *(base / "keys" / name for name in SECRETS)], check=True, capture_output=True)
    overlay = {"resources": ["base"], "components": [f"base/{name}" for name in components]}
    (folder / "kustomization.yaml").write_text(json.dumps(overlay))
    rendered = subprocess.run(["kubectl", "kustomize", folder], check=True, stdout=subprocess.PIPE).stdout
    containers = {}
    for resource in yaml.safe_load_all(rendered):
        kind = resource["kind"]
        name = resource["metadata"]["name"]
        spec = resource.get("spec")
        if kind == "StatefulSet":
            for pod in (f"{name}-{number + 1}" for number in range(spec["replicas"])):
                containers[pod] = _pod_container(pod, spec["template"]["spec"], {}, base / "keys")
        elif kind in ("Deployment", "CronJob"):
            template = (spec["jobTemplate"]["spec"] if kind == "CronJob" else spec)["template"]
            containers[name] = _pod_container(name, template["spec"], variables, base / "keys")
    return containers


def _pod_container(name: str, pod: Any, imported: Mapping[str, str], keys: Path) -> Container:
    (container,) = pod["containers"]
    variables = dict(imported)
    fields = {"metadata.name": name, "metadata.namespace": "orrery"}

    def expand(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)

    for each in container.get("env", ()):
        if "value" in each:
            variables[each["name"]] = expand(each["value"])
        elif field := each["valueFrom"].get("fieldRef"):
            variables[each["name"]] = fields[field["fieldPath"]]
    secrets = {each["name"] for each in pod["volumes"] if each.get("secret", {}).get("secretName") == "orrery-keys"}
    mounts = {
        each["mountPath"]: str(keys) if each["name"] in secrets else f"{name}-{each['name']}"
        for each in container["volumeMounts"]
        if each["mountPath"] != "/tmp"
    }
    return Container([expand(each) for each in container["args"]], variables, mounts)


class LocalContainers:
    """Runs containers as processes, whose logs and volumes are in `folder`."""

    def __init__(self, folder: Path, containers: Mapping[str, Container]) -> None:
        self.containers = containers
        self._folder = folder
        network = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}"
        self.hosts = {name: f"{network}.{number}" for number, name in enumerate(containers, 1)}
        self._processes: list[subprocess.Popen[bytes]] = []

    def translate(self, name: str, text: str) -> str:
        """Replaces the paths and host names that the container `name` sees by local ones."""
        mounts = {DATA_DIR: f"{name}-data", **self.containers[name].mounts}

        def local_path(match: re.Match[str]) -> str:
            directory = self._folder / mounts.get(match[0], f"{name}-not-mounted")
            directory.mkdir(exist_ok=True)
            return str(directory)

        def local_host(match: re.Match[str]) -> str:
            return self.hosts[match[1] if match[2] else f"{match[1]}-1"]  # A Kubernetes Service leads to its first pod.

        text = re.sub(r"/(?:var/lib|run)/orrery[\w-]*", local_path, text).replace("0.0.0.0", self.hosts[name])
        return re.sub(r"\b([a-z]+(-\d+)?)(?:\.[a-z.-]+)?(?=:\d)", local_host, text)

    def start(self, name: str, *command: str) -> None:
        """Starts a container, or another `command` in its place."""
        with (self._folder / f"{name}.log").open("ab") as log:
            options = self._options(name, command or (str(ORRERY), *self.containers[name].arguments))
            self._processes.append(subprocess.Popen(**options, stdout=log, stderr=log))

    def run(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `orrery` in a container and waits for it. The default arguments are the container's own."""
        options = self._options(name, (str(ORRERY), *(arguments or self.containers[name].arguments)))
        return subprocess.run(**options, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False)

    def _options(self, name: str, command: Sequence[str]) -> dict[str, Any]:
        variables = {**IMAGE_VARIABLES, **self.containers[name].variables}
        return {
            "args": [command[0], *(self.translate(name, word) for word in command[1:])],
            "env": {"PATH": os.defpath, **{key: self.translate(name, value) for key, value in variables.items()}},
            "cwd": self.translate(name, DATA_DIR),
            "stdin": subprocess.DEVNULL,
        }

    def close(self) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()
