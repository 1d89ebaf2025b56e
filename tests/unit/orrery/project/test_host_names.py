"""The names of `[hosts]` under `orrery run` and `orrery explore`, with real services."""

import json
import os
import shutil
import socket
import sys
from pathlib import Path

import pytest

from orrery.project.private_hosts import SYSTEM_HOSTS, format_hosts
from tests.unit.free_ports import free_block, free_port
from tests.unit.orrery.project.test_run import ORRERY, run
from tests.unit.orrery.project.test_run import temporary as temporary

CLIENT = """
import os, socket, urllib.request
def call(host, port, command):
    with socket.create_connection((host, port)) as connection, connection.makefile() as lines:
        connection.sendall(f"{command}\\r\\n".encode())
        return lines.readline().strip()
"""
HAS_UTIL_LINUX = bool(shutil.which("unshare") and shutil.which("setpriv"))


def can_unshare(*options):
    if not HAS_UTIL_LINUX:
        return False
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    return run("unshare", *as_root, *options, "true").returncode == 0


needs_namespaces = pytest.mark.skipif(not can_unshare("--mount"), reason="mount namespaces are not available")


def run_script(source, *options):
    Path("script.py").write_text(CLIENT + source)
    result = run(*ORRERY, "run", *options, "--", sys.executable, "script.py")
    assert result.returncode == 0, result.stderr
    return result


def test_the_copy_has_the_other_names_of_the_original():
    original = "127.0.0.1 localhost DB # mine\n\n# 10.0.0.1 old\n10.0.0.5\tdb\n::1 localhost ip6-localhost"
    expected = "127.1.2.3 db\n127.0.0.1 localhost\n::1 localhost ip6-localhost\n"
    assert format_hosts(original, {"db": "127.1.2.3"}) == expected


@pytest.mark.slow
@needs_namespaces
def test_two_hosts_and_another_server_have_one_port(monkeypatch):
    port = free_port()
    original = SYSTEM_HOSTS.read_bytes()
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    Path("seed.py").write_text(f"{CLIENT}call('cache', {port}, 'SET seeded 1')")
    Path("orrery.toml").write_text(f"""
        services = ["redis", "etcd"]
        create.commands = ["'{sys.executable}' seed.py"]
        [hosts]
        cache = {{ redis = {port} }}
        "config.internal" = {{ etcd = {port} }}
    """)
    script = f"""
assert call("cache", {port}, "INCR seeded") == ":2"
assert b"etcdserver" in urllib.request.urlopen("http://config.internal:{port}/version").read()
socket.create_connection(("127.0.0.1", {port})).sendall(b"hello")
"""
    with socket.create_server(("127.0.0.1", port)) as other_server:
        result = run_script(script)
        connection, _ = other_server.accept()
        with connection:
            assert connection.recv(5) == b"hello"
    assert result.stderr.count("warning") == 0
    assert SYSTEM_HOSTS.read_bytes() == original


@pytest.mark.slow
@needs_namespaces
def test_a_name_with_an_unavailable_port_is_left_out():
    port = free_port()
    Path("orrery.toml").write_text(f"""
        services = ["redis"]
        hosts = {{ taken-cache = {{ redis = {port} }}, free-cache = {{ redis = {free_port()} }} }}
    """)
    # The port base determines the addresses, so the first host's can be occupied without listening on all addresses.
    base = free_block()
    with socket.create_server((f"127.{base // 256}.{base % 256}.1", port)):
        result = run_script(f"print(open('{SYSTEM_HOSTS}').read())", f"--port-base={base}")
    assert f"because port {port} is taken" in result.stderr
    assert "  taken-cache: in any configuration file that has this name, use the redis address of" in result.stderr
    assert "free-cache" in result.stdout
    assert "taken-cache" not in result.stdout


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "linux" and not HAS_UTIL_LINUX, reason="unshare or setpriv not found")
def test_without_namespaces_the_warning_names_the_variables():
    port = free_port()
    Path("orrery.toml").write_text(f"""
        services = ["redis"]
        ports = {{ redis = {port} }}
        hosts = {{ redis = {{ redis = 6379 }} }}
        env = {{ QUEUE_HOST = "localhost", JOBS = "redis://redis:6379/1" }}
    """)
    Path(".env").write_text("CACHE_DRIVER=redis\nCACHE_HOST=redis\nQUEUE_HOST=redis\n")
    without_privilege = []
    if can_unshare("--mount"):
        as_root = [] if os.geteuid() == 0 else ["unshare", "--map-root-user"]
        without_privilege = [*as_root, "setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    result = run(*without_privilege, *ORRERY, "run", "--", "echo", "ran")
    assert (result.returncode, result.stdout) == (0, "ran\n"), result.stderr
    assert "because this system does not allow a private mount namespace" in result.stderr
    assert f"  redis: in CACHE_HOST, JOBS, use localhost:{port} for port 6379\n" in result.stderr


@pytest.mark.rotating
@pytest.mark.slow
@needs_namespaces
@pytest.mark.skipif(not can_unshare("--net"), reason="network namespaces are not available")
def test_each_job_of_an_exploration_reaches_its_own_cluster(monkeypatch):
    port = free_port()
    ports = f"{{ redis = {free_port()} }}"
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("orrery.toml").write_text(f'services = ["redis"]\nports = {ports}\nhosts.cache = {{ redis = {port} }}')
    # A job that has inherited another job's mount loses its own when that job ends.
    monkeypatch.setenv("HOSTS_MOUNTS", str(Path("/proc/self/mountinfo").read_text().count("/hosts /etc/hosts ")))
    Path("jobs").mkdir()
    Path("application.py").write_text(f"""{CLIENT}
def count():
    return call("cache", {port}, "INCR visits") or call("cache", {port}, "INCR visits")
""")
    Path("test_it.py").write_text("""
import os, pathlib, socket, time
from application import count
def note_job():
    pathlib.Path("jobs", socket.gethostbyname("cache") + os.readlink("/proc/self/ns/net")).touch()
def test_count():
    assert open("/proc/self/mountinfo").read().count("/hosts /etc/hosts ") == int(os.environ["HOSTS_MOUNTS"]) + 1
    note_job()
    assert count() == ":1"
def test_holds_the_first_job():
    note_job()
    while len(os.listdir("jobs")) < 2:
        time.sleep(0.02)
""")
    options = ["--json", "--faults=drop-response", "--jobs=2"]
    result = run(*ORRERY, "explore", *options, "--", sys.executable, "-m", "pytest")
    rules = [finding["rule"] for finding in json.loads(result.stdout)["findings"]]
    assert rules == ["redis:INCR:visits#1 drop-response"], result.stderr
    assert len(list(Path("jobs").iterdir())) == 2
