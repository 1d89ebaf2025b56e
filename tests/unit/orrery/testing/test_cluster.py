"""`orrery.testing.Cluster` and the pytest plugin, with real services."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

from orrery.addresses.port_ranges import reserve_ports
from orrery.snapshots.files import checkpoint_path
from orrery.snapshots.store import START
from orrery.testing import Cluster, ClusterError
from orrery.testing.command import RUN_MARKER
from orrery.testing.controller import Controller
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, process_start_time
from tests.unit.free_ports import AUTO_PORT_RANGE, OWN_CLUSTER_PORTS

pytestmark = pytest.mark.slow

KEY = {"key": "YQ=="}


@pytest.fixture(autouse=True)
def _own_ports(monkeypatch):
    """Keeps automatic ports apart from those of other test processes."""
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)


def etcd(cluster, node, method, body, timeout_s=30):
    url = f"{cluster.endpoints[node]['etcd']}/v3/kv/{method}"
    with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=timeout_s) as response:
        return json.load(response)


def wait_until(condition):
    while not condition():
        time.sleep(0.02)


def identities(rows):
    return {(row["pid"], process_start_time(row["pid"])) for row in rows}


def test_data_survives_a_kill_but_not_a_reset():
    with Cluster("kv", settings={"kv.engine": "lsm"}, port_base=0) as cluster:
        assert int(cluster.endpoints["kv-1"]["etcd"].rpartition(":")[2]) in OWN_CLUSTER_PORTS
        assert cluster.env["ETCDCTL_ENDPOINTS"] == cluster.endpoints["kv-1"]["etcd"]
        etcd(cluster, "kv-1", "put", KEY)
        cluster.kill("kv-1")
        with pytest.raises(OSError, match="refused"):
            etcd(cluster, "kv-1", "range", KEY)
        cluster.start("kv-1")
        assert etcd(cluster, "kv-1", "range", KEY)["count"] == "1"
        cluster.pause("kv-1")
        with pytest.raises(TimeoutError):
            etcd(cluster, "kv-1", "range", KEY, timeout_s=0.2)
        cluster.reset()
        assert "kvs" not in etcd(cluster, "kv-1", "range", KEY)
        with pytest.raises(ClusterError, match="there is no node 'kv-2'"):
            cluster.kill("kv-2")
        started = identities(cluster.status())
    assert not any(is_alive(*each) for each in started)
    assert not Path(cluster.data_dir).exists()
    with pytest.raises(ClusterError, match="not running"):
        cluster.reset()


def test_a_reset_removes_a_node_that_was_added_before_attaching():
    with Cluster("kv", profile="standard") as cluster:
        Path(cluster.data_dir, RUN_MARKER).touch()
        subprocess.run(
            [Path(sys.executable).with_name("orrery"), "add", "kv", f"--data-dir={cluster.data_dir}"], check=True
        )
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("ORRERY_DATA_DIR", str(cluster.data_dir))
            with Cluster(attach=True) as attached:
                attached.reset()
                assert [row["node"] for row in attached.status()] == ["kv-1", "kv-2", "kv-3"]
                etcd(attached, "kv-3", "put", KEY)
                assert etcd(attached, "kv-1", "range", KEY)["count"] == "1"


def test_a_partitioned_leader_is_replaced_and_heal_ends_all_faults():
    with Cluster(["kv"], profile="standard") as cluster:
        old = cluster.leader("kv")
        cluster.partition(old)
        new = cluster.leader("kv")
        assert new != old
        etcd(cluster, new, "put", KEY)
        cluster.kill(new)
        cluster.heal()
        assert [(row["state"], row["faults"]["cut_to"]) for row in cluster.status()] == [("running", [])] * 3


@pytest.mark.parametrize("victim", ["the test's process group", "the controller"])
def test_nothing_is_left_after_sigkill(tmp_path, victim):
    program = """
import json, sys
from orrery.testing import Cluster
with Cluster("kv", parent_dir=sys.argv[1]) as cluster:
    rows = cluster.status()
    cluster.pause("kv-1")
    print(json.dumps([cluster._controller.pid, rows]), flush=True)
    if sys.stdin.readline():
        cluster.resume("kv-1")
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "start_new_session": True}
    with subprocess.Popen([sys.executable, "-c", program, tmp_path], **pipes) as test:
        controller, rows = json.loads(test.stdout.readline())
        started = identities([*rows, {"pid": controller}])
        if victim == "the controller":
            os.kill(controller, signal.SIGKILL)
        else:
            os.killpg(test.pid, signal.SIGKILL)
    wait_until(lambda: not any(is_alive(*each) for each in started))
    assert list(tmp_path.iterdir()) == []


def test_errors_are_one_line_and_leave_nothing(tmp_path):
    with reserve_ports("127.0.0.1", 100) as base, socket.create_server(("127.0.0.1", base)):
        for options, message in (
            ({"services": "kv", "port_base": base}, f"port {base} is taken"),
            ({"services": "nope"}, "there is no service 'nope'"),
            ({"services": []}, "the list of services is empty"),
            ({"port_base": -5}, "port_base must be a port number"),
            ({"profile": "tiny"}, "unknown profile 'tiny'"),
            ({"parent_dir": tmp_path / "missing"}, "cannot create a data directory"),
        ):
            with pytest.raises(ClusterError, match=message) as error, Cluster(**{"parent_dir": tmp_path, **options}):
                pass
            assert "\n" not in str(error.value)
    assert list(tmp_path.iterdir()) == []


def test_reserved_ports_are_not_handed_out_again(monkeypatch):
    with reserve_ports("127.0.0.1", 100) as base:
        monkeypatch.setenv("ORRERY_PORT_RANGE", f"{base}-{base + 99}")
        with pytest.raises(OperatorError, match="no 100 consecutive free ports"), reserve_ports("127.0.0.1", 30):
            pass
    monkeypatch.setenv("ORRERY_PORT_RANGE", "many")
    with pytest.raises(OperatorError, match="is not a range of ports"), reserve_ports("127.0.0.1", 30):
        pass


def test_loading_the_plugin_imports_nothing_else():
    program = "import sys, pytest; before = set(sys.modules); import orrery.testing.plugin\n"
    program += "print(*sorted(set(sys.modules) - before))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["orrery", "orrery.testing", "orrery.testing.plugin"]


def test_the_plugin_resets_between_tests_and_reports_errors_in_one_line(tmp_path):
    (tmp_path / "conftest.py").write_text(
        "import os, pytest\n"
        "@pytest.fixture(scope='session')\n"
        "def orrery_options(): return {'services': os.environ['SERVICES']}\n"
    )
    (tmp_path / "test_it.py").write_text(
        "import json, os, urllib.request\n"
        "def put(url): return json.load(urllib.request.urlopen(url + '/v3/kv/put', b'{\"key\": \"YQ==\"}'))\n"
        "def test_first(orrery_cluster): put(orrery_cluster.env['ETCDCTL_ENDPOINTS'])\n"
        "def test_second(clean_orrery): assert put(os.environ['ETCDCTL_ENDPOINTS'])['header']['revision'] == '2'\n"
    )

    def run(services):
        environment = os.environ | {"SERVICES": services, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-q", "-p", "orrery.testing.plugin"]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout

    assert "2 passed" in run("kv")
    output = run("nope")
    assert "\norrery: there is no service 'nope'" in output
    assert "plugin.py" not in output


def test_the_plugin_does_not_depend_on_the_order_of_tests_or_on_the_shell(tmp_path):
    (tmp_path / "test_a.py").write_text("""
import os, pytest, botocore.session
@pytest.fixture(scope="session")
def orrery_options(): return {"services": "objects"}
@pytest.fixture(scope="module")
def leftover(orrery_cluster):
    keys = {name.lower(): orrery_cluster.env[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    session = botocore.session.Session(session_vars={"profile": (None, [], None, None)})
    session.create_client("s3", endpoint_url=orrery_cluster.env["AWS_ENDPOINT_URL"], **keys).create_bucket(Bucket="old")
def test_first(leftover, clean_orrery):
    s3 = botocore.session.Session().create_client("s3")
    assert s3.meta.endpoint_url == clean_orrery.env["AWS_ENDPOINT_URL"]
    assert s3.list_buckets()["Buckets"] == []
""")
    (tmp_path / "test_b.py").write_text("""
import pytest
@pytest.fixture(scope="session")
def orrery_options(): return {"services": "kv"}
def test_with_other_options(orrery_cluster): pass
""")
    shell = {"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1", "AWS_PROFILE": "work", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "orrery.testing.plugin"]
    output = subprocess.run(command, cwd=tmp_path, env=os.environ | shell, capture_output=True, text=True).stdout
    assert "1 failed, 1 passed" in output
    assert "the session's cluster was started with {'services': 'objects'}" in output


def test_a_reset_does_not_replace_the_data_of_a_server_that_is_still_running(tmp_path, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with ExitStack() as cleanup:
        controller = Controller(cleanup)
        data = Path(controller.create(services="kv", parent_dir=str(tmp_path)), "data", "kv-1", "written")
        controller._directory.save(controller._initial)
        data.mkdir(parents=True)
        checkpoint_path(controller._directory, START).mkdir(parents=True)
        monkeypatch.setattr(controller._supervisor, "wait_for_servers", lambda *_: False)
        with pytest.raises(OperatorError, match="has not exited yet"):
            controller.reset()
        assert data.exists()
