"""The cookies of a login: their names, and the authenticated encryption of their values."""

import hmac
from base64 import urlsafe_b64encode
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from cluster.oidc.strict_json import decode_base64url
from runtime import Randomness

COOKIE_BYTES_MAX = 4096
"""Maximum size of a cookie's name and value. Browsers silently drop larger cookies (RFC 6265, 6.1)."""
COOKIES_MAX = 32
"""Maximum number of a login's cookies that are read from one request."""
_VERSION = b"\x01"
_SALT_BYTES = 24
_NONCE = bytes(12)


def encode_base64url(data: bytes) -> str:
    """Returns unpadded base64url."""
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def find_cookies(header: str, prefix: str) -> list[tuple[str, str]]:
    """Returns the names and values of the cookies whose names start with `prefix`. Names may repeat."""
    pairs = (pair.strip().partition("=") for pair in header.split(";"))
    return [(name, value) for name, _, value in pairs if name.startswith(prefix)][:COOKIES_MAX]


def find_cookie_values(header: str, name: str) -> list[str]:
    """Returns the values of the cookies with this name. Cookies with other names do not count toward the limit."""
    pairs = (pair.strip().partition("=") for pair in header.split(";"))
    return [value for each, _, value in pairs if each == name][:COOKIES_MAX]


class CookieCipher:
    """Encrypts cookie values with AES-256-GCM. A value is a version byte, a random salt and the ciphertext.

    Each value has its own key, derived from the salt. Anonymous clients can request any number of cookies, so random
    96-bit nonces under one key could repeat.
    """

    def __init__(self, keys: Sequence[bytes], context: bytes, random: Randomness) -> None:
        """Creates a cipher whose values are valid only for `context`. The first key encrypts; any key decrypts."""
        self._keys = [hmac.digest(key, b"orrery login cookie\0" + context, "sha256") for key in keys]
        self._random = random

    def seal(self, name: str, plaintext: bytes) -> str:
        """Returns the encrypted value of the cookie `name`."""
        header = _VERSION + self._random.bytes(_SALT_BYTES)
        cipher = AESGCM(hmac.digest(self._keys[0], header, "sha256"))
        return encode_base64url(header + cipher.encrypt(_NONCE, plaintext, name.encode()))

    def open(self, name: str, value: str, bytes_max: int = COOKIE_BYTES_MAX) -> bytes | None:
        """Returns the plaintext, or None unless `seal` produced the value for this name."""
        try:
            data = decode_base64url(value) if len(value) <= bytes_max else b""
        except ValueError:
            return None
        header = data[: 1 + _SALT_BYTES]
        ciphertext = data[1 + _SALT_BYTES :]
        for key in self._keys:
            try:
                return AESGCM(hmac.digest(key, header, "sha256")).decrypt(_NONCE, ciphertext, name.encode())
            except InvalidTag:
                continue
        return None
