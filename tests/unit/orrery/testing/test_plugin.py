"""The pytest plugin in a project with an orrery.toml, and the search for the `orrery` command."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from orrery.testing import Cluster, ClusterError
from tests.unit.free_ports import AUTO_PORT_RANGE, free_block

PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "orrery.testing.plugin")
ORRERY = (sys.executable, "-m", "orrery.main")
APPLICATION = """
import os, socket, urllib.parse
def command(url, text):
    address = urllib.parse.urlsplit(url)
    with socket.create_connection((address.hostname, address.port)) as connection:
        connection.sendall(text.encode() + b"\\r\\n")
        return connection.recv(100).decode().strip()
if __name__ == "__main__":
    command(os.environ["REDIS_URL"], "SET visits 10")
"""
IMPORT_TIME_TESTS = """
import os, pytest
from application import command
URL = os.environ["SESSIONS_URL"]
@pytest.mark.parametrize("attempt", range(2))
def test_seeded(clean_orrery, attempt):
    assert command(URL, "INCR visits") == ":11"
    assert URL == clean_orrery.env["REDIS_URL"] + "/0"
    assert (f":{os.environ['FIXED_NUMBER']}/" in URL) == ("PYTEST_XDIST_WORKER" not in os.environ)
"""


@pytest.fixture
def run(tmp_path):
    """Creates a project with a fixed Redis port and seed data, and returns a function that runs a command in it."""
    port = free_block()
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "orrery.toml").write_text(f"""
services = ["redis"]
ports = {{ redis = {port}, etcd = false, consul = false }}
[create]
commands = ["'{sys.executable}' application.py"]
[env]
SESSIONS_URL = "${{REDIS_URL}}/0"
""")
    (tmp_path / "scratch").mkdir()

    def run(tests, *command, **variables):
        (tmp_path / "test_it.py").write_text(tests)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "ORRERY_PORT_RANGE": AUTO_PORT_RANGE}
        environment |= {"FIXED_NUMBER": str(port), "TMPDIR": str(tmp_path / "scratch"), **variables}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert list(tmp_path.glob("scratch/orrery-*")) == []
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        return done.stdout + done.stderr

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        (*PYTEST, "-o", "orrery_autostart=true"),
        (*PYTEST, "-o", "orrery_autostart=true", "-p", "xdist.plugin", "--numprocesses", "2"),
        (*ORRERY, "run", "--", *PYTEST),
        (*ORRERY, "run", "--", *PYTEST, "-o", "orrery_autostart=true", "-p", "xdist.plugin", "--numprocesses", "2"),
    ],
    ids=["autostart", "autostart with xdist", "orrery run", "orrery run with autostart and xdist"],
)
def test_settings_that_are_read_at_import_name_the_cluster_of_the_fixtures(run, command):
    assert "2 passed" in run(IMPORT_TIME_TESTS, *command)


@pytest.mark.rotating
@pytest.mark.slow
def test_options_override_the_project_and_get_their_own_cluster_under_orrery_run(run):
    tests = """
import os, pytest
from application import command
OUTER = os.environ["REDIS_URL"]
@pytest.fixture(scope="session")
def orrery_options(): return {"services": ["redis", "gateway"]}
def test_it(clean_orrery):
    assert "ORRERY_GATEWAY_URL" in os.environ
    assert command(OUTER, "INCR visits") == command(os.environ["SESSIONS_URL"], "INCR visits") == ":11"
"""
    assert "1 passed" in run(tests, *ORRERY, "run", "--", *PYTEST)
    assert "before orrery_options is read; use orrery.toml" in run(tests, *PYTEST, "-o", "orrery_autostart=true")


@pytest.mark.slow
def test_only_inherited_variables_are_removed_and_an_existing_cluster_is_never_reset(run, tmp_path):
    tests = """
import os
os.environ["REDIS_HOST"] = "127.0.0.1"
def test_it(clean_orrery):
    assert "REDIS_HOST" in os.environ and "REDIS_PASSWORD" not in os.environ
    assert os.environ["ORRERY_DATA_DIR"] == clean_orrery.data_dir
    clean_orrery.reset()
"""
    with Cluster("kv", parent_dir=tmp_path, port_base=free_block()) as existing:
        before = [row["pid"] for row in existing.status()]
        assert "1 passed" in run(tests, *PYTEST, REDIS_PASSWORD="production", ORRERY_DATA_DIR=existing.data_dir)
        assert [row["pid"] for row in existing.status()] == before


@pytest.mark.slow
def test_the_setting_names_the_command_relative_to_the_root_directory(run, tmp_path):
    tests = "def test_it(clean_orrery): pass"
    options = ("-o", "orrery_command=bin/orrery")
    assert f"orrery: the command '{tmp_path}/bin/orrery' was not found" in run(tests, *PYTEST, *options)
    output = run(tests, *PYTEST, *options, "-o", "orrery_autostart=true", ORRERY_COMMAND="no-orrery")
    assert output.startswith("ERROR: orrery: the command 'no-orrery' was not found")


@pytest.mark.slow
def test_automatic_ports_avoid_those_of_the_project_file(tmp_path, monkeypatch):
    first = -(-free_block() // 100) * 100
    monkeypatch.setenv("ORRERY_PORT_RANGE", f"{first}-{first + 299}")
    (tmp_path / "orrery.toml").write_text(f'services = ["etcd"]\nports = {{ etcd = {first} }}')
    cluster = Cluster(ports="auto", project_dir=tmp_path, parent_dir=tmp_path)
    with pytest.raises(ClusterError, match="consecutive free ports"), cluster:
        pass


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("#!/bin/sh\necho 'orrery 0.1.0 (Python 3.11.2)'", "is too old: Orrery 0.7 or later is needed"),
        ("#!/bin/sh\necho 'unknown planet' >&2; exit 2", "did not print a version of Orrery, but 'unknown planet'"),
        ("#!/no/such/python", "cannot run"),
    ],
)
def test_an_unusable_command_is_reported_with_the_install_command(tmp_path: Path, script, message):
    command = tmp_path / "orrery"
    command.write_text(script)
    command.chmod(0o755)
    with pytest.raises(ClusterError, match=f"{message}.*uv tool install PATH/TO/orrery"), Cluster(command=command):
        pass


@pytest.mark.slow
def test_a_module_fixture_that_requests_the_cluster_dynamically_is_followed_by_a_reset(run):
    tests = """
import os, pytest
from application import command
@pytest.fixture(scope="module")
def visited(request):
    command(request.getfixturevalue("orrery_cluster").env["REDIS_URL"], "INCR visits")
exec("def generated(): pass", namespace := {})
generated = pytest.fixture(namespace["generated"])
def test_it(visited, generated, clean_orrery):
    assert command(os.environ["REDIS_URL"], "INCR visits") == ":11"
"""
    assert "1 passed" in run(tests, *PYTEST)


SESSION_TESTS = """
import os, pytest
from application import command
def run(cluster, text): return command(cluster.env["REDIS_URL"], text)
@pytest.fixture(scope="session")
def counter(request):
    run(request.getfixturevalue("orrery_cluster"), "INCRBY counter 100")
@pytest.fixture(scope="session", params="ab")
def name(orrery_cluster, request):
    assert run(orrery_cluster, f"SETNX name {request.param}") == ":1"
    yield request.param
    run(orrery_cluster, "DEL name")
@pytest.fixture(scope="class")
def narrower(counter, orrery_cluster): run(orrery_cluster, "INCR counter")
@pytest.fixture(scope="session")
def too_late(orrery_cluster): run(orrery_cluster, "SET late 1")
class TestFirst:
    def test_it(self, narrower, clean_orrery):
        assert [run(clean_orrery, "INCR counter"), run(clean_orrery, "INCR visits")] == [":101", ":11"]
def test_parameters(counter, name, clean_orrery):
    assert run(clean_orrery, "GET name").endswith(name)
    assert [run(clean_orrery, "INCR counter"), run(clean_orrery, "INCR visits")] == [":101", ":11"]
def test_without_reset(too_late, orrery_cluster):
    assert run(orrery_cluster, "INCR counter") == ":102"
def test_last(too_late, clean_orrery):
    assert [run(clean_orrery, "INCR counter"), run(clean_orrery, "EXISTS late")] == [":101", ":0"]
"""


@pytest.mark.slow
def test_a_reset_keeps_what_session_fixtures_wrote_and_nothing_else(run):
    output = run(SESSION_TESTS, *PYTEST, "-rP")
    assert "5 passed" in output
    assert "each reset deletes what a session fixture wrote to cache: it ran after tests or fixtures" in output


@pytest.mark.slow
def test_a_reset_keeps_the_data_of_a_session_fixture_that_a_function_fixture_requests(run):
    tests = """
import pytest
from application import command
@pytest.fixture(scope="session")
def counter(orrery_cluster): command(orrery_cluster.env["REDIS_URL"], "SET counter 100")
@pytest.fixture
def backend(clean_orrery, request): request.getfixturevalue("counter")
@pytest.mark.parametrize("attempt", range(2))
def test_it(backend, clean_orrery, attempt): assert command(clean_orrery.env["REDIS_URL"], "INCR counter") == ":101"
"""
    assert "2 passed" in run(tests, *PYTEST)


@pytest.mark.slow
def test_the_data_of_session_fixtures_ends_with_their_session(run):
    tests = """
import os, pytest
from application import command
@pytest.fixture(scope="session", autouse=True)
def counter(): assert command(os.environ["REDIS_URL"], "INCR counter") == ":1"
@pytest.mark.parametrize("attempt", range(2))
def test_it(clean_orrery, attempt): assert command(os.environ["REDIS_URL"], "INCR counter") == ":2"
"""
    assert run(tests, *ORRERY, "run", "--", "sh", "-c", '"$@"; "$@"', "sh", *PYTEST).count("2 passed") == 2


@pytest.mark.slow
def test_a_reset_can_leave_out_a_service(run):
    tests = """
import pytest
from application import command
from orrery.testing import ClusterError
@pytest.mark.parametrize("count", [1, 2])
def test_kept(clean_orrery, count):
    assert command(clean_orrery.env["REDIS_URL"], "INCR counter") == f":{count}"
def test_method(orrery_cluster):
    with pytest.raises(ClusterError, match="did you mean 'redis'"):
        orrery_cluster.reset(keep=["reddis"])
    orrery_cluster.reset(keep=["postgres"])
    assert command(orrery_cluster.env["REDIS_URL"], "EXISTS counter") == ":0"
"""
    assert "3 passed" in run(tests, *PYTEST, "-o", "orrery_keep=redis")


UNDO_TESTS = """
import os, pytest, unittest
@pytest.fixture
def earlier(monkeypatch):
    monkeypatch.setenv("REDIS_URL", "earlier")
    yield
    assert os.environ["REDIS_URL"].startswith("redis://")
def test_earlier_fixture(earlier, clean_orrery, monkeypatch):
    monkeypatch.undo()
    assert os.environ["REDIS_URL"] == clean_orrery.env["REDIS_URL"]
def test_same_value(clean_orrery, monkeypatch):
    monkeypatch.setenv("REDIS_URL", os.environ["REDIS_URL"])
def test_undo(clean_orrery, monkeypatch):
    monkeypatch.undo()
    assert os.environ["REDIS_URL"] == clean_orrery.env["REDIS_URL"]
    assert os.environ["REDIS_HOST"] == "127.0.0.1"
    monkeypatch.setenv("REDIS_URL", "changed")
    monkeypatch.setenv("REDIS_HOST", "changed")
@pytest.mark.usefixtures("clean_orrery")
class TestMethods:
    def setup_method(self):
        assert os.environ["REDIS_URL"].startswith("redis://")
    test_it = setup_method
    def teardown_method(self, _):
        TestMethods.setup_method(self)
class TestAutouse:
    @pytest.fixture(autouse=True)
    def check(self):
        assert os.environ["REDIS_URL"].startswith("redis://")
        yield
        assert os.environ["REDIS_URL"].startswith("redis://") and "PATCHED" not in os.environ
    def test_it(self, clean_orrery, monkeypatch):
        monkeypatch.setenv("PATCHED", "1")
class TestUnit(TestMethods, unittest.TestCase):
    def setup_method(self, _):
        TestMethods.setup_method(self)
def test_restored():
    assert os.environ["REDIS_URL"].startswith("redis://") and os.environ["REDIS_HOST"] == "127.0.0.1"
"""


@pytest.mark.slow
def test_a_tests_monkeypatch_does_not_affect_the_clusters_variables(run):
    assert "7 passed in" in run(UNDO_TESTS, *PYTEST, REDIS_URL="inherited", REDIS_HOST="inherited")


EARLIER_PLUGIN = """
import os, pytest
from application import command
@pytest.fixture(autouse=True)
def visit(request):
    assert command(os.environ["REDIS_URL"], "INCR visits") == ":11"
    yield
    assert command(os.environ["REDIS_URL"], "INCR visits") == ":12"
"""
ADDING_HOOK = """
def pytest_runtest_setup(item):
    item.fixturenames = (*item.fixturenames, "clean_orrery")
"""
EXTENDED_TESTS = """
import pytest
def test_added_by_a_hook(): pass
@pytest.fixture
def client(orrery_cluster): pass
def test_one_reset(client, clean_orrery): pass
class TestExtended:
    @pytest.fixture
    def clean_orrery(self, clean_orrery): return clean_orrery
    def test_it(self, clean_orrery): pass
"""


@pytest.mark.slow
def test_the_fixtures_of_an_earlier_plugin_use_the_reset_cluster(run, tmp_path):
    (tmp_path / "earlier.py").write_text(EARLIER_PLUGIN)
    (tmp_path / "conftest.py").write_text(ADDING_HOOK)
    at = PYTEST.index("pytest") + 1
    assert "3 passed in" in run(EXTENDED_TESTS, *PYTEST[:at], "-p", "earlier", *PYTEST[at:], REDIS_URL="inherited")


FORKED_TEST = """
import os, signal
from application import command
def test_child(clean_orrery):
    if not (pid := os.fork()):
        signal.alarm(30)
        clean_orrery.close()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
    assert command(os.environ["REDIS_URL"], "PING") == "+PONG"
"""


@pytest.mark.slow
def test_a_forked_child_does_not_close_the_cluster(run):
    assert "1 passed" in run(FORKED_TEST, *PYTEST)


WIPING_TEST = """
import pytest, subprocess, sys
def test_it(clean_orrery):
    subprocess.run([sys.executable, "-m", "orrery.main", "reset", "--yes"], check=True)
    with pytest.raises(Exception, match="`orrery reset` has deleted the test cluster"):
        clean_orrery.reset()
"""


@pytest.mark.slow
def test_a_wiped_cluster_is_reported(run):
    assert "1 passed" in run(WIPING_TEST, *PYTEST)


@pytest.mark.parametrize("damage", ["os.chdir(tmp_path); tmp_path.rmdir()", "prepared.kill(); prepared.wait()"])
def test_an_earlier_test_cannot_break_the_controller_that_has_started_before_the_collection(run, damage):
    tests = f"""
import os
from orrery.testing.plugin import _RESERVED
def test_first(request, tmp_path):
    prepared = request.config.stash[_RESERVED]._prepared_controller
    {damage}
def test_second(clean_orrery):
    assert clean_orrery.status()
"""
    assert "2 passed" in run(tests, *PYTEST)


def test_the_controller_that_has_reserved_the_cluster_starts_it(run, tmp_path):
    tests = """
import os, pytest
from orrery.testing.plugin import _RESERVED
URL = os.environ["REDIS_URL"]
@pytest.fixture(scope="session", autouse=True)
def prepared(request):
    return request.config.stash[_RESERVED]._prepared_controller
def test_it(prepared, orrery_cluster):
    assert orrery_cluster._controller is prepared
    assert orrery_cluster.env["REDIS_URL"] == URL
"""
    assert "1 passed" in run(tests, *PYTEST)
    tests = """
from orrery.testing.plugin import _RESERVED
def test_unused(request):
    open("pid", "w").write(str(request.config.stash[_RESERVED]._prepared_controller.pid))
"""
    assert "1 passed" in run(tests, *PYTEST)
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)
