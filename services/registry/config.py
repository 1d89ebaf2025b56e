"""The configuration of a registry process."""

from ipaddress import ip_network
from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.service.config import ServiceConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from net.security.egress_filter import NETWORKS_DENIED
from services.registry.checks.options import CheckOptions
from services.registry.checks.preservation import FailureBudget
from services.registry.checks.results import FlapDamping
from services.registry.dns.config import DnsSection
from services.registry.interface import InvalidRequest
from services.registry.spec import SPEC
from services.registry.validation import validate_address, validate_node_name


class RegistrySection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[registry]` configuration section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to serve clients. gRPC and Consul's HTTP API share this port."""
    advertise: str = ""
    """host:port at which remote clients reach `listen`. Empty: the same as `listen`."""
    kv_peers: Annotated[tuple[str, ...], Meta(min_length=1)] = ("127.0.0.1:2380",)
    """host:port of the peer ports of all kv members. The registry's data is stored apart from the user keys, which the
    client ports serve. If only one member is listed and it fails, registrations fail; reads are still served.
    """
    kv: tuple[str, ...] = ()
    """host:port of kv's client ports, from which the peer ports are discovered. Prefer `kv_peers`, which
    needs no discovery at startup.
    """
    kv_timeout_ms: Annotated[int, Meta(ge=500, le=60_000)] = 7000
    """Timeout in milliseconds for a request to kv, across all members, before the client gets an error. If it is
    shorter than a kv election, clients see every leader change.
    """
    shared_node: str = "orrery"
    """The name of the node for instances that are registered without one. This node never fails. The name must be the
    same in all processes, or a client that registers at one cannot send heartbeats to another. After a change,
    existing instances keep the old name, so their clients must register again.
    """
    shared_address: str = ""
    """The address of instances that are registered without a node or an address. Empty: the host of `advertise`. The
    first process that needs it sets it for all.
    """
    process_ttl_s: Annotated[int, Meta(ge=2, le=300)] = 10
    """Seconds without a lease renewal in kv after which other processes take over this one's checks. If it is shorter
    than a kv election, every leader change moves all checks.
    """
    watchers_max: Annotated[int, Meta(ge=1, le=1_000_000)] = 10_000
    """Maximum number of watch streams per process."""
    waiting_max: Annotated[int, Meta(ge=1, le=1_000_000)] = 20_000
    """Maximum number of waiting gRPC blocking queries per process."""
    http_waiting_max: Annotated[int, Meta(ge=1, le=1_000_000)] = 4096
    """Maximum number of waiting HTTP blocking queries per process."""
    allowed_origins: tuple[str, ...] = ()
    """Origins of web pages that may use the HTTP API, such as https://console.example. `*` gives read and write access
    to any page in any browser that can reach this process.
    """
    drain_ms: Annotated[int, Meta(ge=0, le=9000)] = 2000
    """Milliseconds that running calls get to finish when the process stops."""

    def __post_init__(self) -> None:
        for address in (self.listen, *self.kv_peers, *self.kv):
            split_address(address)
        try:
            validate_node_name("shared_node", self.shared_node)
            if self.shared_address:
                validate_address("shared_address", self.shared_address)
        except InvalidRequest as error:
            raise ValueError(str(error)) from error


class ChecksSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[checks]` section of the configuration file."""

    flap_half_life_ms: Annotated[int, Meta(ge=1000, le=3_600_000)] = 60_000
    """Half-life in milliseconds of the flap penalty. A longer half-life holds a flapping check critical for longer."""
    flap_suppress: Annotated[float, Meta(gt=1.0, le=1000.0)] = 4.0
    """The flap penalty at which a recovered check is held critical. Each transition to critical adds 1. If it is too
    low, an ordinary restart removes an instance for minutes.
    """
    preserve_share: Annotated[float, Meta(gt=0, le=1)] = FailureBudget().share_max
    """The fraction of a process's checks that may become critical through timeouts within a minute. Beyond it, the
    process assumes that it is partitioned and delays further transitions for that minute. 1 disables self-preservation.
    """
    preserve_count_min: Annotated[int, Meta(ge=1, le=100_000)] = FailureBudget().count_min
    """The number of transitions to critical per minute that are always accepted, however few checks there are."""
    probes_max: Annotated[int, Meta(ge=1, le=10_000)] = 256
    """Maximum number of concurrent probes. Each uses a connection. If it is too low, probes run late."""
    node_deregister_after_s: Annotated[int, Meta(ge=0, le=366 * 24 * 3600)] = 72 * 3600
    """Seconds after which a failed node and its instances are deregistered. 0: never."""
    probe_ca_file: str = ""
    """The file of CA certificates that TLS probes trust. If empty, probes use the system's trust store."""

    networks_denied: Annotated[tuple[str, ...], Meta(max_length=256)] = tuple(map(str, NETWORKS_DENIED))
    """Networks that probes must not reach. The default covers cloud metadata services, which give credentials to any
    process on this machine.
    """

    def __post_init__(self) -> None:
        self.options()

    def options(self) -> CheckOptions:
        """Returns the options for `CheckRunner`. Raises ValueError."""
        return CheckOptions(
            networks_denied=tuple(map(ip_network, self.networks_denied)),
            damping=FlapDamping(half_life_ms=self.flap_half_life_ms, suppress=self.flap_suppress),
            allowance=FailureBudget(share_max=self.preserve_share, count_min=self.preserve_count_min),
            probes_max=self.probes_max,
            node_deregister_after_s=float(self.node_deregister_after_s),
            probe_ca_file=self.probe_ca_file,
        )


class RegistryConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    """The configuration of a registry process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "registry-1"
    admin: AdminSection = AdminSection("127.0.0.1:8501")
    registry: RegistrySection = RegistrySection()
    dns: DnsSection = DnsSection()
    checks: ChecksSection = ChecksSection()

    @property
    def endpoints(self) -> dict[str, str]:
        dns = {"dns": self.dns.listen[0]} if self.dns.listen else {}
        return self.endpoints_of("client") | dns
