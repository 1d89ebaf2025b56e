"""Password verifiers, and the server side of SCRAM (RFC 5802) without channel binding. No I/O.

As in Kafka, passwords are UTF-8 and are not normalized with SASLprep.
"""

import hashlib
import hmac
from base64 import b64decode, b64encode
from collections.abc import Callable

from cluster.users.records import Verifier
from runtime import Randomness

ITERATIONS = 16_384
SALT_BYTES = 16
HASHES = ("sha256", "sha512")
BCRYPT = "bcrypt"
"""The algorithm of etcd's password hashes. Such a verifier holds the whole hash in `salt`, and cannot do SCRAM."""
BCRYPT_COST = 10
BCRYPT_PASSWORD_BYTES_MAX = 72
CREDENTIAL_BYTES_MAX = 4096
"""Maximum size of a name, password, token or SCRAM message."""


def make_verifier(password: bytes, algorithm: str, salt: bytes, iterations: int = ITERATIONS) -> Verifier:
    """Derives a verifier. It takes several milliseconds, so a server calls it in the executor."""
    salted = hashlib.pbkdf2_hmac(algorithm, password, salt, iterations)
    stored_key = hashlib.new(algorithm, hmac.digest(salted, b"Client Key", algorithm)).digest()
    return Verifier(salt, iterations, stored_key, hmac.digest(salted, b"Server Key", algorithm))


def make_verifiers(password: bytes, random: Randomness) -> dict[str, Verifier]:
    """Derives the verifiers of a new password for all hash functions."""
    return {algorithm: make_verifier(password, algorithm, random.bytes(SALT_BYTES)) for algorithm in HASHES}


def make_bcrypt_verifier(password: bytes, random: Randomness) -> Verifier:
    """Derives the hash that etcd would store. It takes about ten times as long as `make_verifier`."""
    import bcrypt  # Imported lazily: only users of etcd's Auth API have such a hash.

    # Hexadecimal digits are part of bcrypt's alphabet. The last character has only two significant bits.
    salt = b"$2a$%d$%s." % (BCRYPT_COST, random.bytes(11).hex()[:21].encode())
    return Verifier(bcrypt.hashpw(password[:BCRYPT_PASSWORD_BYTES_MAX], salt), 0, b"", b"")


def decoy_verifier(key: bytes, name: str, algorithm: str) -> Verifier:
    """Returns a verifier that matches no password, with a stable salt, so that unknown names resemble real ones."""
    salt = hmac.digest(key, f"salt {algorithm} {name}".encode(errors="replace"), "sha256")[:SALT_BYTES]
    return Verifier(salt, ITERATIONS, b"", b"")


def verify_password(password: bytes, algorithm: str, verifier: Verifier) -> bool:
    """Returns whether a password matches. It takes as long as `make_verifier`."""
    if algorithm == BCRYPT:
        import bcrypt  # Imported lazily: only users of etcd's Auth API have such a hash.

        return bcrypt.checkpw(password[:BCRYPT_PASSWORD_BYTES_MAX], verifier.salt)
    derived = make_verifier(password, algorithm, verifier.salt, verifier.iterations)
    return hmac.compare_digest(derived.stored_key, verifier.stored_key)


class ScramExchange:
    """One SCRAM exchange: the constructor takes the client's first message, and `finish` takes its last."""

    def __init__(self, algorithm: str, first: bytes, nonce: bytes, find: Callable[[str], Verifier]) -> None:
        """Starts an exchange. `find` returns the verifier for a name. Raises ValueError for a malformed message."""
        if len(first) > CREDENTIAL_BYTES_MAX:
            raise ValueError("the SCRAM message is too long")
        binding, authorization, name, client_nonce, *_ = first.split(b",")
        if binding not in (b"n", b"y") or name[:2] != b"n=" or client_nonce[:2] != b"r=":
            raise ValueError("the SCRAM message is malformed")
        if authorization not in (b"", b"a=" + name[2:]):
            raise ValueError("the authorization identity differs from the user name")
        self.name = name[2:].decode().replace("=2C", ",").replace("=3D", "=")
        self.algorithm = algorithm
        self.verifier = verifier = find(self.name)
        header = b"%s,%s," % (binding, authorization)
        self._binding = b"c=" + b64encode(header)
        self._nonce = client_nonce + nonce
        self.challenge = b"%s,s=%s,i=%d" % (self._nonce, b64encode(verifier.salt), verifier.iterations)
        """The server's first message."""
        self._transcript = b"%s,%s," % (first[len(header) :], self.challenge)

    def finish(self, final: bytes) -> bytes | None:
        """Returns the server's final message, or None if the client's message is malformed or its proof is wrong."""
        without_proof, _, encoded = final[:CREDENTIAL_BYTES_MAX].rpartition(b",p=")
        transcript = self._transcript + without_proof
        signature = hmac.digest(self.verifier.stored_key, transcript, self.algorithm)
        try:
            binding, nonce, *_ = without_proof.split(b",")
            client_key = bytes(a ^ b for a, b in zip(b64decode(encoded, validate=True), signature, strict=True))
        except ValueError:
            return None
        # librdkafka before 2.6.1 repeats its own nonce in front of the combined nonce.
        if binding != self._binding or nonce[:2] != b"r=" or not nonce.endswith(self._nonce[2:]):
            return None
        if not hmac.compare_digest(hashlib.new(self.algorithm, client_key).digest(), self.verifier.stored_key):
            return None
        return b"v=" + b64encode(hmac.digest(self.verifier.server_key, transcript, self.algorithm))
