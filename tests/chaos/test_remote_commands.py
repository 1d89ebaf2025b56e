"""`status`, `backup`, `add` and `remove` reach a TLS cluster through its registry, and its backups restore."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from cluster.deployment.topology import Address, client_certificate
from orrery.backup.manifest import decode_manifest
from plugin.admin_client import admin_request
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import ORRERY, OrreryCluster, addresses, orrery_skip_reason, wait_for
from tests.unit.free_ports import free_block

pytestmark = [pytest.mark.rotating, pytest.mark.timeout(400)]
WAIT_S_MAX = 60


def orrery(*arguments, environment=None, code=0):
    own = {name: value for name, value in os.environ.items() if not name.startswith("ORRERY_")}
    command = [ORRERY, *map(str, arguments)]
    done = subprocess.run(command, env=own | (environment or {}), capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + (done.stderr if code else "")


def targets(folder, registry):
    """Returns the address and the health of each of Prometheus's targets, by node."""
    tls = client_certificate(str(ClusterDirectory(str(folder)).certificates))
    address = Address(registry)
    groups = json.loads(admin_request(address.host, address.port, "/v1/sd/prometheus?port=admin", 10, tls=tls).body)
    return {each["labels"]["__meta_orrery_node"]: each["labels"]["__meta_orrery_health"] for each in groups}


def back_up(repository: Path, *options, environment=None):
    orrery("backup", repository, *options, environment=environment)
    [path] = (repository / "orrery-copies").glob("*.json")
    return decode_manifest(path.read_bytes(), path.name)


def test_commands_through_the_registry(tmp_path):
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    old = tmp_path / "old"
    new = tmp_path / "new"
    options = ("--secure", "--set", "objects.shards=5", "--set", "lock.waiters_max=77")
    cluster = OrreryCluster(old, services="registry,lock,objects", options=options)
    directory = ClusterDirectory(str(old))
    registry = cluster.registry_addresses[0]
    files = client_certificate(str(directory.certificates))
    variables = dict(zip(("ORRERY_CA_FILE", "ORRERY_CERTIFICATE_FILE", "ORRERY_KEY_FILE"), files, strict=True))
    variables["ORRERY_MEMBERSHIP__KEYS_FILE"] = str(directory.membership_keys)
    remote = ("--registry", registry)

    def states():
        rows = json.loads(orrery("status", "--json", *remote, environment=variables))
        return {row["node"]: row["state"] for row in rows}

    try:
        nodes = list(directory.require_state().nodes)
        wait_for("all processes run", lambda: states() == dict.fromkeys(nodes, "running"), WAIT_S_MAX, 0.5)
        assert "If it uses TLS, set ORRERY_CA_FILE" in orrery("status", *remote, code=1)
        without_key = variables | {"ORRERY_MEMBERSHIP__KEYS_FILE": ""}
        assert "set ORRERY_MEMBERSHIP__KEYS_FILE" in orrery(
            "remove", "objects-3", *remote, environment=without_key, code=1
        )

        # Adding a member is idempotent: the local command then only starts it.
        unused = f"kv-4=127.0.0.1:{directory.require_state().port_base + 31}"
        first, again = (orrery("add", unused, *remote, environment=variables) for _ in range(2))
        assert "ORRERY_KV__MEMBER_ID=" in first == again
        assert "has never started" in orrery("remove", "kv-4", *remote, environment=variables, code=1)
        cluster.command("add", "kv")
        wait_for("kv-4 is registered", lambda: targets(old, registry).get("kv-4") == "passing", WAIT_S_MAX, 0.2)

        settings = back_up(tmp_path / "first", *remote, environment=variables).cluster.settings
        assert (settings["objects"]["objects.shards"], settings["lock"]) == (5, {"lock.waiters_max": 77})
        assert (directory.secrets / "objects.root_secret_key").read_text().strip() not in str(settings)

        # A stopped member stays a target, so that ProcessDown fires. Other processes deregister.
        cluster.command("stop", "kv-4", "lock-1", "lock-2")
        wait_for("lock has left", lambda: "lock-1" not in targets(old, registry), WAIT_S_MAX, 0.2)
        wait_for("kv-4 is critical", lambda: targets(old, registry)["kv-4"] == "critical", WAIT_S_MAX, 0.2)
        assert states()["kv-4"] == "away"
        through_registry = back_up(tmp_path / "second", *remote, environment=variables).cluster
        assert set(through_registry.services) == {"kv", "lock", "registry", "objects"}
        assert through_registry.identity == back_up(tmp_path / "third", "--data-dir", old).cluster.identity != ""

        orrery("remove", "kv-4", *remote, environment=variables)
        wait_for("kv-4 is deregistered", lambda: "kv-4" not in targets(old, registry), WAIT_S_MAX, 0.2)
        cluster.command("stop", "objects-1", "objects-2", "objects-3")
        assert "objects" in orrery("backup", tmp_path / "fourth", *remote, environment=variables, code=1)
    finally:
        cluster.close()

    # The restored cluster is on a mount point, has the settings, and knows nothing of the old cluster.
    (new / "lost+found").mkdir(parents=True)
    base = free_block()
    orrery("restore", tmp_path / "first", "--data-dir", new, "--port-base", base, "--services", "registry")
    try:
        orrery("up", "--detach", "--data-dir", new)
        assert {node.partition("-")[0] for node in targets(new, addresses(base, "registry")[0])} <= {"kv", "registry"}
        assert "kv-4" not in targets(new, addresses(base, "registry")[0])
        assert back_up(tmp_path / "fifth", "--data-dir", new).cluster.identity not in ("", through_registry.identity)
    finally:
        orrery("down", "--data-dir", new)
    orrery("restore", tmp_path / "first", "--data-dir", tmp_path / "all", "--port-base", base)
    assert ClusterDirectory(str(tmp_path / "all")).require_state().settings["objects"] == {"objects.shards": 5}

    # One member, with the options of `orrery serve`.
    [name] = (path.stem for path in (tmp_path / "first/orrery-copies").glob("*.json"))
    config = tmp_path / "objects.toml"
    member = tmp_path / "member"
    restore = ("restore", tmp_path / "first", "--copy", name, "--member", "objects", "--config", config)
    config.write_text("objects.shards = 4")
    assert "needs objects.shards = 5" in orrery(*restore, "--data-dir", member, code=2)
    config.write_text("objects.shards = 5")
    orrery(*restore, "--data-dir", member)
    assert {"raft", "generation.json"} <= {path.name for path in member.iterdir()}
    assert json.loads((member / "fixed-settings.json").read_text()) == {"objects.shards": 5}
