"""TLS and forwarding between nodes, in a secure cluster with three members."""

import asyncio
import json
import socket
import ssl
import struct
from contextlib import closing

import asyncpg
import pytest
from cryptography import x509

from services.postgres.proxy.messages import CANCEL_REQUEST, SSL_REQUEST, encode_message
from tests.conformance.clusters import OrreryCluster, orrery_nodes, wait_for
from tests.conformance.faults.rules import fault_rule

psycopg = pytest.importorskip("psycopg")
pytest.importorskip("patroni")

WAIT_S = 60
IDENTITY = "SELECT pg_is_in_recovery(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


class Members(OrreryCluster):
    def __init__(self, folder):
        super().__init__(folder, services="postgres", options=("--secure",))
        self.folder = folder
        self.variables = json.loads(self.command("env", "--json"))
        name = self.wait_for_role("postgres")["node"]
        self.primary, *self.replicas = sorted(orrery_nodes(self.port_base, "postgres"), key=lambda n: n.name != name)

    def connect(self, node, port="client", **options):
        options = {"port": node.ports[port], "channel_binding": "require", **options}
        return closing(psycopg.connect(self.variables["DATABASE_URL"], autocommit=True, **options))


@pytest.fixture(scope="module")
def members(tmp_path_factory, installation):
    with closing(Members(tmp_path_factory.mktemp("secure"))) as started:
        yield started


@pytest.mark.rotating
def test_the_certificate_names_the_address_for_libpq_14(members):
    certificate = x509.load_pem_x509_certificate(next(members.folder.rglob("postgres-server.crt")).read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert members.variables["PGHOST"] in names.get_values_for_type(x509.DNSName)


def test_channel_binding_through_every_node(members):
    assert "sslmode=verify-full" in members.variables["DATABASE_URL"]
    for node in (members.primary, *members.replicas):
        for port in ("client", "replica"):
            with members.connect(node, port) as connection:
                assert connection.execute(IDENTITY).fetchone() == (port == "replica", True)


@pytest.mark.skipif(psycopg.pq.version() < 170000, reason="direct TLS needs libpq 17")
def test_direct_tls_and_a_large_value(members):
    with members.connect(members.replicas[0], sslnegotiation="direct") as connection:
        assert connection.execute("SELECT %s::text", ["x" * 5_000_000]).fetchone() == ("x" * 5_000_000,)


@pytest.mark.parametrize("port", ["client", "replica", "peer"])
@pytest.mark.parametrize(
    ("options", "reason"),
    [({"sslmode": "disable"}, "requires TLS"), ({"sslcert": "missing"}, "certificate required|closed the connection")],
)
def test_every_port_requires_a_certificate(members, port, options, reason):
    with pytest.raises(psycopg.OperationalError, match=reason):
        members.connect(members.primary, port, channel_binding="disable", **options)


def test_unencrypted_data_after_the_tls_request_is_rejected(members):
    with socket.create_connection((members.primary.host, members.primary.ports["client"]), WAIT_S) as client:
        client.sendall(encode_message(b"", SSL_REQUEST) + b"Q")
        assert b"C08P01" in client.recv(1000)


@pytest.mark.parametrize("port", ["client", "replica"])
def test_cancellation_without_tls_at_another_node(members, port):
    """The client is asyncpg, because libpq does not reveal the key."""
    context = ssl.create_default_context(cafile=members.variables["PGSSLROOTCERT"])
    context.load_cert_chain(members.variables["PGSSLCERT"], members.variables["PGSSLKEY"])
    first, second = members.replicas
    login = {name: members.variables[f"PG{name.upper()}"] for name in ("host", "user", "password", "database")}

    async def main():
        connection = await asyncpg.connect(**login, port=first.ports[port], ssl=context)
        key = connection._protocol.backend_pid, connection._protocol.backend_secret
        query = asyncio.ensure_future(connection.execute("SELECT pg_sleep(100)"))
        while not (await asyncio.wait([query], timeout=0.05))[0]:
            with socket.create_connection((second.host, second.ports[port]), WAIT_S) as other:
                other.sendall(encode_message(b"", CANCEL_REQUEST + struct.pack(">ii", *key)))
                assert other.recv(1) == b""
        await connection.close()
        return query.exception()

    assert isinstance(asyncio.run(main()), asyncpg.QueryCanceledError)


def test_cancellation_with_tls(members):
    with members.connect(members.replicas[0]) as connection:
        connection.pgconn.send_query(b"SELECT pg_sleep(100)")

        def is_cancelled():
            connection.cancel_safe()
            connection.pgconn.consume_input()
            return not connection.pgconn.is_busy()

        wait_for("the query ends", is_cancelled, WAIT_S, 0.05)
        assert connection.pgconn.get_result().error_field(ord("C")) == b"57014"


def test_faults_are_counted_across_nodes_and_logged_once(members):
    with fault_rule(members.folder, "postgres:CREATE#2 drop-response") as rule:
        with members.connect(members.primary) as connection:
            connection.execute("CREATE TABLE first ()")
        with members.connect(members.replicas[0]) as connection, pytest.raises(psycopg.OperationalError):
            connection.execute("CREATE TABLE second ()")
        entries = [(each.node, each.fault) for each in rule.entries() if each.operation == "CREATE"]
    assert entries == [(members.primary.name, ""), (members.replicas[0].name, "drop-response")]
    with members.connect(members.primary) as connection:
        connection.execute("TABLE second")
