"""Verifies the usual form of a signed request quickly: `POST /` with an Authorization header and `x-amz-date`.

All requests that a client signs within one second share everything except the header values and the body. A template
holds that shared part. It only accepts signatures: the caller repeats a failed check with `sigv4`, to report the error.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from hashlib import sha256
from hmac import compare_digest
from operator import itemgetter
from typing import Any

from cluster.aws import sigv4
from net.s3.signature import ALGORITHM, signing_key

SIGNATURE_CHARACTERS = 64
PREFIX_CHARACTERS_MAX = 1024
_BLOCK_BYTES = 64
_INNER_PAD = 0x36
_OUTER_PAD = 0x5C


class SignatureTemplate:
    """The parts of the signature calculation that depend only on the credential, the header names and the time."""

    def __init__(self, signed: sigv4.Signature, time: str, sent_s: int) -> None:
        names = signed.signed_names.split(";")
        self.access_key = signed.access_key
        self._scope = signed.scope
        self._sent_s = sent_s
        self._values: Callable[[Mapping[str, str]], tuple[str, ...]] = itemgetter(*names)
        self._format = "POST\n/\n\n" + "".join(f"{name}:%s\n" for name in names) + f"\n{signed.signed_names}\n"
        self._text_prefix = f"{ALGORITHM}\n{time}\n{signed.scope}\n".encode()
        self._secret: str | None = None
        self._inner: Any = None
        self._outer: Any = None

    def matches(self, secret: str, signature: str, headers: Mapping[str, str], body: bytes, now_s: float) -> bool:
        """Returns whether the signature is current and correct."""
        if secret is not self._secret:
            self._set_secret(secret)
        try:
            canonical = self._format % self._values(headers) + sha256(body).hexdigest()
        except KeyError:
            return False
        inner = self._inner.copy()
        outer = self._outer.copy()
        inner.update(sha256(canonical.encode()).hexdigest().encode())
        outer.update(inner.digest())
        is_current = abs(now_s - self._sent_s) <= sigv4.SKEW_S_MAX
        return is_current and signature.isascii() and compare_digest(outer.hexdigest(), signature)

    def _set_secret(self, secret: str) -> None:
        """Precomputes the two hash states of the HMAC (RFC 2104, section 4)."""
        key = signing_key(secret, self._scope).ljust(_BLOCK_BYTES, b"\0")
        self._inner = sha256(bytes(byte ^ _INNER_PAD for byte in key) + self._text_prefix)
        self._outer = sha256(bytes(byte ^ _OUTER_PAD for byte in key))
        self._secret = secret


@lru_cache(maxsize=1024)
def find_template(prefix: str, time: str) -> SignatureTemplate | None:
    """Returns the template for an Authorization header without its signature, or None if it has an unusual form."""
    sent_s = sigv4.parse_amz_date(time)
    if sent_s is None or not prefix.endswith("Signature=") or "%" in prefix or not prefix.isascii():
        return None
    try:
        signed = sigv4.parse_authorization(prefix)
    except sigv4.SignatureError:
        return None
    if time[:8] != signed.scope.date or not {"host", "x-amz-target"} <= set(signed.signed_names.split(";")):
        return None
    return SignatureTemplate(signed, time, sent_s)
