"""The authentication state and the cached authorization decisions of one Kafka connection.

| state | accepted requests | next state |
|---|---|---|
| INITIAL | ApiVersions and SaslHandshake; all others with a certificate or as `anonymous` | TOKENS, REQUESTS |
| TOKENS | SASL messages without Kafka's headers, after SaslHandshake v0 | AUTHENTICATED, FAILED |
| REQUESTS | SaslAuthenticate, after SaslHandshake v1 | AUTHENTICATED, FAILED |
| AUTHENTICATED | all, until the credentials are revoked | |
| FAILED | none | |
"""

import asyncio
from enum import Enum, auto
from typing import cast

from cluster.stream.codec import ClientConnection
from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.logins import LoginThrottled, PasswordLogins
from cluster.users.passwords import ScramExchange
from cluster.users.policy import Policy
from net.security.tls import peer_common_name
from services.broker.api.client_requests import KafkaClientRequest
from services.broker.api.frames import FrameReader
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode
from services.broker.security.operations import CLUSTER, TOPIC, Operation, compile_operations
from services.broker.wire.messages.connection import (
    TOKEN_USER,
    ApiVersionsRequest,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)

LOGIN_S_MAX = 10.0
"""Maximum seconds between the start of a connection and the end of its login."""
DECISIONS_MAX = 4096
"""Maximum cached decisions per connection."""
CACHED_NAME_LENGTH_MAX = 256
MECHANISMS = {"PLAIN": "", "SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
"""The SASL mechanisms, with the hash function of each SCRAM variant."""

_LOGIN_KEYS = frozenset(
    request.api.key for request in (ApiVersionsRequest, SaslHandshakeRequest, SaslAuthenticateRequest)
)
_EMPTY_POLICY = Policy(())


class _State(Enum):
    INITIAL = auto()
    TOKENS = auto()
    REQUESTS = auto()
    AUTHENTICATED = auto()
    FAILED = auto()


class ClientSession:
    """The identity and permissions of one connection. It closes the connection when its credentials are revoked."""

    request: KafkaClientRequest
    """The request that is being authorized. A connection starts its next request only after the checks of this one."""

    def __init__(
        self,
        access: AccessControl,
        logins: PasswordLogins,
        connection: ClientConnection,
        reader: FrameReader,
    ) -> None:
        self._access = access
        self._logins = logins
        self._connection = connection
        self._reader = reader
        address = connection.transport.get_extra_info("peername")
        self._peer = f"{address[0]}:{address[1]}" if isinstance(address, tuple) else ""
        self._state = _State.INITIAL
        self._algorithm = ""
        """The hash function of the selected SCRAM mechanism, or an empty string for PLAIN."""
        self._scram: ScramExchange | None = None
        """The SCRAM exchange between its first and its final message."""
        self._compiled_policy: Policy | None = None
        """The policy from which `_operations` and `_decisions` were derived."""
        self._operations = _EMPTY_POLICY
        self._decisions: dict[tuple[Operation, str, str | None], bool] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.expects_token = False
        """Whether the next frame is a SASL message without a request header."""
        self.principal = self._certificate_owner(connection.transport) or access.anonymous
        self._is_admitted = self._has_access()
        """Whether the connection may send requests other than those of a login."""
        reader.limit_to_login(is_limited=not self._is_admitted)
        if not self._is_admitted:
            self._timer = asyncio.get_running_loop().call_later(LOGIN_S_MAX, connection.abort)
        self._unsubscribe = access.subscribe(self._close_if_revoked)

    @property
    def user_name(self) -> str:
        return self.principal.name

    def close(self) -> None:
        """Releases the timer and the subscription of a closed connection."""
        self._unsubscribe()
        if self._timer is not None:
            self._timer.cancel()

    def _certificate_owner(self, transport: asyncio.BaseTransport) -> Principal | None:
        name = peer_common_name(transport)
        return self._access.find_certificate(name) if name else None

    def _has_access(self) -> bool:
        policy = self.principal.policy
        if policy is None:
            return False
        is_anonymous = self.principal is self._access.anonymous
        return not is_anonymous or bool(policy.grants)

    def _close_if_revoked(self) -> None:
        if self._is_admitted and not self._has_access():
            self._connection.abort()

    def start_request(self, request: KafkaClientRequest, api_key: int) -> None:
        """Sets the user of the connection's next request. The requests of a login have none until it succeeds."""
        self.request = request
        if self.principal is not self._access.anonymous or api_key not in _LOGIN_KEYS:
            request.identify(self.principal)

    def admits(self, api_key: int) -> bool:
        """Returns whether the connection may send a request of this API. If not, aborts it."""
        if self._is_admitted:
            if self.principal.policy is not None:
                return True
        elif api_key in _LOGIN_KEYS and self._state is not _State.FAILED:
            return True
        self.request.deny(f"Kafka API {api_key} without a login")
        self._connection.abort()
        return False

    # Authentication

    def handshake(self, mechanism: str, version: int) -> ErrorCode:
        """Selects the SASL mechanism."""
        if self._state is not _State.INITIAL:
            self._fail()
            return ErrorCode.ILLEGAL_SASL_STATE
        if mechanism not in MECHANISMS:
            self._fail()
            return ErrorCode.UNSUPPORTED_SASL_MECHANISM
        self._algorithm = MECHANISMS[mechanism]
        self.expects_token = version == 0
        self._state = _State.TOKENS if self.expects_token else _State.REQUESTS
        return ErrorCode.NONE

    async def exchange(self, message: bytes) -> SaslAuthenticateResponse:
        """Processes one SASL message. The connection closes after a response with an error."""
        if self._state not in (_State.TOKENS, _State.REQUESTS):
            self._fail()
            return SaslAuthenticateResponse(ErrorCode.ILLEGAL_SASL_STATE, "SaslHandshake must precede this request.")
        try:
            if not self._algorithm:
                principal = await self._verify_plain(message)
                response = b""
            elif self._scram is None:
                self._scram = self._logins.start_scram(self._algorithm, message, self._peer)
                return SaslAuthenticateResponse(auth_bytes=self._scram.challenge)
            else:
                principal, response = await self._logins.finish_scram(self._scram, message, self._peer)
        except LoginFailed as error:
            self.request.denial = str(error)  # The audit log already has the failed login.
            self._fail()
            if isinstance(error, LoginThrottled) or self._access.directory is None:
                self._connection.abort()  # Clients retry after a disconnect, but not after an authentication error.
            return SaslAuthenticateResponse(ErrorCode.SASL_AUTHENTICATION_FAILED, "Invalid user name or password.")
        self.principal = principal
        self.request.identify(principal)
        self._state = _State.AUTHENTICATED
        self._scram = None
        self._is_admitted = True
        self.expects_token = False
        self._reader.limit_to_login(is_limited=False)
        if self._timer is not None:
            self._timer.cancel()
        return SaslAuthenticateResponse(auth_bytes=response)

    async def _verify_plain(self, message: bytes) -> Principal:
        """Verifies a PLAIN message (RFC 4616). Raises LoginFailed."""
        try:
            identity, encoded_name, password = message.split(b"\0", 2)
            name = encoded_name.decode()
        except ValueError:
            raise self._access.failure("", self._peer, "PLAIN") from None
        if identity not in (b"", encoded_name):
            raise self._access.failure(name, self._peer, "PLAIN")
        if name == TOKEN_USER:
            return self._access.authenticate_token(password.decode("latin-1"), self._peer)
        return await self._logins.login(name, password, self._peer)

    def _fail(self) -> None:
        self._state = _State.FAILED
        self._is_admitted = False
        self.expects_token = False
        self._connection.close_gracefully()

    # Authorization

    def allows(self, operation: Operation, kind: str, name: str | None = None) -> bool:
        """Returns whether the client may perform an operation on a resource, or (None) on all of its type."""
        if self.principal.policy is not self._compiled_policy:
            self._compile()
        decision = self._decisions.get((operation, kind, name))
        if decision is None:
            decision = self._operations.allows(operation.name.lower(), name, kind)
            if len(self._decisions) >= DECISIONS_MAX:
                self._decisions.clear()
            if name is None or len(name) <= CACHED_NAME_LENGTH_MAX:
                self._decisions[operation, kind, name] = decision
        return decision

    def authorize(self, operation: Operation, kind: str, name: str | None = None) -> bool:
        """Returns the result of `allows`, and reports a denial to the pipeline."""
        if self.allows(operation, kind, name):
            return True
        detail = f"{operation.name.lower()} {kind}"
        if name is not None:
            detail += f" {name[:CACHED_NAME_LENGTH_MAX]!r}"
        self.request.deny_once(detail)
        return False

    def may_fetch(self, topic: str) -> bool:
        """Authorizes reading a topic's records."""
        return self.authorize(Operation.READ, TOPIC, topic)

    def may_describe(self, topic: str) -> bool:
        """Returns whether the client may learn of a topic."""
        return self.allows(Operation.DESCRIBE, TOPIC, topic)

    def authorize_describe(self, topic: str) -> bool:
        """Authorizes describing a topic that the request names."""
        return self.authorize(Operation.DESCRIBE, TOPIC, topic)

    def may_auto_create(self, topic: str) -> bool:
        """Authorizes the creation of a topic by a Metadata request."""
        return self.may_describe(topic) and self.authorize(Operation.CREATE, TOPIC, topic)

    def may_produce_idempotently(self) -> bool:
        """Authorizes a producer ID, which needs write access to some topic or the cluster operation (KIP-679)."""
        if self.principal.policy is not self._compiled_policy:
            self._compile()
        # A range that the client may write begins at the start of an allowance or at the end of a denial.
        starts = (grant.end if grant.deny else grant.start for grant in self._operations.grants)
        if any(self._operations.allows("write", start, TOPIC) for start in starts):
            return True
        return self.authorize(Operation.IDEMPOTENT_WRITE, CLUSTER)

    def authorized_operations(self, supported: int, kind: str, name: str | None = None) -> int:
        """Returns the bits of `supported` whose operations the client may perform. A negative value is unchanged."""
        if supported < 0:
            return supported
        authorized = 0
        for operation in Operation:
            bit = 1 << operation
            if supported & bit and self.allows(operation, kind, name):
                authorized |= bit
        return authorized

    def _compile(self) -> None:
        policy = self.principal.policy
        self._compiled_policy = policy
        self._operations = _EMPTY_POLICY if policy is None else compile_operations(policy)
        self._decisions.clear()


def session_of(call: RequestContext) -> ClientSession:
    """Returns the session of a request in a cluster with users."""
    assert call.session is not None, "every connection has a session in a cluster with users"
    return cast("ClientSession", call.session)


class SaslApi:
    """Handles SaslHandshake and SaslAuthenticate."""

    async def handshake(self, request: SaslHandshakeRequest, call: RequestContext) -> SaslHandshakeResponse:
        return SaslHandshakeResponse(session_of(call).handshake(request.mechanism, call.version), list(MECHANISMS))

    async def authenticate(self, request: SaslAuthenticateRequest, call: RequestContext) -> SaslAuthenticateResponse:
        return await session_of(call).exchange(bytes(request.auth_bytes))
