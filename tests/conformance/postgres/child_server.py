"""Runs a standalone server as a child of the test process, without a node."""

import socket
from contextlib import asynccontextmanager

from net.security.tls import TlsSection
from services.postgres.config import PostgresSection
from services.postgres.routing import Routing
from services.postgres.server.instance import Instance
from services.postgres.server.standalone import StandaloneServer


@asynccontextmanager
async def running_server(node_dir, password, parameters=(), initdb_options=()):
    """Yields the Instance. It uses the data in `node_dir`, if there is any."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        _, port = listener.getsockname()
    section = PostgresSection(
        server_listen=f"127.0.0.1:{port}",
        password=password,
        parameters=("fsync=off", *parameters),
        initdb_options=initdb_options,
    )
    instance = Instance(section, str(node_dir), TlsSection())
    server = StandaloneServer("postgres-1", instance, Routing())
    try:
        await server.start()
        yield instance
        await server.stop()
    finally:
        await instance.keeper.close()
