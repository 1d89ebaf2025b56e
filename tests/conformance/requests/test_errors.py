"""Finds failures in the request log that no handler reports in a response's status."""

import json
import socket
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.conformance.requests.calls import ClientFailed, run
from tests.conformance.requests.cluster import Entry, ObservedCluster
from tests.conformance.requests.target import CANARY, TIMEOUT_S

pytestmark = pytest.mark.timeout(600)
OVERSIZED = "Content-Length: 900000000\r\n"
EMPTY = "Content-Length: 0\r\n"
PUT_ITEM = "X-Amz-Target: DynamoDB_20120810.PutItem\r\n"
RECORD = "Content-Length: 2\r\n\r\n{{}}"
ROOT = "Authorization: Bearer {root.token}\r\n"
DORA = "Authorization: Bearer {dora.token}\r\n"
SEND_MESSAGE = "X-Amz-Target: AmazonSQS.SendMessage\r\n"


@pytest.fixture(scope="module", autouse=True)
def _record(cluster: ObservedCluster) -> Iterator[None]:
    cluster.command("users", "roles", "add", "public")
    cluster.command("users", "grants", "add", "public", "kv", "read", "--prefix", "public")
    cluster.command("users", "grants", "add", "public", "broker", "write", "--prefix", "public")
    cluster.add_user("dora", "--role", "public")
    cluster.command("requests", "--record", "1h")
    yield
    cluster.command("requests", "--record", "0")


def errors_since(cluster: ObservedCluster, start_s: float) -> list[Entry]:
    entries = map(json.loads, cluster.command("requests", "--json", "--errors").splitlines())
    return [each for each in entries if each["time"] >= start_s]


def etcdctl(cluster: ObservedCluster, user: str, *arguments: str, password: str = "") -> None:
    target = cluster.target("kv.client", user)
    run("etcdctl", "--endpoints", target.url, "--user", f"{user}:{password or target.login.password}", *arguments)


@pytest.mark.parametrize(
    ("port", "request_line", "headers", "expected"),
    [
        ("telemetry.otlp_http", "POST /v1/traces", OVERSIZED, "rejected otlp:TraceService/Export"),
        ("search.client", "POST /products/_bulk", OVERSIZED, "rejected opensearch:bulk products"),
        ("documents.dynamodb", "POST /", PUT_ITEM + OVERSIZED, "rejected dynamodb:PutItem"),
        ("broker.sqs", "POST /", SEND_MESSAGE + OVERSIZED, "rejected sqs:SendMessage"),
        ("kv.client", "POST /v3/kv/put", OVERSIZED, "rejected etcd:Put"),
        ("lock.client", "POST /v1/lock/locks/a/acquire", OVERSIZED, "rejected grpc:Locks/Acquire"),
        ("lock.client", "GET /v1/lock/locks", "Origin: http://shop.test\r\n", "denied grpc:Locks/List"),
        ("lock.client", f"GET /v1/lock/other?a={CANARY}", "", "rejected grpc:unknown GET /v1/lock/other"),
        ("kv.client", "POST /v3/election/leader", ROOT + EMPTY, "rejected etcd:Leader /*"),
        ("broker.grpc", "POST /v1/broker/topics/a/records", DORA + RECORD, "denied grpc:Topics/Produce a"),
        ("kv.client", "POST /v3/other", EMPTY, "rejected etcd:unknown POST /v3/other"),
        ("kv.client", "POST /v2/keys/a", OVERSIZED, "rejected etcd:unknown POST /v2/keys/a"),
        ("broker.sqs", "POST /", PUT_ITEM + EMPTY, "denied dynamodb:PutItem"),
        ("objects.client", "POST /", SEND_MESSAGE + EMPTY, "denied sqs:SendMessage"),
        ("objects.client", "POST /", "X-Amz-Target: Other.List\r\n" + EMPTY, "rejected aws:unknown Other Other.List"),
    ],
    ids=lambda value: "" if "\n" in value else value,
)
def test_rejected_http_request_is_named(
    cluster: ObservedCluster, port: str, request_line: str, headers: str, expected: str
) -> None:
    target = cluster.target(port)
    start_s = time.time()
    headers = headers.format(**cluster.logins)
    with socket.create_connection((target.host, target.port), TIMEOUT_S) as connection:
        connection.sendall(f"{request_line} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
        assert connection.recv(9) == b"HTTP/1.1 "
    (entry,) = errors_since(cluster, start_s)
    assert " ".join([entry["outcome"], f"{entry['protocol']}:{entry['operation']}", *entry["resources"]]) == expected


@pytest.mark.parametrize(
    ("user", "command", "expected"),
    [
        ("ann", "watch old --rev 1", ("Watch", ["old"], "rejected", "OUT_OF_RANGE", "")),
        ("ann", "lease keep-alive --once 12", ("LeaseKeepAlive", ["lease/12"], "rejected", "NOT_FOUND", "")),
        ("dora", "watch --prefix a", ("Watch", ["a*"], "denied", "PERMISSION_DENIED", "read resource 'a*'")),
    ],
    ids=["compacted", "missing lease", "denied"],
)
def test_error_in_an_etcd_stream_is_logged_once(
    cluster: ObservedCluster, user: str, command: str, expected: tuple[object, ...]
) -> None:
    etcdctl(cluster, "ann", "put", "old", CANARY)
    with suppress(ClientFailed):  # An earlier test may have compacted this revision.
        etcdctl(cluster, "ann", "compact", "2")
    start_s = time.time()
    with pytest.raises(ClientFailed):
        etcdctl(cluster, user, *command.split())
    (entry,) = errors_since(cluster, start_s)
    assert tuple(entry[name] for name in ("operation", "resources", "outcome", "code", "denial")) == expected


def test_wrong_etcd_password_is_denied(cluster: ObservedCluster) -> None:
    start_s = time.time()
    with pytest.raises(ClientFailed):
        etcdctl(cluster, "ann", "get", "a", password=CANARY)
    entries = errors_since(cluster, start_s)
    assert {(each["operation"], each["outcome"], bool(each["denial"])) for each in entries} == {
        ("Authenticate", "denied", True)
    }
    assert CANARY not in json.dumps(entries)
