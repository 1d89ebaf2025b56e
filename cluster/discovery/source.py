"""Endpoint sources, which publish the current endpoint set of a service and every change to it.

`StaticSource` is a fixed list, `RegistrySource` (in `registry.py`) watches the registry, and `CompositeSource` combines
two sources. A source is active while it has subscribers. If its backend fails, it keeps the last set, because stale
addresses are better than none.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence

from net.http.address import check_address
from net.resilience.endpoints import UNKNOWN, Endpoint, EndpointHealth, EndpointSet
from runtime.tasks import report_task_failure

Listener = Callable[[EndpointSet], None]


async def watch(source: "EndpointSource") -> AsyncIterator[EndpointSet]:
    """Yields a source's endpoint set once known, then on each change. A slow reader gets only the latest."""
    changed = asyncio.Event()
    subscription = source.subscribe(lambda _: changed.set())
    last: EndpointSet | None = None
    try:
        while True:
            changed.clear()
            current = source.current
            if current.is_known and current != last:
                last = current
                yield current
            else:
                await changed.wait()
    finally:
        await subscription.close()


class EndpointSource:
    """Publishes the endpoints of one service to its subscribers. Subclasses start and stop the discovery."""

    def __init__(self, current: EndpointSet = UNKNOWN) -> None:
        self._current = current
        self._subscriptions: dict[Subscription, None] = {}

    @property
    def current(self) -> EndpointSet:
        """The current endpoint set; `UNKNOWN` until the first one is published."""
        return self._current

    def subscribe(self, listener: Listener) -> "Subscription":
        """Calls `listener` with each new endpoint set. Requires a running event loop."""
        subscription = Subscription(self, listener)
        self._subscriptions[subscription] = None
        if len(self._subscriptions) == 1:
            self._start()
        return subscription

    def publish(self, endpoints: EndpointSet) -> None:
        """Stores an endpoint set, and notifies the subscribers if it has changed."""
        if endpoints == self._current:
            return
        self._current = endpoints
        for subscription in tuple(self._subscriptions):
            if subscription in self._subscriptions:
                subscription.listener(endpoints)

    async def unsubscribe(self, subscription: "Subscription") -> None:
        if subscription in self._subscriptions:
            del self._subscriptions[subscription]
            if not self._subscriptions:
                await self._stop()

    def _start(self) -> None:
        """Starts endpoint discovery when the first subscriber is added. No-op by default."""

    async def _stop(self) -> None:
        """Stops tracking endpoints. The source calls it after the last subscription has ended."""


class BackgroundEndpointSource(EndpointSource):
    """A source that discovers endpoints in a task, which runs while there are subscribers."""

    _task: "asyncio.Task[None]"

    async def _run(self) -> None:
        raise NotImplementedError

    def _start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run(), name=type(self).__name__)
        self._task.add_done_callback(report_task_failure)

    async def _stop(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])


class Subscription:
    """A listener's subscription to an endpoint source."""

    def __init__(self, source: EndpointSource, listener: Listener) -> None:
        self._source = source
        self.listener = listener

    async def close(self) -> None:
        """Cancels the subscription. Idempotent."""
        await self._source.unsubscribe(self)


class StaticSource(EndpointSource):
    """A list of endpoints. It changes only by `replace`."""

    def __init__(self, endpoints: Iterable[Endpoint | str]) -> None:
        """Creates a source with fixed endpoints. A string is `host:port`. Raises ValueError if it is malformed."""
        super().__init__(_to_endpoint_set(endpoints))

    def replace(self, endpoints: Iterable[Endpoint | str]) -> None:
        """Replaces the endpoints and notifies subscribers. Raises ValueError for an invalid endpoint."""
        self.publish(_to_endpoint_set(endpoints))


def as_endpoint_source(endpoints: EndpointSource | Sequence[str]) -> EndpointSource:
    """Returns a source unchanged, or wraps a list of addresses in one. Raises ValueError for a malformed address."""
    return StaticSource(endpoints) if isinstance(endpoints, Sequence) else endpoints


def _to_endpoint_set(endpoints: Iterable[Endpoint | str]) -> EndpointSet:
    converted = [Endpoint(endpoint) if isinstance(endpoint, str) else endpoint for endpoint in endpoints]
    for endpoint in converted:
        check_address(endpoint.address)
    return EndpointSet.from_endpoints(converted)


class CompositeSource(EndpointSource):
    """Combines a preferred source `better` (the registry) with a `fallback` (the configuration).

    The preferred source is used while it has an endpoint that is not unhealthy. With `keeps_fallback`, the fallback's
    addresses are always included. kv needs that: the registry cannot be updated without kv, and a client that knows
    only one of three members would lose kv with that member.
    """

    def __init__(self, fallback: EndpointSource, better: EndpointSource, *, keeps_fallback: bool = False) -> None:
        self._fallback = fallback
        self._preferred = better
        self._keeps_fallback = keeps_fallback
        self._followed: list[Subscription] = []
        super().__init__(self._merge_endpoints())

    def _start(self) -> None:
        self._followed = [source.subscribe(self._on_source_changed) for source in (self._fallback, self._preferred)]
        # No notification is needed: the first subscriber reads `current` after subscribing.
        self._current = self._merge_endpoints()

    async def _stop(self) -> None:
        followed, self._followed = self._followed, []
        for subscription in followed:
            await subscription.close()

    def _on_source_changed(self, _: EndpointSet) -> None:
        self.publish(self._merge_endpoints())

    def _merge_endpoints(self) -> EndpointSet:
        fallback = self._fallback.current
        preferred = self._preferred.current
        is_usable = any(endpoint.health is not EndpointHealth.UNHEALTHY for endpoint in preferred.endpoints)
        if not is_usable:
            # The preferred set is empty or entirely unhealthy, so the configured addresses may be more accurate.
            if fallback.endpoints or not preferred.is_known:
                return fallback
            return preferred
        if not self._keeps_fallback:
            return preferred
        known = set(preferred.addresses)
        additional = [endpoint for endpoint in fallback.endpoints if endpoint.address not in known]
        return EndpointSet.from_endpoints((*preferred.endpoints, *additional))
