"""A backup that release 0.3 made through the registry restores, and its members reject a restored one."""

import base64
import json
import shutil
import urllib.request
from contextlib import closing

import pytest

from plugin.local.state import ClusterDirectory
from tests.conformance.backup.commands import orrery, orrery_json
from tests.conformance.clusters import ORRERY, OrreryCluster, free_block, wait_for
from tests.upgrade.release import make_release, release_skip_reason
from tests.upgrade.test_backups import RELEASE

pytestmark = pytest.mark.timeout(600)


def kv(address, call, **fields):
    """Returns the response of etcd's JSON API, or None if the request fails."""
    body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
    try:
        with urllib.request.urlopen(f"http://{address}/v3/kv/{call}", body, timeout=4) as response:
            return json.load(response)
    except OSError:
        return None


def balance(address):
    response = kv(address, "range", key=b"balance")
    return response and base64.b64decode(response["kvs"][0]["value"])


def test_old_members_reject_a_restored_member(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    old = make_release(RELEASE).orrery
    folder = tmp_path / "cluster"
    repository = tmp_path / "repository"
    directory = ClusterDirectory(str(folder))
    options = ("--set", "objects.shards=5")
    with closing(OrreryCluster(folder, services="registry,objects", options=options, orrery=old)) as cluster:
        first, second, third = cluster.client_addresses
        registry = cluster.registry_addresses[0]
        keys = {"ORRERY_MEMBERSHIP__KEYS_FILE": str(directory.membership_keys)}
        wait_for("all are registered", lambda: len(orrery_json("status", "--registry", registry)) == 9, 60, 0.5)
        wait_for("the first write", lambda: kv(first, "put", key=b"balance", value=b"old"), 30)
        name = orrery_json("backup", repository, "--registry", registry, program=old, **keys)[0]["copy"]
        wait_for("the second write", lambda: kv(first, "put", key=b"balance", value=b"new"), 30)

        # That release records no settings, so the number of shards follows from the backup's Raft groups.
        orrery("restore", repository, "--data-dir", tmp_path / "restored", "--port-base", free_block())
        assert ClusterDirectory(str(tmp_path / "restored")).require_state().settings == {
            "objects": {"objects.shards": 5}
        }

        cluster.command("stop", "kv-3")
        shutil.rmtree(directory.data_path("kv-3"))
        done = orrery(
            "restore", repository, "--copy", name, "--member", "kv", "--config", directory.config_path("kv-3")
        )
        assert "kv-1 is running and was not restored from this backup" in done.stderr
        orrery("start", "kv-3", "--wait", 0, "--data-dir", folder)

        def explains():
            [row] = (row for row in orrery_json("status", "--data-dir", folder) if row["node"] == "kv-3")
            return f"restored from backup {name}" in str(row["notices"])

        wait_for("kv-3 explains why it has no leader", explains, 60, 0.5)
        assert balance(third) is None
        for address in first, second:
            wait_for("the old members serve", lambda address=address: balance(address) == b"new", 30)

        # With an empty disk it rejoins them.
        orrery("stop", "kv-3", "--data-dir", folder)
        shutil.rmtree(directory.data_path("kv-3"))
        orrery("start", "kv-3", "--wait", 60, "--data-dir", folder)
        wait_for("kv-3 has caught up", lambda: balance(third) == b"new", 30)


@pytest.mark.parametrize("is_late", [False, True])
def test_only_a_late_member_takes_the_generation_of_an_object_store_that_0_4_restored(tmp_path, is_late):
    """This release skips log entries in a restore, so an early member would be ahead of the leader."""
    if reason := release_skip_reason("0.4"):
        pytest.skip(reason)
    old = make_release("0.4").orrery
    folder = tmp_path / "cluster"
    repository = tmp_path / "repository"
    directory = ClusterDirectory(str(folder))

    def restore(node, program):
        shutil.rmtree(directory.data_path(node))
        config = directory.config_path(node)
        orrery("restore", repository, "--copy", name, "--member", "objects", "--config", config, program=program)

    def generation(node):
        return json.loads((directory.data_path(node) / "generation.json").read_text())["generation"]

    with closing(OrreryCluster(folder, services="objects", orrery=old)) as cluster:
        name = orrery_json("backup", repository, "--data-dir", folder, program=old)[0]["copy"]
        cluster.command("stop", "objects-1", "objects-2", "objects-3")
        restore("objects-1", old)
        restore("objects-2", old)
        if not is_late:
            restore("objects-3", ORRERY)
        orrery("start", "objects-1", "objects-2", "--wait", 60, "--data-dir", folder)
        if is_late:
            restore("objects-3", ORRERY)
            orrery("start", "objects-3", "--wait", 60, "--data-dir", folder)
        assert (generation("objects-3") == generation("objects-1")) is is_late
