"""An outage of all operations closes the connections that only wait, and refuses new ones."""

import base64
import json
import select
import smtplib
import socket
import threading
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from tests.conformance.faults.test_command_faults import WAIT_S, WRITES, clients, command, controller, faulted, name

__all__ = ["command", "controller", "name"]


@pytest.fixture
def connect():
    with ExitStack() as cleanup:

        def connect(url, request=b""):
            address = urlsplit(url if "//" in url else f"//{url}")
            connection = cleanup.enter_context(socket.create_connection((address.hostname, address.port), WAIT_S))
            connection.sendall(request)
            return connection

        yield connect


def post(path, body, *headers):
    content = json.dumps(body)
    lines = [f"POST {path} HTTP/1.1", "host: localhost", f"content-length: {len(content)}", *headers, "", content]
    return "\r\n".join(lines).encode()


def read_until_closed(connection):
    with suppress(ConnectionError):
        while connection.recv(4096):
            pass


def subscribe(connect, command):
    subscriber = connect(command.env["REDIS_URL"], b"SUBSCRIBE news\r\n")
    assert b"subscribe" in subscriber.recv(4096)
    return subscriber


@pytest.mark.parametrize("protocol", ["redis", "kafka", "smtp", "etcd"])
def test_a_waiting_connection_is_closed(command, connect, name, protocol):
    api_versions = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
    watch = post("/v3/watch", {"create_request": {"key": base64.b64encode(name.encode()).decode()}})
    waiting = {
        "redis": connect(command.env["REDIS_URL"], b"SUBSCRIBE news\r\n"),
        "kafka": connect(command.env["ORRERY_KAFKA_BOOTSTRAP"].split(",")[0], api_versions),
        "smtp": connect(command.env["SMTP_URL"]),
        "etcd": connect(command.env["ETCDCTL_ENDPOINTS"].split(",")[0], watch),
    }
    for connection in waiting.values():
        assert connection.recv(4096)
    with command.fault(f"{protocol}:* outage") as rule:
        read_until_closed(waiting.pop(protocol))
        assert rule.hits
    for connection in waiting.values():
        while select.select([connection], [], [], 0)[0]:
            assert connection.recv(4096)


@pytest.mark.parametrize("protocol", sorted(WRITES.keys() - {"kafka"}))  # A Kafka client retries for minutes.
def test_a_new_client_fails_until_the_outage_ends(command, name, protocol):
    if protocol == "postgres" and protocol not in command.services:
        pytest.skip("PostgreSQL is not installed")
    with command.fault(f"{protocol}:* outage"):
        command.send(protocol, name)
        assert command.exit_code() == 1
    command.send(protocol, name)
    assert command.exit_code() == 0


def test_a_numbered_outage_disconnects_at_its_first_hit(command, connect, name):
    subscriber = subscribe(connect, command)
    with command.fault("redis:*#2 outage"):
        assert clients.redis_call(command.env, f"PUBLISH news {name}") == b":1\r\n"
        with pytest.raises(ConnectionError):
            clients.redis_call(command.env, "PING")
        read_until_closed(subscriber)


@pytest.mark.parametrize("target", ["redis:GET", "redis:*:other"])
def test_an_outage_of_some_requests_keeps_the_connections(command, connect, name, target):
    subscribe(connect, command)
    with command.fault(f"{target} outage"):
        assert clients.redis_call(command.env, f"PUBLISH news {name}") != b":0\r\n"


def test_a_grpc_watch_ends(command, name):
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=name.encode()))
    with clients.etcd_channel(command.env) as channel:
        watch = rpc_pb2_grpc.WatchStub(channel).Watch(iter([request]), timeout=WAIT_S)
        assert next(watch).created
        with command.fault("etcd:* outage"), pytest.raises(clients.grpc.RpcError, match="UNAVAILABLE"):
            next(watch)


@pytest.mark.parametrize("endpoint", ["AWS_ENDPOINT_URL_SQS", "AWS_ENDPOINT_URL_SNS"])
def test_a_long_poll_ends_also_at_the_port_of_another_api(command, name, endpoint):
    sqs = clients.sqs(command.env | {"AWS_ENDPOINT_URL_SQS": command.env[endpoint]})
    queue = sqs.create_queue(QueueName=name)["QueueUrl"]
    results = []

    def poll():
        try:
            results.append(sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20))
        except Exception as error:  # noqa: BLE001 - it is the result
            results.append(error)

    is_sent = threading.Event()
    sqs.meta.events.register("before-send.sqs.ReceiveMessage", lambda **_: is_sent.set())
    thread = threading.Thread(target=poll)
    thread.start()
    assert is_sent.wait(WAIT_S)
    sqs.get_queue_url(QueueName=name)  # The poll arrives meanwhile.
    with command.fault("sqs:* outage"):
        thread.join()
    assert isinstance(results[0], Exception)


def test_a_stream_from_the_users_own_service_ends(command, connect):
    with socket.create_server(("127.0.0.1", 0)) as server:
        _, port = server.getsockname()
        request = f"GET http://localhost:{port}/events HTTP/1.1\r\nhost: localhost:{port}\r\n\r\n"
        client = connect(command.env["ORRERY_HTTP_PROXY"], request.encode())
        server.settimeout(WAIT_S)
        upstream, _ = server.accept()
        with upstream:
            upstream.recv(4096)
            upstream.sendall(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n")
            assert client.recv(4096)
            with command.fault("http:*:/other outage") as rule:
                assert not rule.hits
            with command.fault("http:*:/events outage"):
                read_until_closed(client)


def test_smtp_rejects_a_connection(command):
    url = urlsplit(command.env["SMTP_URL"])
    with command.fault("smtp:* outage") as rule:
        with pytest.raises(smtplib.SMTPConnectError):
            smtplib.SMTP(url.hostname, url.port, "localhost")
        assert faulted(rule).code == "421"


def test_postgres_closes_a_listener_and_rejects_a_connection(command):
    if "postgres" not in command.services:
        pytest.skip("PostgreSQL is not installed")
    psycopg = clients.psycopg
    with psycopg.connect(command.env["DATABASE_URL"], autocommit=True) as listener:
        listener.execute("LISTEN news")
        with command.fault("postgres:* outage") as rule:
            with pytest.raises(psycopg.OperationalError):
                list(listener.notifies(timeout=WAIT_S))
            with pytest.raises(psycopg.OperationalError, match="shutting down"):
                psycopg.connect(command.env["DATABASE_URL"])
            assert faulted(rule).operation == "CONNECT"
