"""The calls of command-line clients and of the clients in the development environment. Each raises if it fails."""

import asyncio
import json
import os
import shutil
import smtplib
import subprocess
from base64 import b64encode
from collections.abc import Callable
from typing import Any, TypeAlias
from urllib.parse import quote

import asyncpg
import dns.message
import dns.query
import grpc
import pytest
from confluent_kafka import KafkaException, Producer
from grpc_health.v1 import health_pb2, health_pb2_grpc

from cluster.pb.orrery.broker.v1 import broker_pb2, broker_pb2_grpc
from cluster.pb.orrery.lock.v1 import lock_pb2, lock_pb2_grpc
from tests.conformance.clients import ROOT, python_session
from tests.conformance.requests.target import CANARY, TIMEOUT_S, Target

Call: TypeAlias = Callable[[Target], object]


class ClientFailed(Exception):
    """A client program exited with an error. The message is its output."""


def run(*command: str) -> None:
    """Runs a client without the host's settings for any cluster. Skips the test if it is not installed."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} not found")
    environment = {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
    done = subprocess.run(
        command,
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT_S,
        check=False,
    )
    if done.returncode != 0:
        raise ClientFailed(done.stdout + done.stderr)


def session(function: str) -> Call:
    """Returns a call of a function in `session.py`."""
    return lambda target: run(*python_session("tests.conformance.requests.session"), function, json.dumps(target))


def curl(path: str, body: object = None) -> Call:
    """Returns a GET with the user's token, or a POST if there is a body."""

    def call(target: Target) -> None:
        options = [f"-H{name}: {value}" for name, value in target.headers.items()]
        if body is not None:
            options += ["-Hcontent-type: application/json", "--data", json.dumps(body)]
        run("curl", "--disable", "--silent", "--show-error", "--fail", *options, target.url + path)

    return call


def etcdctl_put(target: Target) -> None:
    user = f"{target.login.name}:{target.login.password}"
    run("etcdctl", "--endpoints", target.url, "--user", user, "put", "config/mode", CANARY)


def etcd_json_put(target: Target) -> None:
    body = {"key": b64encode(b"config/colour").decode(), "value": b64encode(CANARY.encode()).decode()}
    curl("/v3/kv/put", body)(target)


def promtool_query(target: Target) -> None:
    url = f"http://{target.login.name}:{target.login.token}@{target.address}"
    run("promtool", "query", "instant", url, f'up{{note="{CANARY}"}}')


def resolve_service(target: Target) -> None:
    query = dns.message.make_query("web.service.consul", "SRV")
    assert dns.query.udp(query, target.host, TIMEOUT_S, target.port).answer


def produce(target: Target) -> None:
    producer = Producer(
        {
            "bootstrap.servers": target.address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": target.login.name,
            "sasl.password": target.login.password,
            "message.timeout.ms": TIMEOUT_S * 1000,
            "enable.metrics.push": False,
            "log_level": 0,
        }
    )
    errors = []
    producer.produce("orders", CANARY, CANARY, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    producer.close()  # It would keep asking for a denied topic while the exception refers to it.
    if errors != [None]:
        raise KafkaException(*errors)


def create_namespace(target: Target) -> None:
    rest = pytest.importorskip("pyiceberg.catalog.rest")
    catalog = rest.RestCatalog("orrery", uri=target.url, token=target.login.token)
    catalog.create_namespace_if_not_exists("sales", {"note": CANARY})


def send_mail(target: Target) -> None:
    with smtplib.SMTP(target.host, target.port, local_hostname="client", timeout=TIMEOUT_S) as smtp:
        smtp.login(target.login.name, target.login.password)
        smtp.sendmail("ann@example.test", ["ann@example.test"], f"Subject: {CANARY}\r\n\r\n{CANARY}")


def _postgres_url(target: Target) -> str:
    return f"postgresql://{target.login.name}:{quote(target.login.password, safe='')}@{target.address}/postgres"


def psycopg_select(target: Target) -> None:
    with pytest.importorskip("psycopg").connect(_postgres_url(target), autocommit=True) as connection:
        connection.execute(f"SELECT '{CANARY}' FROM pg_database WHERE datname = %s", [CANARY])


def asyncpg_select(target: Target) -> None:
    with asyncio.Runner() as runner:
        connection = runner.run(asyncpg.connect(_postgres_url(target)))
        runner.run(connection.fetch(f"SELECT $a${CANARY}$a$ FROM pg_roles WHERE rolname = $1", CANARY))
        runner.run(connection.close())


def _grpc(stub: Any, method: str, request: object) -> Call:
    def call(target: Target) -> None:
        with grpc.insecure_channel(target.address, [("grpc.enable_http_proxy", 0)]) as channel:
            getattr(stub(channel), method)(request, timeout=TIMEOUT_S, metadata=tuple(target.headers.items()))

    return call


inspect_lock = _grpc(lock_pb2_grpc.LocksStub, "Inspect", lock_pb2.InspectRequest(name="nightly"))
describe_queue = _grpc(broker_pb2_grpc.QueuesStub, "Describe", broker_pb2.QueueRequest(queue="jobs"))
check_health = _grpc(health_pb2_grpc.HealthStub, "Check", health_pb2.HealthCheckRequest())
check_unknown_service = _grpc(health_pb2_grpc.HealthStub, "Check", health_pb2.HealthCheckRequest(service="unknown"))
