"""Tests of client certificate authentication on a client port."""

import asyncio
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
import pytest

from cluster.service import Process
from cluster.telemetry.config import AdminSection
from net.security import tls as tls_module
from net.security.tls import TlsSection
from orrery.supervision.certificates import Certificate, CertificateAuthority
from runtime.real import real_runtime
from tests.unit.cluster.service.test_framework import RecordingConfig
from tests.unit.free_ports import free_port
from tests.waiting import until


async def probe_status(
    address: str, credentials: grpc.ChannelCredentials | None, *, is_patient: bool = False
) -> grpc.StatusCode:
    """Calls an unknown method. Returns UNIMPLEMENTED if the server was reached and UNAVAILABLE otherwise. `is_patient`
    retries the connection, because grpcio's one-second timeout is too short on a busy machine.
    """
    made = grpc.aio.insecure_channel(address) if credentials is None else grpc.aio.secure_channel(address, credentials)
    async with made as channel:
        call: Any = channel.unary_unary("/test.Nothing/Method")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(b"", timeout=30, wait_for_ready=is_patient)
        return caught.value.code()


def client_credentials(authority: CertificateAuthority, issued: Certificate | None) -> grpc.ChannelCredentials:
    files: Sequence[bytes] = [issued.key.read_bytes(), issued.certificate.read_bytes()] if issued else []
    return grpc.ssl_channel_credentials(authority.certificate.read_bytes(), *files)


async def test_mutual_tls_port_requires_client_certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_module, "RELOAD_S", 0.2)
    authority = CertificateAuthority(tmp_path / "ca")
    issued = authority.issue("talking-1", ["127.0.0.1"])
    client = authority.issue("client")
    files = TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate), "required")
    config = RecordingConfig(node="talking-1", admin=AdminSection("127.0.0.1:0"), tls=files)
    process = Process("talking", real_runtime(""), config, list)
    address = f"127.0.0.1:{free_port()}"
    port = process.grpc_port(address, ())
    await port.start()
    assert process.tls is not None
    renewing = asyncio.create_task(process.tls.reload_periodically())
    try:
        assert (
            await probe_status(address, client_credentials(authority, client), is_patient=True)
            is grpc.StatusCode.UNIMPLEMENTED
        )
        assert await probe_status(address, client_credentials(authority, None)) is grpc.StatusCode.UNAVAILABLE
        assert await probe_status(address, None) is grpc.StatusCode.UNAVAILABLE

        def certificate() -> str:
            host, _, number = address.partition(":")
            return ssl.get_server_certificate((host, int(number)), ca_certs=str(authority.certificate))

        before = await asyncio.to_thread(certificate)
        issued.certificate.unlink()
        authority.issue("talking-1", ["127.0.0.1"])

        async def is_renewed() -> bool:
            return await asyncio.to_thread(certificate) != before

        await until(is_renewed, "the renewed certificate is shown")
    finally:
        renewing.cancel()
        await port.stop(0)
