from collections.abc import Iterable

import pytest

from cluster.discovery import (
    CompositeSource,
    Endpoint,
    EndpointHealth,
    EndpointSet,
    EndpointSource,
    StaticSource,
    as_endpoint_source,
    watch,
)


class RecordingSource(EndpointSource):
    """A source that records when it is started and stopped."""

    def __init__(self) -> None:
        super().__init__()
        self.steps: list[str] = []

    def _start(self) -> None:
        self.steps.append("start")

    async def _stop(self) -> None:
        self.steps.append("stop")


def endpoint_set(addresses: Iterable[str]) -> EndpointSet:
    return StaticSource(addresses).current


async def test_source_runs_only_while_subscribed_and_keeps_endpoints() -> None:
    source = RecordingSource()
    one = source.subscribe(lambda _: None)
    two = source.subscribe(lambda _: None)
    assert source.steps == ["start"]
    source.publish(endpoint_set(["a:1"]))
    await one.close()
    await one.close()
    assert source.steps == ["start"]
    await two.close()
    assert source.steps == ["start", "stop"]
    assert source.current.addresses == ("a:1",)
    await source.subscribe(lambda _: None).close()
    assert source.steps == ["start", "stop", "start", "stop"]


async def test_only_changes_are_sent_to_active_subscribers() -> None:
    source = RecordingSource()
    heard: list[tuple[str, ...]] = []

    async def leave() -> None:
        await last.close()

    first = source.subscribe(lambda endpoints: heard.append(endpoints.addresses))
    last = source.subscribe(lambda endpoints: heard.append(("last", *endpoints.addresses)))
    for addresses in (["a:1"], ["a:1"], ["b:1", "a:1"]):
        source.publish(endpoint_set(addresses))
    await leave()
    source.publish(endpoint_set([]))
    assert heard == [("a:1",), ("last", "a:1"), ("a:1", "b:1"), ("last", "a:1", "b:1"), ()]
    await first.close()


async def test_watch_starts_with_current_set() -> None:
    source = StaticSource(["a:1"])
    sets = watch(source)
    assert (await anext(sets)).addresses == ("a:1",)
    source.replace(["b:1"])
    source.replace(["c:1"])
    assert (await anext(sets)).addresses == ("c:1",)
    await sets.aclose()  # type: ignore[attr-defined]  # an async generator


def current_addresses(source: EndpointSource) -> tuple[str, ...]:
    return source.current.addresses


async def test_static_source_accepts_addresses_and_endpoints() -> None:
    source = StaticSource(["b:1", Endpoint("a:1", weight=3), "b:1"])
    assert current_addresses(source) == ("a:1", "b:1")
    assert source.current.endpoints[0].weight == 3
    source.replace(["c:1"])
    assert current_addresses(source) == ("c:1",)
    assert as_endpoint_source(source) is source
    assert as_endpoint_source(["d:1"]).current.addresses == ("d:1",)


@pytest.mark.parametrize("bad", ["", "a", "a:1,b:1", "a:99999"])
def test_invalid_address_is_rejected_without_effect(bad: str) -> None:
    with pytest.raises(ValueError):
        StaticSource([bad])
    source = StaticSource(["a:1"])
    with pytest.raises(ValueError):
        source.replace(["b:1", bad])
    assert current_addresses(source) == ("a:1",)


class Registry(EndpointSource):
    """A source that has no endpoints until the test publishes some."""


def endpoints_with_health(*addresses: str, health: EndpointHealth = EndpointHealth.HEALTHY) -> EndpointSet:
    return EndpointSet.from_endpoints(Endpoint(address, health=health) for address in addresses)


async def test_fallback_is_used_while_primary_has_no_healthy_endpoint() -> None:
    fallback = StaticSource(["a:1", "b:1"])
    better = Registry()
    source = CompositeSource(fallback, better)
    heard: list[tuple[str, ...]] = []
    assert current_addresses(source) == ("a:1", "b:1")
    subscription = source.subscribe(lambda endpoints: heard.append(endpoints.addresses))
    better.publish(endpoints_with_health("c:1"))
    fallback.replace(["d:1"])
    better.publish(endpoints_with_health("c:1", health=EndpointHealth.UNHEALTHY))
    better.publish(endpoints_with_health("c:1", "e:1"))
    better.publish(endpoints_with_health())
    assert heard == [("c:1",), ("d:1",), ("c:1", "e:1"), ("d:1",)]
    await subscription.close()
    better.publish(endpoints_with_health("f:1"))
    assert len(heard) == 4
    # The next subscription picks up changes made while there were no subscribers, without a notification.
    await source.subscribe(lambda endpoints: heard.append(endpoints.addresses)).close()
    assert current_addresses(source) == ("f:1",)
    assert len(heard) == 4


async def test_keeps_fallback_merges_both_sources() -> None:
    fallback = StaticSource(["a:1", "b:1"])
    better = Registry()
    source = CompositeSource(fallback, better, keeps_fallback=True)
    subscription = source.subscribe(lambda _: None)
    better.publish(endpoints_with_health("b:1", "c:1"))
    assert current_addresses(source) == ("a:1", "b:1", "c:1")
    assert [endpoint.health for endpoint in source.current.endpoints] == [
        EndpointHealth.UNKNOWN,
        EndpointHealth.HEALTHY,
        EndpointHealth.HEALTHY,
    ]
    better.publish(endpoints_with_health())
    assert current_addresses(source) == ("a:1", "b:1")
    await subscription.close()


async def test_empty_fallback_uses_unhealthy_primary_endpoints() -> None:
    better = Registry()
    source = CompositeSource(StaticSource([]), better)
    subscription = source.subscribe(lambda _: None)
    assert current_addresses(source) == ()
    better.publish(endpoints_with_health("a:1", health=EndpointHealth.UNHEALTHY))
    # An unhealthy endpoint is better than none.
    assert current_addresses(source) == ("a:1",)
    await subscription.close()
