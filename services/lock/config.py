"""The lock service's settings, in addition to those common to all services."""

from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.discovery.config import DiscoverySection
from cluster.service.config import ServiceConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.lock.limits import QUEUE_MAX
from services.lock.spec import SPEC


class LockSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [lock] section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to listen for clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    kv: Annotated[tuple[str, ...], Meta(min_length=1)] = ("127.0.0.1:2379",)
    """Client addresses (host:port) of all kv members. If only one is listed, its failure loses all locks."""
    kv_timeout_ms: Annotated[int, Meta(ge=500, le=60_000)] = 5000
    """Total time to try a request on all kv members before the client gets an error. If it is shorter than a kv
    election, clients see errors on every kv leader change.
    """
    sessions_max: Annotated[int, Meta(ge=1, le=1_000_000)] = 20_000
    """Maximum sessions connected to this process. Each takes about 15 KB, plus 13 KB per pending acquisition."""
    observers_max: Annotated[int, Meta(ge=1, le=1_000_000)] = 10_000
    """Maximum election observers connected to this process."""
    waiters_max: Annotated[int, Meta(ge=1, le=QUEUE_MAX - 1)] = 4096
    """Maximum entries in one lock's queue. Each process that serves an entry keeps the entire queue in memory, at about
    500 bytes per entry.
    """
    drain_ms: Annotated[int, Meta(ge=0, le=9000)] = 2000
    """Milliseconds that clients have to move to another process when this one shuts down. After that their streams are
    closed, and they reconnect elsewhere.
    """

    def __post_init__(self) -> None:
        for address in (self.listen, *self.kv):
            split_address(address)


class LockConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    """The configuration of a lock process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "lock-1"
    admin: AdminSection = AdminSection("127.0.0.1:2391")
    lock: LockSection = LockSection()
    discovery: DiscoverySection = DiscoverySection()
