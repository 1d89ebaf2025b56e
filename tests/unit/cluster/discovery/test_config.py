import random

import msgspec
import pytest

from cluster.discovery import (
    CompositeSource,
    DiscoverySection,
    RegistrySource,
    StaticSource,
    service_source,
)
from runtime.config import ConfigError, load
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness

NET = EventLoopNet()
RANDOM = SeededRandomness(random.Random(1))
CLOCK = SystemClock()


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    discovery: DiscoverySection = DiscoverySection()


def test_discovery_section_loads_and_validates() -> None:
    assert load(Config, None, {}).discovery.registry == ()
    found = load(Config, '[discovery]\nregistry = ["a:1"]', {"ORRERY_DISCOVERY__REGISTRY": "b:1,c:2"})
    assert found.discovery.registry == ("b:1", "c:2")
    with pytest.raises(ConfigError, match="host:port"):
        load(Config, '[discovery]\nregistry = ["a"]', {})


def test_source_type_depends_on_configuration() -> None:
    alone = DiscoverySection()
    with_registry = DiscoverySection(registry=("r:1", "r:2"))
    plain = service_source(alone, "kv", ["a:1"], net=NET, random=RANDOM, clock=CLOCK)
    assert isinstance(plain, StaticSource)
    followed = service_source(with_registry, "kv", ["a:1", "b:1"], net=NET, random=RANDOM, clock=CLOCK)
    assert isinstance(followed, CompositeSource)
    assert followed.current.addresses == ("a:1", "b:1")
    lock = service_source(with_registry, "lock", net=NET, random=RANDOM, clock=CLOCK)
    assert isinstance(lock, RegistrySource)
    assert lock.service == "lock"
    found = service_source(alone, "kv", ["a:1"], net=NET, random=RANDOM, clock=CLOCK, registries=lambda: ["r:9"])
    assert isinstance(found, CompositeSource)
    with pytest.raises(ValueError, match="lock has no addresses"):
        service_source(alone, "lock", net=NET, random=RANDOM, clock=CLOCK)
