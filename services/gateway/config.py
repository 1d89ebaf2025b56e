"""The gateway's configuration, in addition to the settings of all services."""

from ipaddress import ip_network
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from cluster.discovery.config import DiscoverySection
from cluster.service.config import ServiceConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from net.http.message import HttpLimits
from runtime.loopback import is_loopback
from services.gateway.spec import SPEC


class GatewaySection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[gateway]` section of the configuration file."""

    listen: str = SPEC.default_address("client")
    """host:port on which the gateway accepts clients."""
    shares_port: bool = False
    """Allows other processes on this machine that also set this to listen on the same address."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Empty: same as `listen`."""
    routes_file: str = ""
    """The TOML route file, which is reloaded when it changes. Empty: the default routes, which expose each of the
    cluster's HTTP APIs under its service name.
    """
    console: str = ""
    """URL of the cluster's console, the target of the default route /console. Empty: no console."""
    api_keys_file: str = ""
    """The file managed by `orrery gateway keys`, which is reloaded when it changes. Each route sets whether it accepts
    API keys.
    """
    sites_dir: str = ""
    """The directory in which `orrery gateway apps add --static` links the directories that it publishes. `orrery up`
    sets it. Empty: only the route file can have static routes.
    """
    private_paths: tuple[str, ...] = ()
    """Files and directories that no static route serves. `orrery up` lists the cluster's own secrets and data."""
    access_log: str = ""
    """File that receives one JSON line per request. It can be rotated at any time. Empty: no access log."""
    request_ids: bool = True
    """Adds X-Request-Id to upstream requests, responses and the access log. Requests without a well-formed ID get a new
    UUIDv7. If false, the header passes through unchanged.
    """
    trace_sample_ratio: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """Fraction of the requests without a `traceparent` header for which the gateway starts a trace, if the telemetry
    service is running. Requests with the header follow its sampled flag.
    """
    kv_peers: tuple[str, ...] = ()
    """host:port of the peer ports of all kv members, through which gateway processes share rate limits. Empty: each
    process enforces the full limit independently.
    """
    trusted_proxies: tuple[str, ...] = ()
    """Networks whose X-Forwarded-* and Forwarded headers are trusted. Any host in them can impersonate any client."""
    connections_max: Annotated[int, Meta(ge=1, le=1 << 20)] = 16_384
    """Maximum number of client connections, capped at half of the open file limit. At the limit, idle connections are
    closed to admit new ones.
    """
    header_bytes_max: Annotated[int, Meta(ge=1024, le=1 << 20)] = 32 * 1024
    """Maximum size of a request head in bytes. Larger ones receive 431."""
    body_bytes_max: Annotated[int, Meta(ge=0, le=1 << 62)] = 5 << 40
    """Maximum size of a request body in bytes. Bodies are streamed. Larger ones receive 413."""
    receive_ms: Annotated[int, Meta(ge=100, le=3_600_000)] = 30_000
    """Timeout in milliseconds for a request head, and for pauses within its body. Exceeding it returns 408."""
    idle_ms: Annotated[int, Meta(ge=100, le=3_600_000)] = 120_000
    """Timeout in milliseconds for an idle connection between requests."""
    cache_bytes: Annotated[int, Meta(ge=0, le=1 << 40)] = 64 << 20
    """Memory in bytes for the responses of routes with `cache`."""
    cache_eviction: Literal["lfu", "lru"] = "lfu"
    """Cache eviction policy. lru: evicts the least recently used response. lfu: the same, but admits a response only if
    its URL is requested more often than the one it would evict.
    """
    late_ms_max: Annotated[int, Meta(ge=0, le=60_000)] = 250
    """Load-shedding threshold. If requests wait longer than this many milliseconds for the process throughout one
    second, some are rejected immediately with 503. 0 disables load shedding.
    """
    drain_ms: Annotated[int, Meta(ge=0, le=9000)] = 5000
    """Milliseconds that in-flight requests have to finish at shutdown."""
    loopback_proxy: bool = False
    """Whether clients on this machine can use the gateway as a forward proxy for servers on loopback addresses. Only
    the option `--http` of `orrery run` and `orrery explore` should set it.
    """
    cluster_ports: tuple[int, ...] = ()
    """The ports of Orrery's own services, whose requests `loopback_proxy` neither logs nor gives faults."""

    def __post_init__(self) -> None:
        for address in (self.listen, *self.kv_peers):
            split_address(address)
        for network in self.trusted_proxies:
            ip_network(network)
        host, _ = split_address(self.listen)
        is_for_this_machine = is_loopback(host) and not self.trusted_proxies
        if self.loopback_proxy and not is_for_this_machine:
            raise ValueError("loopback_proxy needs a loopback address in listen, and no trusted_proxies")

    def limits(self) -> HttpLimits:
        return HttpLimits(
            target_bytes_max=self.header_bytes_max,
            header_bytes_max=self.header_bytes_max,
            body_bytes_max=self.body_bytes_max,
            receive_s_max=self.receive_ms / 1000,
            idle_s_max=self.idle_ms / 1000,
            connections_max=self.connections_max,
        )


class GatewayConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    """The configuration of a gateway process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "gateway-1"
    admin: AdminSection = AdminSection("127.0.0.1:8082")
    gateway: GatewaySection = GatewaySection()
    discovery: DiscoverySection = DiscoverySection()

    @property
    def appends_default_routes(self) -> bool:
        """Whether the default routes are appended to a route file that has no explicit setting for them.

        The default routes have no authentication, so they require a registry, and clients that could reach the services
        directly: on this machine, or with a certificate.
        """
        host, _ = split_address(self.gateway.listen)
        is_for_this_machine = is_loopback(host) and not self.gateway.trusted_proxies
        has_registry = bool(self.discovery.registry or self.membership.listen)
        return has_registry and (is_for_this_machine or self.tls.client_certificates == "required")
