"""The certificate authority of a cluster that was started with `--secure`, and the certificates that it has issued.

The authority's key never leaves the operator's machine: processes and clients get a certificate and a key of their own.
"""

import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from plugin.local.state import write_atomically

AUTHORITY_DAYS = 3650
CERTIFICATE_DAYS = 825
"""The validity period of issued certificates in days. It is the longest that macOS clients accept."""
BUNDLE_PASSWORD = b"orrery"
"""The PKCS #12 bundle's password. Some browsers reject an empty one; file permissions protect the bundle."""
RENEW_DAYS = 30
"""The number of days before its expiration within which a certificate is replaced at the next start."""
CLOCK_SKEW = timedelta(hours=1)
"""The period by which certificates are backdated, because container and VM clocks may be behind."""
_AUTHORITY_NAME = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Orrery cluster authority")])


@dataclass(frozen=True, slots=True)
class Certificate:
    """The file paths of a TLS certificate and its private key."""

    certificate: Path
    key: Path


class CertificateAuthority:
    """A certificate authority whose directory holds `ca.crt`, `ca.key` and each issued certificate and key."""

    def __init__(self, directory: Path) -> None:
        """Creates the directory and the CA certificate if they are missing. Raises OSError."""
        self.directory = directory
        self.certificate = directory / "ca.crt"
        self._key_file = directory / "ca.key"
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not self.certificate.exists():
            write_atomically(self._key_file, _private_key_pem(ec.generate_private_key(ec.SECP256R1())))
            self._write_authority()
            return
        authority = _read_certificate(self.certificate)
        if not _key_identifier(authority) and authority.subject == _AUTHORITY_NAME:
            # The key and the name stay, so earlier certificates and copies of the earlier `ca.crt` remain valid.
            self._write_authority()

    def _write_authority(self) -> None:
        key = _read_key(self._key_file)
        usage = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        builder = (
            _certificate_builder(_AUTHORITY_NAME, _AUTHORITY_NAME, key.public_key(), AUTHORITY_DAYS)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
        )
        write_atomically(self.certificate, builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))

    def issue(self, name: str, hosts: Iterable[str] = (), dns_names: Iterable[str] = ()) -> Certificate:
        """Returns a certificate for `name` that covers `hosts` (names or addresses), reusing one that is
        still valid. `dns_names` are listed as names even if they are addresses.
        """
        files = Certificate(self.directory / f"{name}.crt", self.directory / f"{name}.key")
        alt_names = [*_subject_alt_names(hosts), *map(x509.DNSName, dns_names)]
        if files.certificate.exists() and files.key.exists() and _is_certificate_reusable(files.certificate, alt_names):
            return files
        self._write(files, name, [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH], alt_names)
        return files

    def issue_for_client(self, name: str, directory: Path) -> Certificate:
        """Writes a new certificate and key to `directory`. No server can present the certificate."""
        files = Certificate(directory / f"{name}.crt", directory / f"{name}.key")
        self._write(files, name, [ExtendedKeyUsageOID.CLIENT_AUTH], [])
        return files

    def _write(
        self, files: Certificate, name: str, usages: list[x509.ObjectIdentifier], alt_names: list[x509.GeneralName]
    ) -> None:
        authority = _read_certificate(self.certificate)
        authority_key = _read_key(self._key_file)
        # Verification fails unless this equals the CA's own identifier, which need not be derived from its key.
        subject_identifier = _key_identifier(authority) or x509.SubjectKeyIdentifier.from_public_key(
            authority_key.public_key()
        )
        identifier = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(subject_identifier)
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _certificate_builder(_x509_name(name), authority.subject, key.public_key(), CERTIFICATE_DAYS)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(identifier, critical=False)
        )
        if alt_names:
            builder = builder.add_extension(x509.SubjectAlternativeName(alt_names), critical=False)
        write_atomically(files.key, _private_key_pem(key))
        write_atomically(
            files.certificate, builder.sign(authority_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        )

    def write_pkcs12_bundle(self, name: str) -> Path:
        """Writes the certificate and key of `name` as a PKCS #12 file for browsers, and returns its path."""
        certificate = _read_certificate(self.directory / f"{name}.crt")
        key = _read_key(self.directory / f"{name}.key")
        authority = _read_certificate(self.certificate)
        # Older systems support no newer algorithms.
        encryption = (
            serialization.PrivateFormat.PKCS12.encryption_builder()
            .key_cert_algorithm(pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC)
            .hmac_hash(hashes.SHA1())  # noqa: S303
            .build(BUNDLE_PASSWORD)
        )
        file = self.directory / f"{name}.p12"
        write_atomically(
            file, pkcs12.serialize_key_and_certificates(b"Orrery", key, certificate, [authority], encryption)
        )
        return file


def _read_certificate(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(file.read_bytes())


def _read_key(file: Path) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key


def _key_identifier(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier | None:
    """Returns the subject key identifier. Earlier releases omitted this extension, which Python 3.13 requires."""
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectKeyIdentifier):
            return extension.value
    return None


def _is_certificate_reusable(certificate: Path, alt_names: list[x509.GeneralName]) -> bool:
    existing = _read_certificate(certificate)
    if not _key_identifier(existing) or existing.not_valid_after_utc < datetime.now(UTC) + timedelta(days=RENEW_DAYS):
        return False
    try:
        names = list(existing.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        names = []
    return names == alt_names


def _subject_alt_names(hosts: Iterable[str]) -> list[x509.GeneralName]:
    names: list[x509.GeneralName] = []
    for host in dict.fromkeys(hosts):
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return names


def _x509_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: int
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _private_key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
