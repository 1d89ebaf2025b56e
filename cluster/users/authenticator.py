"""Identifies the clients of gRPC and HTTP ports by their token, password or certificate."""

from base64 import b64decode

from cluster.pipeline.caller import AccessDenied, Caller, DenialReason
from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.logins import LoginThrottled, PasswordLogins
from cluster.users.passwords import CREDENTIAL_BYTES_MAX


class Authenticator:
    """Verifies the value of an Authorization header or, without one, the name in a verified client certificate."""

    def __init__(self, access: AccessControl, logins: PasswordLogins) -> None:
        self.access = access
        self._logins = logins

    def find(self, authorization: str, client_name: str, peer: str) -> Principal | None:
        """Returns the client if its credentials are valid and need no password hashing, or None."""
        access = self.access
        if not authorization:
            return (access.find_certificate(client_name) if client_name else None) or access.anonymous
        scheme, _, rest = authorization.partition(" ")
        if not access.is_required:
            # Even an open service reserves some operations for the cluster key.
            principal = access.find_token(rest or scheme)
            return principal if principal is not None and principal.holds_cluster_key else access.anonymous
        if not rest or scheme.lower() == "bearer":
            return access.find_token(rest or scheme)
        basic = parse_basic(authorization)
        return None if basic is None else self._logins.find_cached(*basic, peer)

    async def authenticate(self, authorization: str, client_name: str, peer: str) -> Principal:
        """Returns the client, which is anonymous without credentials. Raises LoginFailed."""
        if (principal := self.find(authorization, client_name, peer)) is not None:
            return principal
        if (basic := parse_basic(authorization)) is None:
            raise self.access.failure("", peer, "token")
        return await self._logins.login(*basic, peer)

    async def identify(self, request: Caller, authorization: str, client_name: str) -> None:
        """Sets the principal of a request. Raises AccessDenied."""
        try:
            request.identify(await self.authenticate(authorization, client_name, request.connection))
        except LoginThrottled as error:
            raise AccessDenied(DenialReason.THROTTLED, message=str(error)) from None
        except LoginFailed as error:
            request.denial = str(error)
            raise AccessDenied(DenialReason.INVALID_CREDENTIALS) from None


def parse_basic(authorization: str) -> tuple[str, bytes] | None:
    """Returns the name and password of Basic credentials, or None if the header is anything else."""
    if authorization[:6].lower() != "basic " or len(authorization) > CREDENTIAL_BYTES_MAX:
        return None
    try:
        name, _, password = b64decode(authorization[6:].strip(), validate=True).partition(b":")
        return name.decode(), password
    except ValueError:
        return None
