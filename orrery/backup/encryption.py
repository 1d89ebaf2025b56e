"""Names and encrypts the chunks and manifests of a repository.

A random master key encrypts the data with AES-256-GCM and names the chunks with HMAC-SHA-256, so a file name does not
reveal a content hash. Every manifest contains the master key, wrapped with a key that scrypt derives from the
passphrase. A separate key file would be a single point of failure for all backups.
"""

import hashlib
import hmac
import os
from typing import Annotated

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
SALT_BYTES = 16
SCRYPT_LOG2_N = 15
SCRYPT_R = 8
SCRYPT_P = 3
"""The scrypt cost parameters log2(N), r and p. One key derivation needs 32 MiB."""
_MASTER_KEY = "master key"


class DecryptionFailed(Exception):
    """The key is wrong, or the ciphertext was modified."""


class WrappedKey(msgspec.Struct, frozen=True):
    """A master key encrypted with a passphrase. The scrypt parameters are bounded to limit decryption work."""

    salt: bytes
    log2_n: Annotated[int, msgspec.Meta(ge=1, le=18)]
    r: Annotated[int, msgspec.Meta(ge=2, le=16)]
    p: Annotated[int, msgspec.Meta(ge=1, le=16)]
    ciphertext: bytes


class Cipher:
    """The cipher of unencrypted backups: it leaves data unchanged and names chunks by their SHA-256."""

    key: WrappedKey | None = None
    overhead_bytes = 0

    def chunk_id(self, data: bytes) -> str:
        return hashlib.sha256(data).hexdigest()

    def encrypt(self, data: bytes, context: str) -> bytes:
        """Returns the stored form of `data`, which decrypts only with the same `context`."""
        return data

    def decrypt(self, data: bytes, context: str) -> bytes:
        """Decrypts data that `encrypt` produced. Raises DecryptionFailed."""
        return data


class AesCipher(Cipher):
    """The cipher of encrypted backups."""

    overhead_bytes = NONCE_BYTES + TAG_BYTES

    def __init__(self, master_key: bytes, key: WrappedKey) -> None:
        self.key = key
        self._aead = AESGCM(master_key[:KEY_BYTES])
        self._naming_key = master_key[KEY_BYTES:]

    def chunk_id(self, data: bytes) -> str:
        return hmac.digest(self._naming_key, data, "sha256").hex()

    def encrypt(self, data: bytes, context: str) -> bytes:
        return _encrypt(self._aead, data, context)

    def decrypt(self, data: bytes, context: str) -> bytes:
        return _decrypt(self._aead, data, context)


def generate_cipher(passphrase: bytes) -> Cipher:
    """Returns a cipher with a new random master key, which is wrapped with a key derived from `passphrase`."""
    master_key = os.urandom(2 * KEY_BYTES)
    key = WrappedKey(os.urandom(SALT_BYTES), SCRYPT_LOG2_N, SCRYPT_R, SCRYPT_P, b"")
    ciphertext = _encrypt(_derive_wrapping_key(passphrase, key), master_key, _MASTER_KEY)
    return AesCipher(master_key, msgspec.structs.replace(key, ciphertext=ciphertext))


def unlock_cipher(passphrase: bytes, key: WrappedKey) -> Cipher:
    """Returns the cipher of an existing master key. Raises DecryptionFailed if the passphrase is wrong."""
    return AesCipher(_decrypt(_derive_wrapping_key(passphrase, key), key.ciphertext, _MASTER_KEY), key)


def _derive_wrapping_key(passphrase: bytes, key: WrappedKey) -> AESGCM:
    return AESGCM(Scrypt(key.salt, KEY_BYTES, 1 << key.log2_n, key.r, key.p).derive(passphrase))


def _encrypt(aead: AESGCM, data: bytes, context: str) -> bytes:
    nonce = os.urandom(NONCE_BYTES)
    return nonce + aead.encrypt(nonce, data, context.encode())


def _decrypt(aead: AESGCM, data: bytes, context: str) -> bytes:
    try:
        return aead.decrypt(data[:NONCE_BYTES], memoryview(data)[NONCE_BYTES:], context.encode())
    except (InvalidTag, ValueError) as error:
        raise DecryptionFailed(context) from error
