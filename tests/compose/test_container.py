"""One container of the image serves the host through random ports and other containers directly, and keeps its data."""

import json
import os
import shutil
import socket
import subprocess
import urllib.request
from contextlib import ExitStack

import pytest

from tests.compose.test_compose import HEALTHY_SECONDS_MAX, IMAGE, run
from tests.conformance.clusters import wait_for

pytestmark = pytest.mark.timeout(600)

INIT_SCRIPT = """
awslocal s3 mb s3://uploads
echo waiting for the test
until [ -e /tmp/proceed ]; do sleep 0.1; done
"""
KAFKA_METADATA = r"""
import socket, struct
client = socket.create_connection(("orrery", 9092))
client.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))
reply = client.recv(1000)
end = 18 + reply[17]
print((reply[18:end].decode(), int.from_bytes(reply[end : end + 4])) == client.getpeername())
"""
"""Prints whether a Metadata v1 response advertises the address to which the client connected."""


def inspect(name):
    return json.loads(run("docker", "inspect", name))[0]


def published(name, port):
    return run("docker", "port", name, str(port)).strip()


def get(name, path):
    with urllib.request.urlopen(f"http://{published(name, 4566)}{path}", timeout=30) as response:
        return json.load(response)


def logs(name):
    return subprocess.run(["docker", "logs", name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=True).stdout


def wait_while_running(name, what, probe):
    def is_done():
        assert inspect(name)["State"]["Running"], logs(name).decode()
        return probe()

    wait_for(what, is_done, HEALTHY_SECONDS_MAX, every=0.2)


def is_healthy(name):
    return inspect(name)["State"]["Health"]["Status"] == "healthy"


def kcat(name, *arguments):
    """Runs kcat on the host, after advertising the random port."""
    run("docker", "exec", name, "orrery", "container", "--advertise-kafka", published(name, 9092))
    return run("kcat", "-b", published(name, 9092), "-X", "message.timeout.ms=30000", *arguments)


def test_container(tmp_path):
    if not shutil.which("docker") or not run("docker", "image", "inspect", IMAGE, check=False):
        pytest.skip(f"no Docker engine with the image {IMAGE}: make image")
    if not shutil.which("kcat"):
        pytest.skip("kcat not found: apt-get install kcat")
    script = tmp_path / "init.sh"
    message = tmp_path / "message"
    name = f"orrery-container-{os.getpid()}"
    script.write_text(INIT_SCRIPT)
    script.chmod(0o644)
    message.write_text("hello")

    def start(subnet):
        run("docker", "network", "create", "--subnet", f"10.213.{subnet}.0/24", f"{name}-{subnet}")
        cleanup.callback(run, "docker", "network", "rm", f"{name}-{subnet}", check=False)
        cleanup.callback(run, "docker", "rm", "--force", name, check=False)
        run(
            *("docker", "run", "--detach", "--name", name, "--env", "SERVICES=s3,sqs,redis"),
            *("--network", f"{name}-{subnet}", "--network-alias", "orrery", "--health-interval", "0.5s"),
            *(f"--publish=127.0.0.1::{port}" for port in (4566, 6379, 9092)),
            *(f"--volume={name}:/var/lib/orrery", f"--volume={script}:/etc/localstack/init/ready.d/init.sh:ro", IMAGE),
        )

    with ExitStack() as cleanup:
        cleanup.callback(run, "docker", "volume", "rm", name, check=False)
        start(1)
        wait_while_running(name, "the init script runs", lambda: b"waiting for the test" in logs(name))
        assert get(name, "/_localstack/health")["services"]["s3"] == "running"
        assert not get(name, "/_localstack/init/ready")["completed"]
        assert not run("docker", "exec", name, "bash", "-c", "/opt/orrery/healthy && echo healthy", check=False)
        assert b"Ready." not in logs(name)
        run("docker", "exec", name, "touch", "/tmp/proceed")
        wait_while_running(name, "the container is healthy", lambda: is_healthy(name) and b"Ready.\n" in logs(name))
        assert get(name, "/_localstack/init/ready")["completed"]

        with socket.create_connection(published(name, 6379).split(":"), timeout=30) as redis:
            redis.sendall(b"PING\r\n")
            assert redis.recv(100) == b"+PONG\r\n"
        kcat(name, "-P", "-t", "orders", str(message))
        sibling = "docker", "run", "--rm", "--network", f"{name}-1", "--entrypoint", "python", IMAGE
        assert run(*sibling, "-c", KAFKA_METADATA) == "True\n"

        run("docker", "stop", "--time", "60", name)
        assert inspect(name)["State"]["ExitCode"] == 0
        run("docker", "rm", name)
        start(2)
        wait_while_running(name, "the container is healthy at another address", lambda: is_healthy(name))
        assert b"waiting for the test" not in logs(name)
        assert "uploads" in run("docker", "exec", name, "awslocal", "s3", "ls")
        assert kcat(name, "-G", "group", "-o", "beginning", "-c", "1", "orders") == "hello\n"
