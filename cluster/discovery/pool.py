"""The endpoints of a balanced channel: follows the source, connects to each endpoint, and picks one per call.

`EndpointPool` tracks which endpoints are eligible. After a connection changes state, that set is recomputed lazily on
the next pick, because a hundred connecting endpoints cause a hundred changes within milliseconds.
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import grpc
import grpc.aio

from cluster.discovery.draining import DrainingChannels
from cluster.discovery.source import EndpointSource
from net.resilience import (
    Balancer,
    Endpoint,
    EndpointConnectivity,
    EndpointPool,
    EndpointSet,
    OutlierOptions,
    OutlierRecord,
    PooledEndpoint,
    RetryBudget,
    RetryPolicy,
)
from net.rpc.factories import RpcOptions, create_channel
from net.rpc.grpc import Channel
from runtime import Clock, Net, Randomness
from runtime.tasks import report_task_failure

# The return types of `unary_unary` and its siblings depend on message types that only the stubs know.
Starter: TypeAlias = Callable[..., Any]
SWEEP_S_MIN = 0.01
"""Minimum delay in seconds of the timer that ends outlier ejections."""
OK = grpc.StatusCode.OK
FAILURES = frozenset(
    {
        grpc.StatusCode.UNKNOWN,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DATA_LOSS,
    }
)
"""Status codes that count as endpoint failures: those that a gateway maps to 500, 503 or 504. UNIMPLEMENTED is excluded
because all processes of a release return it, and RESOURCE_EXHAUSTED because a busy endpoint still works.
"""
_Connectivity = grpc.ChannelConnectivity


@dataclass(frozen=True, slots=True)
class BalancedOptions:
    """Options of a balanced channel. The defaults suit processes in one data centre."""

    name: str = ""
    """The service's name in metrics and messages."""
    rpc: RpcOptions = field(default_factory=lambda: RpcOptions(reconnect_backoff_s_max=0.5))
    """Options of the connection to each endpoint."""
    outliers: OutlierOptions = field(default_factory=OutlierOptions)
    panic_share: float = 0.5
    """If the share of healthy endpoints is below this, health is ignored and all endpoints receive calls."""
    attempts_max: int = 3
    """Maximum attempts of a unary call. A call is retried only if it was definitely not executed."""
    retry_ratio: float = 0.2
    """Maximum long-term ratio of retries to calls."""
    retry_reserve: float = 20.0
    """The maximum burst of retries that the retry budget allows beyond `retry_ratio`."""
    resolve_s_max: float = 5.0
    """Maximum seconds that calls wait for the first set of endpoints from the endpoint source."""
    waiting_max: int = 10_000
    """Maximum number of calls waiting for an endpoint. Further calls fail with RESOURCE_EXHAUSTED."""
    drain_s: float = 30.0
    """Grace period for calls in progress on a removed endpoint."""


class SubChannel(PooledEndpoint):
    """A load-balanced endpoint and the gRPC channel to it."""

    watcher: asyncio.Task[None]
    """The task that keeps the channel connected."""

    def __init__(self, endpoint: Endpoint, record: OutlierRecord, channel: Channel) -> None:
        super().__init__(endpoint, record)
        self.connectivity = EndpointConnectivity.NEW
        self.channel = channel
        self.starters: dict[object, Starter] = {}
        """The callables that start RPCs on this channel, by load-balanced method. Each is created on first use."""


class ChannelPool(EndpointPool[SubChannel]):
    """A pool of gRPC channels, one per endpoint. Must be created on a running event loop, and closed."""

    def __init__(
        self,
        source: EndpointSource,
        balancer: Balancer[SubChannel],
        options: BalancedOptions,
        *,
        net: Net,
        random: Randomness,
        clock: Clock,
    ) -> None:
        now_s = clock.monotonic_s()
        super().__init__(self._connect, balancer, options.outliers, now_s, panic_share=options.panic_share)
        self.loop = asyncio.get_running_loop()
        self.options = options
        self.clock = clock
        self._net = net
        self._random = random
        self.keeps_keys = balancer.has_key_affinity
        self.in_flight = 0
        self.budget = RetryBudget(options.retry_ratio, options.retry_reserve)
        self.retry_policy = RetryPolicy(random, self.budget, attempts_max=options.attempts_max)
        self.waiting = 0
        self.retries = 0
        self.is_closed = False
        self._has_changed = False
        """Whether a connection has changed state since the last pick."""
        self._waiters: list[asyncio.Future[None]] = []
        self._draining = DrainingChannels()
        self._sweeper: asyncio.TimerHandle | None = None
        self._source = source
        self._has_discovered = False
        """Whether the source has published its first endpoint set."""
        self._subscription = source.subscribe(self._on_endpoints_changed)
        self._discovery_deadline_s = now_s + options.resolve_s_max
        if source.current.is_known:
            self._on_endpoints_changed(source.current)
        self._schedule_outlier_sweep()

    # ---- picking

    def pick(self, key: bytes | None, tried: Collection[SubChannel] = ()) -> SubChannel | None:
        """Returns an endpoint, or None if none is ready. Report the call with `record_call_start` and
        `record_call_end`.
        """
        if self._has_changed:
            self._has_changed = False
            self.recompute_usable(self.clock.monotonic_s())
        return self.balancer.pick(key, tried, self.in_flight)

    def record_call_start(self, target: SubChannel) -> None:
        target.in_flight += 1
        self.in_flight += 1

    def record_call_end(self, target: SubChannel, code: grpc.StatusCode | None) -> None:
        """Records the end of a call. `code` is None if the caller cancelled it, which does not affect health."""
        target.in_flight -= 1
        self.in_flight -= 1
        if code is OK:
            # The usual case updates the record directly, which saves a call.
            record = target.record
            record.successes += 1
            record.consecutive = 0
        elif code is None:
            return
        elif code not in FAILURES:
            self.outliers.record_success(target.record)
        elif self.record_failure(target, self.clock.monotonic_s()):
            self._wake_waiters()
            self._schedule_outlier_sweep()

    async def acquire(
        self, key: bytes | None, *, wait_for_ready: bool, deadline_s: float | None, tried: Collection[SubChannel] = ()
    ) -> SubChannel | grpc.StatusCode:
        """Waits for an endpoint and returns it, or returns the status code with which the call must fail.

        `deadline_s` is a time on the pool's clock.
        """
        if self.waiting >= self.options.waiting_max:
            return grpc.StatusCode.RESOURCE_EXHAUSTED
        self.waiting += 1
        try:
            while True:
                if self.is_closed:
                    return grpc.StatusCode.CANCELLED
                target = self.pick(key, tried)
                if target is not None:
                    return target
                now_s = self.clock.monotonic_s()
                until_s = deadline_s
                if not wait_for_ready:
                    if not self._has_discovered:
                        if now_s >= self._discovery_deadline_s:
                            return grpc.StatusCode.UNAVAILABLE
                        until_s = self._discovery_deadline_s
                        if deadline_s is not None:
                            until_s = min(until_s, deadline_s)
                    elif not self.is_pending:
                        return grpc.StatusCode.UNAVAILABLE
                if deadline_s is not None and now_s >= deadline_s:
                    return grpc.StatusCode.DEADLINE_EXCEEDED
                wait_s = None if until_s is None else max(0.001, until_s - now_s)
                await self._wait_for_change(wait_s)
        finally:
            self.waiting -= 1

    def unavailable_reason(self) -> str:
        name = self.options.name or "the service"
        if not self._has_discovered:
            return f"the endpoints of {name} have not been discovered yet"
        if not self.targets:
            return f"{name} has no endpoints"
        return f"none of the {len(self.targets)} endpoints of {name} can be reached"

    # ---- endpoint updates

    def _on_endpoints_changed(self, endpoints: EndpointSet) -> None:
        """Applies a new endpoint set. Connections to remaining endpoints are kept; the others are drained."""
        if self.is_closed or not endpoints.is_known:
            return
        self._has_discovered = True
        for target in self.replace_endpoints(endpoints, self.clock.monotonic_s()):
            target.watcher.cancel()
            self._draining.add(target.channel, target.address, self.options.drain_s)
        self._wake_waiters()

    def _connect(self, endpoint: Endpoint, record: OutlierRecord) -> SubChannel:
        channel = create_channel(endpoint.address, self.options.rpc, net=self._net, random=self._random)
        target = SubChannel(endpoint, record, channel)
        target.watcher = self.loop.create_task(self._watch_connectivity(target), name=f"endpoint/{endpoint.address}")
        target.watcher.add_done_callback(report_task_failure)
        return target

    async def _watch_connectivity(self, target: SubChannel) -> None:
        channel = target.channel
        while (state := channel.get_state(try_to_connect=True)) is not _Connectivity.SHUTDOWN:
            connectivity = target.connectivity
            if state is _Connectivity.READY:
                connectivity = EndpointConnectivity.READY
            elif state is _Connectivity.TRANSIENT_FAILURE:
                connectivity = EndpointConnectivity.AWAY
            elif connectivity is EndpointConnectivity.READY:
                connectivity = EndpointConnectivity.LOST
            if connectivity is not target.connectivity:
                target.connectivity = connectivity
                self._has_changed = True
                self._wake_waiters()
            await channel.wait_for_state_change(state)

    def _wake_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def _wait_for_change(self, within_s: float | None) -> None:
        """Waits until an endpoint or its state changes, or for at most `within_s`."""
        waiter = self.loop.create_future()
        self._waiters.append(waiter)
        await asyncio.wait([waiter], timeout=within_s)
        if not waiter.done():
            waiter.cancel()
            self._waiters.remove(waiter)

    # ---- outlier detection

    def _schedule_outlier_sweep(self) -> None:
        if self._sweeper is not None:
            self._sweeper.cancel()
        left_s = self.outliers.next_sweep_s() - self.clock.monotonic_s()
        self._sweeper = self.loop.call_later(max(SWEEP_S_MIN, left_s), self._sweep_outliers)

    def _sweep_outliers(self) -> None:
        if self.sweep_outliers(self.clock.monotonic_s()):
            self._wake_waiters()
        self._schedule_outlier_sweep()

    # ---- state

    def connectivity_state(self) -> grpc.ChannelConnectivity:
        """Returns the best connectivity state among the endpoints (READY is best), as gRPC's own balancers do."""
        if self.is_closed:
            return _Connectivity.SHUTDOWN
        states = {target.connectivity for target in self}
        if EndpointConnectivity.READY in states:
            return _Connectivity.READY
        if not self._has_discovered or EndpointConnectivity.NEW in states or EndpointConnectivity.LOST in states:
            return _Connectivity.CONNECTING
        return _Connectivity.TRANSIENT_FAILURE

    async def wait_for_state_change(self) -> None:
        await self._wait_for_change(None)

    async def close(self, grace: float | None) -> None:
        """Closes all connections. Calls in progress get `grace` seconds to finish."""
        if self.is_closed:
            return
        self.is_closed = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        watchers = [target.watcher for target in self]
        for watcher in watchers:
            watcher.cancel()
        self._wake_waiters()
        closing = [asyncio.create_task(self._subscription.close())]
        closing += [asyncio.create_task(target.channel.close(grace)) for target in self]
        await asyncio.gather(*closing)
        await asyncio.gather(*watchers, return_exceptions=True)
        await self._draining.close()
