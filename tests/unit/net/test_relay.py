"""TLS between two relay ends that are connected in memory."""

import asyncio
from pathlib import Path
from typing import Any

from net.relay import RelayEnd
from net.security.tls import TlsFiles, TlsSection
from orrery.supervision.certificates import CertificateAuthority


class Wire:
    """A transport that delivers its output to another end."""

    def __init__(self, receiver: RelayEnd) -> None:
        self.write = receiver.data_received

    def __getattr__(self, name: str) -> Any:
        return lambda *_, **__: None


async def test_input_after_the_end_of_tls_is_discarded(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("node", ("localhost",))
    files = TlsFiles(TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate)))
    client = RelayEnd()
    server = RelayEnd()
    client.connection_made(Wire(server))
    server.connection_made(Wire(client))
    await asyncio.gather(
        client.start_tls(files.new_context("test", is_server=False), "localhost"),
        server.start_tls(files.new_context("test", is_server=True)),
    )
    client.write(b"last")
    client.close()
    server.data_received(b"ignored")
    assert (server.unread, server._incoming.pending) == (b"last", 0)
