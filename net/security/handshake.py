"""A mutual challenge-response handshake that proves knowledge of a cluster key. Sans-I/O; `AuthenticatedNet` drives it.

    caller     HELLO nonce:32
    listener   nonce:32 proof:32       with its first key
    caller     proof:32                with the same key; further bytes belong to the application protocol

    proof = HMAC-SHA256(key, HELLO role caller's nonce listener's nonce)

Each end contributes a nonce, which prevents replay, and the proof includes the role, which prevents reflection. The
listener sends its proof first. Any client can obtain it but learns nothing, because keys are random and cannot be
guessed offline. The key itself is never sent.

A restored member (see `generation`) starts its nonce with RESTORED and its generation. The listener's nonce determines
the connection's generation; a listener without one echoes the caller's. For a restored generation, both proofs use a
key derived from it, so releases without generations fail the handshake.

The handshake authenticates only the start of a connection. An attacker who can modify packets in transit can still
hijack it; only TLS prevents that.
"""

import hmac
from collections.abc import Sequence

from net.security.generation import GENERATION_BYTES, ORIGINAL_GENERATION

HELLO = b"\0orrery1"
"""The handshake's first bytes: protocol name and version. No HTTP request starts with a zero byte."""
NONCE_BYTES = 32
PROOF_BYTES = 32
RESTORED = b"\0restore"
OTHER_GENERATION = "the other end belongs to another cluster: the two were not restored from the same backup"
_LISTENER = b"listener"
_CALLER = b"caller"


class PeerNotAuthenticated(ConnectionError):
    """The peer does not have the cluster's key, or uses a different protocol."""


class ClientHandshake:
    """The client side of the handshake that authenticates a connection with the cluster key."""

    def __init__(self, keys: Sequence[bytes], nonce: bytes, generation: int | None = None) -> None:
        """Starts a handshake. `nonce` is NONCE_BYTES random bytes. `generation` is the restore generation that the
        server must have, or None to accept any.
        """
        nonce = _embed_generation_in_nonce(nonce, generation)
        self.generation = ORIGINAL_GENERATION
        """The restore generation (which backup the data came from) that the two ends agreed on."""
        self._own_generation = generation
        self.greeting = HELLO + nonce
        self.rest: bytes | None = None
        """The bytes received after the handshake, or None until it is complete."""
        self._keys = keys
        self._nonce = nonce
        self._received = b""

    def receive(self, data: bytes) -> bytes:
        """Processes received bytes and returns the bytes to send. Raises PeerNotAuthenticated."""
        received = self._received = self._received + data
        if len(received) < NONCE_BYTES + PROOF_BYTES:
            return b""
        nonces = self._nonce + received[:NONCE_BYTES]
        proof = received[NONCE_BYTES : NONCE_BYTES + PROOF_BYTES]
        self.generation = _generation_from_nonce(received)
        for key in (_derive_key(key, self.generation) for key in self._keys):
            if hmac.compare_digest(proof, _compute_auth_hmac(key, _LISTENER, nonces)):
                if self._own_generation not in (None, self.generation):
                    raise PeerNotAuthenticated(OTHER_GENERATION)
                self.rest = received[NONCE_BYTES + PROOF_BYTES :]
                return _compute_auth_hmac(key, _CALLER, nonces)
        raise PeerNotAuthenticated("the peer does not have any of this process's cluster keys")


class ServerHandshake:
    """The server side of the handshake."""

    greeting = b""
    """The bytes to send on connect: none, because the client starts the handshake."""

    def __init__(
        self, keys: Sequence[bytes], nonce: bytes, generation: int | None = None, *, refuse_unproven: bool = True
    ) -> None:
        """Starts a handshake. `nonce` is NONCE_BYTES random bytes. If `refuse_unproven` is False, clients that skip the
        handshake are admitted. If `generation` is None, clients of any restore generation are accepted.
        """
        self.generation = generation or ORIGINAL_GENERATION
        """The restore generation (which backup the data came from) that the two ends agreed on."""
        self._own_generation = generation
        self.rest: bytes | None = None
        """The bytes received after the handshake, or None until it is complete."""
        self._key = keys[0]
        self._nonce = nonce
        self._refuse_unproven = refuse_unproven
        self._nonces = b""
        """The nonces of both ends, or empty until the client has sent its nonce."""
        self._received = b""

    def receive(self, data: bytes) -> bytes:
        """Processes received bytes and returns the bytes to send. Raises PeerNotAuthenticated."""
        received = self._received = self._received + data
        reply = b""
        if not self._nonces:
            if not received.startswith(HELLO[: len(received)]):
                if self._refuse_unproven:
                    raise PeerNotAuthenticated("the peer did not start the cluster's handshake")
                self.rest = received
                return b""
            if len(received) < len(HELLO) + NONCE_BYTES:
                return b""
            if self._own_generation is None:
                self.generation = _generation_from_nonce(received[len(HELLO) :])
            self._nonce = _embed_generation_in_nonce(self._nonce, self.generation)
            self._key = _derive_key(self._key, self.generation)
            self._nonces = received[len(HELLO) : len(HELLO) + NONCE_BYTES] + self._nonce
            received = self._received = received[len(HELLO) + NONCE_BYTES :]
            reply = self._nonce + _compute_auth_hmac(self._key, _LISTENER, self._nonces)
        if len(received) >= PROOF_BYTES:
            if not hmac.compare_digest(received[:PROOF_BYTES], _compute_auth_hmac(self._key, _CALLER, self._nonces)):
                raise PeerNotAuthenticated("the peer failed to authenticate with the cluster key")
            self.rest = received[PROOF_BYTES:]
        return reply


def _embed_generation_in_nonce(nonce: bytes, generation: int | None) -> bytes:
    mark = RESTORED + generation.to_bytes(GENERATION_BYTES, "big") if generation else b""
    return mark + nonce[len(mark) :]


def _generation_from_nonce(nonce: bytes) -> int:
    if not nonce.startswith(RESTORED):
        return ORIGINAL_GENERATION
    return int.from_bytes(nonce[len(RESTORED) : len(RESTORED) + GENERATION_BYTES], "big")


def _derive_key(key: bytes, generation: int) -> bytes:
    return hmac.digest(key, _embed_generation_in_nonce(b"", generation), "sha256") if generation else key


def _compute_auth_hmac(key: bytes, role: bytes, nonces: bytes) -> bytes:
    return hmac.digest(key, HELLO + role + nonces, "sha256")
