"""An endpoint source backed by the registry.

`WatchedInstances` assembles the responses of one watch stream, without I/O. `RegistrySource` follows such streams, and
tolerates registry processes that fail, lag or have older data than this client.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import TypeAlias

import grpc.aio

from cluster.discovery.source import BackgroundEndpointSource
from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2 import WatchRequest, WatchResponse
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from net.http.address import check_address
from net.resilience import Backoff
from net.resilience.endpoints import ENDPOINTS_MAX, WEIGHT_MAX, Endpoint, EndpointHealth, EndpointSet
from net.rpc.factories import RpcOptions, create_channel
from runtime import Clock, Net, Randomness

INSTANCES_MAX = 2 * ENDPOINTS_MAX
"""Maximum number of instances tracked per watch stream. Further instances are counted and dropped."""
ZONE_KEY = "zone"
_HEALTH = {
    pb.PASSING: EndpointHealth.HEALTHY,
    # A warning is meant for operators; the weight determines how much load the instance still receives.
    pb.WARNING: EndpointHealth.HEALTHY,
    pb.CRITICAL: EndpointHealth.UNHEALTHY,
}
FIRST_SET_TIMEOUT_S = 5.0
"""The seconds within which a registry process must send each part of the first endpoint set."""
BACKOFF = Backoff(base_delay_s=0.1, delay_s_max=5.0)
STEADY_S = 10.0
"""Seconds that a watch stream must stay open before the reconnection backoff is reset."""
RECHECK_S = 5.0
"""Seconds after which the client leaves a registry process that is stale or has older data than the client."""
SUSPICIOUS_HOLD_S = 15.0
"""Seconds for which an empty endpoint set, or one with a lower index, must persist to be accepted. Responses of stale
registry processes do not count.
"""
ADDRESSES_MAX = 64
ADDRESS_POLL_INTERVAL_S = 0.5
_OPTIONS = RpcOptions(reconnect_backoff_s_max=0.5)
_log = logging.getLogger(__name__)

InstanceFilter: TypeAlias = Callable[[pb.Instance], bool]


class WatchProtocolError(Exception):
    """A registry watch stream ended unexpectedly or sent changes before a snapshot."""


class WatchedInstances:
    """The instances received on one watch stream.

    A snapshot or a batch of changes may span several responses. The set is complete when a response carries an index.
    """

    def __init__(self, accepts: InstanceFilter | None = None) -> None:
        self._accepts = accepts
        self._instances: dict[tuple[str, str], Endpoint | None] = {}
        """The endpoints by node and instance ID. None stands for an instance with an invalid address."""
        self._has_snapshot = False
        self.index = 0
        """The registry index up to which the watch stream has delivered all changes."""
        self.is_stale = False
        """Whether the registry reports that it has lost contact with its store."""
        self.dropped = 0
        """The number of instances that were ignored because the service has more than INSTANCES_MAX."""
        self.unusable = 0
        """Number of instances with an invalid address."""

    def apply(self, response: pb.WatchResponse) -> EndpointSet | None:
        """Applies a watch response. Returns the endpoint set if it is now complete, otherwise None.

        Raises WatchProtocolError if changes arrive before a snapshot.
        """
        if response.is_snapshot:
            self._instances.clear()
            self._has_snapshot = True
        elif not self._has_snapshot:
            raise WatchProtocolError("changes came before a snapshot")
        for key in response.removed:
            self._instances.pop((key.node, key.id), None)
        for reported in response.changed:
            instance_key = (reported.instance.node, reported.instance.id)
            if self._accepts is not None and not self._accepts(reported.instance):
                self._instances.pop(instance_key, None)
                continue
            if instance_key not in self._instances and len(self._instances) >= INSTANCES_MAX:
                self.dropped += 1
                continue
            endpoint = self._instances[instance_key] = endpoint_from_proto(reported)
            if endpoint is None:
                self.unusable += 1
        if not response.freshness.index:
            return None
        self.index = response.freshness.index
        self.is_stale = response.freshness.stale
        return EndpointSet.from_endpoints(endpoint for endpoint in self._instances.values() if endpoint is not None)


def endpoint_from_proto(message: pb.Endpoint) -> Endpoint | None:
    """Converts a registry endpoint message to an endpoint, or returns None if it has no usable address."""
    instance = message.instance
    host = message.address or instance.address
    try:
        address = check_address(f"[{host}]:{instance.port}" if ":" in host else f"{host}:{instance.port}")
    except ValueError:
        return None
    weight = 1
    if instance.HasField("weights"):
        weight = instance.weights.warning if message.health == pb.WARNING else instance.weights.passing
    metadata = dict(instance.metadata)
    health = _HEALTH.get(message.health, EndpointHealth.UNKNOWN)
    return Endpoint(address, min(weight, WEIGHT_MAX), metadata.get(ZONE_KEY, ""), health, metadata)


class RegistrySource(BackgroundEndpointSource):
    """The instances of a service. The last known set is kept while the registry is unreachable.

    Two kinds of response are suspicious: an index lower than the last one, and an empty set after a non-empty one. They
    may come from a lagging process, or from a new registry whose instances have not registered again yet. They are
    accepted only after SUSPICIOUS_HOLD_S.
    """

    def __init__(
        self,
        addresses: Sequence[str] | Callable[[], Sequence[str]],
        service: str,
        *,
        net: Net,
        random: Randomness,
        clock: Clock,
        tags: Sequence[str] = (),
        accepts: InstanceFilter | None = None,
    ) -> None:
        """Creates a source for the instances of `service` that have all the given `tags` and pass `accepts`.

        `addresses` lists the registry's processes as `host:port`. If it is a callable, it is called before each watch
        stream and may temporarily return no address. Raises ValueError if there is no address or one is malformed.
        """
        super().__init__()
        if not callable(addresses):
            if not addresses:
                raise ValueError("the registry has no addresses")
            for address in addresses:
                check_address(address)
        self._addresses = addresses
        self._request = WatchRequest(service=service, tags=tags)
        self._accepts = accepts
        self._net = net
        self._random = random
        self._clock = clock
        self._address_index = random.integer(0, ADDRESSES_MAX)
        self._index = 0
        """The registry index of the published set."""
        self._suspicious_since_s: float | None = None
        """The time of the first suspicious set since the last accepted one, or None."""
        self.is_watch_established = False
        """Whether the current stream has delivered a complete set."""
        self.failures = 0
        self.suspicious_sets = 0

    @property
    def service(self) -> str:
        return self._request.service

    async def _run(self) -> None:
        """Follows the registry, reconnecting to the next process whenever a stream ends."""
        reconnections = 0
        while True:
            addresses = self._registry_addresses()
            if not addresses:
                await asyncio.sleep(ADDRESS_POLL_INTERVAL_S)
                continue
            address = addresses[self._address_index % len(addresses)]
            began_s = self._clock.monotonic_s()
            try:
                await self._run_watch_stream(address)
            except TimeoutError:
                _log.debug("the registry at %s did not respond to a watch of %s", address, self.service)
                self.failures += 1
            except (grpc.aio.AioRpcError, WatchProtocolError) as error:
                _log.debug("the registry at %s: %s", address, error)
                self.failures += 1
            finally:
                self.is_watch_established = False
            if self._clock.monotonic_s() - began_s >= STEADY_S:
                reconnections = 0
            self._address_index += 1
            await asyncio.sleep(BACKOFF.delay_s(reconnections, self._random))
            reconnections += 1

    def _registry_addresses(self) -> list[str]:
        """Returns the current registry addresses. They are external input, so malformed ones are skipped."""
        reported = self._addresses() if callable(self._addresses) else self._addresses
        known: dict[str, None] = {}
        for address in reported[:ADDRESSES_MAX]:
            with contextlib.suppress(ValueError):
                known[check_address(address)] = None
        return list(known)

    async def _run_watch_stream(self, address: str) -> None:
        """Follows one registry watch stream, and returns when another registry process may have newer data.

        Raises AioRpcError, WatchProtocolError, or TimeoutError if the first endpoint set stops arriving.
        """
        channel = create_channel(address, _OPTIONS, net=self._net, random=self._random)
        loop = asyncio.get_running_loop()
        deadline_s: float | None = loop.time() + FIRST_SET_TIMEOUT_S
        view = WatchedInstances(self._accepts)
        try:
            call = RegistryStub(channel).Watch(self._request)
            while True:
                async with asyncio.timeout_at(deadline_s):
                    endpoints = await self._read_response(call, view)
                if endpoints is None:
                    if not self.is_watch_established:  # A large set has several parts, and would start again elsewhere.
                        deadline_s = loop.time() + FIRST_SET_TIMEOUT_S
                    continue
                is_published = self._publish_if_trusted(endpoints, view.index, is_stale=view.is_stale)
                if is_published and not view.is_stale:
                    deadline_s = None  # Stay with this process.
                elif deadline_s is None or not self.is_watch_established:
                    deadline_s = loop.time() + RECHECK_S  # Leave it then, unless it sends a trusted set first.
                self.is_watch_established = True
        except TimeoutError:
            if not self.is_watch_established:
                raise
        finally:
            await channel.close()

    async def _read_response(
        self, call: "grpc.aio.UnaryStreamCall[WatchRequest, WatchResponse]", view: WatchedInstances
    ) -> EndpointSet | None:
        response = await call.read()
        if not isinstance(response, WatchResponse):
            raise WatchProtocolError("the stream ended")
        return view.apply(response)

    def _publish_if_trusted(self, endpoints: EndpointSet, index: int, *, is_stale: bool) -> bool:
        """Publishes endpoints and returns True, unless the set just became empty or its registry index decreased."""
        is_suspicious = index < self._index or not endpoints.endpoints
        if is_suspicious and (self._current.endpoints or is_stale):
            now_s = self._clock.monotonic_s()
            if self._suspicious_since_s is None:
                self._suspicious_since_s = now_s
            if is_stale or now_s - self._suspicious_since_s < SUSPICIOUS_HOLD_S:
                self.suspicious_sets += 1
                return False
        self._suspicious_since_s = None
        self._index = index
        self.publish(endpoints)
        return True
