"""Forwarding through the proxy of a single server, without TLS."""

import os
import socket
import struct
import threading
from contextlib import closing

import pytest

from services.postgres.proxy.messages import GSSENC_REQUEST, SSL_REQUEST, encode_message
from tests.conformance.clusters import wait_for

psycopg = pytest.importorskip("psycopg")

WAIT_S = 30
LARGE_BYTES = 32 << 20


@pytest.fixture
def url(postgres_cluster):
    return postgres_cluster.env["DATABASE_URL"]


@pytest.fixture
def db(url):
    with closing(psycopg.connect(url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE proxied (id int)")
        yield connection
        connection.execute("DROP TABLE proxied")


@pytest.fixture
def raw(postgres_cluster):
    """A connection that has sent nothing."""
    with socket.create_connection((postgres_cluster.env["PGHOST"], postgres_cluster.env["PGPORT"]), WAIT_S) as opened:
        yield opened


def logged_in_socket(url) -> socket.socket:
    """Returns the socket of a session whose login libpq has completed."""
    connection = psycopg.connect(url)
    taken = socket.socket(fileno=socket.dup(connection.fileno()))
    with socket.socket() as unconnected:  # libpq would send Terminate.
        os.dup2(unconnected.fileno(), connection.fileno())
    connection.close()
    taken.settimeout(WAIT_S)
    return taken


def test_encryption_requests_are_declined(raw):
    for request in (GSSENC_REQUEST, SSL_REQUEST):
        raw.sendall(encode_message(b"", request))
        assert raw.recv(100) == b"N"
    raw.sendall(encode_message(b"", b"\0\3\0\0user\0postgres\0\0"))
    assert b"SCRAM-SHA-256" in raw.recv(100)


def test_repeated_encryption_request_is_rejected(raw):
    for expected in (b"N", b"C08P01"):
        raw.sendall(encode_message(b"", SSL_REQUEST))
        assert expected in raw.recv(1000)


@pytest.mark.parametrize("start", [struct.pack(">I", 4), struct.pack(">I", 10_005), b"GET / HTTP/1.1\r\n"])
def test_invalid_startup_packet_closes_the_connection(raw, start):
    raw.sendall(start)
    assert raw.recv(100) == b""


@pytest.mark.parametrize("name", ["DATABASE_URL", "DATABASE_REPLICA_URL"])
def test_cancellation(postgres_cluster, db, name):
    options = {"max_protocol_version": "latest"} if psycopg.pq.version() >= 180000 else {}
    with closing(psycopg.connect(postgres_cluster.env[name], **options)) as connection:
        connection.pgconn.send_query(b"SELECT pg_sleep(100)")
        sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        wait_for("the query runs", lambda: db.execute(sleeping).rowcount, WAIT_S, 0.01)
        connection.cancel()
        assert connection.pgconn.get_result().error_field(ord("C")) == b"57014"


def test_copy_and_notifications(db, url):
    with db.cursor().copy("COPY proxied FROM STDIN") as copy:
        copy.write(b"7\n" * 100_000)
    with db.cursor().copy("COPY proxied TO STDOUT") as copy:
        assert b"".join(copy) == b"7\n" * 100_000
    db.execute("LISTEN news")
    with psycopg.connect(url) as other:
        other.execute("NOTIFY news, 'hello'")
    assert [each.payload for each in db.notifies(timeout=WAIT_S, stop_after=1)] == ["hello"]


def test_logical_replication(db, url):
    with closing(psycopg.connect(url, replication="database", autocommit=True)) as connection:
        connection.execute("CREATE_REPLICATION_SLOT proxied TEMPORARY LOGICAL test_decoding")
        db.execute("INSERT INTO proxied VALUES (42)")
        stream = connection.pgconn
        assert stream.exec_(b"START_REPLICATION SLOT proxied LOGICAL 0/0").status == psycopg.pq.ExecStatus.COPY_BOTH
        while b"id[integer]:42" not in bytes(stream.get_copy_data(0)[1]):
            pass


def test_half_close_is_forwarded(url):
    with logged_in_socket(url) as client, client.makefile("rb") as responses:
        client.sendall(encode_message(b"Q", b"SELECT pg_sleep(0.1), 'la' || 'te'\0"))
        client.shutdown(socket.SHUT_WR)
        assert b"late" in responses.read()


def test_statement_of_a_client_that_disconnects_at_once_is_executed(db, url):
    with logged_in_socket(url) as client:
        client.sendall(encode_message(b"Q", b"INSERT INTO proxied VALUES (1)" + b" " * 1_000_000 + b"\0"))
    wait_for("the row is stored", lambda: db.execute("TABLE proxied").rowcount, WAIT_S, 0.01)


def test_slow_receivers_pause_their_senders(db, url):
    with logged_in_socket(url) as client:
        client.sendall(encode_message(b"Q", b"SELECT repeat('x', %d)\0" % LARGE_BYTES))
        blocked = "SELECT FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
        wait_for("the server waits for the client", lambda: db.execute(blocked).rowcount, WAIT_S, 0.01)
        query = encode_message(b"Q", b"SELECT 'done'" + b" " * LARGE_BYTES + b"\0")
        sender = threading.Thread(target=client.sendall, args=[query])
        sender.start()
        sender.join(0.5)
        assert sender.is_alive()
        assert db.execute(blocked).rowcount
        received = 0
        tail = b""
        while b"done" not in tail:
            data = client.recv(1 << 20)
            assert data
            received = received + len(data)
            tail = tail[-3:] + data[-100:]
        sender.join()
        assert received > LARGE_BYTES
