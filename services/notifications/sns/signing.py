"""Signs messages as SNS does. It is imported on first use, because the library needs several megabytes.

A key is stored as its two primes.
"""

from base64 import b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cached_property
from hashlib import sha256

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

EXPONENT = 65537
PRIME_BYTES = 128
RECENT_SIGNATURES_MAX = 1024
_SIGNED_FIELDS = ("Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type")


def generate_key() -> bytes:
    """Returns a new RSA key in its stored form."""
    numbers = rsa.generate_private_key(EXPONENT, 16 * PRIME_BYTES).private_numbers()
    return numbers.p.to_bytes(PRIME_BYTES) + numbers.q.to_bytes(PRIME_BYTES)


class Signer:
    """A key with its self-signed certificate, which is the same on every member."""

    def __init__(self, key: bytes) -> None:
        p = int.from_bytes(key[:PRIME_BYTES])
        q = int.from_bytes(key[PRIME_BYTES:])
        d = rsa.rsa_recover_private_exponent(EXPONENT, p, q)
        factors = rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q)
        numbers = rsa.RSAPrivateNumbers(p, q, d, *factors, rsa.RSAPublicNumbers(EXPONENT, p * q))
        self._key = numbers.private_key(unsafe_skip_rsa_key_validation=True)
        self.certificate_path = f"/SimpleNotificationService-{sha256(b'%x' % (p * q)).hexdigest()[:32]}.pem"
        self._recent: dict[bytes, str] = {}
        """Signatures by the digest of their text. All subscriptions of a message get the same one."""

    @cached_property
    def certificate(self) -> bytes:
        """The certificate in PEM. Its modules take two megabytes, and most subscribers never request it."""
        from cryptography import x509
        from cryptography.hazmat.primitives import serialization

        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "sns.amazonaws.com")])  # Clients check it.
        validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
        builder = x509.CertificateBuilder(name, name, self._key.public_key(), 1, *validity)
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    def forget_signatures(self) -> None:
        self._recent.clear()

    def sign(self, document: Mapping[str, object], version: str) -> str:
        """Returns the `Signature` of a message's JSON document."""
        text = "".join(f"{name}\n{document[name]}\n" for name in _SIGNED_FIELDS if name in document).encode()
        digest = sha256(text).digest()
        if digest not in self._recent:
            if len(self._recent) >= RECENT_SIGNATURES_MAX:
                self._recent.clear()
            algorithm = hashes.SHA256() if version == "2" else hashes.SHA1()  # noqa: S303 - version 1 is defined so
            self._recent[digest] = b64encode(self._key.sign(text, padding.PKCS1v15(), algorithm)).decode()
        return self._recent[digest]
