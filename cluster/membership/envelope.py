"""The envelope of every gossip message: version, cluster label and encryption.

    plain  = 1:u8 0:u8 crc32(label, channel, message):u32 message
    sealed = 1:u8 1:u8 nonce:12 ciphertext tag:16

Sealing is AES-GCM (NIST SP 800-38D) with the version, channel and label as associated data, so a message decrypts only
in its own cluster and a datagram cannot be replayed on a stream. The checksum of a plain message guards only against
mistakes, such as two clusters on one port.

Keys are rotated by restarts: all members get the new key after the old one, then before it, and then alone.

A nonce is a counter plus eight random bytes that are replaced every 2**32 packets. Fully random nonces are safe for
only about 2**32 packets across all members, which a thousand members send within days.

A replayed packet decrypts but is harmless: its updates have old incarnations, and no probe is waiting for its ack.
"""

import zlib
from collections.abc import Sequence
from enum import Enum

from runtime import Randomness

KEYS_MAX = 8
"""Maximum number of gossip encryption keys. An undecryptable packet costs one attempt per key."""
KEY_BYTES = (16, 24, 32)
"""The valid encryption key lengths in bytes, for AES-128, AES-192 and AES-256."""
NONCE_BYTES = 12
TAG_BYTES = 16
SEAL_BYTES = NONCE_BYTES + TAG_BYTES
"""The bytes that encryption adds to a packet: the nonce and the authentication tag."""
_PREFIX_BYTES = 8
_COUNTER_END = 1 << 32


VERSION = 1
PLAIN_BYTES = 6
SEALED_BYTES = 2 + SEAL_BYTES
LABEL_BYTES_MAX = 64
_PLAIN = bytes((VERSION, 0))
_SEALED = bytes((VERSION, 1))


class DecryptionFailed(Exception):
    """No key decrypts the packet: it was encrypted with another key or modified in transit."""


class KeyRing:
    """The gossip encryption keys. The first key encrypts, and any key can decrypt."""

    def __init__(self, keys: Sequence[bytes], random: Randomness) -> None:
        """Creates an AES-GCM cipher per key. Raises ValueError for no keys, too many, or a wrong key length."""
        # Imported lazily: most processes have no key and should not pay for the library.
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        if not 0 < len(keys) <= KEYS_MAX:
            raise ValueError(f"there must be 1 to {KEYS_MAX} keys, not {len(keys)}")
        for key in keys:
            if len(key) not in KEY_BYTES:
                raise ValueError(f"a key must have 16, 24 or 32 bytes, not {len(key)}")
        self._ciphers = [AESGCM(key) for key in keys]
        self._invalid_tag = InvalidTag
        self._random = random
        self._prefix = random.bytes(_PREFIX_BYTES)
        self._counter = 0

    def seal(self, data: bytes, associated: bytes) -> bytes:
        """Encrypts `data` as `nonce + ciphertext + tag`. `associated` is authenticated but not included."""
        self._counter += 1
        if self._counter == _COUNTER_END:
            self._prefix = self._random.bytes(_PREFIX_BYTES)
            self._counter = 0
        nonce = self._prefix + self._counter.to_bytes(NONCE_BYTES - _PREFIX_BYTES, "big")
        return nonce + self._ciphers[0].encrypt(nonce, data, associated)

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypts a gossip message and returns the plaintext. Raises DecryptionFailed."""
        if len(sealed) < SEAL_BYTES:
            raise DecryptionFailed("truncated packet")
        nonce = sealed[:NONCE_BYTES]
        body = sealed[NONCE_BYTES:]
        for cipher in self._ciphers:
            try:
                return cipher.decrypt(nonce, body, associated)
            except self._invalid_tag:
                continue
        raise DecryptionFailed("no key decrypts the packet")


class Channel(bytes, Enum):
    """The transport of a gossip message: datagram or stream."""

    DATAGRAM = b"d"
    STREAM = b"s"


class EnvelopeRejectReason(Enum):
    """The reason that a gossip packet was rejected."""

    SHORT = "short"
    VERSION = "version"
    CHECKSUM = "checksum"
    """The packet is corrupt or belongs to another cluster."""
    UNSEALED = "unsealed"
    """The packet is not encrypted, but encryption is required."""
    KEY = "key"
    """No key decrypts the packet, or no key is configured."""


class EnvelopeRejected(Exception):
    """A gossip packet failed validation or decryption, and was dropped."""

    def __init__(self, reason: EnvelopeRejectReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


class GossipEnvelopeCodec:
    """Adds and verifies the version header and the checksum or encryption of a cluster's gossip messages."""

    def __init__(
        self, label: str, ring: KeyRing | None = None, *, seal_outgoing: bool = True, refuse_unsealed: bool = True
    ) -> None:
        """Creates the gossip packet codec for the cluster named `label`.

        Raises ValueError if `label` is too long. To add keys to a running cluster, first give all members the key with
        `seal_outgoing` and `refuse_unsealed` off, then enable `seal_outgoing` everywhere, and then `refuse_unsealed`.
        """
        raw = label.encode()
        if len(raw) > LABEL_BYTES_MAX:
            raise ValueError(f"a label must have at most {LABEL_BYTES_MAX} bytes, not {len(raw)}")
        self.ring = ring
        self._seal = seal_outgoing and ring is not None
        self._refuse_unsealed = refuse_unsealed and ring is not None
        self._associated = {channel: _SEALED + channel.value + raw for channel in Channel}
        self._checksums = {channel: zlib.crc32(_PLAIN + channel.value + raw) for channel in Channel}

    def wrap(self, message: bytes, channel: Channel) -> bytes:
        if self._seal and self.ring is not None:
            return _SEALED + self.ring.seal(message, self._associated[channel])
        return _PLAIN + zlib.crc32(message, self._checksums[channel]).to_bytes(4, "big") + message

    def unwrap(self, data: bytes, channel: Channel) -> bytes:
        """Verifies a packet and returns its gossip message. Raises EnvelopeRejected for any invalid input."""
        if len(data) < PLAIN_BYTES:
            raise EnvelopeRejected(EnvelopeRejectReason.SHORT)
        head = data[:2]
        if head == _SEALED:
            if self.ring is None:
                raise EnvelopeRejected(EnvelopeRejectReason.KEY)
            try:
                return self.ring.open(data[2:], self._associated[channel])
            except DecryptionFailed as error:
                raise EnvelopeRejected(EnvelopeRejectReason.KEY) from error
        if head != _PLAIN:
            raise EnvelopeRejected(EnvelopeRejectReason.VERSION)
        if self._refuse_unsealed:
            raise EnvelopeRejected(EnvelopeRejectReason.UNSEALED)
        message = data[PLAIN_BYTES:]
        if zlib.crc32(message, self._checksums[channel]) != int.from_bytes(data[2:PLAIN_BYTES], "big"):
            raise EnvelopeRejected(EnvelopeRejectReason.CHECKSUM)
        return message
