"""What a command can reach in its private network, and what can reach it."""

import sys
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from tests.conformance.clusters import ORRERY, wait_for
from tests.conformance.isolation.checkouts import (
    PYTEST,
    Checkout,
    checkout_without_root,
    needs_namespaces,
    redis_server,
    send,
)
from tests.unit.free_ports import free_port

pytestmark = needs_namespaces

CLIENT = """
import sys
import program

for line in sys.stdin:
    port, _, command = line.strip().partition(" ")
    try:
        print(program.send(f"redis://127.0.0.1:{port}", command), flush=True)
    except ConnectionRefusedError:
        print("refused", flush=True)
    except ConnectionResetError:
        print("reset", flush=True)
"""
RUN_CLIENT = ("--", sys.executable, "-c", CLIENT)
TEST_WITHOUT_FIXTURES = """
import os
import pytest
import fixed
import program
from orrery.project.other_servers import is_running
from plugin.local.state import ClusterDirectory

def test_no_node_runs():
    state = ClusterDirectory(os.environ["ORRERY_DATA_DIR"]).require_state()
    assert state.is_temporary
    assert not is_running(state)
    for url in (fixed.URL, program.URL_AT_IMPORT, "redis://" + os.environ["REDIS_CLUSTER_NODES"]):
        with pytest.raises(ConnectionRefusedError):
            program.send(url, "PING")
"""


def send_from(client, port, command):
    """Returns the response that the process of CLIENT gets."""
    print(port, command, file=client.stdin)
    response = client.stdout.readline()
    assert response, client.stderr.read()
    return response.strip()


def test_two_checkouts_run_at_once(tmp_path_factory):
    port = free_port()
    first = Checkout(tmp_path_factory.mktemp("first"), port)
    second = Checkout(tmp_path_factory.mktemp("second"), port)
    with first.start(ORRERY, "run", *RUN_CLIENT) as one, second.start(ORRERY, "run", *RUN_CLIENT) as other:
        assert send_from(one, port, "INCR runs") == ":1"
        assert send_from(other, port, "INCR runs") == ":1"
        assert send_from(one, port, "INCR runs") == ":2"
    assert (one.returncode, other.returncode) == (0, 0)


def test_only_the_servers_of_no_project_are_forwarded_and_the_console_is_published(development, foreign, tmp_path):
    node_port = int(development.shell["REDIS_CLUSTER_NODES"].rpartition(":")[2])
    with (
        redis_server(development.path) as project_port,
        development.start(ORRERY, "run", "--console", *RUN_CLIENT) as client,
    ):
        assert send_from(client, foreign.port, "PING") == "+PONG"
        with redis_server(tmp_path) as later_port:
            wait_for("a new server is forwarded", lambda: send_from(client, later_port, "PING") == "+PONG", 60)
        wait_for("a stopped server is refused", lambda: send_from(client, later_port, "PING") == "refused", 60)
        for port in (project_port, node_port):
            assert send(port, "PING") == "+PONG"
            assert send_from(client, port, "PING") == "refused"

        line = next(line for line in client.stderr if line.startswith("Console: "))
        console = urlsplit(line.split()[1])
        assert console.netloc not in development.shell["ORRERY_CONSOLE_URL"]
        with closing(HTTPConnection(console.netloc, timeout=60)) as browser:
            browser.request("GET", console.path)
            with browser.getresponse() as page:
                assert page.status == 200
                assert b"Orrery" in page.read()
    assert client.returncode == 0


def test_forwarding_resumes_after_too_many_connections(development, foreign):
    script = f"""
import resource, socket, time, program
resource.setrlimit(resource.RLIMIT_NOFILE, (512, 512))
connections = [socket.create_connection(("127.0.0.1", {foreign.port})) for _ in range(100)]
time.sleep(1)
for connection in connections:
    connection.close()
for _ in range(100):
    try:
        print(program.send("redis://127.0.0.1:{foreign.port}", "PING"))
        break
    except ConnectionError:
        time.sleep(0.1)
"""
    limited = "prlimit", "--nofile=100:512"
    assert "+PONG" in development.output(*limited, ORRERY, "run", "--", sys.executable, "-c", script)


def test_a_user_without_root_reaches_neither_a_server_of_the_project_nor_a_temporary_cluster(foreign):
    print_node = ORRERY, "run", "--ports=redis=off", "--", "sh", "-c", "echo $REDIS_CLUSTER_NODES; cat"
    with (
        checkout_without_root(foreign.port) as (checkout, as_user),
        redis_server(checkout.path, as_user) as project_port,
        redis_server("/", as_user) as own_port,
        checkout.start(*as_user, *print_node) as other_run,
    ):
        node_port = int(other_run.stdout.readline().rpartition(":")[2])
        with checkout.start(*as_user, ORRERY, "run", *RUN_CLIENT) as client:
            assert send_from(client, own_port, "PING") == "+PONG"
            assert send_from(client, project_port, "PING") == "refused"
            assert send(node_port, "SET owner other") == "+OK"
            # The command's own cluster may have chosen the same port.
            assert send_from(client, node_port, "EXISTS owner") in ("refused", ":0")


def test_pytest_with_a_thread_and_without_root_names_a_remedy(foreign):
    with checkout_without_root(foreign.port) as (checkout, as_user):
        checkout.write("debugger.py", "import _thread, time; _thread.start_new_thread(time.sleep, (600,))")
        command = *PYTEST, "-p", "debugger", "test_fixture.py"
        assert "start it with `orrery run -- COMMAND`" in checkout.run(*as_user, *command).stderr
        assert "1 passed" in checkout.output(*as_user, ORRERY, "run", "--", *command)


def test_a_pytest_run_without_fixtures_starts_no_node(second_checkout):
    second_checkout.write("test_plain.py", TEST_WITHOUT_FIXTURES)
    assert "1 passed" in second_checkout.output(*PYTEST, "test_plain.py")


def test_commands_in_a_repositorys_root_do_not_reach_the_cluster_of_a_subdirectory(tmp_path):
    (tmp_path / "backend").mkdir()
    root = Checkout(tmp_path)
    (tmp_path / "orrery.toml").unlink()
    backend = Checkout(tmp_path / "backend", free_port())
    with backend.up():
        assert send(backend.port, "SET owner development") == "+OK"
        connect = f"socket.create_connection(('127.0.0.1', {backend.port}))"
        script = f"import socket; s = {connect}; s.sendall(b'FLUSHALL\\r\\n'); assert s.recv(3) == b'+OK'"
        done = root.run(ORRERY, "run", "--services", "redis", "--", sys.executable, "-c", script)
        assert "ConnectionRefusedError" in done.stderr
        root.write("test_a.py", f"def test_a(clean_orrery): {script}\n")
        assert "1 passed" in root.output(*PYTEST, "test_a.py")
        assert send(backend.port, "EXISTS owner") == ":1"
