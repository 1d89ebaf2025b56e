"""A single server that cannot start: its error, and the settings of ALTER SYSTEM.

POSTGRES_BIN_DIRS names further installations of PostgreSQL, separated by colons.
"""

import asyncio
import os
import shutil
import socket

import pytest

from cluster.external.directory import DATA, HOME
from cluster.external.server import ServerError
from net.security.tls import TlsSection
from services.postgres.config import PostgresSection
from services.postgres.routing import Routing
from services.postgres.server.instance import Instance
from services.postgres.server.standalone import StandaloneServer
from services.postgres.server.system_settings import FILE
from tests.unit.free_ports import free_port

HARMLESS = "work_mem = '7MB'\n"


class Node:
    def __init__(self, directory, bin_dir):
        self.directory = directory
        self.port = free_port()
        self.section = PostgresSection(password="secret", server_listen=f"127.0.0.1:{self.port}", bin_dir=bin_dir)
        self.file = directory / DATA / FILE

    def start_and_stop(self, on_failure=lambda: None):
        """Calls `on_failure` whenever one of the server's programs has failed."""

        class ObservedInstance(Instance):
            async def failure(self, program):
                on_failure()
                return await super().failure(program)

        async def run():
            instance = ObservedInstance(self.section, str(self.directory), TlsSection())
            server = StandaloneServer("postgres-1", instance, Routing())
            try:
                await server.start()
                await server.stop()
            finally:
                await instance.keeper.close()

        asyncio.run(run())

    def rejected(self):
        return [path.read_text() for path in sorted((self.directory / HOME).rglob(f"{FILE}.*"))]


@pytest.fixture(scope="module", params=["", *filter(None, os.environ.get("POSTGRES_BIN_DIRS", "").split(":"))])
def node(request, installation, tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"), request.param)
    node.start_and_stop()
    return node


def test_a_transient_failure_keeps_the_settings(node):
    node.file.write_text(HARMLESS)
    before = node.rejected()
    with socket.create_server(("127.0.0.1", node.port)) as other:
        with pytest.raises(ServerError, match="FATAL:  could not create any TCP/IP sockets"):
            node.start_and_stop(on_failure=other.close)
    assert (node.file.read_text(), node.rejected()) == (HARMLESS, before)


def test_damaged_data_keeps_the_settings_and_the_error_has_the_fatal_line(node, tmp_path):
    node.file.write_text(HARMLESS)
    before = node.rejected()
    shutil.move(wal := node.directory / DATA / "pg_wal", tmp_path)
    try:
        with pytest.raises(ServerError, match=f'FATAL:  required WAL directory "pg_wal" .* are in {node.file}'):
            node.start_and_stop()
    finally:
        shutil.move(tmp_path / "pg_wal", wal)
    assert (node.file.read_text(), node.rejected()) == (HARMLESS, before)


def test_each_harmful_file_is_kept_under_its_own_name(node):
    texts = ["shared_preload_libraries = 'absent'\n", "max_connections = '2'\n", "work_mem = 'much'\n"]
    texts += ["log_line_prefix = '%m '\nwal_level = 'minimal'\n"]
    for text in texts:
        node.file.write_text(text)
        node.start_and_stop()
    assert node.rejected() == texts
