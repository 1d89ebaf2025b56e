"""Only a process of the command is found and killed. All processes here are the test's own."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from runtime.real.command_processes import Role, assign_role, find_command_process, is_supported

pytestmark = pytest.mark.skipif(not is_supported(), reason="the system has no /proc")


@pytest.fixture
def client():
    """Yields a child process and the local port of a connection that only it has open."""
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as cleanup:
        with socket.create_connection(server.getsockname()) as connection:
            command = [sys.executable, "-S", "-c", "import sys; sys.stdin.read()"]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[connection.fileno()])
            cleanup.enter_context(process)
            _, port = connection.getsockname()
        yield process, port


def test_a_descendant_of_the_command_is_killed(tmp_path, client):
    process, port = client
    assert find_command_process(tmp_path, port) is None
    assign_role(tmp_path, os.getpid(), Role.COMMAND)
    found = find_command_process(tmp_path, port)
    assert found.pid == process.pid
    assert found.kill()
    assert process.wait() == -signal.SIGKILL


def test_a_process_of_the_cluster_is_not_found_although_it_descends_from_the_command(tmp_path, client):
    process, port = client
    assign_role(tmp_path, os.getpid(), Role.COMMAND)
    assign_role(tmp_path, process.pid, Role.CLUSTER)
    assert find_command_process(tmp_path, port) is None


def test_the_parent_of_the_command_is_not_found(tmp_path, client):
    process, _ = client
    assign_role(tmp_path, process.pid, Role.COMMAND)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as own:
        assert find_command_process(tmp_path, own.getsockname()[1]) is None


def test_a_later_process_with_the_same_id_is_neither_found_nor_killed(tmp_path, client):
    process, port = client
    assign_role(tmp_path, process.pid, Role.COMMAND)
    found = find_command_process(tmp_path, port)
    earlier = found._replace(start_ticks=found.start_ticks - 1)
    assert not earlier.kill()
    (role_file,) = tmp_path.iterdir()
    role_file.rename(tmp_path / f"command-{earlier.pid}-{earlier.start_ticks}")
    assert find_command_process(tmp_path, port) is None
    process.stdin.close()
    assert process.wait() == 0
