"""Restricts a route to certain client networks."""

from functools import lru_cache
from ipaddress import ip_address, ip_network

import msgspec

from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse


class NetworkOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The client networks that may use a route (`networks`). Clients from other networks receive 403."""

    allow: tuple[str, ...] = ()
    """Allowed networks, such as `10.0.0.0/8`. Empty: all are allowed."""
    deny: tuple[str, ...] = ()
    """Denied networks, which take precedence over `allow`."""

    def __post_init__(self) -> None:
        for network in (*self.allow, *self.deny):
            ip_network(network)


class NetworkFilter(Filter):
    """A `Filter` that checks the client's address for one route."""

    def __init__(self, options: NetworkOptions) -> None:
        self._allowed = [ip_network(network) for network in options.allow]
        self._denied = [ip_network(network) for network in options.deny]
        self._is_allowed_cached = lru_cache(maxsize=4096)(self._is_allowed)

    def on_request(self, exchange: Exchange) -> GatewayResponse | None:
        address = exchange.original_client.address
        if self._is_allowed_cached(address):
            return None
        return GatewayResponse(403, f"this route is not allowed for {address or 'unknown clients'}")

    def _is_allowed(self, address: str) -> bool:
        if not address:
            return False
        found = ip_address(address)
        if any(found in network for network in self._denied):
            return False
        return not self._allowed or any(found in network for network in self._allowed)
