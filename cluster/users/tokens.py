"""Tokens that are derived from the cluster key or signed with it, so that verifying them needs no stored record."""

import hmac
import json
from base64 import b64decode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from pathlib import Path  # noqa: TID251 - only commands read the key file
from typing import NamedTuple

ROOT = "root"
INTERNAL = "orrery-internal"
"""The names of the operator and of the cluster's own processes. Both have all permissions."""
FAULTS = "faults"
"""The name from which the token of the fault API is derived. It is not a user, and no other API accepts the token."""
SIGNED_PREFIX = "ors_"
CLUSTER_PREFIX = "ork_"
TOKEN_PREFIXES = ("ort_", SIGNED_PREFIX, CLUSTER_PREFIX)
"""The prefixes of stored, signed and cluster tokens."""


def derive_secret(key: bytes, purpose: str) -> str:
    """Returns a secret for one purpose. It does not reveal the cluster key."""
    return hmac.digest(key, f"orrery users: {purpose}".encode(errors="replace"), "sha256").hex()


def cluster_token(key: bytes, name: str) -> str:
    """Returns the token of ROOT, INTERNAL or FAULTS."""
    return f"{CLUSTER_PREFIX}{derive_secret(key, f'token of {name}')}"


def read_root_token(keys_file: str) -> str:
    """Returns the operator's token for a cluster key file, or an empty string if there is no such file."""
    return read_cluster_token(keys_file, ROOT)


def read_cluster_token(keys_file: str, name: str) -> str:
    """Returns the `cluster_token` for a cluster key file, or an empty string if there is no such file."""
    if not keys_file or not Path(keys_file).exists():
        return ""
    for raw_line in Path(keys_file).read_text(encoding="utf-8").splitlines():
        line = raw_line.strip()
        if line and not line.startswith("#"):
            return cluster_token(b64decode(line), name)
    return ""


class Claims(NamedTuple):
    """The content of a signed token."""

    name: str
    user_id: str
    generation: int
    expires_s: int
    audience: str
    """The only service that accepts the token. Empty means all services."""
    role: str = ""
    """The role to which an AssumeRole session is restricted, or an empty string."""


def sign_claims(key: bytes, claims: Claims) -> str:
    """Returns a signed token."""
    return sign_payload(key, encode_claims(claims))


def encode_claims(claims: Claims) -> str:
    """Returns the payload of a token."""
    return urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip("=")


def decode_claims(payload: str) -> Claims:
    """Returns the claims in a payload that the caller has authenticated."""
    return Claims(*json.loads(urlsafe_b64decode(payload + "==")))


def sign_payload(key: bytes, payload: str) -> str:
    """Returns the signed token for encoded claims."""
    return f"{SIGNED_PREFIX}{payload}.{derive_secret(key, f'claims {payload}')}"


def verify_claims(keys: Iterable[bytes], token: str) -> Claims | None:
    """Returns the claims of a token that one of `keys` has signed, or None. The caller checks the expiry."""
    if not token.isascii():  # `compare_digest` accepts only ASCII strings.
        return None
    payload, _, signature = token.removeprefix(SIGNED_PREFIX).partition(".")
    for key in keys:
        expected = derive_secret(key, f"claims {payload}")
        if hmac.compare_digest(expected, signature):
            return decode_claims(payload)
    return None
