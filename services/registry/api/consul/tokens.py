"""Authenticates the registry's HTTP clients as Consul does, and serves each from its own view of the catalogue."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from cluster.users.access import LoginFailed, Principal
from cluster.users.audit import DENIED
from cluster.users.logins import LoginThrottled
from net.http import Handler, Request, Response
from services.registry.api.consul.query import ConsulQuery
from structures.lru_cache import LruCache

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

CACHED_HANDLERS_MAX = 256
PUBLIC_PATHS = ("/", "/v1/status/leader")
_POLICY = (("x-consul-default-acl-policy", "deny"),)
_UNKNOWN_TOKEN = Response(403, b"ACL not found", headers=_POLICY)
_DENIED = Response(403, b"Permission denied", headers=_POLICY)


class TokenAuthenticator:
    """The registry's HTTP handler in a cluster with users."""

    def __init__(
        self, users: "ProcessUsers", unrestricted: Handler, restricted: Callable[[Principal], Handler]
    ) -> None:
        """Creates the handler. `restricted` returns a handler that enforces a client's grants."""
        self._users = users
        self._unrestricted = unrestricted
        self._restricted = restricted
        self._handlers: LruCache[Principal, Handler] = LruCache(CACHED_HANDLERS_MAX)

    async def __call__(self, request: Request) -> Response:
        access = self._users.access
        if request.path in PUBLIC_PATHS:
            return await self._unrestricted(request)
        # Writes are always checked, because only the cluster key may change the cluster's own services.
        was_required = access.is_required
        if not was_required and request.method == "GET":
            response = await self._unrestricted(request)
            # Authentication may have become required during a blocking query.
            return _DENIED if access.is_required else response
        token = ConsulQuery(request.query).get("token") or request.headers.get("x-consul-token", "")
        authorization = f"Bearer {token}" if token else request.headers.get("authorization", "")
        try:
            principal = await self._users.authenticator.authenticate(authorization, request.client_name, request.peer)
        except LoginThrottled as error:
            return Response(429, str(error).encode(), headers=(("retry-after", "2"),))
        except LoginFailed:
            return _UNKNOWN_TOKEN
        policy = principal.policy
        if policy is None or not policy.granted_actions:
            access.audit.record(DENIED, principal.name, request.peer, f"{request.method} {request.path}")
            return _DENIED
        if (handler := self._handlers.get(principal)) is None:
            self._handlers.put(principal, handler := self._restricted(principal))
        response = await handler(request)
        # The token may have been revoked during a blocking query.
        return _UNKNOWN_TOKEN if principal.policy is None and request.method == "GET" else response
