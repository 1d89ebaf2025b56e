"""Real processes serve the ports of `--ports`. The real numbers are used only in a network namespace of the test."""

import json
import os
import shutil
import socket
import ssl
import subprocess
from contextlib import closing

import pytest

from orrery.addresses.ports import has_ipv6
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.unit.free_ports import free_port

HOSTS = ("127.0.0.1", "::1") if has_ipv6() else ("127.0.0.1",)


def redis(host, port, *commands, tls=None):
    """Sends inline commands, and returns the first line of each reply."""
    connection = socket.create_connection((host, port), timeout=5)
    with tls.wrap_socket(connection, server_hostname="localhost") if tls else connection as client:
        client.sendall("".join(f"{command}\r\n" for command in commands).encode())
        with client.makefile() as replies:
            return [replies.readline().strip() for _ in commands]


@pytest.mark.rotating
def test_the_port_survives_the_loss_of_each_node(tmp_path):
    port = free_port()

    def accepts_writes():
        try:
            return all(redis(host, port, "SET a 1") == ["+OK"] for host in HOSTS)
        except (TimeoutError, ConnectionResetError):  # A refused connection fails the test.
            return False

    with closing(OrreryCluster(tmp_path, services="cache", options=("--ports", f"redis={port}"))) as cluster:
        for node in ("cache-1", "cache-2", "cache-3"):
            cluster.command("kill", node)
            wait_for(f"a write succeeds without {node}", accepts_writes, 60)
            assert json.loads(cluster.command("env", "--json"))["REDIS_URL"] == f"redis://127.0.0.1:{port}"
            cluster.command("start", node)


def test_tls_and_users_apply(tmp_path):
    port = free_port()
    options = "--profile", "small", "--secure", "--users", "--ports", f"redis={port},etcd=off"
    with closing(OrreryCluster(tmp_path, services="cache", options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        assert variables["REDIS_URL"] == f"rediss://root:{variables['ORRERY_TOKEN']}@127.0.0.1:{port}"
        tls = ssl.create_default_context(cafile=variables["REDIS_CA_FILE"])
        tls.load_cert_chain(variables["REDIS_CERTIFICATE_FILE"], variables["REDIS_KEY_FILE"])
        for host in HOSTS:
            wrong, right = redis(host, port, "AUTH root wrong", f"AUTH root {variables['ORRERY_TOKEN']}", tls=tls)
            assert (wrong.split()[0], right) == ("-WRONGPASS", "+OK")


SESSION = """
ip link set lo up
trap '"$0" down' EXIT
"$0" up --detach --profile small --ports standard --services broker
curl -sS localhost:4566/?Action=ListQueues | grep MissingAuthenticationToken
"$0" up --detach --services objects,cache,registry,kv
curl -sS localhost:4566 | grep AccessDenied
curl -sS localhost:9000 | grep AccessDenied
curl -sS localhost:9324/?Action=ListQueues | grep MissingAuthenticationToken
curl -sS localhost:2379/version | grep etcdserver
curl -sS localhost:8500/v1/catalog/services | grep broker
echo hello | kcat -P -b localhost:9092 -t greetings
kcat -C -b localhost:9092 -t greetings -e | grep hello
redis-cli ping | grep PONG
"""


def test_clients_with_default_addresses_reach_services_that_are_added_later(tmp_path):
    if missing := [name for name in ("unshare", "ip", "curl", "kcat", "redis-cli") if not shutil.which(name)]:
        pytest.skip(f"not found: {', '.join(missing)}")
    if subprocess.run(["unshare", "-rn", "true"], capture_output=True, check=False).returncode:
        pytest.skip("cannot create a network namespace")
    done = subprocess.run(
        ["unshare", "-rn", "bash", "-exc", SESSION, ORRERY],
        env={name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        | {"ORRERY_DATA_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
