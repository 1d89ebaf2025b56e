"""A real Kubernetes control plane stores its state in kv, and accepts the manifests in deploy/kubernetes.

The cluster has no nodes, so pods stay pending and the image is not tested here.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from cluster.deployment.catalog import SERVICES, all_services, default_services
from tests.conformance.clusters import ORRERY, OrreryCluster, orrery_skip_reason, wait_for
from tests.unit.free_ports import free_port
from tools.kubernetes import FOLDER, SECRETS

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kubectl", "openssl")
START_S_MAX = 90.0
PODS = {f"{name}-{number}" for name in default_services() for number in range(1, SERVICES[name].processes + 1)}


class ControlPlane:
    """An API server and its controllers, on loopback."""

    def __init__(self, folder: Path, kv: list[str]) -> None:
        folder.mkdir()
        self._folder = folder
        self._processes: list[subprocess.Popen[bytes]] = []
        port = free_port()
        url = f"https://127.0.0.1:{port}"
        (folder / "tokens.csv").write_text('secret,admin,1,"system:masters"\n')
        subprocess.run(["openssl", "genrsa", "-out", folder / "key", "2048"], check=True, capture_output=True)
        config = {
            "clusters": [{"name": "own", "cluster": {"server": url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "own", "user": {"token": "secret"}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
            "current-context": "own",
        }
        (folder / "config").write_text(json.dumps(config))
        self._start(
            "kube-apiserver",
            *("--etcd-servers", ",".join(f"http://{address}" for address in kv)),
            *(
                "--bind-address",
                "127.0.0.1",
                "--advertise-address",
                "127.0.0.1",
                "--secure-port",
                str(port),
            ),
            *("--endpoint-reconciler-type", "none", "--service-cluster-ip-range", "10.96.0.0/16"),
            *("--service-account-issuer", url, "--service-account-key-file", "key"),
            *("--service-account-signing-key-file", "key", "--token-auth-file", "tokens.csv"),
        )
        wait_for("the API server is ready", lambda: self.kubectl("get", "--raw", "/readyz") == "ok", START_S_MAX, 0.5)
        self._start(
            "kube-controller-manager",
            *("--kubeconfig", "config", "--leader-elect=false"),
            *("--bind-address", "127.0.0.1", "--secure-port", str(free_port())),
        )

    def _start(self, program: str, *arguments: str) -> None:
        with (self._folder / f"{program}.log").open("wb") as log:
            command = [program, "--cert-dir", f"{program}.certificates", *arguments]
            self._processes.append(subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log))

    def kubectl(self, *arguments: str) -> str:
        """Runs kubectl and returns its stdout, or "" on failure."""
        command = ["kubectl", "--kubeconfig", str(self._folder / "config"), "--request-timeout", "20s", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.stdout if done.returncode == 0 else ""

    def pods(self) -> set[str]:
        return set(self.kubectl("get", "pods", "--namespace", "orrery", "--output", "name").split())

    def close(self) -> None:
        for process in reversed(self._processes):
            process.kill()
            process.wait()


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[OrreryCluster]:
    missing = [program for program in PROGRAMS if shutil.which(program) is None]
    if reason := f"{', '.join(missing)} not found" if missing else orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path / "kv")
    yield cluster
    cluster.close()


def overlay_from_docs() -> str:
    """Merges the examples of docs/kubernetes.md, except the patch for volumes: existing ones cannot be changed."""
    merged = {}
    for block in re.findall(r"```yaml\n(.+?)```", (FOLDER.parents[1] / "docs/kubernetes.md").read_text(), re.DOTALL):
        for key, items in yaml.safe_load(block.replace("../deploy/", "../")).items():
            merged.setdefault(key, []).extend(items)
    del merged["patches"]
    return json.dumps(merged)


def check_overlay(plane: ControlPlane) -> None:
    def get(name: str):
        return json.loads(plane.kubectl("get", "--namespace", "orrery", name, "--output", "json"))

    assert set(re.findall(r'"image": "(.+?)"', json.dumps(get("statefulsets,deployments,cronjobs")))) == {
        "REGISTRY/orrery:1"
    }
    assert set(get("secret/orrery-keys")["data"]) == {*SECRETS, "gateway.api_keys"}
    assert get("cronjob/backup")["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"]
    assert "ORRERY_TLS__KEY_FILE" in get("configmap/orrery-tls")["data"]
    assert "routes.toml" in get("configmap/orrery-routes")["data"]
    assert "cache" in get("configmap/orrery-members")["data"]
    (gateway,) = get("statefulset/gateway")["spec"]["template"]["spec"]["containers"]
    assert gateway["readinessProbe"]["httpGet"]["scheme"] == "HTTPS"
    assert gateway["envFrom"][0]["configMapRef"]["name"] == "orrery-tls"
    assert {"name": "ORRERY_GATEWAY__ROUTES_FILE", "value": "/etc/orrery/routes.toml"} in gateway["env"]


def check_optional_services(plane: ControlPlane, overlay: Path) -> None:
    """Has the API server validate the components of each optional service, without creating anything."""
    optional = [name for name in all_services() if SERVICES[name].is_optional]
    components = [*optional, *(f"restore-{name}" for name in optional if SERVICES[name].has_members), "tls", "zones"]
    overlay.mkdir()
    document = {"resources": ["../kubernetes"], "components": [f"../kubernetes/{name}" for name in components]}
    (overlay / "kustomization.yaml").write_text(json.dumps(document))
    applied = plane.kubectl("apply", "--dry-run=server", "--kustomize", os.fspath(overlay))
    for name in optional:
        assert f"statefulset.apps/{name} created" in applied


@pytest.mark.rotating
def test_control_plane_runs_on_kv_and_accepts_manifests(kv: OrreryCluster, tmp_path: Path) -> None:
    files = tmp_path / "kubernetes"
    shutil.copytree(FOLDER, files, ignore=shutil.ignore_patterns("keys"))
    subprocess.run([ORRERY, "make-key", *(files / "keys" / name for name in SECRETS)], check=True, capture_output=True)
    plane = ControlPlane(tmp_path / "plane", kv.client_addresses)
    try:
        assert "statefulset.apps/broker created" in plane.kubectl("apply", "--kustomize", os.fspath(files))
        check_optional_services(plane, tmp_path / "optional")
        overlay = tmp_path / "overlay"
        overlay.mkdir()
        (overlay / "kustomization.yaml").write_text(overlay_from_docs())
        (overlay / "routes.toml").write_text("")
        key = [ORRERY, "gateway", "keys", "add", "shop", "--file", overlay / "gateway.api_keys"]
        subprocess.run(key, check=True, capture_output=True)
        applied = plane.kubectl("apply", "--kustomize", os.fspath(overlay))
        assert "cronjob.batch/backup created" in applied
        assert "statefulset.apps/objects configured" in applied
        check_overlay(plane)
        wait_for("the added member has its pod", lambda: "pod/cache-4" in plane.pods(), 60, 0.5)
        wait_for("each process has its pod", lambda: plane.pods() >= {f"pod/{name}" for name in PODS}, 60, 0.5)

        kv.kill(kv.wait_for_role("kv")["node"])
        scale = ("scale", "--namespace", "orrery", "statefulset/gateway", "--replicas", "4")
        wait_for("a write succeeds after the election", lambda: "scaled" in plane.kubectl(*scale), 60, 0.5)
        wait_for("controllers receive changes", lambda: "pod/gateway-4" in plane.pods(), 60, 0.5)
        assert plane.kubectl("delete", "--namespace", "orrery", "statefulset", "--all")
        wait_for("pods go with their sets", lambda: not any("gateway" in pod for pod in plane.pods()), 60, 0.5)
    finally:
        plane.close()
