"""TLS connections configured by a `TlsSection`: peer verification and certificate reloading."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from net.security import tls as tls_module
from net.security.tls import TlsFiles, TlsNet, TlsSection
from orrery.supervision.certificates import CertificateAuthority
from runtime.real import EventLoopNet
from tests.waiting import until


def section(authority: CertificateAuthority, name: str, *hosts: str) -> TlsSection:
    issued = authority.issue(name, hosts)
    return TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate))


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        assert isinstance(self.transport, asyncio.WriteTransport)
        self.transport.write(data)


class FirstChunkReceiver(asyncio.Protocol):
    def __init__(self) -> None:
        self.data: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self.data.set_result(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.data.done():
            self.data.set_exception(exc or ConnectionResetError())


@asynccontextmanager
async def listening(files: TlsFiles, *, certificates_required: bool = False) -> AsyncIterator[int]:
    server = await TlsNet(EventLoopNet(), files, certificates_required=certificates_required).listen(
        Echo, "127.0.0.1", 0
    )
    try:
        yield int(server.sockets[0].getsockname()[1])
    finally:
        server.close()


async def echo_hello(net: EventLoopNet | TlsNet, port: int, *, tls: ssl.SSLContext | None = None) -> bytes:
    """Sends a greeting and returns the echo."""
    transport, protocol = await net.connect(FirstChunkReceiver, "127.0.0.1", port, tls=tls)
    assert isinstance(protocol, FirstChunkReceiver)
    try:
        transport.write(b"hello")
        return await protocol.data
    finally:
        transport.abort()


async def test_mutual_tls_requires_same_authority(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "one")
    files = TlsFiles(section(authority, "kv-1", "127.0.0.1"))
    async with listening(files, certificates_required=True) as port:
        assert await echo_hello(TlsNet(EventLoopNet(), files, certificates_required=True), port) == b"hello"
        stranger = ssl.create_default_context(cafile=str(authority.certificate))
        with pytest.raises(OSError):
            await echo_hello(EventLoopNet(), port, tls=stranger)
        with pytest.raises(OSError):
            await echo_hello(EventLoopNet(), port)
        other = TlsFiles(section(CertificateAuthority(tmp_path / "other"), "kv-1", "127.0.0.1"))
        with pytest.raises(ssl.SSLError):
            await echo_hello(TlsNet(EventLoopNet(), other, certificates_required=True), port)
    async with listening(files) as port:
        assert await echo_hello(EventLoopNet(), port, tls=stranger) == b"hello"


async def test_a_certificate_for_another_host_is_refused(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    async with listening(TlsFiles(section(authority, "kv-2", "kv-2"))) as port:
        client = TlsFiles(section(authority, "client"))
        with pytest.raises(ssl.SSLCertVerificationError):
            await echo_hello(TlsNet(EventLoopNet(), client, certificates_required=False), port)


async def test_renewed_certificates_are_reloaded_and_invalid_ones_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls_module, "RELOAD_S", 0.01)
    authority = CertificateAuthority(tmp_path)
    config = section(authority, "kv-1", "127.0.0.1")
    files = TlsFiles(config)
    trusting = TlsNet(EventLoopNet(), TlsFiles(section(authority, "client")), certificates_required=False)

    async def serial(port: int) -> object:
        transport, _ = await trusting.connect(FirstChunkReceiver, "127.0.0.1", port)
        certificate = transport.get_extra_info("peercert")
        transport.abort()
        return certificate["serialNumber"]

    async with listening(files) as port:
        first = await serial(port)
        keeping = asyncio.create_task(files.reload_periodically())
        try:
            Path(config.certificate_file).unlink()
            renewed = authority.issue("kv-1", ["127.0.0.1"])
            async with asyncio.timeout(20):
                while (second := await serial(port)) == first:
                    await asyncio.sleep(0.01)
            whole = renewed.certificate.read_bytes()
            renewed.certificate.write_bytes(whole[:100])
            await until(lambda: "renewed certificates cannot be used" in caplog.text)
            assert await serial(port) == second
        finally:
            keeping.cancel()


def test_unusable_files_are_named_in_error(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="needs all of"):
        TlsSection("a.crt")
    with pytest.raises(OSError, match="No such file"):
        TlsFiles(TlsSection("a.crt", "a.key", "ca.crt"))
    config = section(CertificateAuthority(tmp_path), "kv-1")
    Path(config.key_file).write_text("no key")
    with pytest.raises(ValueError, match=r"kv-1\.key"):
        TlsFiles(config)
