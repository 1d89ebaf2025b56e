"""Temporary AWS credentials, which are derived from a key and their claims, so that no record is stored.

The session token holds the claims. The access key ID authenticates them, and the secret key signs requests.
"""

import hmac
from collections.abc import Iterable

from cluster.users.tokens import derive_secret
from net.s3.signature import Credentials

TOKEN_CHARACTERS_MAX = 4096


def derive_session(key: bytes, payload: str) -> Credentials:
    """Returns the credentials for encoded claims."""
    key_id = f"ASIA{derive_secret(key, f'session ID {payload}')[:32].upper()}"
    return Credentials(key_id, derive_secret(key, f"session secret {payload}")[:40], payload)


def verify_session(keys: Iterable[bytes], key_id: str, session_token: str) -> tuple[bytes, str] | None:
    """Returns the key that issued a session and the session's secret, or None. The caller checks the expiry."""
    if len(session_token) <= TOKEN_CHARACTERS_MAX:
        for key in keys:
            session = derive_session(key, session_token)
            if hmac.compare_digest(session.id.encode(), key_id.encode(errors="replace")):
                return key, session.secret
    return None
