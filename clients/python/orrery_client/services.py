"""Service registration, discovery and load balancing."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

import grpc.aio

from cluster.clients.openable import OpenableClient
from cluster.clients.registry import (
    InstanceCondition,
    Registration,
    RegistrationTiming,
    RegistryClient,
    RegistryUnavailable,
    ServiceInstance,
)
from cluster.discovery import BalancedOptions, Endpoint, RegistrySource, balanced_channel, watch
from net.http.address import split_address
from net.resilience import LeastRequest
from orrery_client.choice import Choice, healthy
from orrery_client.reach import reach
from runtime.real import EventLoopNet

VARIABLE = "ORRERY_REGISTRY_ENDPOINTS"
FORGET_S = 600.0
"""Seconds without a heartbeat after which the registry removes an instance."""
LEAVE_S_MAX = 2.0


class AsyncServices(OpenableClient):
    """Client of the service registry, for `async with AsyncServices() as services:`.

    A service is watched after its first lookup, so later lookups return immediately. While the registry is unavailable,
    lookups return cached results.
    """

    def __init__(self, address: str | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways or registry servers. It defaults to the value
        that `orrery env` exports. Raises ValueError if there is no address.
        """
        self._at = reach(address, VARIABLE)
        self._choices: dict[str, Choice] = {}

    def open(self) -> None:
        """Starts the client, as `async with` does."""

    async def close(self) -> None:
        choices, self._choices = self._choices, {}
        for choice in choices.values():
            await choice.close()

    @asynccontextmanager
    async def register(
        self,
        service: str,
        port: int,
        *,
        address: str = "",
        tags: Sequence[str] = (),
        metadata: Mapping[str, str] | None = None,
        is_well: Callable[[], bool] = lambda: True,
        ttl_s: float = 10.0,
    ) -> AsyncIterator[None]:
        """Keeps this process registered as an instance of a service while the block runs.

        `address` is the advertised host; it defaults to the local address used to reach the registry. `is_well` is
        called twice a second and must be fast. The instance becomes unhealthy `ttl_s` after its last heartbeat. The
        block runs even if the registry is unavailable. Raises Refused for an invalid instance.
        """
        at = self._at
        host = address or await self._local_address()
        name = f"{service}-{host}-{port}"
        instance = ServiceInstance(service, name, "", host, port, tags=tags, metadata=metadata)
        client = RegistryClient(lambda: at.addresses, net=at.net, random=at.random)
        timing = RegistrationTiming(ttl_s=ttl_s, forget_s=FORGET_S)
        registration = Registration(client, instance, lambda: InstanceCondition(is_well()), at.random, timing)
        try:
            try:
                await registration.register()
            except RegistryUnavailable:
                pass  # Registration is retried in the background.
            running = asyncio.create_task(registration.run(), name=f"registration/{service}")
            try:
                yield
            finally:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)
                await registration.deregister(LEAVE_S_MAX)
        finally:
            await registration.close()

    async def find(self, service: str) -> list[Endpoint]:
        """Returns the healthy instances of a service. Raises Unavailable if the registry does not respond."""
        return await self._balancer_for(service).healthy()

    async def watch(self, service: str) -> AsyncGenerator[list[Endpoint], None]:
        """Yields the healthy instances of a service, initially and on change. A slow consumer gets only the latest."""
        last_yielded: list[Endpoint] | None = None
        async for endpoints in watch(self._balancer_for(service).source):
            instances = healthy(endpoints)
            if instances != last_yielded:
                last_yielded = instances
                yield instances

    @asynccontextmanager
    async def pick(self, service: str) -> AsyncIterator[Endpoint]:
        """Picks an instance for the block: of two candidates, the one with fewer requests in flight from this client.

        An exception from the block counts as a failure. After two consecutive failures, the instance is ejected for a
        few seconds. Raises Unavailable if there is no instance.
        """
        choice = self._balancer_for(service)
        target = await choice.pick()
        target.in_flight += 1
        try:
            yield target.endpoint
        except Exception:
            choice.failed(target)
            raise
        else:
            choice.succeeded(target)
        finally:
            target.in_flight -= 1

    def channel(self, service: str) -> grpc.aio.Channel:
        """Returns a gRPC channel that balances calls over a service's instances. The caller must close it."""
        at = self._at
        source = self._balancer_for(service).source
        return balanced_channel(
            source,
            LeastRequest(at.random),
            BalancedOptions(name=service),
            net=EventLoopNet(),
            random=at.random,
            clock=at.clock,
        )

    def _balancer_for(self, service: str) -> Choice:
        choice = self._choices.get(service)
        if choice is None:
            at = self._at
            source = RegistrySource(at.addresses, service, net=at.net, random=at.random, clock=at.clock)
            choice = self._choices[service] = Choice(service, source, clock=at.clock, random=at.random)
        return choice

    async def _local_address(self) -> str:
        """Returns the local address used to reach the registry. Sends no packets."""
        host, port = split_address(self._at.addresses[0])
        transport, _ = await self._at.net.datagram(asyncio.DatagramProtocol, "0.0.0.0", 0, remote=(host, port))  # noqa: S104
        try:
            return str(transport.get_extra_info("sockname")[0])
        finally:
            transport.close()
