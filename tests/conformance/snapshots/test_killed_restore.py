"""A restore is killed at each of its steps. All services must then have the data of the same moment."""

import base64
import itertools
import os
import subprocess
from contextlib import closing

import pytest

from orrery.testing import Cluster
from services.postgres.server.installation import find_installation
from tests.conformance.backup.commands import SMALL, _kv, _redis, environment, orrery, s3
from tests.conformance.clusters import ORRERY, OrreryCluster

pytestmark = [pytest.mark.timeout(900), pytest.mark.rotating]
HOOK = """
import os, pathlib, signal
from orrery.snapshots.files import RESTORE_STEP
from runtime.failpoints import arm

def count_down():
    file = pathlib.Path(__file__).with_name("steps")
    if not file.exists():
        return
    steps, lock_file = file.read_text().split(" ", 1)
    if int(steps):
        file.write_text(f"{int(steps) - 1} {lock_file}")
        return
    file.unlink()
    os.kill(int(pathlib.Path(lock_file).read_text()), signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGKILL)

arm(RESTORE_STEP, count_down)
"""
"""Kills the process that restores, and the command that holds the cluster's lock, after a number of steps."""


@pytest.fixture
def steps_file(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(HOOK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return tmp_path / "steps"


def psql(env, statement):
    command = [find_installation().program("psql"), "-XqAtc", statement, env["DATABASE_URL"]]
    return subprocess.check_output(command, env=os.environ | env).strip()


def write(env, value):
    _kv(env, "put", key=b"key", value=value)
    _redis(env, b"SET key " + value, 1)
    if "AWS_ENDPOINT_URL" in env:
        s3(env, "PUT", "data")
        s3(env, "PUT", "data", "key", body=value)
    if "DATABASE_URL" in env:
        psql(env, f"CREATE TABLE IF NOT EXISTS t (v text); DELETE FROM t; INSERT INTO t VALUES ('{value.decode()}')")


def read(env):
    """Returns the different values that the services have."""
    values = {base64.b64decode(_kv(env, "range", key=b"key")["kvs"][0]["value"]), _redis(env, b"GET key", 2)}
    if "AWS_ENDPOINT_URL" in env:
        values.add(s3(env, "GET", "data", "key"))
    if "DATABASE_URL" in env:
        values.add(psql(env, "SELECT v FROM t"))
    return values


@pytest.mark.parametrize(
    ("services", "options"), [("kv,cache,objects", SMALL), ("kv,cache", ())], ids=["small", "standard"]
)
def test_a_persistent_cluster_keeps_its_earlier_data_until_the_last_step(tmp_path, steps_file, services, options):
    folder = tmp_path / "cluster"
    with closing(OrreryCluster(folder, services=services, options=options)) as cluster:
        env = environment(folder)
        write(env, b"saved")
        cluster.command("snapshot", "save", "saved")
        for steps in itertools.count():
            current = b"current-%d" % steps
            write(env, current)
            steps_file.write_text(f"{steps} {folder / 'lock'}")
            orrery("snapshot", "restore", "saved", "--yes", "--data-dir", folder, code=-9)
            cluster.command("up", "--detach")
            values = read(env)
            if values != {current}:
                break
        assert values == {b"saved"}
        assert steps >= 6


def test_a_temporary_cluster_finishes_the_restore_at_its_next_start(steps_file):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    with Cluster("kv,cache,objects,postgres") as cluster:
        env = cluster.env
        write(env, b"saved")
        orrery("snapshot", "save", "saved", "--data-dir", cluster.data_dir)
        restore = [ORRERY, "snapshot", "restore", "saved", "--data-dir", cluster.data_dir]
        results = []
        for steps in itertools.count():
            write(env, b"current")
            steps_file.write_text(f"{steps} {cluster.data_dir}/lock")
            if subprocess.run(restore, check=False).returncode == 0:
                break
            cluster.heal()
            results.append(read(env))
        assert len(results) >= 6
        assert results == [{b"current"}] + [{b"saved"}] * (len(results) - 1)
