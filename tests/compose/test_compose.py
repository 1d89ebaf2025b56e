"""The cluster of docker-compose.yml starts, serves requests, survives a container failure, and keeps its data.

Goal: `docker compose up` starts the same cluster as `make up`. Method: runs the image from `make image` on separate
ports, with etcdctl on the host. One container is killed, then all are killed and restarted. Every acknowledged write
must survive.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from cluster.clients.lock import Locks
from cluster.clients.objects import Credentials, S3Client
from cluster.deployment.catalog import SERVICES
from net.http import HttpClient, parse_url
from plugin.local.nodes import CONSOLE_PORT
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.conformance.clusters import (
    NODES,
    addresses,
    etcdctl_skip_reason,
    orrery_nodes,
    port_offsets,
    wait_for,
)
from tests.unit.free_ports import free_block

ROOT = Path(__file__).resolve().parents[2]
IMAGE = os.environ.get("ORRERY_IMAGE", "orrery:local")
LOCKS = ("lock-1", "lock-2")
BROKERS = ("broker-1", "broker-2", "broker-3")
REGISTRIES = ("registry-1", "registry-2", "registry-3")
STORES = ("objects-1", "objects-2", "objects-3")
STABLE = len(STORES)
"""Index of the shared address, which follows the per-node addresses."""
HEALTHY_SECONDS_MAX = 120.0
SERVING_SECONDS_MAX = 20.0
COMMAND_SECONDS_MAX = 180.0

pytestmark = pytest.mark.timeout(600)


def run(*command: str, env: dict[str, str] | None = None, check: bool = True) -> str:
    """Runs a command and returns its stdout. With `check`, a failure raises AssertionError that includes stderr."""
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_SECONDS_MAX,
        check=False,
        cwd=ROOT,
        env={**os.environ, **(env or {})},
    )
    if check and done.returncode != 0:
        raise AssertionError(f"{' '.join(command)} exited {done.returncode}\n{done.stdout}\n{done.stderr}")
    return done.stdout if done.returncode == 0 else ""


def compose_command() -> list[str] | None:
    """Returns the command for Compose v2 if available, otherwise for docker-compose 1.29."""
    if shutil.which("docker") and run("docker", "compose", "version", check=False):
        return ["docker", "compose"]
    return ["docker-compose"] if shutil.which("docker-compose") else None


class Compose:
    """The cluster of docker-compose.yml, in a separate Compose project."""

    def __init__(self, command: list[str]) -> None:
        base = free_block(port_offsets("postgres"))
        self.project = f"orrery-test-{os.getpid()}"
        self._command = [*command, "--project-name", self.project]
        self.endpoints = addresses(base, "kv")
        self.lock_endpoints = addresses(base, "lock")
        self.registry_endpoints = addresses(base, "registry")
        self.broker_endpoints = addresses(base, "broker")
        self.objects_endpoints = addresses(base, "objects")
        self.dns = addresses(base, "registry", "dns")[0]
        self.postgres_addresses = [f"127.0.0.1:{base + each}" for each in SERVICES["postgres"].shared_ports.values()]
        self._env = {"ORRERY_IMAGE": IMAGE, "ORRERY_POSTGRES_IMAGE": IMAGE}
        self._env["ORRERY_CONSOLE_PORT"] = str(base + CONSOLE_PORT)
        for node in orrery_nodes(base):
            for port, number in node.ports.items():
                purpose = "" if port == "client" else f"{port.upper()}_"
                self._env[f"ORRERY_{node.name.upper().replace('-', '_')}_{purpose}PORT"] = str(number)
        for spec in SERVICES.values():
            for port, offset in spec.shared_ports.items():
                purpose = "" if port == "client" else f"{port.upper()}_"
                self._env[f"ORRERY_{spec.name.upper()}_{purpose}PORT"] = str(base + offset)
        self.objects_endpoints.append(f"127.0.0.1:{base + SERVICES['objects'].shared_ports['client']}")

    def __call__(self, *arguments: str, check: bool = True) -> str:
        """Runs one compose command."""
        return run(*self._command, *arguments, env=self._env, check=check)

    def container(self, node: str) -> str:
        """Returns the ID of a node's container. Docker responds much faster than Compose, which parses its file."""
        labels = (f"com.docker.compose.project={self.project}", f"com.docker.compose.service={node}")
        return run("docker", "ps", "--all", "--quiet", *(f"--filter=label={label}" for label in labels)).strip()

    def wait_until_healthy(self, *nodes: str) -> None:
        """Waits until the containers of all nodes are running and pass their health checks."""
        containers = [self.container(node) for node in nodes]

        def are_healthy() -> bool:
            states = [each["State"] for each in json.loads(run("docker", "inspect", *containers))]
            return all(state["Running"] and state["Health"]["Status"] == "healthy" for state in states)

        try:
            wait_for(f"{', '.join(nodes)} are healthy", are_healthy, HEALTHY_SECONDS_MAX, every=0.5)
        except Exception as error:
            raise AssertionError(f"{error}\n{self('logs', '--tail', '40', check=False)}") from error

    def kill(self, *nodes: str) -> None:
        """Kills containers with SIGKILL."""
        run("docker", "kill", "--signal", "KILL", *(self.container(node) for node in nodes))

    def etcdctl(self, *arguments: str, endpoints: list[str] | None = None) -> str:
        """Runs etcdctl on the host against the published ports. Returns "" on failure."""
        names = ",".join(endpoints or self.endpoints)
        return run("etcdctl", "--endpoints", names, *arguments, env={"ETCDCTL_API": "3"}, check=False)

    def put(self, key: str, value: str, endpoints: list[str] | None = None) -> None:
        """Retries a put until it is acknowledged, because a member may have no leader right after a failure."""
        wait_for(
            f"put {key}",
            lambda: self.etcdctl("put", key, value, endpoints=endpoints) == "OK\n",
            SERVING_SECONDS_MAX,
        )

    def get(self, key: str, endpoints: list[str] | None = None) -> str:
        return self.etcdctl("get", key, "--print-value-only", endpoints=endpoints).rstrip("\n")

    def broker(self, *command: str, line: str = "") -> None:
        """Runs `orrery broker` outside of the containers."""
        whole = [sys.executable, "-m", "orrery.main", "broker", *command]
        environment = {**os.environ, "ORRERY_KAFKA_BOOTSTRAP": ",".join(self.broker_endpoints)}
        subprocess.run(whole, input=line, text=True, check=True, timeout=COMMAND_SECONDS_MAX, cwd=ROOT, env=environment)

    def consume_all(self, *prefix: str, bootstrap: str = "") -> list[str]:
        """Returns all records, read with the CLI that `prefix` invokes."""
        where = bootstrap or ",".join(self.broker_endpoints)
        command = [*(prefix or (sys.executable, "-m", "orrery.main"))]
        return run(*command, "broker", "consume", "--bootstrap", where, "greetings").splitlines()

    async def s3_request(self, number: int, method: str, key: str = "", body: bytes = b"") -> bytes:
        """Sends a request for the bucket `photos` to one object store process, as the root user."""
        secret = run("docker", "exec", self.container("kv-1"), "cat", "/run/orrery/objects.root_secret_key")
        http = HttpClient(EventLoopNet())
        endpoint = parse_url(f"http://{self.objects_endpoints[number]}")
        s3 = S3Client(http, endpoint, Credentials("orrery", secret.strip()), SystemClock())
        try:
            return bytes((await s3(method, "photos", key, body=body)).body)
        finally:
            http.close()

    def health_of(self, service: str, registry: int) -> dict[str, str]:
        """Returns each instance's worst check status by node, from one registry process. Empty if the request fails."""
        url = f"http://{self.registry_endpoints[registry]}/v1/health/service/{service}"
        try:
            with urllib.request.urlopen(url, timeout=5) as answer:
                entries = json.load(answer)
        except OSError:
            return {}
        order = ("passing", "warning", "critical")
        return {
            entry["Node"]["Node"]: max((check["Status"] for check in entry["Checks"]), key=order.index)
            for entry in entries
        }


PHOTO = bytes(range(256)) * 8192
"""Large enough to be spread over the drives."""
LOCK = "compose-lock"
"""Must not be a prefix of the test's keys, because every key under a lock's name counts as a waiter."""


async def acquire_fencing_token(name: str, endpoints: list[str]) -> int:
    """Acquires and releases a lock, and returns its fencing token."""
    clock = SystemClock()
    random = SystemRandomness()
    net = EventLoopNet()
    async with Locks(endpoints, clock=clock, random=random, net=net) as locks:
        async with locks.hold(name, wait_s=SERVING_SECONDS_MAX) as grant:
            return grant.token


@pytest.fixture
def compose() -> Iterator[Compose]:
    if reason := etcdctl_skip_reason():
        pytest.skip(reason)
    command = compose_command()
    if command is None:
        pytest.skip("neither `docker compose` nor docker-compose found: apt-get install docker.io docker-compose")
    if not run("docker", "info", check=False):
        pytest.skip("no Docker engine answers")
    if not run("docker", "image", "inspect", IMAGE, check=False):
        pytest.skip(f"no image {IMAGE}: make image")
    cluster = Compose(command)
    try:
        yield cluster
    finally:
        cluster("--profile", "postgres", "--profile", "backup", "down", "--volumes", "--timeout", "5", check=False)


def reports_health(compose: Compose, registry: int, service: str, health: dict[str, str]) -> bool:
    return compose.health_of(service, registry) == health


def test_compose_cluster_serves_and_survives_container_kills(compose: Compose) -> None:
    compose("up", "--detach", "--no-build")
    compose.wait_until_healthy(*NODES, *LOCKS, *REGISTRIES, *BROKERS, *STORES, "console")

    # Every process is registered and healthy, and DNS resolves the instances over UDP and TCP.
    for service, nodes in {"kv": NODES, "lock": LOCKS, "registry": REGISTRIES, "broker": BROKERS}.items():
        for number in range(len(REGISTRIES)):
            wait_for(
                f"registry-{number + 1} knows {service}",
                partial(reports_health, compose, number, service, dict.fromkeys(nodes, "passing")),
                SERVING_SECONDS_MAX,
            )
    if shutil.which("dig"):
        for transport in ("+notcp", "+tcp"):
            question = ("@127.0.0.1", "-p", compose.dns.rpartition(":")[2], transport, "+short")
            answers = run("dig", *question, "lock.service.consul", "SRV").splitlines()
            assert [answer.split()[2] for answer in answers] == ["2389", "2389"]

    # Every member serves requests, and all belong to one cluster.
    for number, endpoint in enumerate(compose.endpoints):
        compose.put(f"compose/{number}", f"value {number}", [endpoint])
    for number in range(len(NODES)):
        for endpoint in compose.endpoints:
            assert compose.get(f"compose/{number}", [endpoint]) == f"value {number}"
    listed = json.loads(compose.etcdctl("member", "list", "-w", "json"))["members"]
    assert sorted(member["name"] for member in listed) == list(NODES)

    # The process does not run as root.
    assert run("docker", "exec", compose.container("kv-1"), "id", "-u").strip() not in ("", "0")

    # The advertised Kafka addresses work both from the host and inside the container network.
    compose.broker("topic", "create", "greetings")
    compose.broker("produce", "greetings", line="hello\n")
    assert compose.consume_all() == ["hello"]
    inside = ("docker", "exec", compose.container("kv-1"), "orrery")
    assert compose.consume_all(*inside, bootstrap="broker-2:9092") == ["hello"]

    # Objects stay readable and writable while a process is down.
    asyncio.run(compose.s3_request(0, "PUT"))
    asyncio.run(compose.s3_request(0, "PUT", "before", PHOTO))
    assert asyncio.run(compose.s3_request(STABLE, "GET", "before")) == PHOTO
    compose.kill("objects-1")
    assert asyncio.run(compose.s3_request(2, "GET", "before")) == PHOTO
    assert asyncio.run(compose.s3_request(STABLE, "GET", "before")) == PHOTO
    asyncio.run(compose.s3_request(2, "PUT", "meanwhile", PHOTO))
    compose("up", "--detach", "--no-build")
    compose.wait_until_healthy(*STORES)
    assert asyncio.run(compose.s3_request(0, "GET", "meanwhile")) == PHOTO

    # When one lock process is killed, the other keeps serving.
    first = asyncio.run(acquire_fencing_token(LOCK, compose.lock_endpoints))
    compose.kill("lock-1")
    assert asyncio.run(acquire_fencing_token(LOCK, compose.lock_endpoints)) > first
    # Gossip detects the failure, and the registry reports it.
    wait_for(
        "lock-1 is critical",
        partial(reports_health, compose, 1, "lock", {"lock-1": "critical", "lock-2": "passing"}),
        SERVING_SECONDS_MAX,
    )

    # When one kv member is killed, the others keep serving.
    compose.kill("kv-2")
    others = [compose.endpoints[0], compose.endpoints[2]]
    compose.put("compose/without-kv-2", "served", others)
    assert compose.get("compose/without-kv-2", others) == "served"
    compose("up", "--detach", "--no-build")
    compose.wait_until_healthy(*NODES)
    assert compose.get("compose/without-kv-2", [compose.endpoints[1]]) == "served"

    # Acknowledged writes survive when all members are killed.
    compose.put("compose/last", "acknowledged")
    compose.broker("produce", "greetings", line="acknowledged\n")
    compose.kill(*NODES, *BROKERS)
    compose("up", "--detach", "--no-build")
    compose.wait_until_healthy(*NODES, *BROKERS)
    assert sorted(compose.consume_all()) == ["acknowledged", "hello"]
    for endpoint in compose.endpoints:
        assert compose.get("compose/last", [endpoint]) == "acknowledged"
        assert compose.get("compose/0", [endpoint]) == "value 0"
    compose.put("compose/after", "written")
    assert compose.get("compose/after") == "written"
