"""`orrery backup` and `orrery restore` with real processes."""

import json
import re
import socket
import time
import urllib.request
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from tests.conformance.backup.commands import (
    SERVICES,
    SMALL,
    assert_everywhere,
    environment,
    orrery,
    orrery_json,
    s3,
    write_everywhere,
)
from tests.conformance.clusters import OrreryCluster, free_block, port_offsets

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """The data directory of a running cluster that has a value in each service, and an API key."""
    folder = tmp_path_factory.mktemp("source")
    with closing(OrreryCluster(folder, services=f"{SERVICES},gateway", options=SMALL)):
        write_everywhere(environment(folder), b"plaintext")
        orrery("gateway", "keys", "add", "partner", "--data-dir", folder)
        yield folder


@contextmanager
def restored_cluster(repository, folder, *options, **variables):
    base = free_block(port_offsets("all"))
    orrery("restore", repository, "--data-dir", folder, "--port-base", base, *options, **variables)
    try:
        orrery("up", "--detach", "--data-dir", folder)
        yield environment(folder)
    finally:
        orrery("down", "--data-dir", folder)


def last_backup_s(folder, service):
    admin = next(
        row["endpoints"]["admin"] for row in orrery_json("status", "--data-dir", folder) if row["service"] == service
    )
    with urllib.request.urlopen(f"{admin}/metrics", timeout=30) as response:
        metrics = response.read().decode()
    return float(re.findall(r"^orrery_backup_last_success_timestamp_seconds (.+)", metrics, re.MULTILINE)[0])


def test_encrypted_backup_is_repaired_and_restores_data_and_secrets(source, tmp_path):
    repository = tmp_path / "repository"
    passphrase = {"BACKUP_PASSPHRASE": "open sesame"}
    (tmp_path / "passphrase").write_text("open sesame\n")
    first = orrery_json("backup", repository, "--data-dir", source, "--passphrase-file", tmp_path / "passphrase")[0][
        "copy"
    ]
    assert not any(b"plaintext" in path.read_bytes() for path in repository.rglob("*") if path.is_file())
    assert "is encrypted" in orrery("restore", repository, "--data-dir", tmp_path / "new", code=2).stderr

    blob = max(repository.glob("orrery-chunks/*/*"), key=lambda path: path.stat().st_size)
    blob.write_bytes(blob.read_bytes()[::-1])
    [verdict] = orrery_json("backup", "verify", repository, code=1, **passphrase)
    assert re.search(rf"{blob.name} is damaged \(part of objects/blobs/", verdict["errors"][0])
    assert "rewrote 1 damaged" in orrery("backup", repository, "--data-dir", source, **passphrase).stderr
    assert orrery("backup", "verify", repository, **passphrase).stdout.count(": ok") == 2
    orrery("backup", "remove", "--copy", first, repository, **passphrase)
    [listed] = orrery_json("backup", "list", repository, **passphrase)
    assert listed["copy"] != first
    assert listed["encrypted"]

    with restored_cluster(repository, tmp_path / "new", **passphrase) as env:
        assert_everywhere(env, b"plaintext")
        assert env["AWS_SECRET_ACCESS_KEY"] == environment(source)["AWS_SECRET_ACCESS_KEY"]
    keys = (source / "secrets/gateway.api_keys").read_bytes()
    assert (tmp_path / "new/secrets/gateway.api_keys").read_bytes() == keys
    assert (tmp_path / "new/secrets/membership.keys").read_bytes() != (source / "secrets/membership.keys").read_bytes()
    orrery("restore", repository, "--secrets-dir", tmp_path / "secrets", **passphrase)
    assert (tmp_path / "secrets/gateway.api_keys").read_bytes() == keys


@pytest.mark.rotating
def test_a_destination_inside_the_cluster_is_rejected(source, tmp_path):
    env = environment(source)
    aws = {name: value for name, value in env.items() if name.startswith("AWS_")}
    s3(env, "PUT", "own")
    (tmp_path / "link").symlink_to(source)
    for location in ("s3://own/backups", source / "backups", tmp_path / "link/data/backups"):
        failed = orrery("backup", location, "--data-dir", source, "--services", "kv", code=2, **aws)
        assert "lost together with the cluster" in failed.stderr
    assert re.findall(b"<Key>(.*?)</Key>", s3(env, "GET", "own")) == [b"backups/orrery-copies/running"]  # The lock.


@pytest.mark.rotating
def test_same_bucket_name_in_another_cluster_is_accepted(source, tmp_path):
    with closing(OrreryCluster(tmp_path / "store", services="objects", options=SMALL)):
        env = environment(tmp_path / "store")
        for each in (env, environment(source)):
            s3(each, "PUT", "twin")
        s3(environment(source), "PUT", "twin", "orrery-copies/running", body=b"another repository")
        assert not orrery("backup", "s3://twin", "--services", "kv", "--data-dir", source, **env).stderr
        with restored_cluster("s3://twin", tmp_path / "new", **env) as new:
            assert "ETCDCTL_ENDPOINTS" in new


def consul(env, method, path, body=b""):
    address = env["CONSUL_HTTP_ADDR"].removeprefix("http://")
    request = urllib.request.Request(f"http://{address}/v1/{path}", body, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


@pytest.mark.rotating
def test_restore_keeps_consul_keys_sessions_and_locks(source, tmp_path):
    old = environment(source)
    holder = consul(old, "PUT", "session/create", b'{"TTL": "10m", "LockDelay": "0s"}')["ID"]
    assert consul(old, "PUT", "kv/config?flags=7", b"saved")
    assert consul(old, "PUT", f"kv/leader?acquire={holder}")
    entries = consul(old, "GET", "kv/?recurse")
    sessions = consul(old, "GET", "session/list")
    orrery("backup", tmp_path / "repository", "--data-dir", source, "--services", "kv,registry")
    assert consul(old, "PUT", "kv/config", b"lost")
    [lost] = consul(old, "GET", "kv/config")

    with restored_cluster(tmp_path / "repository", tmp_path / "new") as new:
        assert consul(new, "GET", "kv/?recurse") == entries
        assert consul(new, "PUT", f"session/renew/{holder}") == sessions
        rival = consul(new, "PUT", "session/create")["ID"]
        assert not consul(new, "PUT", f"kv/leader?acquire={rival}")
        consul(new, "PUT", f"session/destroy/{holder}")
        assert consul(new, "PUT", f"kv/leader?acquire={rival}")
        [leader] = consul(new, "GET", "kv/leader")
        assert leader["ModifyIndex"] > lost["ModifyIndex"], "no index of the old cluster is used again"


def test_a_backup_through_the_registry_fails_without_the_api_keys(source, tmp_path):
    """Simulates another machine, which has the cluster key but not the gateway's API key file."""
    registry = environment(source)["CONSUL_HTTP_ADDR"].removeprefix("http://")
    command = ("backup", tmp_path / "repository", "--registry", registry, "--services", "kv")
    key = {"ORRERY_MEMBERSHIP__KEYS_FILE": str(source / "secrets/membership.keys")}
    assert "uses the secret file gateway.api_keys" in orrery(*command, "--secrets-dir", tmp_path, code=1, **key).stderr
    orrery(*command, **key)
    assert "gateway.api_keys" in next(tmp_path.glob("repository/orrery-copies/*.json")).read_text()


def test_a_backup_through_the_registry_restores_a_cache_with_a_password(tmp_path):
    folder = tmp_path / "cluster"
    key = {"ORRERY_MEMBERSHIP__KEYS_FILE": str(folder / "secrets/membership.keys")}
    with closing(OrreryCluster(folder, services="cache,registry", options=(*SMALL, "--set=cache.password=sesame"))):
        registry = environment(folder)["CONSUL_HTTP_ADDR"].removeprefix("http://")
        orrery("backup", tmp_path / "repository", "--registry", registry, "--services", "cache", **key)
    with restored_cluster(tmp_path / "repository", tmp_path / "new") as env:
        url = urlsplit(env["REDIS_URL"])
        with socket.create_connection((url.hostname, url.port), 30) as client, client.makefile("rb") as replies:
            client.sendall(f"DBSIZE\r\nAUTH {url.password}\r\n".encode())
            assert [replies.readline().split()[0] for _ in range(2)] == [b"-NOAUTH", b"+OK"]


@pytest.mark.rotating
def test_last_backup_metric_survives_restart(tmp_path):
    folder = tmp_path / "cluster"
    repository = tmp_path / "repository"
    with closing(OrreryCluster(folder, options=SMALL)) as cluster:
        assert last_backup_s(folder, "kv") == 0
        began_s = int(time.time())
        orrery("backup", repository, "--data-dir", folder)
        cluster.command("stop", "kv-1")
        failed = orrery("backup", repository, "--keep", 1, "--data-dir", folder, code=1)
        assert "no process is running" in failed.stderr
        assert len(orrery_json("backup", "list", repository)) == 1
        cluster.command("start", "kv-1")
        assert began_s <= last_backup_s(folder, "kv") <= time.time()
