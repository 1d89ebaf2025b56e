"""Projects in which every source names another server, and the servers whose data they must not change."""

import json
import os
import pwd
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.conformance.clusters import ORRERY, accepts_connections, wait_for
from tests.unit.free_ports import AUTO_PORT_RANGE, free_port

SOURCES = ("shell", ".env", "[env]", "import time", "code")
COMMAND_SECONDS_MAX = 180
PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider")
FIXTURE_TEST = """
import program

def test_flush(clean_orrery):
    program.test_flush()
"""


def succeeds(*command):
    if not shutil.which(command[0]):
        return False
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


HAS_NAMESPACES = succeeds("unshare", "--net" if os.geteuid() == 0 else "-rn", "true")
needs_namespaces = pytest.mark.skipif(not HAS_NAMESPACES, reason="network namespaces are not available")


def send(port, command):
    """Sends an inline command of Redis, and returns the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.recv(1024).decode().strip()


@contextmanager
def unchanged(port):
    """Fails if the block adds or deletes a key of the server on a port."""
    assert send(port, "FLUSHALL") == "+OK"
    assert send(port, "SET precious 1") == "+OK"
    yield
    assert send(port, "KEYS *").split() == ["*1", "$8", "precious"], "the other server's data has changed"


@contextmanager
def redis_server(directory, prefix=()):
    """Runs a real Redis in a directory, and yields its port."""
    if not shutil.which("redis-server"):
        pytest.skip("not found: redis-server")
    port = free_port()
    command = [*prefix, "redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server:
        try:
            wait_for("Redis accepts connections", lambda: accepts_connections(f"127.0.0.1:{port}"), 60)
            yield port
        finally:
            server.kill()


class Checkout:
    """A project's directory, and a shell in it."""

    def __init__(self, path, port=None):
        """Without a port, the project has automatic ports and no application."""
        self.path = path
        self.port = port
        self.shell = {"PATH": os.environ["PATH"], "HOME": str(path), "ORRERY_PORT_RANGE": AUTO_PORT_RANGE}
        self.write("orrery.toml", 'services = ["redis"]\nprofile = "small"\n')
        if port is not None:
            self._write_application()

    def _write_application(self):
        url = f"redis://127.0.0.1:{self.port}"
        self.append("orrery.toml", f"ports = {{ redis = {self.port} }}\n")
        self.append("orrery.toml", f'[env]\nTABLE_STORE = "{url}"\n')
        self.write(".env", f"DOTENV_STORE={url}\n")
        self.write("fixed.py", f'URL = "{url}"\n')
        self.write("test_fixture.py", FIXTURE_TEST)
        shutil.copy(Path(__file__).with_name("program.py"), self.path)
        self.shell |= {"SHELL_STORE": url, "REDIS_URL": url}

    def write(self, name, text):
        (self.path / name).write_text(text)

    def append(self, name, text):
        self.write(name, (self.path / name).read_text() + text)

    def run(self, *command, **variables):
        """Runs a command in the shell, with further variables."""
        return subprocess.run(
            command,
            cwd=self.path,
            env=self.shell | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )

    def output(self, *command, **variables):
        """Returns the output of a command that must succeed."""
        done = self.run(*command, **variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def start(self, *command):
        """Yields a process with pipes. The process must exit at the end of its input."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, cwd=self.path, env=self.shell, text=True, bufsize=1, **pipes) as process:
            yield process

    @contextmanager
    def up(self):
        """Runs the development cluster, and yields its variables."""
        try:
            self.output(ORRERY, "up", "--detach", "--port-base", "auto")
            yield json.loads(self.output(ORRERY, "env", "--json"))
        finally:
            self.run(ORRERY, "down")

    def take_reports(self):
        """Returns and deletes the report of each start of the program."""
        file = self.path / "reports"
        lines = file.read_text().splitlines() if file.exists() else []
        file.unlink(missing_ok=True)
        return [json.loads(line) for line in lines]


@contextmanager
def checkout_without_root(port):
    """Yields a checkout of the user `nobody`, and the prefix that runs a command as that user."""
    if os.geteuid() != 0:
        pytest.skip("only root can become another user; the other tests have run without root")
    user = pwd.getpwnam("nobody")
    as_user = "setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"
    if not succeeds(*as_user, "unshare", "-rn", "test", "-x", ORRERY):
        pytest.skip("the user `nobody` cannot create namespaces, or cannot read this checkout")
    with tempfile.TemporaryDirectory() as directory:  # Only root can enter `tmp_path`.
        checkout = Checkout(Path(directory), port)
        for path in (checkout.path, *checkout.path.iterdir()):
            os.chown(path, user.pw_uid, user.pw_gid)
        yield checkout, as_user
