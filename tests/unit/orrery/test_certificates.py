"""The cluster's certificate authority: issuing and renewing certificates."""

import asyncio
import ssl
import stat
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import pkcs12

from orrery.supervision import certificates
from orrery.supervision.certificates import Certificate, CertificateAuthority
from plugin.admin_client import admin_request


def test_certificate_lists_hosts_and_keys_are_private(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path / "certificates")
    issued = authority.issue("kv-1", ["127.0.0.1", "kv-1", "127.0.0.1"])
    found = x509.load_pem_x509_certificate(issued.certificate.read_bytes())
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(name.value) for name in names] == ["127.0.0.1", "kv-1"]
    found.verify_directly_issued_by(x509.load_pem_x509_certificate(authority.certificate.read_bytes()))
    for key in authority.directory.glob("*.key"):
        assert stat.S_IMODE(key.stat().st_mode) == 0o600


def test_certificate_is_reissued_on_host_change_or_near_expiry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first = CertificateAuthority(tmp_path).issue("kv-1", ["kv-1"]).certificate.read_bytes()
    # A new instance, as after a restart, uses the same CA.
    assert CertificateAuthority(tmp_path).issue("kv-1", ["kv-1"]).certificate.read_bytes() == first
    second = CertificateAuthority(tmp_path).issue("kv-1", ["kv-1", "10.0.0.1"]).certificate.read_bytes()
    assert second != first
    monkeypatch.setattr(certificates, "RENEW_DAYS", certificates.CERTIFICATE_DAYS + 1)
    assert CertificateAuthority(tmp_path).issue("kv-1", ["kv-1", "10.0.0.1"]).certificate.read_bytes() != second


def test_pkcs12_bundle_contains_key_certificate_and_ca(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("client")
    file = authority.write_pkcs12_bundle("client")
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    key, certificate, (ca,) = pkcs12.load_key_and_certificates(file.read_bytes(), certificates.BUNDLE_PASSWORD)
    assert certificate == x509.load_pem_x509_certificate(issued.certificate.read_bytes())
    assert key is not None
    assert key.public_key() == certificate.public_key()
    assert ca == x509.load_pem_x509_certificate(authority.certificate.read_bytes())


def handshake(ca: Path, server: Certificate, client: Certificate, *, is_strict: bool) -> None:
    """Completes a mutual TLS handshake in memory. Strict verification is the default since Python 3.13."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    sides = []
    for purpose, own, pipes, host in (
        (ssl.Purpose.SERVER_AUTH, client, (to_client, to_server), "kv-1"),
        (ssl.Purpose.CLIENT_AUTH, server, (to_server, to_client), None),
    ):
        context = ssl.create_default_context(purpose, cafile=ca)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags = ssl.VERIFY_X509_STRICT if is_strict else ssl.VERIFY_DEFAULT
        context.load_cert_chain(own.certificate, own.key)
        sides.append(context.wrap_bio(*pipes, server_side=host is None, server_hostname=host))
    for side in sides * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert all(side.getpeercert() for side in sides)


def test_certificates_pass_strict_verification(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    server = authority.issue("kv-1", ["kv-1"])
    for client in (authority.issue("client"), authority.issue_for_client("ann", tmp_path)):
        handshake(authority.certificate, server, client, is_strict=True)


def issue_as_earlier_release(directory: Path) -> tuple[CertificateAuthority, Certificate, Certificate]:
    """Returns a CA, a server's certificate and a user's, without the extensions that release 0.4 omits."""
    add_extension = x509.CertificateBuilder.add_extension
    newer = x509.KeyUsage | x509.SubjectKeyIdentifier | x509.AuthorityKeyIdentifier
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            x509.CertificateBuilder,
            "add_extension",
            lambda self, value, critical: self if isinstance(value, newer) else add_extension(self, value, critical),
        )
        authority = CertificateAuthority(directory)
        return authority, authority.issue("kv-1", ["kv-1", "127.0.0.1"]), authority.issue_for_client("ann", directory)


async def test_commands_reach_a_node_of_an_earlier_release_with_strict_defaults(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, server, user = issue_as_earlier_release(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    create = ssl.create_default_context
    context.load_cert_chain(server.certificate, server.key)

    def create_strict(cafile: str) -> ssl.SSLContext:
        strict = create(cafile=cafile)
        strict.verify_flags |= ssl.VERIFY_X509_STRICT
        return strict

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()

    monkeypatch.setattr(ssl, "create_default_context", create_strict)
    files = SimpleNamespace(ca=authority.certificate, certificate=user.certificate, key=user.key)
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as listener:
        port = listener.sockets[0].getsockname()[1]
        assert (await asyncio.to_thread(admin_request, "127.0.0.1", port, "/readyz", 30, tls=files)).status == 200


def test_certificates_of_an_earlier_release_are_replaced_and_stay_valid(tmp_path: Path) -> None:
    old, server, user = issue_as_earlier_release(tmp_path)
    (old_ca := tmp_path / "copy.crt").write_bytes(old.certificate.read_bytes())
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(old_ca, server, user, is_strict=True)

    new = CertificateAuthority(tmp_path)
    handshake(new.certificate, server, user, is_strict=False)
    server = new.issue("kv-1", ["kv-1"])
    handshake(new.certificate, server, new.issue("client"), is_strict=True)
    handshake(old_ca, server, user, is_strict=False)


def test_certificates_name_the_key_identifier_of_their_authority(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(x509.SubjectKeyIdentifier, "from_public_key", lambda _: x509.SubjectKeyIdentifier(b"chosen"))
        authority = CertificateAuthority(tmp_path)
    handshake(authority.certificate, authority.issue("kv-1", ["kv-1"]), authority.issue("client"), is_strict=True)
