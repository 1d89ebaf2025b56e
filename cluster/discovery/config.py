"""The section `[discovery]` of a service's configuration, and the sources that it describes."""

from collections.abc import Callable, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.discovery.registry import InstanceFilter, RegistrySource
from cluster.discovery.source import CompositeSource, EndpointSource, StaticSource
from net.http.address import check_address
from runtime import Clock, Net, Randomness

KV_SERVICE = "kv"
"""The name under which kv members register.

The registry depends on kv. A client that kept only the registry's last response could be left with a single member and
lose kv when that member fails, so the configured addresses are always kept.
"""


class DiscoverySection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [discovery] configuration section."""

    registry: Annotated[tuple[str, ...], Meta(max_length=64)] = ()
    """host:port addresses of the registry's processes, used to discover other services. If empty, only the addresses in
    this configuration are used, and a process that changes its address is not found. Leave it empty for the registry
    itself, which depends on kv.
    """

    def __post_init__(self) -> None:
        for address in self.registry:
            check_address(address)


def service_source(
    section: DiscoverySection,
    service: str,
    addresses: Sequence[str] = (),
    *,
    net: Net,
    random: Randomness,
    clock: Clock,
    tags: Sequence[str] = (),
    registries: Callable[[], Sequence[str]] | None = None,
    accepts: InstanceFilter | None = None,
) -> EndpointSource:
    """Returns the endpoint source of a service: the registry if there is one, with `addresses` as the fallback.

    `registries` returns the registry processes that the membership knows. Raises ValueError for a malformed address, or
    if there is neither an address nor a registry.
    """
    if not section.registry and registries is None:
        if not addresses:
            raise ValueError(f"{service} has no addresses, and no registry is configured")
        return StaticSource(addresses)

    def registry_addresses() -> Sequence[str]:
        if registries is None:
            return tuple(section.registry)
        return (*section.registry, *registries())

    registry = RegistrySource(
        registry_addresses, service, net=net, random=random, clock=clock, tags=tags, accepts=accepts
    )
    if not addresses:
        return registry
    return CompositeSource(StaticSource(addresses), registry, keeps_fallback=service == KV_SERVICE)
