"""The credentials other than the root key that act as root in a cluster without users."""

from typing import NamedTuple

from cluster.users import tokens
from cluster.users.sessions import derive_session, verify_session
from net.s3.signature import Credentials
from runtime import Clock


class RootSession(NamedTuple):
    """A session of root. It has all of root's permissions, because roles exist only in a cluster with users."""

    secret: str
    claims: tokens.Claims
    """The session's name, role and expiry."""


class RootAccess:
    """Issues and verifies root's sessions. All processes with the same root secret key accept the same sessions."""

    def __init__(self, root_secret: str, clock: Clock, *, accepts_any_credentials: bool) -> None:
        self.clock = clock
        self.accepts_any_credentials = accepts_any_credentials
        """Whether signatures are not verified."""
        # Anyone can get a session while signatures are not verified, so it must end when they are verified again.
        purpose = "unverified root sessions" if accepts_any_credentials else "root sessions"
        self._key = tokens.derive_secret(root_secret.encode(), purpose).encode()
        assert root_secret or accepts_any_credentials, "anyone could derive sessions from an empty secret"

    def issue_session(self, name: str, role: str, expires_s: int) -> Credentials:
        """Returns the credentials of a new session. `role` is empty for GetSessionToken."""
        return derive_session(self._key, tokens.encode_claims(tokens.Claims(name, "", 0, expires_s, "", role)))

    def find_session(self, key_id: str, session_token: str) -> RootSession | None:
        """Returns the session of an access key, or None if it is unknown or has expired."""
        if not session_token or (found := verify_session([self._key], key_id, session_token)) is None:
            return None
        claims = tokens.decode_claims(session_token)
        return RootSession(found[1], claims) if claims.expires_s > self.clock.wall_s() else None

    def find_unverified_session(self, authorization: str, session_token: str) -> RootSession | None:
        """Returns the session that an Authorization header names, without verifying the signature."""
        return self.find_session(authorization.partition("Credential=")[2].partition("/")[0], session_token)
